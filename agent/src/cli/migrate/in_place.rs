//! `skep migrate run` converts a single-host swarm to Skep in place, and `undo` converts it back.
//!
//! The host never leaves the Docker swarm. Docker is stopped, and its folder `swarm` is renamed. That rename alone decides whether
//! Docker or Skep runs the swarm, so both commands can be repeated after a crash. Nothing of the old swarm is deleted.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use serde_json::Value;
use skep_control::AddressOptions;
use skep_migrate::core::old::OldSwarm;
use skep_migrate::core::translate::Translated;
use skep_swarm::core::state::node_name;
use skep_swarm::model::Node;
use tokio::time::{Instant, sleep};

use super::progress;
use super::reading::{Consent, Reader, Source, confirm, docker_folder, hand_over, is_in_docker_swarm};
use crate::cli::ask::post_path_slowly;
use crate::core::own_addresses::is_here;
use crate::docker_socket::{of_engine, switch};
use crate::io::docker::Engine;
use crate::io::system::interfaces;
use crate::io::systemd::systemctl;

pub const SEVERAL_HOSTS: &str = "`skep migrate run` moves only a swarm of one host. For several hosts, follow \
                                 /usr/share/doc/skep/docs/move.md. Remove nodes that no longer exist with `docker node rm`.";
pub const HALF_MOVED: &str = "This host is between Docker Swarm and Skep, and its services do not run. \
                              `skep migrate run` goes on, and `skep migrate undo` goes back";
/// How long the agent may take to answer after its start.
const AGENT_PATIENCE: Duration = Duration::from_secs(60);

/// Where the old swarm's folder is after the move.
fn saved(folder: &Path) -> PathBuf {
    folder.with_file_name("swarm.before-skep")
}

pub async fn is_half_moved(folder: &Path) -> bool {
    saved(folder).exists() && !progress::get("/info").await.is_ok_and(|info| is_member(&info))
}

fn is_member(info: &Value) -> bool {
    info["Swarm"]["LocalNodeState"] != "inactive"
}

pub fn say_way_back(folder: &Path) {
    if saved(folder).exists() {
        say!(
            "\n`skep migrate undo` goes back to Docker Swarm. When you no longer need that, delete {}: it has all old secrets.",
            saved(folder).display()
        );
    }
}

pub async fn run(source: Source, consent: Consent, mut addresses: AddressOptions) -> anyhow::Result<()> {
    let folder = docker_folder().await;
    let (saved, is_in_docker) = (saved(&folder), is_in_docker_swarm(&folder));
    ensure!(is_in_docker || saved.exists(), "this host is in no Docker swarm");
    ensure!(
        !(is_in_docker && saved.exists()),
        "{} is left from an earlier move: delete it, or move it elsewhere",
        saved.display()
    );
    if !is_in_docker && !is_half_moved(&folder).await {
        say!("This host has moved already.");
        return progress::show().await;
    }
    let mut reader = Reader::new(source).await?;
    let old = reader.read(if is_in_docker { &folder } else { &saved })?;
    let mut translated = reader.translate(&old, Some(only_node(&old)?))?;
    keep_address(only_node(&old)?, &mut addresses)?;
    switch::check().await?;
    let question = "Docker restarts. All containers of this host stop, and start again. Go on?";
    reader.agree(&old, &translated, &consent, question)?;
    let mut plain = Vec::new();
    if is_in_docker {
        plain = stop_docker().await?;
        match set_aside(&mut reader, &folder, &consent) {
            Ok(newest) => translated = newest,
            Err(error) => {
                start_docker(&plain).await.with_context(|| format!("{error:#}"))?;
                return Err(error.context("this host stays in the Docker swarm"));
            }
        }
    }
    let started = async {
        switch::take().await?;
        start_docker(&plain).await?;
        agent_info().await?;
        hand_over(&translated.backup, addresses).await
    };
    started.await.context(HALF_MOVED)?;
    let all_run = progress::watch().await?;
    say!("\nThis host has moved.");
    progress::show().await?;
    say_way_back(&folder);
    ensure!(
        all_run,
        "not all tasks run yet: `skep migrate status` shows which"
    );
    Ok(())
}

fn only_node(old: &OldSwarm) -> anyhow::Result<&Node> {
    match old.nodes.as_slice() {
        [only] => Ok(only),
        nodes => {
            let names: Vec<&str> = nodes.iter().map(node_name).collect();
            bail!("this swarm has the nodes {}. {SEVERAL_HOSTS}", names.join(", "))
        }
    }
}

