//! Formats the output of a multi-host migration: the steps of the plan, what runs where, and how to undo it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use skep_model::{NodeId, ServiceId, ServiceSpec};
use skep_orchestrator::state::ClusterState;

use super::migrator::{Migrator, ObservedState};
use super::progress_record::{Host, MigrationRecord, Phase};
use super::protocol::Swarm;
use crate::core::downtime::{self, Container, Downtime, HostMeasurements};
use crate::core::forwarded_ports::plan_notes;
use crate::core::multi_host_steps::{MigrationState, Step};
use crate::core::plan_output;
use crate::core::service_groups::{Group, groups};
use crate::core::service_requirements::{OVERLAP_LABEL, has_data, in_both_swarms, must_run_once};
use crate::core::service_routing::not_running;
use crate::engine::docker_daemon::saved_swarm_dir;
use crate::engine::status::{HostPlacement, HostSwarm, Placement, section};
use crate::engine::swarm_dir_backup::backup_path;

/// The downtime measurements of each host, by node id.
pub type Measurements = BTreeMap<NodeId, HostMeasurements>;

/// The plan with its steps, up to the step in which the node `until` moves.
pub fn plan(
    migrator: &Migrator,
    observed: &ObservedState,
    measured: &Measurements,
    until: Option<&str>,
) -> String {
    let migration = observed.migration_state(&migrator.record);
    let state = &observed.docker.backup.state;
    let mut steps = migration.steps(until);
    let is_last = |step: &Step| matches!(step, Step::Switch { hosts, .. } if until.is_some_and(|id| hosts.contains(id)));
    steps.truncate(steps.iter().position(is_last).map_or(usize::MAX, |at| at + 1));
    let numbered = steps.iter().zip(1..).map(|(current, number)| {
        format!(
            "{number}. {}",
            step(&migration, current, Some(measured)).replace('\n', "\n   ")
        )
    });
    let both = in_both_swarms(state);
    let both = titles(state, |group| group.services.is_subset(&both));
    let mut meanwhile = plan_notes(state);
    meanwhile.extend(
        both.map(|title| format!("{title}: runs on both sides. Deploy it in Docker Swarm until the end")),
    );
    let without_ipv4 = migrator
        .record
        .hosts
        .iter()
        .filter(|host| !host.address.is_ipv4());
    meanwhile
        .extend(without_ipv4.map(|host| format!("{} has an IPv6 address, and forwards no ports", host.name)));
    let first = steps.first().filter(|_| migrator.record.moved.is_empty());
    if let Some(Step::Switch { hosts, .. }) = first
        && !migrator.record.hosts_by_id(hosts).any(Host::is_manager)
    {
        let names = migration.names(hosts);
        meanwhile.push(format!(
            "a worker ({names}) manages Skep's swarm and holds its secrets, until a manager has moved"
        ));
    }
    plan_output::render(&observed.old, &observed.docker)
        + &section("During the move", &meanwhile)
        + &section("Steps", &Vec::from_iter(numbered))
}

fn titles(state: &ClusterState, predicate: impl Fn(&Group) -> bool) -> impl Iterator<Item = String> {
    groups(state)
        .into_iter()
        .filter(predicate)
        .map(|group| group.title())
}

/// Describes a step. With `measured`, each pause includes its estimated duration.
pub fn step(migration: &MigrationState, step: &Step, measured: Option<&Measurements>) -> String {
    let (hosts, groups) = match step {
        Step::Overlap(groups) => {
            let lines = groups.iter().map(|group| format!("\n  {}", group.title()));
            return format!(
                "Without a pause, these run on both sides for a moment:{}",
                String::from_iter(lines)
            );
        }
        Step::Switch { hosts, groups } => (hosts, groups),
    };
    let head = match hosts.len() {
        0 => "No host moves.".to_string(),
        1 => format!("{} moves.", migration.names(hosts)),
        _ => format!("{} move together.", migration.names(hosts)),
    };
    let line = |group: &Group| {
        let data = match migration.names(&migration.data_hosts(group)) {
            names if names.is_empty() => String::new(),
            names => format!("; its data is on {names}"),
        };
        let time =
            measured.map(|measured| format!(" for {}", estimate_pause(migration, hosts, group, measured)));
        let reason = overlap_note(migration, group)
            .filter(|_| hosts.is_empty())
            .unwrap_or_default();
        format!(
            "\n  {} pauses{}{data}{reason}",
            group.title(),
            time.unwrap_or_default()
        )
    };
    head + &String::from_iter(groups.iter().map(line))
}

