//! `skep migrate run` converts a single-host swarm to Skep in place, and `undo.rs` converts it back.
//!
//! The host never leaves the Docker swarm. Its tasks and Docker are stopped, and the `swarm` directory is
//! renamed. That rename alone decides whether Docker or Skep runs the swarm, so both commands can be repeated
//! after a crash. Nothing of the old swarm is deleted.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use serde_json::Value;
use skep_client::prompt::confirm;
use skep_common::{default_if_not_found, disk};
use skep_docker::engine::Engine;
use skep_docker::socket::takeover;
use skep_host::core::node_addresses::is_local_address;
use skep_host::docker_socket::engine_socket;
use skep_host::io::system::interfaces;
use skep_host::io::systemd::systemctl;
use skep_host::say;
use skep_model::Node;
use skep_model::restore::AddressOptions;
use skep_orchestrator::state::node_name;
use tokio::time::{Instant, sleep};

use super::encrypted_state::SealedState;
use super::progress::{self, Counts};
use super::retry::retry;
use super::shared_steps::{
    ConsentOptions, SwarmReader, docker_swarm_dir, is_in_docker_swarm, remember_data_root, start_in_skep,
};
use super::verify::{self, BaselineFile};
use super::{downtime, drain, inventory, prune_holds, reverse_sync, swarm_dir_backup};
use crate::core::swarmkit::OldSwarm;
use crate::core::translate::Translation;

pub const MIGRATION_INCOMPLETE: &str = "This host is between Docker Swarm and Skep, and its services do not run. \
                              `skep migrate run` resumes it, and `skep migrate undo` goes back";
pub const UNDO_INCOMPLETE: &str = "This host's way back to Docker Swarm is not finished. Repeat `skep migrate undo`. With \
                             --discard-changes, it gives up the changes that Docker has not taken yet";
/// How long the agent may take to respond after its start.
const AGENT_START_TIMEOUT: Duration = Duration::from_secs(60);

/// The path of the old `swarm` directory after the migration.
pub fn saved_swarm_dir(swarm_dir: &Path) -> PathBuf {
    swarm_dir.with_file_name("swarm.before-skep")
}

pub async fn is_migration_incomplete(swarm_dir: &Path) -> bool {
    saved_swarm_dir(swarm_dir).exists() && !progress::get("/info").await.is_ok_and(|info| is_member(&info))
}

pub fn is_member(info: &Value) -> bool {
    info["Swarm"]["LocalNodeState"] != "inactive"
}

pub fn print_undo_hint(swarm_dir: &Path) {
    if saved_swarm_dir(swarm_dir).exists() {
        say!(
            "\n`skep migrate undo` goes back to Docker Swarm, on the host where the migration started. When you no longer need that, delete {} and {}: \
             they may have old secrets.",
            saved_swarm_dir(swarm_dir).display(),
            swarm_dir_backup::backup_path(swarm_dir).display()
        );
    }
}

