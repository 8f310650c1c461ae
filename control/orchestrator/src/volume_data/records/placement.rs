//! Determines for the scheduler which node has the data of a task's local volumes.

use std::collections::BTreeSet;

use skep_model::shell::quote;
use skep_model::*;

use super::group::VolumeGroup;
use super::lookup::Affinity;
use super::start_decision::{Decision, Reason, decide};
use super::{assignments, candidates, duplicates, lookup, pins, service_groups, unrecorded};
use crate::host_ports::host_ports;
use crate::placement_labels::AFFINITY_LABEL;
use crate::state::{ClusterState, is_live, occupies_slot, should_run};
use crate::volume_data::directory_pins::{self, PinnedDirectory};
use crate::volume_data::local_volumes::{self, NodeExclusion, Wait};

#[derive(Default)]
pub struct DataPlacement<'a> {
    /// The volume that the task is pinned to. Only its node may run the task.
    pub record: Option<&'a VolumeRecord>,
    /// The bind-mounted database that the task is pinned to. Only its node may run the task.
    pub directory: Option<PinnedDirectory<'a>>,
    /// Set if no node may run the task now.
    pub blocked: Option<Wait>,
    /// The nodes that must not get the task.
    pub exclusions: Vec<NodeExclusion>,
}

impl<'a> DataPlacement<'a> {
    pub fn for_task(state: &'a ClusterState, task: &Task) -> DataPlacement<'a> {
        let service_group = service_groups::of_task(state, task);
        if task.spec.container.mounts.is_empty() && service_group.is_none() {
            return DataPlacement::default();
        }
        let group = VolumeGroup::for_task(state, task);
        let pinned = (group.volumes.iter().copied()).find(|record| lookup::is_pinned(state, record));
        let mut placement = DataPlacement {
            record: (pinned.or_else(|| awaited_volume(state, task)))
                .or_else(|| service_groups::volume(state, service_group?)),
            directory: directory_pins::find(state, task),
            blocked: None,
            exclusions: local_volumes::excluded_nodes(state, task),
        };
        if let Some((record, reason)) = failed_precondition(&group) {
            placement.blocked = Some(candidates::error(&group, record, reason).into());
        } else if let Some(record) = group.volumes.iter().find(|record| is_in_transit(state, record)) {
            placement.blocked = Some(format!("waiting for the failover of {}", record.name).into());
        } else if !task.preassigned {
            placement.exclusions.extend(blocked_nodes(&group, task));
            if placement.record.is_none() {
                placement.exclusions.extend(reserved_nodes(state, task));
            }
            if !group.volumes.is_empty() {
                placement
                    .exclusions
                    .extend(excluded_nodes(&group, pinned.is_some()));
            }
        }
        for conflict in duplicates::conflicts(state, task) {
            if conflict.is_pinned {
                placement.blocked.get_or_insert_with(|| conflict.wait());
            }
            let nodes = conflict.nodes.iter();
            placement
                .exclusions
                .extend(nodes.map(|id| NodeExclusion::new(id, conflict.wait())));
        }
        match (placement.record, placement.directory) {
            (Some(record), Some(directory)) if record.node_id != directory.node.id => {
                let error = || split_error(state, record, directory).into();
                placement.blocked.get_or_insert_with(error);
            }
            (None, None) => placement.directory = service_groups::directory(state, task),
            _ => {}
        }
        if placement.node_id().is_none() {
            placement
                .exclusions
                .extend(service_groups::excluded_nodes(state, task));
        }
        placement
    }

    /// The only node that may run the task.
    pub fn node_id(&self) -> Option<&'a NodeId> {
        let of_record = self.record.map(|record| &record.node_id);
        of_record.or(self.directory.map(|directory| &directory.node.id))
    }

    pub fn allows(&self, node_id: &NodeId) -> bool {
        self.blocked.is_none()
            && self.node_id().is_none_or(|pinned| pinned == node_id)
            && self
                .exclusions
                .iter()
                .all(|exclusion| exclusion.node_id != node_id)
    }
}

/// The error of a task whose volume and whose bind-mounted database are on different nodes.
fn split_error(state: &ClusterState, record: &VolumeRecord, directory: PinnedDirectory) -> String {
    let (path, volume) = (&directory.pin.directory, &record.name);
    let [from, to] = [&record.node_id, &directory.node.id].map(|id| candidates::node_reference(state, id));
    format!(
        "directory {path} is on {to}, but volume {volume} is on {from}. Choices: see which data exists: {}; or \
         move the volume, which replaces any volume of that name on {to}: skep volume move {} --from {from} \
         --to {to}; or if {from} has the current files of {path}, give up those on {to}: {}",
        candidates::list_command(state, record),
        quote(volume),
        directory_pins::choose_command(state, directory.pin, from)
    )
}

/// The nodes that a task prefers because of its volumes, if it is not pinned to one.
#[derive(Default)]
pub struct DataPreference<'a> {
    /// The node where the task's slot ran last, or the host that has replaced it.
    pub previous: Option<&'a NodeId>,
    /// If the slot has not run yet, the nodes that have a volume with one of the task's names, also the only
    /// node that has one without a record. If there are none, the nodes on which other services already
    /// read a volume that the task will create.
    pub others: BTreeSet<&'a NodeId>,
}

