//! Decides which nodes get a task of a service with `--mode global`. Global jobs are planned in `jobs.rs`.
//!
//! A node that is drained or down loses its task, unless the leader keeps it. A paused node keeps its task but gets no new one. In Swarm:
//! swarmkit manager/orchestrator/global/global.go.

use std::collections::BTreeMap;

use skep_model::*;

use crate::plan::restart::{self, ReplaceReason};
use crate::plan::round::{Round, Slots, tasks_at};
use crate::plan::slot::{self, SlotState, remove, replace, shut_down, slot_state};
use crate::plan::update::{self, Update};
use crate::state::*;
use crate::task_diff::is_up_to_date;
use crate::{constraint, data_rules};

pub fn reconcile<'a>(round: &mut Round<'a, '_>, service: &'a Service, slots: &Slots<'a>) {
    let nodes = eligible_nodes(round, service);
    for (key, slot) in slots {
        match key {
            SlotKey::Node(id) if nodes.contains_key(id) => {}
            _ if slot.iter().any(|task| round.state.is_kept(task)) => {}
            SlotKey::Node(id) if round.state.nodes.contains_key(*id) => shut_down(round, slot),
            // The node was removed from the swarm, so its tasks are removed too.
            _ => remove(round, slot),
        }
    }
    let mut states = BTreeMap::new();
    for id in nodes.keys() {
        let key = SlotKey::Node(id);
        states.insert(key, slot_state(round, service, tasks_at(slots, key)));
    }
    let mut update = Update::new(
        round,
        service,
        slots,
        &update_participants(service, &nodes, &states),
    );
    if update.begin_or_abort(round) {
        return;
    }
    for ((key, slot_status), node) in states.into_iter().zip(nodes.into_values()) {
        let slot = tasks_at(slots, key);
        if let SlotState::Unchanged(task) | SlotState::Replaced(task, _) = slot_status {
            slot::shut_down_others(round, slot, task);
        }
        let gets_no_task =
            is_paused(node) && !data_rules::ignores_pause(round.state, service, key, round.now);
        match slot_status {
            SlotState::Finished(task) => round.set_desired_state(task, TaskState::Shutdown),
            SlotState::Replaced(task, _) if gets_no_task => {
                round.set_desired_state(task, TaskState::Shutdown)
            }
            _ if gets_no_task => {}
            SlotState::Unchanged(task) if missed_update(service, slot, task, node) => {
                replace(round, service, slot, task, ReplaceReason::Outdated, false)
            }
            SlotState::Unchanged(_) => {}
            SlotState::Replaced(task, _) if update.is_in_batch(task) => {}
            SlotState::Replaced(task, reason) => {
                let by_update = update.is_due(round, slot, task);
                replace(round, service, slot, task, reason, by_update)
            }
            SlotState::Vacant => update.fill(round, slot, key),
        }
    }
    update.advance(round, slots);
}

/// The nodes that should have a task of the service. Includes paused nodes, which keep an existing task but
/// get no new one.
fn eligible_nodes<'a>(round: &Round<'a, '_>, service: &Service) -> BTreeMap<&'a NodeId, &'a Node> {
    let nodes = round.state.nodes.iter();
    nodes
        .filter(|(_, node)| {
            !restart::is_lost(Some(node)) && constraint::allows_node(&service.spec.task, node)
        })
        .map(|(id, node)| (id, &**node))
        .collect()
}

fn is_paused(node: &Node) -> bool {
    node.spec.availability() == Availability::Pause
}

/// Selects the nodes that take part in an update. A paused node with an outdated task keeps that task and
/// does not take part. A paused node with an up-to-date task does take part, because that task may still have
/// to start.
fn update_participants<'a>(
    service: &Service,
    nodes: &BTreeMap<&'a NodeId, &'a Node>,
    states: &BTreeMap<SlotKey<'a>, SlotState<'a>>,
) -> BTreeMap<SlotKey<'a>, SlotState<'a>> {
    let participates = |node: &Node, state: &SlotState| match state {
        _ if !is_paused(node) => true,
        SlotState::Unchanged(task) => is_up_to_date(service, task, Some(node)),
        _ => false,
    };
    let all = states.iter().zip(nodes.values());
    all.filter(|((_, state), node)| participates(node, state))
        .map(|((key, state), _)| (*key, *state))
        .collect()
}

/// Whether `task` missed an update because its node was paused. Such a task is replaced as soon as the node
/// is active again. The replacement ignores the update's pace and does not change the update's status.
///
/// Returns false if the slot has a newer, up-to-date task. In that case the node got the update, and `task`
/// still runs only because the newer task failed.
fn missed_update(service: &Service, slot: &[&Task], task: &Task, node: &Node) -> bool {
    let is_current = |task: &Task| is_up_to_date(service, task, Some(node));
    update::is_complete(service) && !is_current(task) && !slot.last().is_some_and(|newest| is_current(newest))
}
