//! Implements `--update-order`, which says whether the old task stops first or the new task starts first.

use crate::core::plan::restart;
use crate::core::plan::round::Round;
use crate::core::plan::slot::{new_task, serves};
use crate::core::state::*;
use crate::model::*;

/// Starts the new task while the old task keeps serving. Falls back to `stop-first` if no task of the slot is serving.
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

/// Stops the slot's tasks. The new task is prepared meanwhile, and starts when the old tasks have stopped.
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
