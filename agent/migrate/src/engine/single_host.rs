//! `skep migrate run` for a swarm of one host: converts the swarm to Skep in place. `single_host_undo.rs`
//! converts it back.
//!
//! The host never leaves the Docker swarm. Its tasks and Docker are stopped, and the `swarm` directory is
//! renamed. That rename alone decides whether Docker or Skep runs the swarm, so both commands can be repeated
//! after a crash. Nothing of the old swarm is deleted.

use std::path::Path;

use anyhow::{Context, bail, ensure};
use skep_client::prompt::confirm;
use skep_docker::socket::restart::Consent;
use skep_docker::socket::{preconditions, takeover};
use skep_host::core::node_addresses::is_local_address;
use skep_host::io::system::interfaces;
use skep_host::say;
use skep_migrate_common::command::ConsentOptions;
use skep_model::Node;
use skep_model::recovery_requests::AddressOptions;
use skep_orchestrator::state::node_name;
use tokio::time::Instant;

use super::agent_api::{self, agent_info, is_member, skep_state, start_in_skep};
use super::consent::check_consent;
use super::docker_daemon::{
    docker_swarm_dir, ensure_no_saved_swarm_dir, ensure_supported_engine, is_in_docker_swarm, rename,
    saved_swarm_dir, start_docker, start_standalone_containers, stop_docker,
};
use super::encrypted_state::SealedState;
use super::status_report::{self, Counts};
use super::swarm_dir_reader::SwarmReader;
use super::verify::{self, BaselineFile};
use super::{
    docker_services, downtime_probe, drain, empty_volumes, inventory, prune_holds, swarm_dir_backup,
};
use crate::core::plan_output;
use crate::core::swarmkit::OldSwarm;
use crate::core::translate::{Translation, restore_tasks};

pub const MIGRATION_INCOMPLETE: &str = "This host is between Docker Swarm and Skep, and its services do not run. \
                              `skep migrate run` resumes it, and `skep migrate undo` goes back";
pub const UNDO_INCOMPLETE: &str = "This host's way back to Docker Swarm is not finished. Repeat `skep migrate undo`. With \
                             --discard-changes, it gives up the changes that Docker has not taken yet";

pub async fn is_migration_incomplete(swarm_dir: &Path) -> bool {
    saved_swarm_dir(swarm_dir).exists() && !agent_api::get("/info").await.is_ok_and(|info| is_member(&info))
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
    if is_in_docker {
        ensure_no_saved_swarm_dir(&swarm_dir)?;
    }
    ensure!(!SealedState::beside(&swarm_dir).exists(), UNDO_INCOMPLETE);
    let baseline = BaselineFile::beside(&swarm_dir);
    if !is_in_docker && !is_migration_incomplete(&swarm_dir).await {
        say!("This host has moved already.");
        status_report::show().await?;
        if !baseline.exists() {
            return Ok(());
        }
        baseline.retain(&skep_state().await?.state)?;
        return finish(&baseline, baseline.wait_for_skep().await).await;
    }
    let old = read_undrained(&mut reader, if is_in_docker { &swarm_dir } else { &saved })?;
    if is_in_docker {
        // An earlier attempt may have stopped Docker.
        start_docker().await?;
        reader.set_local_inventory(&old, inventory::read().await?);
    }
    let mut translated = reader.translate(&old, Some(only_node(&old)?))?;
    keep_address(only_node(&old)?, &mut addresses)?;
    preconditions::check().await?;
    say!("{}\n", plan_output::render(&old, &translated));
    let mut prompt = "The services start in Skep. Continue?".to_string();
    let mut estimate = None;
    if is_in_docker {
        ensure_supported_engine().await?;
        inventory::show_anonymous_volumes([("this host", &inventory::read().await?)]);
        let pause = estimate.insert(downtime_probe::estimate_in_place(&translated.backup.state).await?);
        say!("{}\n", pause.summary());
        prompt = format!(
            "Docker restarts. All containers of this host stop, and start again after {pause}. Continue?"
        );
    }
    check_consent(&consent, &translated)?;
    confirm(consent.yes, &prompt)?;
    if is_in_docker {
        prepare(&old, &translated, &swarm_dir).await?;
    }
    let start = Instant::now();
    if is_in_docker {
        translated = leave_docker(&mut reader, &old, &swarm_dir, &consent).await?;
    }
    baseline.retain(&translated.backup.state)?;
    let started = async {
        takeover::take(Consent::Given).await?;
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
    status_report::show_after(&Counts::from_swarm(&old)).await?;
    print_undo_hint(&swarm_dir);
    finish(&baseline, compared).await
}

/// Reads the swarm in `dir`. If the migration has drained it, the tasks come from the copy that was made
/// before, because only they show what ran.
pub fn read_undrained(reader: &mut SwarmReader, dir: &Path) -> anyhow::Result<OldSwarm> {
    let mut old = reader.read(dir)?;
    let copy = swarm_dir_backup::backup_path(dir);
    if drain::has_begun(&old) && copy.exists() {
        restore_tasks(&mut old, &reader.read_quietly(&copy)?);
    }
    Ok(old)
}

/// Saves the swarm, and records and protects what its tasks use. Stops nothing.
async fn prepare(old: &OldSwarm, translated: &Translation, swarm_dir: &Path) -> anyhow::Result<()> {
    let copy = swarm_dir_backup::backup_path(swarm_dir);
    // A repeated command keeps the copy from before the drain.
    if !drain::has_begun(old) || !copy.exists() {
        docker_services::roll_back_failed_updates(translated).await?;
        swarm_dir_backup::save(swarm_dir, &copy).await?;
    }
    BaselineFile::beside(swarm_dir)
        .hold_and_record(&translated.backup)
        .await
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
    empty_volumes::record().await.context(MIGRATION_INCOMPLETE)?;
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
    let file = BaselineFile::beside(swarm_dir);
    let baseline = file.load()?;
    let old = reader.read_quietly(swarm_dir)?;
    drain::undo(&old, baseline.has_tasks_on(&old.read_from)).await?;
    let read = async || reader.read_quietly(swarm_dir);
    let all_run = docker_services::wait_until_running(&baseline, 0, verify::START_TIMEOUT, read).await;
    drain::restore_availability(&old).await?;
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

/// Makes Skep advertise the old manager's address, unless the user has specified another. Fails if this host
/// does not have that address, so that the mistake shows before Docker is stopped.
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
    let old = read_undrained(reader, swarm_dir)?;
    let translated = reader.translate(&old, Some(only_node(&old)?))?;
    check_consent(consent, &translated)?;
    let saved = saved_swarm_dir(swarm_dir);
    rename(swarm_dir, &saved)?;
    say!("the old swarm is kept in {}", saved.display());
    Ok(translated)
}