/// Names the services that keep a group without data from running in both swarms.
fn overlap_note(migration: &MigrationState, group: &Group) -> Option<String> {
    let specs = || migration.services(group).map(|service| &service.spec);
    let names = Vec::from_iter(
        specs()
            .filter(|spec| must_run_once(spec))
            .map(|spec| spec.name.as_str()),
    );
    (!names.is_empty() && !specs().any(has_data)).then(|| {
        let names = names.join(", ");
        format!(
            ", so as not to run {names} twice; if that would do no harm, set the label {OVERLAP_LABEL}=true"
        )
    })
}

/// Estimates a group's downtime. It depends on the group's own containers, and on all containers of the
/// `hosts` that migrate in the same step.
fn estimate_pause(
    migration: &MigrationState,
    hosts: &BTreeSet<NodeId>,
    group: &Group,
    measured: &Measurements,
) -> Downtime {
    let specs: Vec<&ServiceSpec> = migration.services(group).map(|service| &service.spec).collect();
    let mut all = HostMeasurements::default();
    for (id, host) in measured {
        let is_in_group = |container: &Container| specs.iter().any(|spec| container.belongs_to(spec));
        let counted = host
            .containers
            .iter()
            .filter(|container| hosts.contains(id) || is_in_group(container));
        all.containers.extend(counted.cloned());
        all.cpus = all.cpus.max(host.cpus);
        all.has_start_interval |= host.has_start_interval;
    }
    match hosts.is_empty() {
        true => downtime::for_services(&specs, &all),
        false => downtime::for_host(&specs, &all, None),
    }
}

pub fn phase(record: &MigrationRecord) -> String {
    let names = |ids: &BTreeSet<NodeId>| {
        Vec::from_iter(record.hosts_by_id(ids).map(|host| host.name.as_str())).join(", ")
    };
    let count = format!(
        "{} of {} hosts have moved to Skep.",
        record.moved.len(),
        record.hosts.len()
    );
    match &record.phase {
        Phase::BetweenSteps => count,
        Phase::Switching { hosts, .. } if hosts.is_empty() => {
            format!(
                "{count} A step is not finished, and its services may not run: `skep migrate run` resumes it."
            )
        }
        Phase::Switching { hosts, .. } => format!(
            "{count} The step of {} is not finished, and its services may not run: `skep migrate run` resumes it.",
            names(hosts)
        ),
        Phase::Done => "All hosts have moved to Skep.".to_string(),
        Phase::Undoing { .. } => {
            "The rollback is incomplete, and services may not run: `skep migrate undo` resumes it."
                .to_string()
        }
    }
}

/// Describes for the user what runs in Docker Swarm and what runs in Skep. `sealed` has the services of an
/// unfinished step, which are in neither swarm.
pub fn placement(record: &MigrationRecord, observed: &ObservedState, sealed: &ClusterState) -> Placement {
    let host = |host: &Host| {
        let status = &observed.statuses[&host.id];
        HostPlacement {
            name: host.name.clone(),
            swarm: match status.swarm {
                Some(Swarm::Docker) => HostSwarm::Docker,
                Some(Swarm::Skep) => HostSwarm::Skep,
                None => HostSwarm::Neither,
            },
            is_manager: status.is_manager,
            error: status.error_state.clone(),
        }
    };
    let docker = &observed.docker.backup.state;
    let skep = &observed.skep;
    let is_in = |state: &ClusterState, id: &ServiceId| state.services.contains_key(id);
    let is_shared = |group: &Group| {
        group
            .services
            .iter()
            .all(|id| is_in(docker, id) && is_in(skep, id))
    };
    let mut missing: Vec<String> = skep
        .services
        .keys()
        .filter_map(|id| not_running(skep, id, &record.service_nodes))
        .collect();
    if let Phase::Switching { services, .. } = &record.phase {
        let between = services
            .iter()
            .filter(|id| !is_in(docker, id) && !is_in(skep, id));
        let name = |id: &ServiceId| {
            sealed
                .services
                .get(id)
                .map_or(id.to_string(), |service| service.spec.name.clone())
        };
        missing
            .extend(between.map(|id| format!("{}: in neither swarm until the step is finished", name(id))));
    }
    Placement {
        hosts: record.hosts.iter().map(host).collect(),
        in_docker: titles(docker, |group| !is_shared(group)).collect(),
        in_both: titles(docker, is_shared).collect(),
        in_skep: titles(skep, |group| !is_shared(group)).collect(),
        not_running: missing,
    }
}

pub fn undo_hint(swarm_dir: &Path) -> String {
    format!(
        "`skep migrate undo` on this host goes back to Docker Swarm. When you no longer need that, delete {} on every host: on this \
         host, it has all old secrets. Delete {} too, and {} on the old managers.",
        saved_swarm_dir(swarm_dir).display(),
        MigrationRecord::path(swarm_dir).display(),
        backup_path(swarm_dir).display()
    )
}
