//! `--update-order`: replaces a task by stopping it first, or by starting the new one first. Also decides which of two
//! tasks of a slot stays.

use super::{Round, restart};
use crate::core::dirty::is_up_to_date;
use crate::core::plan::orchestrate::new_task;
use crate::core::state::*;
use crate::model::*;

/// The wanted task that stands for a slot. An up-to-date task is preferred, then a task that serves, then the newer task.
pub fn standing<'a>(round: &Round, service: &Service, slot: &[&'a Task]) -> Option<&'a Task> {
    let wanted = || slot.iter().copied().filter(|t| is_wanted(t));
    if wanted().count() < 2 {
        return wanted().next();
    }
    // A task that is being moved to another node gives way to its successor there.
    let leaves = |task: &Task| {
        wanted().any(|t| t.moves && t.id != task.id && t.meta.created_at >= task.meta.created_at)
    };
    let clean = |task: &&Task| is_up_to_date(service, task, round.node(task)) && !leaves(task);
    wanted()
        .rfind(|t| clean(t) && serves(round, t))
        .or_else(|| wanted().rfind(clean))
        .or_else(|| wanted().next_back())
}

/// Shuts down the slot's other wanted tasks. A task that serves stays until `standing` serves.
pub fn clear<'a>(round: &mut Round<'a, '_>, slot: &[&'a Task], standing: &Task) {
    for task in slot.iter().filter(|t| is_wanted(t) && t.id != standing.id) {
        if serves(round, standing) || !serves(round, task) {
            round.desire(task, TaskState::Shutdown);
        }
    }
}

/// Whether a task other than `standing` serves the slot until another runs.
pub fn is_served(round: &Round, slot: &[&Task], standing: &Task) -> bool {
    slot.iter().any(|t| t.id != standing.id && serves(round, t))
}

/// Whether the task runs, is healthy and may stay.
pub fn serves(round: &Round, task: &Task) -> bool {
    let runs = task.status.state == TaskState::Running as i32 && !task.status.unhealthy;
    is_wanted(task) && runs && restart::leaving(round, task).is_none()
}

/// Starts the new task beside the serving task. If no task serves, there is nothing to keep, and the order is `stop-first`.
pub fn start_first<'a>(round: &mut Round<'a, '_>, service: &Service, slot: &[&'a Task], task: &'a Task) {
    let Some(serving) = slot.iter().rfind(|t| serves(round, t)) else {
        return stop_first(round, service, slot, task);
    };
    for other in slot.iter().filter(|t| is_wanted(t) && t.id != serving.id) {
        round.desire(other, TaskState::Shutdown);
    }
    round.create(CreateTask {
        by_update: true,
        beside: true,
        ..new_task(service, place_of(task), false)
    });
}

/// Stops the slot's tasks. The new task is prepared meanwhile, and starts when they have stopped.
pub fn stop_first<'a>(round: &mut Round<'a, '_>, service: &Service, slot: &[&'a Task], task: &'a Task) {
    let mut waits = restart::is_blocked(round, slot);
    for old in slot.iter().filter(|t| is_wanted(t)) {
        waits |= is_assigned(old);
        round.desire(old, TaskState::Shutdown);
    }
    round.create(CreateTask {
        by_update: true,
        ..new_task(service, place_of(task), waits)
    });
}
