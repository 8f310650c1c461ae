//! Finds a node for every pending task. `scheduler/filter.rs` decides which nodes can take the task ("no
//! suitable node"). `scheduler/decision_tree.rs` picks one of those nodes. `scheduler/node_info.rs` counts
//! the resources that a node has left, and `scheduler/claims.rs` keeps some for replaced slots. In the common
//! case, `fast_path_nodes` first narrows the choice to the least loaded nodes, which `scheduler/node_loads.rs`
//! keeps in order.
//!
//! In Swarm: swarmkit manager/scheduler.

use std::collections::{BTreeMap, BTreeSet};

use skep_model::*;

use super::round::{MAX_STEPS_PER_ROUND, Round};
use crate::scheduler::decision_tree::{DecisionTree, NodeRank};
use crate::scheduler::filter::{self, Filter, TaskFilters};
use crate::scheduler::node_info::NodeInfo;
use crate::scheduler::node_loads::Loads;
use crate::scheduler::{claims, pinned};
use crate::state::ClusterState;
use crate::task_failures::FailureTracker;
use crate::volume_data::records::lookup::{self, LocalMount};
use crate::volume_data::records::{duplicates, pins};
use crate::volume_data::{directory_pins, local_volumes};
use crate::{imported_services, kept_tasks};

pub(super) fn schedule<'a>(round: &mut Round<'a, '_>, waiting: &[&'a Task], failures: &FailureTracker) {
    let is_pending = |task: &&Task| task.status.state == TaskState::Pending;
    let pending = waiting.iter().copied().filter(is_pending);
    let mut pending: Vec<&'a Task> = pending.filter(|t| !round.touched.contains(&t.id)).collect();
    // An imported task that this round creates is scheduled in the next round. Other tasks wait until then,
    // so that they do not take its place.
    if imported_services::creates_pinned_task(round.state, &round.plan.steps) {
        pending.retain(|task| imported_services::has_priority(round.state, task));
    }
    // For the same reason, a task that has found no node must not take the place of a pinned slot that restarts.
    if pending.iter().any(|task| !task.status.err.is_empty()) && restarts_pinned_slot(round, waiting) {
        pending.retain(|task| task.status.err.is_empty());
    }
    if pending.is_empty() {
        return;
    }
    let has_mounts = pending.iter().any(|task| !task.spec.container.mounts.is_empty());
    for old in has_mounts
        .then(|| kept_tasks::removed(round.state))
        .into_iter()
        .flatten()
    {
        let node = round.state.name_of_node(&old.node_id);
        for task in pending.extract_if(.., |task| kept_tasks::succeeds(task, old)) {
            let reason =
                format!("waiting for the agent of node {node}, where the slot's old task still runs");
            explain(round, task, reason);
        }
    }
    // Imported tasks that are pinned to their old nodes go first, so that other tasks do not take the
    // resources of these nodes.
    let lacks_priority = |task: &Task| !imported_services::has_priority(round.state, task);
    pending.sort_by_cached_key(|t| {
        (
            lacks_priority(t),
            Turn::of(round.state, t),
            t.meta.created_at,
            &t.service_id,
            t.slot,
            &t.id,
        )
    });
    let mut loads = round.loads().clone();
    let mut claims = claims::find(round.state, &loads, waiting, |task| {
        claim_priority(round.state, task)
    });
    let claimed_nodes: BTreeMap<&TaskId, &NodeId> = claims
        .iter()
        .flat_map(|(node_id, tasks)| tasks.keys().map(move |id| (*id, *node_id)))
        .collect();
    for service_id in BTreeSet::from_iter(pending.iter().map(|task| &task.service_id)) {
        loads.mark_replaced(round.state, service_id);
    }
    let failures = failures.by_version(round.now);
    for tasks in groups(round.state, pending, |task| claimed_nodes.contains_key(&task.id)) {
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
        filters.claims = lacks_priority(tasks[0]).then_some(&claims);
        if let Some(reason) = filters.blocked_reason() {
            for task in tasks {
                explain(round, task, reason.to_string());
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

/// The order in which tasks claim their slots' nodes, or `None` if the task may not. The new tasks of an update
/// may. So may pinned tasks, or a new task could claim the room that they need.
fn claim_priority(state: &ClusterState, task: &Task) -> Option<Turn> {
    match Turn::of(state, task) {
        turn @ Turn::Pinned(_) => Some(turn),
        _ => (task.update != 0).then_some(Turn::Independent),
    }
}

/// Whether the round creates a task for a slot that is pinned to a volume, or changes such a task while it is
/// `waiting`. That task is scheduled in the next round.
fn restarts_pinned_slot(round: &Round, waiting: &[&Task]) -> bool {
    let mut changed = waiting.iter().filter(|task| round.touched.contains(&task.id));
    if changed.any(|task| pins::slot_rank(round.state, task) > 0) {
        return true;
    }
    round.plan.steps.iter().any(|step| {
        let Some(TaskAction::Create(create)) = &step.action else {
            return false;
        };
        let service = round.state.services.get(&create.service_id);
        let with_mounts = service.filter(|service| !service.spec.task.container.mounts.is_empty());
        with_mounts.is_some_and(|service| {
            pins::slot_rank(round.state, &lookup::placeholder(service, create.slot)) > 0
        })
    })
}

/// The order in which a round schedules tasks, according to their volumes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Turn {
    /// The task has data on a node. Other tasks must not take its place there. The number is the slot's position
    /// among the volume's users, so a service that joined later does not displace an earlier one.
    Pinned(usize),
    /// The task needs no volume of another service.
    Independent,
    /// The task places a volume, and may follow a service that places another one in this round.
    Mixed,
    /// The task places no volume, but may follow one.
    Following,
}

impl Turn {
    fn of(state: &ClusterState, task: &Task) -> Turn {
        let mounts = lookup::mounts(state, task);
        let mut own = (mounts.iter()).filter_map(|mount| lookup::slot_volume(state, task, mount));
        if let Some(record) = own.find(|record| lookup::is_pinned(state, record)) {
            let user = local_volumes::user_of(task);
            Turn::Pinned(record.users.iter().take_while(|other| **other != user).count())
        } else if directory_pins::find(state, task).is_some() {
            Turn::Pinned(0)
        } else if mounts.iter().all(LocalMount::creates_pin) {
            Turn::Independent
        } else if mounts.iter().any(LocalMount::creates_pin) {
            Turn::Mixed
        } else {
            Turn::Following
        }
    }
}

/// Groups tasks by service and spec version, because the tasks of such a group fit the same nodes. The oldest
/// group comes first. Tasks with different volumes, or with data on different nodes, are put in separate
/// groups, because they may fit different nodes. So are tasks with and without a claim.
fn groups<'a>(
    state: &ClusterState,
    pending: Vec<&'a Task>,
    has_claim: impl Fn(&Task) -> bool,
) -> Vec<Vec<&'a Task>> {
    let mut groups: Vec<Vec<&Task>> = Vec::new();
    let mut group_indexes = BTreeMap::new();
    for task in pending {
        let records = pins::task_records(state, task)
            .into_iter()
            .map(|record| &record.id);
        let data = (
            &task.volume_node,
            local_volumes::task_volumes(state, task),
            Vec::from_iter(records),
            directory_pins::of_task(state, task).map(|pin| &pin.id),
        );
        let number: usize = *group_indexes
            .entry((
                &task.service_id,
                task.spec_version,
                data,
                has_claim(task),
                imported_services::pinned_node(state, task),
            ))
            .or_insert_with(|| {
                groups.push(Vec::new());
                groups.len() - 1
            });
        groups[number].push(task);
    }
    groups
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
    if !filters.preference.is_empty() {
        let previous = loads.node_info(state, filters.preference.previous?)?;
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
            let duplicate = filters
                .duplicate_reason()
                .filter(|_| failed.contains_key(&Filter::Move));
            explain(
                round,
                task,
                duplicate.unwrap_or_else(|| filter::explain(&failed, nodes)),
            );
        }
    }
}

