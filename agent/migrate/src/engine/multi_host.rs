//! `skep migrate run` for a swarm of several hosts. Migrates them one after the other, coordinated by one old
//! manager, which goes last.
//!
//! In reading order:
//! - `core/multi_host_steps.rs` orders the steps, and `multi_host/format.rs` describes them to the user.
//! - `multi_host/progress_record.rs` persists the progress between two runs.
//! - `multi_host/connection.rs` connects to a host through SSH, and `multi_host/request_handler.rs` handles
//!   the requests of `multi_host/protocol.rs` there.
//! - `multi_host/tunnel_ports.rs` checks first that encrypted networks will work between the hosts.
//! - `multi_host/migrator.rs` polls both swarms, and keeps the hosts' port forwarding up to date.
//! - `multi_host/baseline.rs` records the running tasks before each step, and compares them at the end.
//! - `multi_host/step.rs` executes a step, and `multi_host/undo.rs` rolls back. Both change roles in the old
//!   swarm through `multi_host/role_changes.rs`.

mod baseline;
mod connection;
mod format;
mod migrator;
mod progress_record;
mod protocol;
pub mod request_handler;
mod role_changes;
mod step;
mod tunnel_ports;
mod undo;

use std::collections::BTreeSet;
use std::fs::File;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use skep_client::json_accessors::{list, text};
use skep_client::output::Format;
use skep_client::prompt::confirm;
use skep_host::say;
use skep_migrate_common::command::{ConsentOptions, SourceOptions, SshOptions, UndoOptions};
use skep_model::{Node, NodeId, NodeState, ServiceId, TaskState};
use skep_orchestrator::state::node_name;

use self::migrator::{Migrator, ObservedState, SWARM_TIMEOUT, TASK_TIMEOUT};
pub use self::progress_record::MigrationRecord;
use self::progress_record::{Host, Phase};
use self::protocol::{HostRequest, Swarm};
use self::step::first_not_running;
use super::consent::check_consent;
use super::docker_daemon::is_in_docker_swarm;
use super::encrypted_state::SealedState;
use super::engine_api::EngineApi;
use super::retry::retry;
use super::status::{State, Status};
use super::status_report::{self, Counts, Report};
use super::swarm_dir_reader::SwarmReader;
use super::{docker_services, inventory, verify};
use crate::core::import::{ImportError, name_collisions};
use crate::core::multi_host_steps::Step;
use crate::core::plan_output;
use crate::core::service_groups::Group;
use crate::core::service_requirements::has_data;
use crate::core::swarmkit::{OldSwarm, OldTask};

/// Prevents two commands from coordinating the same migration.
const LOCK_FILE: &str = "/run/skep-migrate.lock";
const RESUME_HINT: &str =
    "the migration has stopped. `skep migrate run` resumes it, and `skep migrate undo` goes back";

/// Whether this host has begun a multi-host migration, or is a manager of a Docker swarm that needs one.
pub fn is_multi_host(swarm_dir: &Path, reader: &mut SwarmReader) -> anyhow::Result<bool> {
    let is_in_docker = is_in_docker_swarm(swarm_dir);
    Ok(MigrationRecord::path(swarm_dir).exists()
        || (is_in_docker && reader.read_quietly(swarm_dir)?.nodes.len() > 1))
}

