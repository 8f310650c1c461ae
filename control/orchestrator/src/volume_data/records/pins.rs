//! Finds the volumes that a task is pinned to: those of its own slot, and those that it shares with another
//! service. `affinity.rs` reads the spec's part of the rule, and `apply/volume_records/pins.rs` stores the
//! pins.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use skep_model::*;

use super::lookup::{self, Affinity, LocalMount};
use crate::host_ports::host_ports;
use crate::state::*;
use crate::volume_data::{affinity, directory_pins, local_volumes};
use crate::{constraint, imported_services};

/// Returns the volumes that determine where the task runs. Empty if the task is scheduled as in Swarm.
pub fn task_records<'a>(state: &'a ClusterState, task: &Task) -> Vec<&'a VolumeRecord> {
    let mounts = lookup::mounts(state, task);
    let pin = |mount| Some((mount, mount_record(state, task, mount)?));
    let pins: Vec<(&LocalMount, &VolumeRecord)> = mounts.iter().filter_map(pin).collect();
    let records = Vec::from_iter(pins.iter().map(|&(_, record)| record));
    if task.job_iteration.is_some() || !is_split(state, &records) {
        return records;
    }
    // No node has all these volumes. A task that has data of its own, or is one of several replicas, then
    // runs without the other services' volumes that it only reads.
    let is_own = |mount| lookup::slot_volume(state, task, mount).is_some();
    let mut placed = pins.iter().filter(|(_, record)| lookup::is_pinned(state, record));
    let home = placed.find_map(|&(mount, record)| is_own(mount).then_some(&record.node_id));
    let needed = pins.iter().filter(|&&(mount, record)| match home {
        _ if mount.is_written || mount.creates_pin() || is_own(mount) => true,
        // After a restore on another node, the task would read the stale data that stayed behind.
        Some(home) => record.node_id == *home || has_left(record, home),
        None => mount.is_exclusive,
    });
    needed.map(|&(_, record)| record).collect()
}

/// Whether the volume's data was on the node before it was moved or replaced.
fn has_left(record: &VolumeRecord, node_id: &NodeId) -> bool {
    record.source() != VolumeSource::Adopt && record.previous_nodes.contains(node_id)
}

/// Whether the task has to run with the data of one of its volumes, or with the database in a bind mount.
pub fn is_pinned(state: &ClusterState, task: &Task) -> bool {
    !task_records(state, task).is_empty() || directory_pins::find(state, task).is_some()
}

/// Returns the volume that this mount pins the task to, regardless of the task's other mounts.
pub fn mount_record<'a>(
    state: &'a ClusterState,
    task: &Task,
    mount: &LocalMount,
) -> Option<&'a VolumeRecord> {
    match mount.affinity {
        Affinity::Off => None,
        Affinity::Host => lookup::host_volume(state, &task.node_id, &mount.name),
        Affinity::Owner | Affinity::Label | Affinity::Shared => {
            let own = lookup::slot_volume(state, task, mount);
            let own = own.filter(|record| record.state() != VolumeState::External);
            own.or_else(|| shared_volume(state, task, mount))
        }
    }
}

/// Whether the volumes are on different nodes, so that no task can mount them all.
pub fn is_split(state: &ClusterState, records: &[&VolumeRecord]) -> bool {
    let mut placed = records.iter().filter(|record| lookup::is_pinned(state, record));
    let first = placed.next();
    placed.any(|record| first.is_some_and(|first| first.node_id != record.node_id))
}