pub async fn run(
    mut reader: SwarmReader,
    consent: ConsentOptions,
    mut addresses: AddressOptions,
) -> anyhow::Result<()> {
    let swarm_dir = docker_swarm_dir().await;
    let saved = saved_swarm_dir(&swarm_dir);
    let is_in_docker = is_in_docker_swarm(&swarm_dir);
    ensure!(is_in_docker || saved.exists(), "this host is in no Docker swarm");
    ensure!(
        !(is_in_docker && saved.exists()),
        "{} is left from an earlier move: delete it, or move it elsewhere",
        saved.display()
    );
    ensure!(!SealedState::beside(&swarm_dir).exists(), UNDO_INCOMPLETE);
    let baseline = BaselineFile::beside(&swarm_dir);
    if !is_in_docker && !is_migration_incomplete(&swarm_dir).await {
        say!("This host has moved already.");
        progress::show().await?;
        if !baseline.exists() {
            return Ok(());
        }
        baseline.retain(&reverse_sync::skep_state().await?.state)?;
        return finish(&baseline, baseline.wait_for_skep().await).await;
    }
    let old = reader.read(if is_in_docker { &swarm_dir } else { &saved })?;
    let mut translated = reader.translate(&old, Some(only_node(&old)?))?;
    keep_address(only_node(&old)?, &mut addresses)?;
    takeover::check().await?;
    say!("{}\n", reader.plan(&old, &translated));
    let mut prompt = "The services start in Skep. Continue?".to_string();
    let mut estimate = None;
    if is_in_docker {
        // An earlier attempt may have stopped Docker.
        start_docker().await?;
        inventory::show_anonymous_volumes([("this host", &inventory::read().await?)]);
        let pause = estimate.insert(downtime::estimate_in_place(&translated.backup.state).await?);
        say!("{}\n", pause.summary());
        prompt = format!(
            "Docker restarts. All containers of this host stop, and start again after {pause}. Continue?"
        );
    }
    reader.check(&translated, &consent)?;
    confirm(consent.yes, &prompt)?;
    if is_in_docker {
        swarm_dir_backup::save(&swarm_dir, &swarm_dir_backup::backup_path(&swarm_dir)).await?;
        baseline.hold_and_record(&translated.backup).await?;
    }
    let start = Instant::now();
    if is_in_docker {
        translated = leave_docker(&mut reader, &old, &swarm_dir, &consent).await?;
    }
    baseline.retain(&translated.backup.state)?;
    let started = async {
        takeover::take().await?;
        start_standalone_containers().await?;
        agent_info().await?;
        start_in_skep(&translated.backup, addresses).await
    };
    started.await.context(MIGRATION_INCOMPLETE)?;
    let compared = baseline.wait_for_skep().await;
    say!("\nThis host has moved.");
    if let Some(estimate) = estimate {
        let seconds = start.elapsed().as_secs_f64();
        let bound = if compared.is_ok() { "" } else { "more than " };
        say!("The pause until all tasks ran was {bound}{seconds:.0} s. The estimate was {estimate}.");
    }
    progress::show_after(&Counts::from_swarm(&old)).await?;
    print_undo_hint(&swarm_dir);
    finish(&baseline, compared).await
}

/// Ends the protection from pruning if all tasks run as before. `compared` is the result of comparing the
/// tasks with the baseline.
async fn finish(baseline: &BaselineFile, compared: anyhow::Result<()>) -> anyhow::Result<()> {
    compared.context(verify::FAILED)?;
    say!("\n{}", verify::PASSED);
    prune_holds::release().await?;
    baseline.delete()
}

/// Stops the tasks and Docker, and renames Docker's `swarm` directory. Returns the swarm's final state.
async fn leave_docker(
    reader: &mut SwarmReader,
    old: &OldSwarm,
    swarm_dir: &Path,
    consent: &ConsentOptions,
) -> anyhow::Result<Translation> {
    drain::in_docker(old).await.context(MIGRATION_INCOMPLETE)?;
    stop_docker().await.context(MIGRATION_INCOMPLETE)?;
    let error = match detach_swarm_dir(reader, swarm_dir, consent) {
        Ok(translated) => return Ok(translated),
        Err(error) => error,
    };
    let resumed = async {
        start_standalone_containers().await?;
        resume_docker_swarm(reader, swarm_dir).await
    };
    resumed.await.with_context(|| format!("{error:#}"))?;
    Err(error.context("this host stays in the Docker swarm"))
}

/// Lets Docker Swarm start its tasks again, waits for the tasks that ran before, and removes the migration's
/// leftovers.
pub async fn resume_docker_swarm(reader: &mut SwarmReader, swarm_dir: &Path) -> anyhow::Result<()> {
    drain::undo(&reader.read_quietly(swarm_dir)?).await?;
    let file = BaselineFile::beside(swarm_dir);
    let baseline = file.load()?;
    let all_run = retry(verify::START_TIMEOUT, async || {
        let missing = baseline.not_running_in_docker(&reader.read_quietly(swarm_dir)?);
        missing.map_or(Ok(()), |reason| Err(anyhow!(reason)))
    })
    .await;
    if all_run.is_ok() {
        prune_holds::release().await?;
        swarm_dir_backup::remove(&swarm_dir_backup::backup_path(swarm_dir))?;
    }
    file.delete()?;
    all_run.context(prune_holds::NOT_ALL_RUNNING)
}

fn only_node(old: &OldSwarm) -> anyhow::Result<&Node> {
    match old.nodes.as_slice() {
        [only] => Ok(only),
        nodes => {
            let names: Vec<&str> = nodes.iter().map(node_name).collect();
            bail!(
                "this swarm has the nodes {} now: repeat the command",
                names.join(", ")
            )
        }
    }
}