/// Schedules a task that can run on only one node.
fn schedule_pinned<'a>(round: &mut Round<'a, '_>, filters: &TaskFilters, loads: &mut Loads, task: &'a Task) {
    let pin = filters.pinned_node(task).unwrap_or(NodeId::NONE);
    let Some(mut info) = loads.node_info(round.state, pin) else {
        return;
    };
    if let Some(text) = filters.exclusion_reason(pin) {
        return explain(round, task, text.to_string());
    }
    match filters.fits(&info) {
        Ok(()) => assign(round, filters, loads, &mut info, task),
        Err(filter) => {
            // A volume's advice would not release the directory.
            if let Some(directory) = filters.pinned_directory() {
                let error = pinned::directory_error(round.state, directory, filter);
                return explain(round, task, error);
            }
            if let Some(record) = filters.pinned_volume() {
                let error = pinned::error(round.state, task, record, info.node, filter);
                return explain(round, task, error);
            }
            let mut failed = BTreeMap::from([(filter, 1)]);
            let others = round.state.nodes.len() - 1;
            if others > 0 && !task.preassigned {
                failed.insert(Filter::Import, others);
            }
            explain(round, task, filter::explain(&failed, [info.node]));
        }
    }
}

fn rank(filters: &TaskFilters, info: &NodeInfo, index: usize) -> NodeRank {
    NodeRank {
        penalty: filters.penalty(info.node),
        group_shortfall: filters.group_shortfall(info),
        free_share: if filters.packed { info.free_share() } else { 0 },
        service_tasks: filters.service_tasks(info),
        lacks_data: !filters.preference.contains(&info.node.id),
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

/// Shows `err` in the status of a task that stays pending.
fn explain(round: &mut Round, task: &Task, err: String) {
    if err != task.status.err {
        let conflicts = duplicates::conflicts(round.state, task);
        let reason = match conflicts.iter().any(|conflict| conflict.error() == err) {
            true => ErrorReason::Duplicate,
            false => ErrorReason::Other,
        };
        let (id, reason) = (task.id.clone(), reason.into());
        round.add_step(TaskAction::Explain(ExplainTask { id, err, reason }));
    }
}