impl<'a> DataPreference<'a> {
    pub fn for_task(state: &'a ClusterState, task: &'a Task) -> DataPreference<'a> {
        let mut preference = DataPreference::default();
        let mounts = lookup::mounts(state, task);
        if !mounts.is_empty() && state.nodes.contains_key(&task.volume_node) {
            preference.previous = Some(&task.volume_node);
        } else {
            let records = mounts
                .iter()
                .flat_map(|mount| local_volumes::named(state, &mount.name));
            let with_data = records
                .filter(|record| record.state() != VolumeState::External && lookup::is_pinned(state, record));
            preference.others = with_data.map(|record| &record.node_id).collect();
            let found = mounts
                .iter()
                .filter_map(|mount| unrecorded::only_node(state, &mount.name));
            preference.others.extend(found);
            let own = lookup::slot_volumes(state, task);
            preference.previous = own
                .into_iter()
                .find_map(|record| unrecorded::replacement(state, record));
            let pinning = mounts.iter().filter(|mount| mount.creates_pin());
            let names = BTreeSet::from_iter(pinning.map(|mount| mount.name.as_str()));
            if preference.others.is_empty() && !names.is_empty() {
                let readers = pins::readers(state, &names).into_iter();
                let live = readers.filter(|reader| is_live(reader));
                preference.others = live.map(|reader| &reader.node_id).collect();
            }
        }
        preference.previous = directory_pins::preferred_node(state, task).or(preference.previous);
        preference
    }

    pub fn is_empty(&self) -> bool {
        self.previous.is_none() && self.others.is_empty()
    }

    pub fn contains(&self, node_id: &NodeId) -> bool {
        self.previous == Some(node_id) || self.others.contains(node_id)
    }
}

/// Returns a volume that keeps the task on its node, although the task is not pinned to any data. There are
/// three cases: a user is restoring the volume; its host is yet to be migrated from Docker Swarm; or its data
/// is elsewhere, and `skep.volume.affinity=true` pins the task anyway.
fn awaited_volume<'a>(state: &'a ClusterState, task: &Task) -> Option<&'a VolumeRecord> {
    let is_forced = local_volumes::labels_of(state, task).contains_key(AFFINITY_LABEL);
    let previous = state.nodes.get(&task.volume_node);
    let is_migrating = previous.is_some_and(|node| node.imported_role.is_some());
    lookup::mounts(state, task).iter().find_map(|mount| {
        let external = lookup::slot_volume(state, task, mount).filter(|record| {
            is_forced && record.state() == VolumeState::External && !lookup::is_lost(state, record)
        });
        let name = std::slice::from_ref(&mount.name);
        let mut jobs = local_volumes::swapping_jobs(state);
        let is_restored = jobs.any(|job| job.first_shared_volume(&task.volume_node, name).is_some());
        let is_awaited = is_restored || is_migrating && mount.affinity != Affinity::Off;
        external.or(local_volumes::record(state, &task.volume_node, &mount.name).filter(|_| is_awaited))
    })
}

/// Returns the nodes on which the task would wait, because a pinned volume with one of its names is blocked
/// there. The task is not pinned to these volumes.
fn blocked_nodes(group: &VolumeGroup, task: &Task) -> Vec<NodeExclusion> {
    let state = group.state;
    let names = local_volumes::task_volumes(state, task);
    let records = names.iter().flat_map(|name| local_volumes::named(state, name));
    let own = BTreeSet::from_iter(group.volumes.iter().map(|record| &record.id));
    let others = Vec::from_iter(records.filter(|record| !own.contains(&record.id)));
    let mut reasons = assignments::blocked_reasons(state, &others);
    let exclusion =
        |record: &VolumeRecord| Some(NodeExclusion::new(&record.node_id, reasons.remove(&record.id)?));
    others.into_iter().filter_map(exclusion).collect()
}

/// Returns the nodes that another replica is pinned to, if two replicas cannot share a node. The task would
/// otherwise take such a node while that replica restarts, and the replica would wait forever.
fn reserved_nodes(state: &ClusterState, task: &Task) -> Vec<NodeExclusion> {
    let max_replicas = task
        .spec
        .placement
        .as_ref()
        .map(|placement| placement.max_replicas);
    if max_replicas != Some(1) && host_ports(&task.ports).next().is_none() {
        return Vec::new();
    }
    let mounts = lookup::mounts(state, task).into_iter();
    let shared = mounts.filter(|mount| mount.affinity == Affinity::Shared);
    let is_sibling = |owner: &String| {
        let mut tasks = lookup::tasks_of(state, owner);
        tasks.any(|other| {
            other.service_id == task.service_id && other.slot != task.slot && occupies_slot(other)
        })
    };
    shared
        .flat_map(|mount| local_volumes::named(state, &mount.name))
        .filter(|record| record.state() != VolumeState::External && lookup::is_pinned(state, record))
        .filter(|record| record.owners.iter().any(is_sibling))
        .map(|record| {
            let text = format!("another replica is pinned to volume {} there", record.name);
            NodeExclusion::new(&record.node_id, text)
        })
        .collect()
}

