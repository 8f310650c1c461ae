//! Operations on one slot. For a global service, each node is a slot. This module decides which task is the
//! slot's current task, and whether that task stays, is replaced or has finished. All service modes and
//! updates create and remove tasks through this module.

use skep_model::*;

use super::restart::{self, ReplaceReason};
use super::round::Round;
use super::{drain_handover, engine_outage};
use crate::state::*;
use crate::task_diff::is_up_to_date;

/// The state of a slot (or a node of a global service) before this planning round changes anything.
#[derive(Clone, Copy)]
pub enum SlotState<'a> {
    /// The current task stays.
    Unchanged(&'a Task),
    /// The current task must stop, and a new task replaces it.
    Replaced(&'a Task, ReplaceReason),
    /// The task has ended, and its restart policy does not allow a replacement. The task keeps the slot until
    /// the service changes.
    Finished(&'a Task),
    /// All tasks in the slot have been asked to stop.
    Vacant,
}

impl<'a> SlotState<'a> {
    pub fn task(&self) -> Option<&'a Task> {
        match self {
            SlotState::Unchanged(task) | SlotState::Replaced(task, _) | SlotState::Finished(task) => {
                Some(task)
            }
            SlotState::Vacant => None,
        }
    }
}

pub fn slot_state<'a>(round: &Round<'a, '_>, service: &Service, slot: &[&'a Task]) -> SlotState<'a> {
    if let Some(current) = current_task(round, service, slot) {
        return match restart::replace_reason(round, current) {
            None => SlotState::Unchanged(current),
            Some(_) if !restart::should_restart(current, slot) => SlotState::Finished(current),
            Some(reason) => SlotState::Replaced(current, reason),
        };
    }
    let newest = slot.last().filter(|t| t.desired_state < TaskState::Remove);
    match newest {
        Some(task) if !restart::should_restart(task, slot) => SlotState::Finished(task),
        _ => SlotState::Vacant,
    }
}

/// Picks the slot's current task among those that should run. Prefers an up-to-date task, then a healthy
/// running task, then the newest.
fn current_task<'a>(round: &Round, service: &Service, slot: &[&'a Task]) -> Option<&'a Task> {
    let desired = || slot.iter().copied().filter(|t| should_run(t));
    if desired().count() < 2 {
        return desired().next();
    }
    // While the slot moves to another node, prefer the new task over the old task.
    let is_moving_away = |task: &Task| {
        awaits_replacement(round, task)
            || desired()
                .any(|t| t.is_rebalance && t.id != task.id && t.meta.created_at >= task.meta.created_at)
    };
    let is_preferred = |task: &&Task| is_up_to_date(service, task, round.node(task)) && !is_moving_away(task);
    desired()
        .rfind(|t| is_preferred(t) && serves(round, t))
        .or_else(|| desired().rfind(is_preferred))
        .or_else(|| desired().next_back())
}

/// Shuts down all tasks in the slot except `current`. A healthy running task is kept until `current` is
/// running and healthy too. If that older task is on a drained node, it is kept only if some node can take
/// `current`. A database server is not kept if `current` waits for its directory.
pub fn shut_down_others<'a>(round: &mut Round<'a, '_>, slot: &[&'a Task], current: &Task) {
    let needs_directory = current.status.reason == ErrorReason::DatabaseInSlot;
    for task in slot.iter().filter(|t| should_run(t) && t.id != current.id) {
        if serves(round, current) || !serves(round, task) || needs_directory {
            round.set_desired_state(task, TaskState::Shutdown);
            continue;
        }
        match drain_handover::waits_until(round, task) {
            Some(_) if drain_handover::is_unschedulable(current) => {
                round.set_desired_state(task, TaskState::Shutdown)
            }
            Some(until) => round.wake_at(until),
            None => {}
        }
    }
}

/// Whether the slot has a healthy running task other than `current`.
fn is_served(round: &Round, slot: &[&Task], current: &Task) -> bool {
    slot.iter().any(|t| t.id != current.id && serves(round, t))
}

/// Whether the task is running and healthy, and does not have to stop yet.
pub fn serves(round: &Round, task: &Task) -> bool {
    let may_stay = || restart::replace_reason(round, task).is_none() || awaits_replacement(round, task);
    should_run(task) && drain_handover::is_healthy(task) && may_stay()
}

/// Whether the task must leave its node, but keeps running until its replacement runs.
fn awaits_replacement(round: &Round, task: &Task) -> bool {
    drain_handover::waits_until(round, task).is_some()
        || drain_handover::is_healthy(task) && engine_outage::must_move(round.state, task)
}

pub fn remove<'a>(round: &mut Round<'a, '_>, slot: &[&'a Task]) {
    for task in slot {
        round.set_desired_state(task, TaskState::Remove);
    }
}

pub fn shut_down<'a>(round: &mut Round<'a, '_>, slot: &[&'a Task]) {
    for task in slot.iter().filter(|t| occupies_slot(t)) {
        round.set_desired_state(task, TaskState::Shutdown);
    }
}

/// Shuts `task` down and creates its successor. If `by_update` is set, the current update monitors the
/// successor. A task that [awaits its replacement](awaits_replacement) keeps running for now.
pub fn replace<'a>(
    round: &mut Round<'a, '_>,
    service: &Service,
    slot: &[&'a Task],
    task: &'a Task,
    reason: ReplaceReason,
    by_update: bool,
) {
    if let Some(until) = restart::delayed_until(round, slot, task, reason) {
        round.wake_at(until);
        return;
    }
    // Keep the old task on a drained node only while the restart policy allows another replacement. Otherwise
    // failing replacements would be retried forever.
    let may_retry = || {
        slot.last()
            .is_some_and(|newest| restart::should_restart(newest, slot))
    };
    let awaits = awaits_replacement(round, task);
    if awaits && may_retry() {
        round.create(CreateTask {
            by_update,
            start_first: true,
            ..new_task(service, slot_key_of(task), restart::is_blocked(round, slot))
        });
        return;
    }
    // Unlike a drain, an outage of the Engine is no reason to stop the last task that works.
    if awaits && engine_outage::must_move(round.state, task) {
        return;
    }
    round.set_desired_state(task, TaskState::Shutdown);
    if task.is_rebalance && is_served(round, slot, task) {
        return;
    }
    let not_before = restart::start_not_before(round, task, reason);
    let stops_first = !has_ended(task) && !round.state.is_task_lost(task);
    let waits = not_before.is_some() || stops_first || restart::is_blocked(round, slot);
    round.create(CreateTask {
        start_not_before: not_before,
        by_update,
        start_first: is_served(round, slot, task),
        ..new_task(service, slot_key_of(task), waits)
    });
}

/// Builds the step that creates a task in a slot or on a node. If `waits` is set, the task is prepared but
/// not started yet.
pub fn new_task(service: &Service, key: SlotKey, waits: bool) -> CreateTask {
    let desired = if waits {
        TaskState::Ready
    } else {
        TaskState::Running
    };
    let (slot, node_id) = match key {
        SlotKey::Slot(slot) => (slot, NodeId::new()),
        SlotKey::Node(id) => (0, id.clone()),
    };
    CreateTask {
        service_id: service.id.clone(),
        slot,
        node_id,
        desired_state: desired.into(),
        ..Default::default()
    }
}

/// Creates a task in a vacant slot. `slot` lists the old tasks there. If `by_update` is set, the update
/// monitors the new task.
pub fn fill(round: &mut Round, service: &Service, slot: &[&Task], key: SlotKey, by_update: bool) {
    let task = new_task(service, key, restart::is_blocked(round, slot));
    round.create(CreateTask { by_update, ..task });
}