/// Connects to all hosts. Resumes the migration that this host has begun, or else prepares a new one. Changes
/// nothing.
async fn open(
    swarm_dir: PathBuf,
    mut reader: SwarmReader,
    ssh_options: SshOptions,
) -> anyhow::Result<Migrator> {
    if let Some(mut record) = MigrationRecord::load(&swarm_dir)? {
        record.ssh = ssh_options.ssh.unwrap_or(record.ssh);
        if is_in_docker_swarm(&swarm_dir) {
            let old = reader.read_quietly(&swarm_dir)?;
            reader.check_new_names(&old, &record.inputs)?;
        }
        record.inputs = reader.follow(record.inputs);
        return Migrator::connect(swarm_dir, record, reader).await;
    }
    let old = reader.read(&swarm_dir)?;
    // Translate the swarm now, so that an option that names an unknown service fails the command.
    // Once the migration has begun, an unknown service in `--allow` is ignored.
    reader.translate(&old, None)?;
    let record = MigrationRecord {
        hosts: list_hosts(&old).await?,
        local_id: old.read_from.clone(),
        ssh: ssh_options
            .ssh
            .unwrap_or_else(|| connection::DEFAULT_SSH_COMMAND.to_string()),
        inputs: Default::default(),
        before: Counts::from_swarm(&old),
        baseline: Default::default(),
        service_nodes: Default::default(),
        moved: BTreeSet::new(),
        phase: Phase::BetweenSteps,
    };
    record.local_host()?;
    say!("checking {} hosts", record.hosts.len());
    let mut migrator = Migrator::connect(swarm_dir, record, reader).await?;
    let statuses = migrator.fetch_statuses().await?;
    let is_inactive = |host: &&Host| !statuses[&host.id].is_active_in(Swarm::Docker);
    if let Some(host) = migrator.record.hosts.iter().find(is_inactive) {
        bail!(
            "{} does not work in this Docker swarm. If a migration is in progress, continue on the host where it started",
            host.name
        );
    }
    let check = |host: &Host| HostRequest::Check {
        address: host.address,
    };
    migrator.record.inputs.firewalls = migrator.call_all(&migrator.record.hosts, check).await?;
    migrator.check_tunnel_ports(&old).await?;
    let inventories = migrator.inventories().await?;
    migrator.set_inventories(inventories);
    let mut inputs = migrator.record.inputs.clone();
    inputs.needing_old_nodes = Some(migrator.reader.translate(&old, None)?.needing_old_nodes);
    migrator.record.inputs = migrator.reader.follow(inputs);
    Ok(migrator)
}

/// Lists the swarm's hosts. The addresses come from Docker's API, because the files often have 0.0.0.0 or
/// 127.0.0.1 as a manager's address.
async fn list_hosts(old: &OldSwarm) -> anyhow::Result<Vec<Host>> {
    let listed = EngineApi::local().get("/nodes").await;
    let listed = listed.context(
        "the Docker swarm does not respond. A swarm that no longer works needs `skep migrate rescue`",
    )?;
    let address = |id: &NodeId| -> Option<IpAddr> {
        let node = list(&listed).iter().find(|node| node["ID"] == id.as_str())?;
        let manager_address = text(&node["ManagerStatus"]["Addr"]).parse::<SocketAddr>().ok();
        manager_address
            .map(|address| address.ip())
            .or_else(|| text(&node["Status"]["Addr"]).parse().ok())
    };
    let host = |node: &Node| {
        let name = node_name(node).to_string();
        ensure!(
            node.state() != NodeState::Down,
            "the node {name} is down: start it, or remove it with `docker node rm {}`",
            node.id
        );
        Ok(Host {
            id: node.id.clone(),
            address: address(&node.id).with_context(|| format!("the node {name} has no address"))?,
            spec: node.spec.clone(),
            name,
        })
    };
    let mut hosts = old
        .nodes
        .iter()
        .map(host)
        .collect::<anyhow::Result<Vec<Host>>>()?;
    hosts.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(hosts)
}

fn lock() -> anyhow::Result<File> {
    let file = File::create(LOCK_FILE).with_context(|| format!("create {LOCK_FILE}"))?;
    ensure!(
        file.try_lock().is_ok(),
        "another `skep migrate` is at work on this host"
    );
    Ok(file)
}

