//! Finds a node for every pending task. `schedule/ask.rs` decides which nodes can take the task ("no suitable node").
//! `schedule/tree.rs` picks one of those nodes. `schedule/room.rs` counts the resources that a node has left.
//! In the common case, `obvious_nodes` first narrows the choice to the least loaded nodes, which `schedule/loads.rs` keeps in order.
//!
//! In Swarm: swarmkit manager/scheduler.

pub mod ask;
pub mod loads;
pub mod room;
mod tree;
pub mod why;

use std::collections::BTreeMap;

use skep_model::*;

use super::round::{MAX_ROUND, Round};
use crate::failures::FailureMemory;
use crate::imported;
use crate::state::{By, ClusterState, is_wanted};
use crate::volume::local;
use crate::volume::records::lookup;
use ask::{Ask, Filter};
use loads::Loads;
use room::Room;
use tree::{NodeRank, Tree};

pub(super) fn schedule<'a>(
    round: &mut Round<'a, '_>,
    waiting: &[&'a Task],
    failures: &FailureMemory,
    loads: &Loads,
) {
    let is_pending = |task: &&Task| task.status.state == TaskState::Pending as i32;
    let pending = waiting.iter().copied().filter(is_pending);
    let mut pending: Vec<&'a Task> = pending
        .filter(|t| !round.touched.contains(t.id.as_str()))
        .collect();
    if pending.is_empty() {
        return;
    }
    // Imported tasks that are pinned go first, so that other tasks do not take the resources of their nodes.
    let is_free = |task: &Task| imported::pinned_node(round.state, task).is_none();
    pending.sort_by_cached_key(|t| (is_free(t), t.meta.created_at, &t.service_id, t.slot, &t.id));
    let mut loads = loads.after(round.state);
    let failures = failures.by_version(round.now);
    for tasks in groups(round.state, pending) {
        if round.plan.steps.len() >= MAX_ROUND {
            return;
        }
        let ask = Ask::new(round.state, tasks[0], &failures);
        if let Some(reason) = ask.blocked() {
            tasks
                .iter()
                .for_each(|task| explain(round, task, reason.to_string()));
            continue;
        }
        let (pinned, free): (Vec<&Task>, Vec<&Task>) = tasks.into_iter().partition(|t| ask.pin(t).is_some());
        for task in pinned {
            pinned_task(round, &ask, &mut loads, task);
        }
        if !free.is_empty() {
            free_tasks(round, &ask, &mut loads, &free);
        }
    }
}

/// Groups tasks by service and spec version, because the tasks of such a group fit the same nodes. The oldest group comes first.
/// Tasks with data on different nodes, or with different volumes, may fit different nodes, and are in different groups.
fn groups<'a>(state: &ClusterState, pending: Vec<&'a Task>) -> Vec<Vec<&'a Task>> {
    let mut groups: Vec<Vec<&Task>> = Vec::new();
    let mut numbers = BTreeMap::new();
    for task in pending {
        let records = lookup::of_task(state, task).into_iter().map(|record| &record.id);
        let data = (
            &task.volume_node,
            local::of_task(state, task),
            Vec::from_iter(records),
        );
        let number: usize = *numbers
            .entry((
                &task.service_id,
                task.spec_version,
                data,
                imported::pinned_node(state, task),
            ))
            .or_insert_with(|| {
                groups.push(Vec::new());
                groups.len() - 1
            });
        groups[number].push(task);
    }
    groups
}

/// Fast path: tries to find nodes for `count` tasks without scanning all nodes. A node with no tasks and no failures of the service outranks all others, but only until it gets a task. So the least loaded of these nodes get one task each.
fn obvious_nodes<'a>(
    state: &'a ClusterState,
    ask: &Ask,
    loads: &Loads,
    count: usize,
) -> Option<Vec<Room<'a>>> {
    if ask.packed || ask.has_preferences() || count > state.nodes.len() {
        return None;
    }
    let is_best = |room: &Room| {
        ask.fits(room).is_ok() && ask.penalty(room.node) == 0 && room.of_service(ask.service_id) == 0
    };
    let rooms: Vec<Room> = loads.emptiest_first(state).filter(is_best).take(count).collect();
    (rooms.len() == count).then_some(rooms)
}