/// Returns the pinned volume of the mount's name that the task runs with, although its slot has not used that
/// volume yet. If several qualify, a service that writes takes the volume of a removed service, because it
/// may be that service under a new name. Jobs and readers take a volume in use. Among unused volumes, the one
/// that was used last is taken. In a tie, the oldest is taken.
fn shared_volume<'a>(state: &'a ClusterState, task: &Task, mount: &LocalMount) -> Option<&'a VolumeRecord> {
    let candidates = shared_candidates(state, task, mount).into_iter();
    let is_own = |record: &VolumeRecord| slots_of(&record.owners, &task.service.name).next().is_some();
    let allowed = candidates.filter(|record| {
        mount.affinity == Affinity::Owner && is_own(record) || conflict(state, task, record).is_none()
    });
    allowed.min_by_key(|record| {
        let is_removed = |user: &String| lookup::slot_of(state, user).is_none();
        let is_unused = record.users.iter().all(is_removed);
        let usage = match mount.is_written && task.job_iteration.is_none() {
            true => (!record.owners.iter().any(is_removed), !is_unused),
            false => (false, is_unused),
        };
        let is_gone = lookup::is_gone(state, record);
        // The first of several pinned replicas must leave the other slots' volumes to them.
        let mut slots = record.users.iter().filter_map(|user| lookup::parse_user(user));
        let is_other_slot = mount.affinity == Affinity::Label && slots.all(|(_, slot)| slot != task.slot);
        let rank = (
            !is_own(record),
            is_other_slot,
            is_gone,
            record.owners.is_empty(),
            usage,
        );
        let last_use = is_unused.then_some(Reverse(record.last_started_at));
        (rank, last_use, record.since, record.id.clone())
    })
}

/// Returns the pinned volumes that the task could share, if its constraints and host ports allowed it.
pub fn shared_candidates<'a>(
    state: &'a ClusterState,
    task: &Task,
    mount: &LocalMount,
) -> Vec<&'a VolumeRecord> {
    let is_job = task.job_iteration.is_some();
    let is_first = is_job || mount.is_exclusive || task.slot == 1;
    if !is_first && mount.affinity != Affinity::Label {
        return Vec::new();
    }
    let service = &task.service.name;
    let is_shared = |record: &VolumeRecord| match mount.affinity {
        Affinity::Off | Affinity::Host => false,
        Affinity::Shared if !is_job && !mount.is_exclusive => {
            !record.owners.is_empty() && (mount.is_written || !has_sibling_on(state, task, &record.node_id))
        }
        Affinity::Owner | Affinity::Shared => !record.users.is_empty(),
        // Each further replica takes the volume of the same slot, so that a renamed service finds all its
        // data.
        Affinity::Label => (record.users.iter().filter_map(|user| lookup::parse_user(user)))
            .any(|(name, slot)| name != service && (is_first || slot == task.slot)),
    };
    let mut records: Vec<&VolumeRecord> = local_volumes::named(state, &mount.name)
        .filter(|record| is_shared(record) && lookup::has_history(state, record))
        .collect();
    if records.is_empty() || is_first && !is_job && has_other_owner(state, task, &mount.name) {
        return Vec::new();
    }
    if let Some(node_id) = node_with_own_data(state, task, mount) {
        records.retain(|record| record.node_id == node_id);
    }
    records
}

/// Whether the task only reads the mount's name, and the data of that name belongs to another service.
pub fn reads_foreign_data(state: &ClusterState, task: &Task, mount: &LocalMount) -> bool {
    !mount.needs_record()
        && lookup::slot_volume(state, task, mount).is_none()
        && local_volumes::named(state, &mount.name).any(|record| !record.users.is_empty())
}

/// Whether another slot of the task's service runs on the node.
fn has_sibling_on(state: &ClusterState, task: &Task, node_id: &NodeId) -> bool {
    let mut tasks = state.tasks.by(By::LiveOn, node_id);
    tasks.any(|other| other.service_id == task.service_id && other.slot != task.slot && should_run(other))
}

/// Returns the replicas that should run, and that mount one of these volumes read-only.
pub fn readers<'a>(state: &'a ClusterState, names: &BTreeSet<&str>) -> Vec<&'a Task> {
    let reads = |mount: &Mount| mount.read_only && names.contains(mount.source.as_str());
    let services = state.services.values();
    let readers = services.filter(|service| service.spec.task.container.mounts.iter().any(reads));
    let tasks = readers.flat_map(|service| state.tasks.by(By::Service, &service.id));
    let is_replica = |task: &&Task| should_run(task) && !task.preassigned && task.job_iteration.is_none();
    tasks.map(|task| &**task).filter(is_replica).collect()
}