/// `skep migrate plan`. If a host is not ready for the migration, the plan is still shown, and the command
/// fails.
pub async fn plan(
    swarm_dir: PathBuf,
    mut reader: SwarmReader,
    ssh_options: SshOptions,
) -> anyhow::Result<()> {
    match open(swarm_dir.clone(), reader.clone(), ssh_options).await {
        Ok(mut migrator) => {
            show_plan(&mut migrator, None).await?;
            say!("Nothing was changed. `skep migrate run` takes these steps.");
            Ok(())
        }
        Err(error) if MigrationRecord::path(&swarm_dir).exists() => Err(error),
        Err(error) => {
            let old = reader.read_quietly(&swarm_dir)?;
            let local_node = old.nodes.iter().find(|node| node.id == old.read_from);
            say!(
                "{}\n",
                plan_output::render(&old, &reader.translate(&old, local_node)?)
            );
            Err(error.context("nothing was changed, and the migration could not start"))
        }
    }
}

async fn show_plan(migrator: &mut Migrator, until: Option<&str>) -> anyhow::Result<ObservedState> {
    let observed = migrator.observe().await?;
    let measured = migrator.query_all(HostRequest::Measure).await?;
    say!("{}\n", format::plan(migrator, &observed, &measured, until));
    let inventories = migrator.inventories().await?;
    let hosts = migrator.record.hosts.iter();
    inventory::show_anonymous_volumes(hosts.map(|host| (host.name.as_str(), &inventories[&host.id])));
    Ok(observed)
}

pub async fn status(
    swarm_dir: PathBuf,
    reader: SwarmReader,
    ssh_options: SshOptions,
    output: Format,
) -> anyhow::Result<()> {
    let record = MigrationRecord::load(&swarm_dir)?.context("no migration is in progress")?;
    let state = match record.phase {
        Phase::BetweenSteps => State::InProgress,
        Phase::Switching { .. } => State::StepIncomplete,
        Phase::Done => State::Done,
        Phase::Undoing { .. } => State::UndoIncomplete,
    };
    let mut status = Status::begin(state, format::phase(&record), output);
    match state {
        State::Done => {
            status.report = Some(Report::read().await?);
            return status.finish();
        }
        // During an undo, show only the phase, because Skep's swarm may be gone already.
        State::UndoIncomplete => return status.finish(),
        _ => {}
    }
    // Update the port forwarding table only if the lock is free. Otherwise another `skep migrate` is running,
    // and that command keeps the table up to date.
    let lock = lock();
    let mut migrator = open(swarm_dir, reader, ssh_options).await?;
    let should_refresh = lock.is_ok() && migrator.record.phase == Phase::BetweenSteps;
    if should_refresh {
        migrator.read_firewalls().await?;
    }
    let observed = migrator.observe().await?;
    let sealed = SealedState::beside(&migrator.swarm_dir)
        .load()?
        .map(|backup| backup.state);
    status.placement = Some(format::placement(
        &migrator.record,
        &observed,
        &sealed.unwrap_or_default(),
    ));
    status.finish()?;
    if should_refresh {
        migrator.update_forwarding(&observed).await?;
    }
    ensure_no_duplicates(&observed)
}

/// Migrates all hosts, or stops after the host `until`.
pub async fn run(
    swarm_dir: PathBuf,
    reader: SwarmReader,
    ssh_options: SshOptions,
    consent: ConsentOptions,
    until: Option<String>,
) -> anyhow::Result<()> {
    let _lock = lock()?;
    let has_begun = MigrationRecord::path(&swarm_dir).exists();
    let mut migrator = open(swarm_dir, reader, ssh_options).await?;
    let until = until.map(|name| {
        let host = migrator
            .record
            .hosts
            .iter()
            .find(|host| host.name == name || host.id == name);
        host.map(|host| host.id.clone())
            .with_context(|| format!("the swarm has no node {name}"))
    });
    let until = until.transpose()?;
    match migrator.record.phase {
        Phase::Done => {
            say!("All hosts have moved already.");
            status_report::show().await?;
            if migrator.record.baseline.is_empty() {
                return Ok(());
            }
            migrator.forget_removed_services().await?;
            return migrator.verify(verify::START_TIMEOUT).await;
        }
        Phase::Undoing { .. } => bail!("the move is being undone: finish that with `skep migrate undo`"),
        _ => {}
    }
    if has_begun {
        say!("{}", format::phase(&migrator.record));
        confirm(consent.yes, "Continue the migration?")?;
        migrator.broadcast(HostRequest::StartServices).await?;
        migrator.read_firewalls().await?;
        migrator.forget_removed_services().await?;
    } else {
        let observed = show_plan(&mut migrator, until.as_deref()).await?;
        check_consent(&consent, &observed.docker)?;
        confirm(consent.yes, "Take these steps?")?;
        let managers = migrator.record.hosts.iter().filter(|host| host.is_manager());
        migrator
            .call_all::<()>(managers, |_| HostRequest::SaveFiles)
            .await?;
        migrator.enter_phase(Phase::BetweenSteps)?;
    }
    run_steps(&mut migrator, &consent, until.as_deref())
        .await
        .context(RESUME_HINT)?;
    match migrator.record.moved.contains(&migrator.record.local_id) {
        true => finish(&mut migrator).await,
        false => {
            let observed = migrator.refresh().await?;
            say!(
                "\n{}\n\n`skep migrate run` moves the other hosts.",
                format::placement(&migrator.record, &observed, &Default::default())
            );
            Ok(())
        }
    }
}