/// Assigns each task in turn to the best node. The nodes are sorted only once, because an assignment changes only one node's rank.
fn free_tasks<'a>(round: &mut Round<'a, '_>, ask: &Ask, loads: &mut Loads, tasks: &[&'a Task]) {
    let obvious = obvious_nodes(round.state, ask, loads, tasks.len());
    let mut rooms = obvious.unwrap_or_else(|| loads.rooms(round.state));
    let mut failed: BTreeMap<Filter, usize> = BTreeMap::new();
    let mut tree = Tree::default();
    for (number, room) in rooms.iter().enumerate() {
        let fits = ask.fits(room);
        if let Err(filter) = fits {
            *failed.entry(filter).or_default() += 1;
        }
        let rank = fits.is_ok().then(|| rank(ask, room, number));
        tree.add(&ask.branches(room.node), room.of_service(ask.service_id), rank);
    }
    tree.order();
    for task in tasks {
        if round.plan.steps.len() >= MAX_ROUND {
            return;
        }
        let placed = tree.place(&mut |number| {
            assign(round, ask, loads, &mut rooms[number], task);
            match ask.has_room(&rooms[number]) {
                Ok(()) => Some(rank(ask, &rooms[number], number)),
                Err(filter) => {
                    *failed.entry(filter).or_default() += 1;
                    None
                }
            }
        });
        if !placed {
            let nodes = rooms.iter().map(|room| room.node);
            explain(round, task, ask::explain(&failed, nodes));
        }
    }
}

/// Schedules a task that can run on only one node.
fn pinned_task<'a>(round: &mut Round<'a, '_>, ask: &Ask, loads: &mut Loads, task: &'a Task) {
    let pin = ask.pin(task).unwrap_or("");
    let Some(mut room) = loads.room(round.state, pin) else {
        return;
    };
    if let Some(text) = ask.bar(pin) {
        return explain(round, task, text.to_string());
    }
    match ask.fits(&room) {
        Ok(()) if would_share_data(round.state, task, pin) => {
            explain(
                round,
                task,
                "waiting for the old task to stop, because both use the same volume".to_string(),
            );
        }
        Ok(()) => assign(round, ask, loads, &mut room, task),
        Err(filter) => {
            let mut failed = BTreeMap::from([(filter, 1)]);
            let others = round.state.nodes.len() - 1;
            if others > 0 && !task.preassigned {
                failed.insert(Filter::Volume, others);
            }
            explain(round, task, ask::explain(&failed, [room.node]));
        }
    }
}

/// Whether the task would start immediately, next to a predecessor that has not stopped yet. This happens when a node returns with the old task still running, or when a stack is redeployed right after its removal. A READY task already waits (`restart.rs`).
fn would_share_data(state: &ClusterState, task: &Task, node_id: &str) -> bool {
    let is_predecessor = |old: &Task| {
        let is_same_slot = old.slot == task.slot && old.service.name == task.service.name;
        is_same_slot && !is_wanted(old)
    };
    let starts_at_once = task.desired_state > TaskState::Ready as i32;
    starts_at_once && !task.preassigned && state.tasks.by(By::LiveOn, node_id).any(|old| is_predecessor(old))
}

fn rank(ask: &Ask, room: &Room, number: usize) -> NodeRank {
    NodeRank {
        penalty: ask.penalty(room.node),
        empty: if ask.packed { room.empty() } else { 0 },
        of_service: room.of_service(ask.service_id),
        tasks: room.tasks,
        number,
    }
}

fn assign<'a>(round: &mut Round<'a, '_>, ask: &Ask, loads: &mut Loads, room: &mut Room<'a>, task: &'a Task) {
    let generic = room.generic.choose(ask.generic);
    room.add(task, &generic);
    loads.put(room);
    round.step(TaskAction::Assign(AssignTask {
        id: task.id.clone(),
        node_id: room.node.id.clone(),
        generic,
    }));
}

fn explain(round: &mut Round, task: &Task, err: String) {
    if err != task.status.err {
        let id = task.id.clone();
        round.step(TaskAction::Explain(ExplainTask { id, err }));
    }
}
