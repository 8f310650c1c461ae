//! Decides which tasks stay on a node whose agent is away while its host runs.
//!
//! A node without its agent is marked as down, but its containers keep running. Replacing a pinned task would only
//! cut it off, because no other node can take it. Replacing a task on a shared file system would start a second
//! writer. The leader therefore probes both kinds of task through the node's data plane. Before the node is down, it
//! commits the tasks that reply as [`Node::kept_tasks`]. The planners do not replace a kept task.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use skep_model::feature_level::KEPT_TASKS;
use skep_model::*;

use crate::state::*;
use crate::volume_data::records::{lookup, pins};
use crate::volume_data::{directory_pins, local_volumes};

/// A task is given up after this many heartbeat periods without a reply, like a node without heartbeats.
const MAX_SILENT_PERIODS: u32 = 3;

/// Whether the task must not be replaced on another node while its process may run.
pub fn holds_data(state: &ClusterState, task: &Task) -> bool {
    pins::is_pinned(state, task) || task.status.state >= TaskState::Starting && has_writable_mount(task)
}

pub fn has_writable_mount(task: &Task) -> bool {
    task.spec.container.mounts.iter().any(is_writable)
}

fn is_writable(mount: &Mount) -> bool {
    !mount.read_only && mount.kind() != MountKind::Tmpfs && !docker_socket::is_socket(&mount.source)
}

/// Whether a move, a failover, a restore or a user's choice has given the task other data than it runs on.
fn has_other_data(state: &ClusterState, task: &Task) -> bool {
    let is_replaced = |record: &VolumeRecord| {
        let is_in_place = matches!(record.state(), VolumeState::InPlace | VolumeState::External);
        record.node_id != task.node_id || !is_in_place || lookup::is_being_replaced(state, record)
    };
    pins::task_records(state, task).into_iter().any(is_replaced)
        || directory_pins::find(state, task).is_some_and(|found| found.node.id != task.node_id)
        || local_volumes::is_stopped_by_move(state, task)
}

/// The kept tasks that would have been removed if their agent were there.
pub fn removed(state: &ClusterState) -> Vec<&Task> {
    let kept = state.nodes.values().flat_map(|node| &node.kept_tasks);
    let tasks = kept.filter_map(|id| state.tasks.get(id)).map(|task| &**task);
    tasks
        .filter(|task| task.desired_state >= TaskState::Remove && state.is_kept(task))
        .collect()
}

/// Whether `new` takes the slot of `old`, and mounts its data. A service that is removed and created again has
/// another id, but the same name.
pub fn succeeds(new: &Task, old: &Task) -> bool {
    let is_mounted = |source: &str| {
        new.spec
            .container
            .mounts
            .iter()
            .any(|mount| mount.source == source)
    };
    let mut written = old
        .spec
        .container
        .mounts
        .iter()
        .filter(|mount| is_writable(mount));
    new.service.name == old.service.name
        && new.slot == old.slot
        && !new.preassigned
        && written.any(|mount| !mount.source.is_empty() && is_mounted(&mount.source))
}

/// The node's tasks that are kept if they run.
fn candidates<'a>(state: &'a ClusterState, node: &'a Node) -> impl Iterator<Item = &'a Task> {
    let is_released = node.has_left || node.spec.availability() == Availability::Drain;
    let tasks = state.tasks.by(By::LiveOn, &node.id).map(|task| &**task);
    tasks.filter(move |task| {
        !is_released
            && (node.state() != NodeState::Down || state.is_kept(task))
            && holds_data(state, task)
            && !has_other_data(state, task)
    })
}

/// The silent agents and the tasks' last replies, for one term of the leader. Times are durations since a fixed
/// moment, and `period` is the time between two heartbeats.
#[derive(Debug, Default)]
pub struct Tracker {
    /// Since when each agent is silent, by node index.
    silent_since: BTreeMap<u32, Duration>,
    last_replies: BTreeMap<TaskId, Duration>,
}

impl Tracker {
    /// Returns the tasks to probe. `silent` has the indexes of the nodes whose kernel responds, but whose agent
    /// does not. An agent that only restarts is back before its tasks are probed.
    pub fn tasks_to_probe<'a>(
        &mut self,
        state: &'a ClusterState,
        silent: &BTreeSet<u32>,
        period: Duration,
        now: Duration,
    ) -> Vec<&'a Task> {
        let since = |index: &u32| (*index, self.silent_since.get(index).copied().unwrap_or(now));
        self.silent_since = silent.iter().map(since).collect();
        let is_away = |node: &Node| match self.silent_since.get(&node.index) {
            _ if node.state() == NodeState::Down => !node.kept_tasks.is_empty(),
            Some(since) => state.level() >= KEPT_TASKS && now >= *since + period / 2,
            None => false,
        };
        let away = state.nodes.values().filter(|node| is_away(node));
        away.flat_map(|node| candidates(state, node)).collect()
    }

    /// Records the tasks that have replied. Returns the changes to commit.
    pub fn reports(
        &mut self,
        state: &ClusterState,
        running: Vec<TaskId>,
        period: Duration,
        now: Duration,
    ) -> Vec<ReportNode> {
        // The tasks that an earlier leader has kept get a full timeout.
        for id in state.nodes.values().flat_map(|node| &node.kept_tasks) {
            self.last_replies.entry(id.clone()).or_insert(now);
        }
        self.last_replies.extend(running.into_iter().map(|id| (id, now)));
        let is_recent = |at: &Duration| now <= *at + period * MAX_SILENT_PERIODS;
        let tasks = self.last_replies.keys().filter_map(|id| state.tasks.get(id));
        let hosts = BTreeSet::from_iter(tasks.map(|task| &task.node_id));
        let nodes = state.nodes.values();
        let nodes = nodes.filter(|node| hosts.contains(&node.id) || !node.kept_tasks.is_empty());
        let reports = Vec::from_iter(nodes.filter_map(|node| {
            let ids = candidates(state, node).map(|task| &task.id);
            let running = ids.filter(|id| self.last_replies.get(*id).is_some_and(is_recent));
            let ids = Vec::from_iter(BTreeSet::from_iter(running.cloned()));
            (ids != node.kept_tasks).then(|| ReportNode {
                id: node.id.clone(),
                kept_tasks: Some(KeptTasks { ids }),
                ..ReportNode::default()
            })
        }));
        // A reply that has expired stays until its task is released, or it would get a new timeout.
        let kept = BTreeSet::from_iter(state.nodes.values().flat_map(|node| &node.kept_tasks));
        self.last_replies
            .retain(|id, at| is_recent(at) || kept.contains(id));
        reports
    }

    /// Whether nothing needs to be done until an agent falls silent.
    pub fn is_idle(&self) -> bool {
        self.silent_since.is_empty() && self.last_replies.is_empty()
    }
}