/// Fails if a service that cannot be migrated may have data on one of `hosts`. The plan does not track that
/// service's data, so a drain could restart the service on an empty volume.
fn ensure_no_data_left_behind(observed: &ObservedState, hosts: &BTreeSet<NodeId>) -> anyhow::Result<()> {
    let old = &observed.old;
    let is_safe = |id: &ServiceId| {
        let has_no_data = old
            .services
            .iter()
            .any(|service| service.id == *id && !has_data(&service.spec));
        has_no_data || observed.docker.backup.state.services.contains_key(id)
    };
    let runs_on_hosts =
        |task: &&OldTask| task.desired_state == TaskState::Running && hosts.contains(&task.node_id);
    let mut tasks = old
        .tasks
        .iter()
        .filter(runs_on_hosts)
        .filter(|task| !is_safe(&task.service_id));
    match tasks.find_map(|task| old.titles.get(task.service_id.as_str())) {
        Some(title) => bail!(
            "the {title} is left behind, and may have data on a host that moves next: remove it, or scale it to 0"
        ),
        None => Ok(()),
    }
}

async fn run_steps(
    migrator: &mut Migrator,
    consent: &ConsentOptions,
    until: Option<&str>,
) -> anyhow::Result<()> {
    // Wait for the migrated services to start only if this run of the command has executed a step. If a
    // service does not start, the wait fails and the migration stops. The user can then rerun the command,
    // which continues without waiting for that service.
    let mut has_stepped = false;
    loop {
        if let Phase::Switching { hosts, services } = migrator.record.phase.clone() {
            migrator.switch(hosts, services).await?;
            has_stepped = true;
        }
        if migrator.record.moved.contains(&migrator.record.local_id) {
            return Ok(());
        }
        let observed = match has_stepped {
            true => migrator.wait_until(TASK_TIMEOUT, pending_reason).await?,
            false => migrator.refresh().await?,
        };
        if until.is_some_and(|id| migrator.record.moved.contains(id)) {
            return Ok(());
        }
        ensure_no_duplicates(&observed)?;
        ensure_same_nodes(&migrator.record, &observed.old)?;
        // A firewall may have changed since the migration began.
        migrator.check_tunnel_ports(&observed.old).await?;
        migrator.hold_and_record(&observed).await?;
        // Retry, because the check fails while a service update is in progress.
        let observed = retry(SWARM_TIMEOUT, async || {
            let observed = migrator.observe().await?;
            check_consent(consent, &observed.docker).map(|()| observed)
        });
        let observed = observed.await?;
        docker_services::roll_back_failed_updates(&observed.docker).await?;
        let migration = observed.migration_state(&migrator.record);
        let step = migration
            .steps(until)
            .into_iter()
            .next()
            .context("no step is left")?;
        say!("\n{}", format::step(&migration, &step, None));
        let ids = |groups: Vec<Group>| {
            groups
                .into_iter()
                .flat_map(|group| group.services)
                .collect::<BTreeSet<ServiceId>>()
        };
        match step {
            Step::Overlap(groups) => migrator.overlap(&observed, &ids(groups)).await?,
            Step::Switch { hosts, groups } => {
                ensure_no_data_left_behind(&observed, &hosts)?;
                migrator.begin_switch(&observed, hosts, ids(groups))?;
            }
        }
    }
}

