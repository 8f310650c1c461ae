//! Implements the label `skep.rebalance`, which evens out a service's running tasks after a node has joined
//! or come back. Decides when the spread is uneven enough for a move, and how long to pause after a failed
//! move.
//!
//! Only one task moves at a time, and the old task keeps running until the new task runs. Swarm never moves a
//! running task.

use std::collections::BTreeMap;

use skep_model::*;

use super::round::{Round, Services, Slots};
use super::update;
use crate::data_rules;
use crate::placement_labels;
use crate::scheduler::filter::TaskFilters;
use crate::scheduler::node_info::NodeInfo;
use crate::state::*;
use crate::task_diff::is_up_to_date;
use crate::task_failures::FailureTracker;

/// Rebalancing of a service pauses for this long after a moved task has failed.
const FAILURE_BACKOFF: Nanos = 600 * SECOND;

pub fn rebalance<'a>(round: &mut Round<'a, '_>, services: &Services<'a>, failures: &FailureTracker) {
    let mut candidates = Vec::new();
    for (id, slots) in &services.0 {
        round.service_id = id;
        let service = round.state.services.get(*id);
        if let Some(service) = service.filter(|s| s.cron.is_none() && placement_labels::is_rebalanced(s))
            && is_stable(round, service, slots)
        {
            candidates.push((&**service, slots));
        }
    }
    if candidates.is_empty() {
        return;
    }
    let nodes = round.loads().node_infos(round.state);
    let failures = failures.by_version(round.now);
    for (service, slots) in candidates {
        let mut tasks: Vec<&Task> = slots
            .values()
            .flatten()
            .copied()
            .filter(|t| should_run(t))
            .collect();
        tasks.retain(|task| {
            !data_rules::has_pinned_directory(round.state, task) && !round.state.is_kept(task)
        });
        let Some(first) = tasks.first() else { continue };
        let filters = TaskFilters::new(round.state, first, &failures);
        let crowded = crowded_node(&filters, &nodes);
        let task_to_move = tasks.into_iter().rfind(|t| Some(&t.node_id) == crowded);
        if let Some(task) = task_to_move {
            round.create(CreateTask {
                service_id: service.id.clone(),
                slot: task.slot,
                desired_state: TaskState::Running.into(),
                start_first: true,
                is_rebalance: true,
                ..Default::default()
            });
        }
    }
}

/// Whether the service may be rebalanced now. No update may be under way, and each slot must have exactly one
/// running, current task.
fn is_stable<'a>(round: &mut Round<'a, '_>, service: &'a Service, slots: &Slots<'a>) -> bool {
    let is_settled = |task: &Task| {
        task.status.state == TaskState::Running
            && !round.touched.contains(&task.id)
            && is_up_to_date(service, task, round.node(task))
    };
    let desired = slots.values().flatten().filter(|t| should_run(t));
    let settled = desired.clone().filter(|t| is_settled(t)).count() as u64;
    let stopping = slots.values().flatten().any(|t| !should_run(t) && !has_ended(t));
    let replicas = replicas_of(&service.spec);
    if settled != replicas || desired.count() as u64 != replicas || stopping {
        return false;
    }
    let failed = slots
        .values()
        .flatten()
        .filter(|t| t.is_rebalance)
        .filter_map(|t| t.failed_at);
    if let Some(until) = failed.map(|at| round.delay_end(at, FAILURE_BACKOFF)).max()
        && until > round.now
    {
        round.wake_at(until);
        return false;
    }
    service.update_status.is_none() || update::is_complete(service)
}

/// A branch in the tree that placement preferences form. The swarm's nodes are the leaves of that tree.
#[derive(Default)]
struct Branch<'a> {
    /// The number of tasks in the least crowded sub-branch, among those that can take another task.
    min: Option<usize>,
    /// The number of tasks in the most crowded sub-branch, and that sub-branch's name.
    max: Option<(usize, &'a str)>,
}

/// Finds a node that should give up a task. Placement preferences arrange the nodes in a tree, with the nodes
/// as leaves. The chosen node is in a branch that has at least two more of the service's tasks than a sibling
/// branch with free capacity.
fn crowded_node<'a>(filters: &TaskFilters, nodes: &'a [NodeInfo]) -> Option<&'a NodeId> {
    // Maps each path in the tree of placement preferences to the number of the service's tasks below it, and
    // to whether a node below it has free capacity.
    let mut branches: BTreeMap<Vec<&str>, (usize, bool)> = BTreeMap::new();
    for info in nodes {
        let tasks = info.service_tasks(filters.service_id);
        let has_capacity = filters.penalty(info.node) == 0 && filters.fits(info).is_ok();
        let mut path = filters.branches(info.node);
        path.push(&info.node.id);
        for depth in 1..=path.len() {
            let (sum, fits) = branches.entry(path[..depth].to_vec()).or_default();
            *sum += tasks;
            *fits |= has_capacity;
        }
    }
    // The map's key starts with the depth in the tree, so that the search below finds the uneven branch
    // closest to the root.
    let mut parents: BTreeMap<(usize, &[&str]), Branch> = BTreeMap::new();
    for (path, (tasks, fits)) in &branches {
        let Some((name, above)) = path.split_last() else {
            continue;
        };
        let parent = parents.entry((above.len(), above)).or_default();
        parent.max = parent.max.max(Some((*tasks, name)));
        if *fits {
            parent.min = Some(parent.min.map_or(*tasks, |min| min.min(*tasks)));
        }
    }
    let uneven = parents
        .iter()
        .find(|(_, b)| b.min.zip(b.max).is_some_and(|(min, (max, _))| max >= min + 2));
    let ((_, path), _) = uneven?;
    let mut path = path.to_vec();
    // Descend to the most crowded node in this branch.
    loop {
        let (_, name) = parents.get(&(path.len(), &path[..]))?.max?;
        path.push(name);
        if !parents.contains_key(&(path.len(), &path[..])) {
            return nodes
                .iter()
                .map(|info| &info.node.id)
                .find(|id| id.as_str() == name);
        }
    }
}
