//! Warns when a service is created or updated, if its tasks will wait for their volumes, will write to them two
//! at a time, or will not share a volume with another service that mounts the same name.

use std::collections::BTreeSet;
use std::sync::Arc;

use skep_model::*;

use crate::placement_labels::SHARED_LABEL;
use crate::secret_config::revisions;
use crate::state::*;
use crate::volume_data::pin_advice::{adopt_advice, give_up_advice, list_advice};
use crate::volume_data::records::lookup::{self, Affinity, LocalMount};
use crate::volume_data::records::pins::{self, Conflict};
use crate::volume_data::records::{candidates, duplicates};
use crate::volume_data::{affinity, local_volumes};
use crate::{constraint, deployment_label, placement_labels};

/// Returns the warnings for deploying `spec` at the time `now`. `state` is the state before the deployment.
pub fn warnings(state: &ClusterState, spec: &ServiceSpec, now: Timestamp) -> Vec<String> {
    if spec.task.container.mounts.is_empty() || mode_of(spec).starts_with("global") {
        return Vec::new();
    }
    let new_service = || Service {
        meta: Meta {
            created_at: now,
            ..Meta::default()
        },
        first_deployment: deployment_label::number(spec),
        ..Service::default()
    };
    let old = state.service_named(&spec.name).map(|old| Service::clone(old));
    let mut pinned = spec.clone();
    revisions::pin(state, old.as_ref(), &mut pinned);
    let service = Arc::new(Service {
        spec: pinned,
        ports: spec
            .endpoint
            .as_ref()
            .map(|endpoint| endpoint.ports.clone())
            .unwrap_or_default(),
        ..old.unwrap_or_else(new_service)
    });
    let mut state = state.clone();
    state.services.insert(service.id.clone(), service.clone());
    let tasks = next_tasks(&state, &service);
    let mut warnings = BTreeSet::from_iter(tasks.iter().find_map(|task| overlaps(&state, spec, task)));
    for task in tasks {
        let mut conflicts = duplicates::conflicts(&state, &task);
        conflicts.retain(|conflict| conflict.is_pinned);
        warnings.extend(conflicts.iter().map(|conflict| conflict.error()));
        warnings.extend(waits(&state, &task));
        let records = pins::task_records(&state, &task);
        for mount in lookup::mounts(&state, &task) {
            warnings.extend(returns(&state, &task, &mount));
            warnings.extend(chooses(&state, &task, &mount));
            // A duplicate waits for the volume, and gets none of its own.
            if conflicts.is_empty() {
                warnings.extend(runs_apart(&state, &service, &task, &records, &mount));
            }
        }
    }
    warnings.into_iter().collect()
}

/// Returns the service's current tasks with the new spec, or a placeholder if there are none.
fn next_tasks(state: &ClusterState, service: &Service) -> Vec<Task> {
    let first = Task {
        ports: service.ports.clone(),
        job_iteration: is_job(&service.spec).then_some(0),
        ..lookup::placeholder(service, u64::from(!is_job(&service.spec)))
    };
    let current = state
        .tasks
        .by(By::Service, &service.id)
        .filter(|task| occupies_slot(task));
    let updated = current.map(|task| Task {
        spec: first.spec.clone(),
        ports: first.ports.clone(),
        ..Task::clone(task)
    });
    let tasks: Vec<Task> = updated.collect();
    if tasks.is_empty() { vec![first] } else { tasks }
}

/// Warns if no node can run the task with all its data.
fn waits(state: &ClusterState, task: &Task) -> Option<String> {
    let name = &task.service.name;
    let mut records = pins::task_records(state, task);
    records.retain(|record| lookup::is_pinned(state, record));
    let first = records.first()?;
    let problem = match records.iter().find(|record| record.node_id != first.node_id) {
        Some(other) => format!(
            "service {name} needs volume {} on {}, and volume {} on {}",
            first.name, first.hostname, other.name, other.hostname
        ),
        None if pins::may_run_on(state, task, &first.node_id) => return None,
        None => format!(
            "volume {} of service {name} is on {}, which the constraints rule out",
            first.name, first.hostname
        ),
    };
    let adopt = (!pins::is_split(state, &records)).then(|| adopt_advice(state, task, first));
    Some(format!(
        "{problem}. The task waits. Choices: {}; or {}if the task must run elsewhere, run 'skep volume move', \
         which replaces any volume of that name on the target; or {}",
        list_advice(state, first),
        adopt.flatten().map(|advice| advice + "; or ").unwrap_or_default(),
        give_up_advice(name)
    ))
}

/// Warns if an update runs two tasks of one slot on a pinned volume.
fn overlaps(state: &ClusterState, spec: &ServiceSpec, task: &Task) -> Option<String> {
    let is_start_first = spec
        .update
        .is_some_and(|update| update.order() == UpdateOrder::StartFirst);
    if !is_start_first || is_job(spec) || replicas_of(spec) == 0 || duplicates::is_shared(spec) {
        return None;
    }
    let mut mounts = lookup::mounts(state, task).into_iter();
    let mount = mounts.find(|mount| mount.is_written && mount.affinity == Affinity::Owner)?;
    Some(format!(
        "with start-first, two tasks of service {} write to volume {} at once, unless they run PostgreSQL, Redis, \
         MySQL or MongoDB. Use stop-first, or if the program can share its files, the label {SHARED_LABEL}=true",
        spec.name, mount.name
    ))
}