/// Whether a standby is taking over the volume from a removed node. The volume has no node until that
/// failover has succeeded or failed.
fn is_in_transit(state: &ClusterState, record: &VolumeRecord) -> bool {
    lookup::is_lost(state, record) && lookup::is_being_replaced(state, record)
}

/// Returns the reason if no node may run the group's tasks, together with the volume that causes it.
pub fn failed_precondition<'a>(group: &VolumeGroup<'a>) -> Option<(&'a VolumeRecord, Reason<'a>)> {
    if let Decision::Wait(record, reason) = decide(group) {
        return Some((record, reason));
    }
    let state = group.state;
    let mut records = group.volumes.iter().copied();
    let record = records.find(|record| needs_restore(group, record) && !record.users.is_empty())?;
    let mut nodes = state.ready_nodes().filter(|node| is_active(node)).peekable();
    nodes.peek()?;
    let exclusions = excluded_nodes(group, true);
    let is_free = |id: &NodeId| exclusions.iter().all(|exclusion| exclusion.node_id != id);
    let Some(free) = nodes.find(|node| is_free(&node.id)) else {
        return Some((record, Reason::NoFreeNode));
    };
    let pinned = (group.volumes.iter().copied()).find(|record| lookup::is_pinned(state, record))?;
    (!is_free(&pinned.node_id)).then_some((record, Reason::NameInUse(pinned, &free.id)))
}

fn is_active(node: &Node) -> bool {
    node.spec.availability() == Availability::Active
}

/// For the group's volumes that have no node yet, returns the nodes that cannot take them.
fn excluded_nodes(group: &VolumeGroup, is_pinned: bool) -> Vec<NodeExclusion> {
    let state = group.state;
    let mut exclusions = Vec::new();
    // The nodes that have another volume of the same name, but only a leftover one. Such a node is used only
    // if no other node is eligible.
    let mut last_resort = Vec::new();
    for record in group.volumes.iter().filter(|record| needs_restore(group, record)) {
        for other in local_volumes::named(state, &record.name).filter(|other| other.id != record.id) {
            let text = format!("{} has another volume named {}", other.hostname, other.name);
            let exclusion = NodeExclusion::new(&other.node_id, text);
            match lookup::is_pinned(state, other) {
                true if is_spare(state, other, record) => last_resort.push(exclusion),
                true => exclusions.push(exclusion),
                false => {}
            }
        }
    }
    if is_pinned {
        return exclusions;
    }
    let is_eligible = |exclusions: &[NodeExclusion], node: &Node| {
        is_active(node)
            && exclusions.iter().all(|exclusion| exclusion.node_id != node.id)
            && group
                .tasks
                .iter()
                .all(|task| lookup::allows(state, task, &node.id))
    };
    if !state.ready_nodes().any(|node| is_eligible(&exclusions, node)) {
        return exclusions;
    }
    // All tasks that share these volumes will run on the node that the first task gets. So exclude each node
    // on which one of the other tasks may not run.
    for node_id in state.nodes.keys() {
        let mut others = group.tasks.iter().skip(1);
        if let Some(task) = others.find(|task| !lookup::allows(state, task, node_id)) {
            let text = format!(
                "service {} shares a volume, and may not run there",
                task.service.name
            );
            exclusions.push(NodeExclusion::new(node_id, text));
        }
    }
    if state
        .ready_nodes()
        .any(|node| is_eligible(&exclusions, node) && is_eligible(&last_resort, node))
    {
        exclusions.extend(last_resort);
    }
    exclusions
}

/// Whether the volume's backup will be restored on its next node, replacing any data of that name there.
fn needs_restore(group: &VolumeGroup, record: &VolumeRecord) -> bool {
    match record.has_data() {
        true => lookup::is_gone(group.state, record) && group.backup_of(record).is_some(),
        false => record.source() == VolumeSource::Backup && !lookup::is_pinned(group.state, record),
    }
}

/// Whether the volume `other` is left over from a scale-down. That is the case if only global readers use it, and
/// only removed replicas are pinned to it, whose services also use the volume `record`.
fn is_spare(state: &ClusterState, other: &VolumeRecord, record: &VolumeRecord) -> bool {
    let service_id = |user: &String| lookup::slot_of(state, user).map(|(service, _)| &service.id);
    let is_gone = |user: &String| {
        service_id(user).is_some_and(|id| {
            record
                .users
                .iter()
                .any(|record_user| service_id(record_user) == Some(id))
        }) && !lookup::tasks_of(state, user).any(should_run)
    };
    let is_global_reader = |task: &Task| task.preassigned && !local_volumes::writes(state, task, &other.name);
    other.users.iter().all(is_gone) && lookup::live_tasks(state, other).all(is_global_reader)
}
