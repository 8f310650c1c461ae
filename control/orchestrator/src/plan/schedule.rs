//! Finds a node for every pending task, in the order of `queue.rs`. `scheduler/filter.rs` decides which nodes can
//! take the task ("no suitable node"). `scheduler/decision_tree.rs` picks one of them.
//! `scheduler/node_info.rs` counts
//! the resources that a node has left, and `scheduler/claims.rs` keeps some for replaced slots. In the common
//! case, `fast_path_nodes` first narrows the choice to the least loaded nodes, which `scheduler/node_loads.rs`
//! keeps in order.
//!
//! In Swarm: swarmkit manager/scheduler.

mod queue;

use std::collections::{BTreeMap, BTreeSet};

use skep_model::*;

use super::round::{MAX_STEPS_PER_ROUND, Round};
use crate::data_rules::{self, Wait};
use crate::scheduler::claims;
use crate::scheduler::decision_tree::{DecisionTree, NodeRank};
use crate::scheduler::filter::{self, Filter, TaskFilters};
use crate::scheduler::node_info::NodeInfo;
use crate::scheduler::node_loads::Loads;
use crate::state::ClusterState;
use crate::task_failures::FailureTracker;

pub(super) fn schedule<'a>(round: &mut Round<'a, '_>, waiting: &[&'a Task], failures: &FailureTracker) {
    let mut pending = queue::pending(round, waiting);
    if pending.is_empty() {
        return;
    }
    for (task, wait) in data_rules::take_held(round.state, &mut pending) {
        explain(round, task, wait);
    }
    let mut loads = round.loads().clone();
    let mut claims = claims::find(round.state, &loads, waiting, |task| {
        queue::claim_priority(round.state, task)
    });
    let claimed_nodes: BTreeMap<&TaskId, &NodeId> = claims
        .iter()
        .flat_map(|(node_id, tasks)| tasks.keys().map(move |id| (*id, *node_id)))
        .collect();
    for service_id in BTreeSet::from_iter(pending.iter().map(|task| &task.service_id)) {
        loads.mark_replaced(round.state, service_id);
    }
    let failures = failures.by_version(round.now);
    for tasks in queue::groups(round.state, pending, |task| claimed_nodes.contains_key(&task.id)) {
        if round.plan.steps.len() >= MAX_STEPS_PER_ROUND {
            return;
        }
        // The tasks of a group are interchangeable, so each may use the room that another has claimed.
        for task in &tasks {
            if let Some(on_node) = claimed_nodes.get(&task.id).and_then(|id| claims.get_mut(*id)) {
                on_node.remove(&task.id);
            }
        }
        let mut filters = TaskFilters::new(round.state, tasks[0], &failures);
        filters.claims = queue::respects_claims(round.state, tasks[0]).then_some(&claims);
        if let Some(wait) = filters.data.wait() {
            for task in tasks {
                explain(round, task, wait.clone());
            }
            continue;
        }
        let (fixed, free): (Vec<&Task>, Vec<&Task>) =
            tasks.into_iter().partition(|t| filters.pinned_node(t).is_some());
        for task in fixed {
            schedule_pinned(round, &filters, &mut loads, task);
        }
        if !free.is_empty() {
            schedule_unpinned(round, &filters, &mut loads, &free);
        }
    }
}

/// Fast path: tries to find one node for each of `count` tasks without scanning all nodes. The scheduler
/// prefers nodes on which the service has no tasks and no recent failures. Each such node gets at most one
/// task, because it then has a task of the service. So this function returns the `count` least loaded of
/// these nodes, or `None` if there are too few.
fn fast_path_nodes<'a>(
    state: &'a ClusterState,
    filters: &TaskFilters,
    loads: &Loads,
    count: usize,
) -> Option<Vec<NodeInfo<'a>>> {
    if filters.packed || filters.has_preferences() || count > state.nodes.len() {
        return None;
    }
    let is_best = |info: &NodeInfo| {
        filters.fits(info).is_ok()
            && filters.penalty(info.node) == 0
            && filters.group_shortfall(info) == 0
            && filters.service_tasks(info) == 0
            && !filters.may_conflict(info)
            && !filters.lacks_image(info.node)
    };
    if !filters.data.preference.is_empty() {
        let previous = loads.node_info(state, filters.data.preference.previous?)?;
        return (count == 1 && is_best(&previous)).then(|| vec![previous]);
    }
    let infos: Vec<NodeInfo> = loads
        .least_loaded_first(state)
        .filter(is_best)
        .take(count)
        .collect();
    (infos.len() == count).then_some(infos)
}