/// Returns the node on which the task already has data for this mount. A task never leaves its own data to
/// share that of another service.
fn node_with_own_data<'a>(state: &'a ClusterState, task: &'a Task, mount: &LocalMount) -> Option<&'a NodeId> {
    if let Some(node_id) = imported_services::pinned_node(state, task) {
        return Some(node_id);
    }
    let node_id = local_volumes::node_with_data(task);
    let record = local_volumes::record(state, node_id, &mount.name)?;
    let is_imported = || {
        state
            .services
            .get(&task.service_id)
            .is_some_and(|service| service.import.is_some())
    };
    let is_own = mount.is_written && task.job_iteration.is_none() || is_imported();
    (is_own && record.has_data() && !lookup::is_gone(state, record)).then_some(node_id)
}

/// Whether another existing slot of the task's service owns a volume called `name`. The task is then a
/// further replica.
pub fn has_other_owner(state: &ClusterState, task: &Task, name: &str) -> bool {
    let owners =
        local_volumes::named(state, name).flat_map(|record| slots_of(&record.owners, &task.service.name));
    owners.filter(|slot| *slot != task.slot).any(|slot| {
        let mut tasks = state.tasks.by(By::Service, &task.service_id);
        tasks.any(|other| other.slot == slot && other.desired_state < TaskState::Remove)
    })
}

/// What keeps a task away from a volume that it would otherwise share.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Conflict {
    Constraints,
    HostPort,
    /// Its other volumes are on another node.
    OtherVolumes,
}

pub fn conflict(state: &ClusterState, task: &Task, record: &VolumeRecord) -> Option<Conflict> {
    if !may_run_on(state, task, &record.node_id) {
        return Some(Conflict::Constraints);
    }
    if directory_pins::find(state, task).is_some_and(|directory| directory.node.id != record.node_id) {
        return Some(Conflict::OtherVolumes);
    }
    host_ports(&task.ports).next()?;
    // The tasks of a job free the port when they end.
    if task.job_iteration.is_none() && has_sibling_on(state, task, &record.node_id) {
        return Some(Conflict::HostPort);
    }
    let users = record
        .users
        .iter()
        .filter_map(|user| lookup::slot_of(state, user));
    let of_users = users
        .filter(|(service, _)| !is_stopped_original(state, task, service))
        .map(|(service, _)| (&service.id, &service.ports[..]));
    let tasks = state
        .tasks
        .by(By::LiveOn, &record.node_id)
        .filter(|other| should_run(other));
    let mut others = of_users.chain(tasks.map(|other| (&other.service_id, &other.ports[..])));
    let is_taken = others.any(|(id, ports)| *id != task.service_id && share_host_port(ports, &task.ports));
    is_taken.then_some(Conflict::HostPort)
}

/// Whether the task's service was created as a duplicate of `other`, which has since been scaled to 0 or has
/// finished. The task then takes over its host ports along with its data.
fn is_stopped_original(state: &ClusterState, task: &Task, other: &Service) -> bool {
    let service = state.services.get(&task.service_id);
    state.level() >= feature_level::DATABASES
        && service.is_some_and(|service| service.originals.contains(&other.id))
        && !state
            .tasks
            .by(By::Service, &other.id)
            .any(|task| should_run(task))
}

pub fn share_host_port(one: &[PortConfig], other: &[PortConfig]) -> bool {
    host_ports(one).any(|port| host_ports(other).any(|taken| taken == port))
}

/// Whether the task's constraints allow the node, or `skep.volume.ignore-constraints` overrides them.
pub fn may_run_on(state: &ClusterState, task: &Task, node_id: &NodeId) -> bool {
    lookup::allows(state, task, node_id)
        || constraint::parse_all(task.spec.constraints())
            .zip(state.nodes.get(node_id))
            .is_some_and(|(all, node)| local_volumes::is_unpinned(state, task, &all, node))
}