/// Takes the old manager's address, unless the user has named another. Finds a wrong address before Docker is stopped.
fn keep_address(node: &Node, addresses: &mut AddressOptions) -> anyhow::Result<()> {
    if !addresses.advertise.is_empty() {
        return Ok(());
    }
    let interfaces = interfaces()?;
    ensure!(
        node.address
            .parse()
            .is_ok_and(|address| is_here(address, &interfaces)),
        "no interface of this host has the old manager's address {}: name another with --advertise-addr",
        node.address
    );
    addresses.advertise.clone_from(&node.manager_address);
    Ok(())
}

/// Reads the stopped swarm again, because somebody may have deployed meanwhile. Then takes the folder away from Docker.
fn set_aside(reader: &mut Reader, folder: &Path, consent: &Consent) -> anyhow::Result<Translated> {
    let old = reader.read(folder)?;
    let translated = reader.translate(&old, Some(only_node(&old)?))?;
    reader.check(&translated, consent)?;
    rename(folder, &saved(folder))?;
    say!("the old swarm is kept in {}", saved(folder).display());
    Ok(translated)
}

pub async fn undo(yes: bool) -> anyhow::Result<()> {
    let folder = docker_folder().await;
    let saved = saved(&folder);
    if !saved.exists() {
        ensure!(
            is_in_docker_swarm(&folder),
            "there is no way back: {} does not exist",
            saved.display()
        );
        say!("This host is in its Docker swarm already.");
        return start_docker(&[]).await;
    }
    ensure!(
        !is_in_docker_swarm(&folder),
        "this host is in another Docker swarm now: leave that swarm first"
    );
    let question = "The swarm returns to how it was before the move. What was deployed since is lost; volumes stay as they are. \
                    All containers stop, and start again. Go on?";
    confirm(yes, question)?;
    start_docker(&[]).await?;
    leave_skep().await?;
    switch::release().await?;
    ensure!(
        !Engine::new(of_engine(None)).info().await?.live_restore,
        "Docker does not start in Swarm mode with live-restore: switch it off in {}, restart Docker, and repeat this command",
        switch::SETTINGS
    );
    let plain = stop_docker().await?;
    // Docker has made an empty folder, which the rename replaces.
    let renamed = rename(&saved, &folder);
    start_docker(&plain).await?;
    renamed?;
    say!(
        "This host is in its Docker swarm again, and the services are starting. A swarm with autolock needs `docker swarm unlock`."
    );
    Ok(())
}

async fn leave_skep() -> anyhow::Result<()> {
    let info = agent_info().await?;
    if !is_member(&info) {
        return Ok(());
    }
    ensure!(
        info["Swarm"]["Nodes"] == 1,
        "Skep's swarm is locked, or has other nodes now. To give it up on this host, run `docker swarm leave --force`, \
         and repeat this command"
    );
    say!("stopping the tasks, and leaving Skep's swarm");
    post_path_slowly("/swarm/leave?force=true", bytes::Bytes::new()).await?;
    Ok(())
}

/// Starts the agent if necessary, and returns what `docker info` shows.
async fn agent_info() -> anyhow::Result<Value> {
    systemctl(&["start", "skep.service"]).await?;
    let end = Instant::now() + AGENT_PATIENCE;
    loop {
        match progress::get("/info").await {
            Err(_) if Instant::now() < end => sleep(Duration::from_millis(200)).await,
            answer => return answer,
        }
    }
}

/// Returns the containers that ran and belong to no service.
async fn stop_docker() -> anyhow::Result<Vec<String>> {
    // An earlier try may have stopped Docker.
    start_docker(&[]).await?;
    let plain = Engine::new(of_engine(None)).running_plain_containers().await?;
    say!("stopping Docker and its containers");
    // Units that need Docker would be stopped with it, and not started again.
    systemctl(&[
        "stop",
        "--job-mode=ignore-requirements",
        "docker.service",
        "docker.socket",
    ])
    .await?;
    Ok(plain)
}

/// Docker itself starts only containers with a restart policy. A container that does not start is named, and the move goes on.
async fn start_docker(plain: &[String]) -> anyhow::Result<()> {
    // A few restarts within a minute count as a failure.
    systemctl(&["reset-failed", "docker.service", "docker.socket"]).await?;
    systemctl(&["start", "docker.socket", "docker.service"]).await?;
    let engine = Engine::new(of_engine(None));
    for name in plain {
        if let Err(error) = engine.start(name).await {
            say!("the container {name} ran before, and does not start again: {error}");
        }
    }
    Ok(())
}

/// The rename is on the disk when this returns.
fn rename(from: &Path, to: &Path) -> anyhow::Result<()> {
    let renamed = fs::rename(from, to).and_then(|()| fs::File::open(to.join(".."))?.sync_all());
    renamed.with_context(|| format!("rename {} to {}", from.display(), to.display()))
}