/// Warns if the task leaves the volume that it has used under `skep.volume.affinity=false`.
fn returns(state: &ClusterState, task: &Task, mount: &LocalMount) -> Option<String> {
    let record = lookup::slot_volume(state, task, mount).filter(|record| lookup::is_pinned(state, record))?;
    (is_live(task) && task.node_id != record.node_id).then(|| {
        let node = candidates::node_reference(state, &task.node_id);
        format!(
            "service {} returns to its volume {} on {}. What it wrote on {node} stays there. To use that instead, and give up the data on {2}: {}",
            task.service.name,
            record.name,
            record.hostname,
            candidates::choose_node_command(state, record, &task.node_id)
        )
    })
}

/// Warns if the task will write to one of several pinned volumes of the mount's name, and has used none yet.
fn chooses(state: &ClusterState, task: &Task, mount: &LocalMount) -> Option<String> {
    if mount.affinity != Affinity::Owner || lookup::slot_volume(state, task, mount).is_some() {
        return None;
    }
    let mut records = pins::shared_candidates(state, task, mount);
    records.retain(|record| pins::conflict(state, task, record).is_none());
    let chosen = pins::mount_record(state, task, mount).filter(|_| records.len() > 1)?;
    let hosts = BTreeSet::from_iter(records.iter().map(|record| record.hostname.as_str()));
    Some(format!(
        "volume {} exists on {}. Service {} uses the one on {}",
        mount.name,
        Vec::from_iter(hosts).join(" and "),
        task.service.name,
        chosen.hostname
    ))
}

/// Warns if the task does not run with a pinned volume of the mount's name. `records` lists the volumes that
/// the task is pinned to.
fn runs_apart(
    state: &ClusterState,
    service: &Service,
    task: &Task,
    records: &[&VolumeRecord],
    mount: &LocalMount,
) -> Option<String> {
    if mount.affinity == Affinity::Off {
        return None;
    }
    let (name, volume) = (&service.spec.name, &mount.name);
    let used = records.iter().find(|record| record.name == *volume);
    let used = used.map(|record| &record.id);
    let is_of_other_service =
        |user: &String| lookup::parse_user(user).is_some_and(|(other, _)| other != name);
    let foreign: Vec<&VolumeRecord> = local_volumes::named(state, volume)
        .filter(|record| lookup::is_pinned(state, record) && record.users.iter().any(is_of_other_service))
        .collect();
    let cause = |conflict| match conflict {
        Conflict::Constraints => "its constraints",
        Conflict::HostPort => "a host port",
        Conflict::OtherVolumes => "its other volumes",
    };
    let Some(record) = foreign.first() else {
        let (other, conflict) = conflicting_service(state, service, volume)
            .or_else(|| distant_reader(state, task, records, mount))?;
        return Some(format!(
            "service {name} cannot run with service {other} because of {}, so each has its own volume {volume}",
            cause(conflict)
        ));
    };
    let host = &record.hostname;
    if foreign.iter().any(|record| Some(&record.id) == used) {
        let has_further = !mount.is_exclusive && replicas_of(&service.spec) > 1 && foreign.len() == 1;
        let is_in_group = placement_labels::group(&service.spec).is_some();
        return (has_further && !is_in_group).then(|| {
            format!("only one replica of service {name} is sure to run with volume {volume} on {host}. Replicas on other nodes have their own volumes")
        });
    }
    let is_dropped = used.is_none() && pins::mount_record(state, task, mount).is_some();
    let conflict = pins::conflict(state, task, record).or(is_dropped.then_some(Conflict::OtherVolumes))?;
    Some(format!(
        "service {name} cannot run with volume {volume} on {host} because of {}, so it has its own volume of that name",
        cause(conflict)
    ))
}

/// Finds a service that pins the name `volume`, and can share no node with `service`. This works from the
/// specs alone, because the services of a stack are created before any of them has a volume.
fn conflicting_service<'a>(
    state: &'a ClusterState,
    service: &Service,
    volume: &str,
) -> Option<(&'a str, Conflict)> {
    let pins_volume = |spec: &ServiceSpec| {
        affinity::pin(spec).is_some_and(|pin| pin.volumes.iter().any(|name| name == volume))
    };
    let others = state.services.values().filter(|other| other.id != service.id);
    others.filter(|other| pins_volume(&other.spec)).find_map(|other| {
        let allows = |spec: &ServiceSpec, node: &Node| constraint::allows_node(&spec.task, node);
        let mut nodes = state.nodes.values();
        let conflict = if pins::share_host_port(&service.ports, &other.ports) {
            Conflict::HostPort
        } else if nodes.any(|node| allows(&service.spec, node) && allows(&other.spec, node)) {
            return None;
        } else {
            Conflict::Constraints
        };
        Some((other.spec.name.as_str(), conflict))
    })
}

/// Finds a service that reads the volume that the task pins, but is itself pinned to a node on which the task
/// cannot run. `records` lists the volumes that the task is pinned to.
fn distant_reader<'a>(
    state: &'a ClusterState,
    task: &Task,
    records: &[&VolumeRecord],
    mount: &LocalMount,
) -> Option<(&'a str, Conflict)> {
    if !mount.creates_pin() {
        return None;
    }
    let placed = |record: &&&VolumeRecord| lookup::is_pinned(state, record);
    let mut readers = pins::readers(state, &BTreeSet::from([mount.name.as_str()])).into_iter();
    readers.find_map(|reader| {
        let theirs = pins::task_records(state, reader);
        let node_id = &theirs.iter().find(placed)?.node_id;
        let conflict = match records.iter().find(placed) {
            _ if reader.service_id == task.service_id => return None,
            _ if !pins::may_run_on(state, task, node_id) => Conflict::Constraints,
            Some(own) if own.node_id != *node_id => Conflict::OtherVolumes,
            _ => return None,
        };
        Some((reader.service.name.as_str(), conflict))
    })
}