/// Uses the old manager's address, unless the user has specified another. Detects a wrong address before
/// Docker is stopped.
fn keep_address(node: &Node, addresses: &mut AddressOptions) -> anyhow::Result<()> {
    if !addresses.advertise.is_empty() {
        return Ok(());
    }
    let interfaces = interfaces()?;
    ensure!(
        node.address
            .parse()
            .is_ok_and(|address| is_local_address(address, &interfaces)),
        "no interface of this host has the old manager's address {}: name another with --advertise-addr",
        node.address
    );
    addresses.advertise.clone_from(&node.manager_address);
    Ok(())
}

/// Reads the stopped swarm again, because a user may have deployed since the first read. Then renames the
/// `swarm` directory, so that Docker no longer finds it.
fn detach_swarm_dir(
    reader: &mut SwarmReader,
    swarm_dir: &Path,
    consent: &ConsentOptions,
) -> anyhow::Result<Translation> {
    let old = reader.read(swarm_dir)?;
    let translated = reader.translate(&old, Some(only_node(&old)?))?;
    reader.check(&translated, consent)?;
    rename(swarm_dir, &saved_swarm_dir(swarm_dir))?;
    say!(
        "the old swarm is kept in {}",
        saved_swarm_dir(swarm_dir).display()
    );
    Ok(translated)
}

/// Starts the agent if necessary, and returns what `docker info` shows.
pub async fn agent_info() -> anyhow::Result<Value> {
    systemctl(&["start", "skep.service"]).await?;
    let end = Instant::now() + AGENT_START_TIMEOUT;
    loop {
        match progress::get("/info").await {
            Err(_) if Instant::now() < end => sleep(Duration::from_millis(200)).await,
            result => return result,
        }
    }
}

/// Returns the path and the contents of the file in which [`stop_docker`] records the running standalone
/// containers.
async fn standalone_containers() -> anyhow::Result<(PathBuf, Vec<String>)> {
    let path = docker_swarm_dir().await.with_file_name("swarm.plain-containers");
    let names =
        default_if_not_found(disk::read(&path)).with_context(|| format!("read {}", path.display()))?;
    let names = String::from_utf8_lossy(&names)
        .lines()
        .map(String::from)
        .collect();
    Ok((path, names))
}

/// Stops Docker. First records the running standalone containers on disk, so that
/// [`start_standalone_containers`] finds them even after a crash.
pub async fn stop_docker() -> anyhow::Result<()> {
    // An earlier attempt may have stopped Docker.
    start_docker().await?;
    remember_data_root().await?;
    let (path, mut names) = standalone_containers().await?;
    names.extend(
        Engine::new(engine_socket(None))
            .running_standalone_containers()
            .await?,
    );
    disk::replace(&path, names.join("\n").as_bytes()).with_context(|| format!("write {}", path.display()))?;
    say!("stopping Docker and its containers");
    // By default, systemd would also stop the units that require Docker, and would not start them again.
    systemctl(&[
        "stop",
        "--job-mode=ignore-requirements",
        "docker.service",
        "docker.socket",
    ])
    .await
}

pub async fn start_docker() -> anyhow::Result<()> {
    // systemd treats a few restarts within a minute as a failure.
    systemctl(&["reset-failed", "docker.service", "docker.socket"]).await?;
    systemctl(&["start", "docker.socket", "docker.service"]).await
}

/// Starts Docker, and the containers that [`stop_docker`] has recorded. Docker itself starts only containers
/// with a restart policy. A container that fails to start is reported, and the migration continues.
pub async fn start_standalone_containers() -> anyhow::Result<()> {
    start_docker().await?;
    let (engine, (path, names)) = (Engine::new(engine_socket(None)), standalone_containers().await?);
    for name in &names {
        if let Err(error) = engine.start(name).await {
            say!("the container {name} ran before, and does not start again: {error}");
        }
    }
    disk::remove(&path).with_context(|| format!("remove {}", path.display()))
}

/// Renames durably.
pub fn rename(from: &Path, to: &Path) -> anyhow::Result<()> {
    let renamed = disk::rename(from, to);
    renamed.with_context(|| format!("rename {} to {}", from.display(), to.display()))
}