/// The slots of the service among `users`.
fn slots_of<'a>(users: &'a [String], service: &'a str) -> impl Iterator<Item = u64> + 'a {
    let slots = users.iter().filter_map(|user| lookup::parse_user(user));
    slots
        .filter(move |(name, _)| *name == service)
        .map(|(_, slot)| slot)
}

/// Returns the slots that own one of the service's volumes, even if they have no task now. Leaves out volumes
/// that are named after their slot.
pub fn owner_slots(state: &ClusterState, service: &Service) -> BTreeSet<u64> {
    if service.spec.task.container.mounts.is_empty() {
        return BTreeSet::new();
    }
    let names = local_volumes::task_volumes(state, &lookup::placeholder(service, 1));
    let records = names.iter().flat_map(|name| local_volumes::named(state, name));
    let slots = records.flat_map(|record| slots_of(&record.owners, &service.spec.name));
    let pins = state.directory_pins.by(By::Service, &service.spec.name);
    let with_directory = pins.map(|pin| pin.slot).filter(|slot| {
        let task = lookup::placeholder(service, *slot);
        let is_per_slot = (directory_pins::directories(state, &task).iter()).any(|one| one.is_per_slot);
        !is_per_slot && directory_pins::find(state, &task).is_some()
    });
    // Only jobs have a slot 0. A job of this name may have existed earlier.
    slots.chain(with_directory).filter(|slot| *slot != 0).collect()
}

/// Ranks a slot for a scale-down, which removes the lowest rank first. 0 means that the slot is not pinned.
/// An owner keeps its rank under `skep.volume.affinity=false`, so that it still exists when that label is
/// removed.
pub fn slot_rank(state: &ClusterState, task: &Task) -> usize {
    if task.spec.container.mounts.is_empty() {
        return 0;
    }
    let user = local_volumes::user_of(task);
    let names = local_volumes::task_volumes(state, task);
    let records: Vec<&VolumeRecord> = local_volumes::used_by(state, &user)
        .filter(|record| record.state() != VolumeState::External && names.contains(&record.name))
        .collect();
    let owned = records.iter().filter(|record| record.owners.contains(&user));
    let service = state.services.get(&task.service_id);
    let has_label = service.is_some_and(|service| affinity::pinning_label(&service.spec).is_some());
    let has_directory = directory_pins::find(state, task).is_some();
    2 * (owned.count() + usize::from(has_directory)) + usize::from(has_label && !records.is_empty())
}

/// Whether a task that is pinned to the volume is still supposed to run on `node_id`, although the volume is
/// on another node.
pub fn has_stray_task(state: &ClusterState, record: &VolumeRecord, node_id: &NodeId) -> bool {
    let mut tasks = local_volumes::live_users(state, node_id, std::slice::from_ref(&record.name));
    node_id != record.node_id && tasks.any(|task| is_stray(state, task, record))
}

/// Whether the live task should run with the volume, but is on another node.
pub fn is_stray(state: &ClusterState, task: &Task, record: &VolumeRecord) -> bool {
    let is_pinned = || {
        task_records(state, task)
            .iter()
            .any(|other| other.id == record.id)
    };
    should_run(task) && task.node_id != record.node_id && is_pinned()
}

/// Returns the volumes whose data the task has left on the node where its slot ran before.
pub fn left_behind(state: &ClusterState, task: &Task) -> Vec<String> {
    if task.node_id.is_empty() || task.volume_node.is_empty() || task.node_id == task.volume_node {
        return Vec::new();
    }
    let before = Task {
        node_id: task.volume_node.clone(),
        ..task.clone()
    };
    let has_data = |name: &String| {
        local_volumes::record(state, &task.volume_node, name).is_some_and(VolumeRecord::has_data)
    };
    let names = local_volumes::task_volumes(state, &before).into_iter();
    names.filter(has_data).collect()
}