/// Why the last step is not finished: a migrated service does not run, or Docker Swarm is still replacing
/// tasks of a drained host.
fn pending_reason(observed: &ObservedState, record: &MigrationRecord) -> Option<String> {
    let docker = &observed.docker.backup.state.services;
    let moved = observed
        .skep
        .services
        .keys()
        .filter(|id| !docker.contains_key(*id));
    first_not_running(observed, record, &moved.cloned().collect())
        .or_else(|| starting_in_docker(observed, record))
}

/// Describes a task that Docker Swarm is still starting. Only services that ran before are considered.
fn starting_in_docker(observed: &ObservedState, record: &MigrationRecord) -> Option<String> {
    let hosts = observed.hosts_in(Swarm::Docker);
    let is_starting = |task: &&OldTask| {
        let is_new = task.node_id.is_empty() && task.status.err.is_empty();
        let is_placed = (is_new || hosts.contains(&task.node_id)) && task.desired_state == TaskState::Running;
        is_placed
            && record.service_nodes.contains_key(&task.service_id)
            && task.status.state() < TaskState::Running
    };
    let task = observed.old.tasks.iter().find(is_starting)?;
    let title = observed.old.titles.get(task.service_id.as_str())?;
    Some(format!("a task of the {title} is starting in Docker Swarm"))
}

fn ensure_no_duplicates(observed: &ObservedState) -> anyhow::Result<()> {
    match name_collisions(&observed.docker.backup.state, &observed.skep).as_slice() {
        [] => Ok(()),
        names => Err(ImportError::OnBothSides(names.join(", ")).into()),
    }
}

fn ensure_same_nodes(record: &MigrationRecord, old: &OldSwarm) -> anyhow::Result<()> {
    let recorded: BTreeSet<&NodeId> = record.hosts.iter().map(|host| &host.id).collect();
    let current: BTreeSet<&NodeId> = old.nodes.iter().map(|node| &node.id).collect();
    match recorded.symmetric_difference(&current).next() {
        Some(id) => bail!(
            "the node {id} has joined or left Docker Swarm since the migration started: its nodes must stay the same"
        ),
        None => Ok(()),
    }
}

/// Waits for the tasks, ends the port forwarding, and shows the result.
async fn finish(migrator: &mut Migrator) -> anyhow::Result<()> {
    say!("\nWaiting for the last tasks.");
    let missing = |observed: &ObservedState, record: &MigrationRecord| {
        let services = observed.skep.services.keys().cloned().collect();
        first_not_running(observed, record, &services)
    };
    // If this wait times out, the final check lists the missing tasks without waiting again.
    let timeout = match migrator.wait_until(TASK_TIMEOUT, missing).await {
        Ok(_) => verify::START_TIMEOUT,
        Err(error) => {
            say!("{error:#}");
            Duration::ZERO
        }
    };
    migrator.stop_forwarding().await.context(RESUME_HINT)?;
    SealedState::beside(&migrator.swarm_dir).delete()?;
    migrator.enter_phase(Phase::Done)?;
    say!("\nAll hosts have moved.");
    status_report::show_after(&migrator.record.before).await?;
    say!("\n{}", format::undo_hint(&migrator.swarm_dir));
    migrator.verify(timeout).await
}

pub async fn undo(swarm_dir: PathBuf, ssh_options: SshOptions, options: UndoOptions) -> anyhow::Result<()> {
    let _lock = lock()?;
    let reader = SwarmReader::new(SourceOptions::newest(options.key_file)).await?;
    open(swarm_dir, reader, ssh_options)
        .await?
        .undo(&options.consent, options.discard_changes)
        .await
}
