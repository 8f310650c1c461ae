//! Determines for the scheduler which node has the data of a task's local volumes.

use std::sync::Arc;

use skep_model::*;

use super::group::VolumeGroup;
use super::start_decision::{Decision, Reason, decide};
use super::{candidates, lookup};
use crate::state::{ClusterState, should_run};
use crate::volume_data::local_volumes::{self, NodeExclusion};

#[derive(Default)]
pub struct DataPlacement<'a> {
    /// Whether the managers have a `VolumeRecord` for the task's volumes. If so, the records determine the
    /// task's node. Otherwise the earlier tasks of its slot do.
    pub is_recorded: bool,
    /// The only node that may run the task.
    pub node_id: Option<&'a NodeId>,
    /// A user-facing reason if no node may run the task now.
    pub blocked: Option<String>,
    /// The nodes that must not get the task.
    pub exclusions: Vec<NodeExclusion>,
}

impl<'a> DataPlacement<'a> {
    pub fn for_task(state: &'a ClusterState, task: &Task) -> DataPlacement<'a> {
        if task.spec.container.mounts.is_empty() {
            return DataPlacement::default();
        }
        let group = VolumeGroup::for_task(state, task);
        let pinned = (group.volumes.iter().copied()).find(|record| lookup::is_pinned(state, record));
        let mut placement = DataPlacement {
            is_recorded: !group.volumes.is_empty(),
            node_id: pinned.map(|record| &record.node_id),
            blocked: None,
            exclusions: local_volumes::excluded_nodes(state, task),
        };
        if let Some((record, reason)) = failed_precondition(&group) {
            placement.blocked = Some(candidates::error(&group, record, reason));
        } else if let Some(record) = group.volumes.iter().find(|record| is_in_transit(state, record)) {
            placement.blocked = Some(format!("waiting for the failover of {}", record.name));
        } else if placement.is_recorded && !task.preassigned {
            placement
                .exclusions
                .extend(excluded_nodes(&group, pinned.is_some()));
        }
        placement
    }

    pub fn allows(&self, node_id: &NodeId) -> bool {
        self.blocked.is_none()
            && self.node_id.is_none_or(|pinned| pinned == node_id)
            && self
                .exclusions
                .iter()
                .all(|exclusion| exclusion.node_id != node_id)
    }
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
    let is_active = |node: &&Arc<Node>| node.spec.availability() == Availability::Active;
    let mut nodes = state.ready_nodes().filter(is_active).peekable();
    nodes.peek()?;
    let exclusions = excluded_nodes(group, true);
    let is_full = nodes.all(|node| exclusions.iter().any(|exclusion| exclusion.node_id == node.id));
    is_full.then_some((record, Reason::NoFreeNode))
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
            let exclusion = NodeExclusion {
                node_id: other.node_id.clone(),
                reason: format!("{} has another volume named {}", other.hostname, other.name),
            };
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
        node.spec.availability() == Availability::Active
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
            exclusions.push(NodeExclusion {
                node_id: node_id.clone(),
                reason: format!(
                    "service {} shares a volume, and may not run there",
                    task.service.name
                ),
            });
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
        true => lookup::is_lost(group.state, record) && group.backup_of(record).is_some(),
        false => record.source() == VolumeSource::Backup && !lookup::is_pinned(group.state, record),
    }
}

/// Whether the volume `other` is left over from a scale-down. That is the case if only removed replicas used
/// `other`, and their services also use the volume `record`.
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
    !other.users.is_empty()
        && other.users.iter().all(is_gone)
        && lookup::live_tasks(state, other).next().is_none()
}