/// Assigns each task in turn to the best node. The nodes are sorted only once, because an assignment changes
/// only one node's rank.
fn schedule_unpinned<'a>(
    round: &mut Round<'a, '_>,
    filters: &TaskFilters,
    loads: &mut Loads,
    tasks: &[&'a Task],
) {
    let shortlist = fast_path_nodes(round.state, filters, loads, tasks.len());
    let mut infos = shortlist.unwrap_or_else(|| loads.node_infos(round.state));
    let mut failed: BTreeMap<Filter, usize> = BTreeMap::new();
    let mut tree = DecisionTree::default();
    for (number, info) in infos.iter().enumerate() {
        let fits = filters.fits(info);
        if let Err(filter) = fits {
            *failed.entry(filter).or_default() += 1;
        }
        let rank = fits.is_ok().then(|| rank(filters, info, number));
        tree.add(&filters.branches(info.node), filters.service_tasks(info), rank);
    }
    tree.sort();
    for task in tasks {
        if round.plan.steps.len() >= MAX_STEPS_PER_ROUND {
            return;
        }
        let placed = tree.place(&mut |number| {
            assign(round, filters, loads, &mut infos[number], task);
            match filters.check_capacity(&infos[number]) {
                Ok(()) => Some(rank(filters, &infos[number], number)),
                Err(filter) => {
                    *failed.entry(filter).or_default() += 1;
                    None
                }
            }
        });
        if !placed {
            let nodes = infos.iter().map(|info| info.node);
            let of_data = filters
                .data
                .main_exclusion()
                .filter(|_| failed.contains_key(&Filter::Data));
            let wait = of_data
                .cloned()
                .unwrap_or_else(|| filter::explain(&failed, nodes).into());
            explain(round, task, wait);
        }
    }
}

/// Schedules a task that can run on only one node.
fn schedule_pinned<'a>(round: &mut Round<'a, '_>, filters: &TaskFilters, loads: &mut Loads, task: &'a Task) {
    let pin = filters.pinned_node(task).unwrap_or(NodeId::NONE);
    let Some(mut info) = loads.node_info(round.state, pin) else {
        return;
    };
    if let Some(wait) = filters.data.wait_on(pin) {
        return explain(round, task, wait.clone());
    }
    match filters.fits(&info) {
        Ok(()) => assign(round, filters, loads, &mut info, task),
        Err(filter) => {
            if let Some(error) = filters.data.pin_error(info.node, &filter.obstacle()) {
                return explain(round, task, error.into());
            }
            let mut failed = BTreeMap::from([(filter, 1)]);
            let others = round.state.nodes.len() - 1;
            if others > 0 && !task.preassigned {
                failed.insert(Filter::Import, others);
            }
            explain(round, task, filter::explain(&failed, [info.node]).into());
        }
    }
}

fn rank(filters: &TaskFilters, info: &NodeInfo, index: usize) -> NodeRank {
    NodeRank {
        penalty: filters.penalty(info.node),
        group_shortfall: filters.group_shortfall(info),
        free_share: if filters.packed { info.free_share() } else { 0 },
        service_tasks: filters.service_tasks(info),
        lacks_data: !filters.data.preference.contains(&info.node.id),
        may_conflict: filters.may_conflict(info),
        lacks_image: filters.lacks_image(info.node),
        tasks: info.tasks,
        index,
    }
}

fn assign<'a>(
    round: &mut Round<'a, '_>,
    filters: &TaskFilters,
    loads: &mut Loads,
    info: &mut NodeInfo<'a>,
    task: &'a Task,
) {
    let generic = info.generic.choose(filters.generic);
    info.add(task, &generic);
    loads.put(info);
    round.add_step(TaskAction::Assign(AssignTask {
        id: task.id.clone(),
        node_id: info.node.id.clone(),
        generic,
    }));
}

/// Shows in the status of a task why it stays pending.
fn explain(round: &mut Round, task: &Task, wait: Wait) {
    if wait.text != task.status.err {
        let (id, err, reason) = (task.id.clone(), wait.text, wait.reason.into());
        round.add_step(TaskAction::Explain(ExplainTask { id, err, reason }));
    }
}
