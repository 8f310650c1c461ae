//! Implements `--update-order`, which says whether the old task stops first or the new task starts first.

use skep_model::*;

use crate::failures::FailureMemory;
use crate::plan::restart;
use crate::plan::round::Round;
use crate::plan::schedule::ask::Ask;
use crate::plan::schedule::room::Room;
use crate::plan::slot::{new_task, serves};
use crate::state::*;
use crate::volume::local;

/// Starts the new task while the old task keeps serving. Falls back to `stop-first` if no task of the slot is serving, or if the new task would wait forever for the old task's resources.
pub fn start_first<'a>(round: &mut Round<'a, '_>, service: &Service, slot: &[&'a Task], task: &'a Task) {
    let Some(serving) = slot.iter().rfind(|t| serves(round, t)) else {
        return stop_first(round, service, slot, task);
    };
    if !fits_beside(round.state, service, serving) {
        return stop_first(round, service, slot, task);
    }
    for other in slot.iter().filter(|t| is_wanted(t) && t.id != serving.id) {
        round.desire(other, TaskState::Shutdown);
    }
    round.create(CreateTask {
        by_update: true,
        beside: true,
        ..new_task(service, place_of(task), false)
    });
}

/// False if the data ties the new task to the old task's node, and that node lacks the resources or host ports for both.
fn fits_beside(state: &ClusterState, service: &Service, old: &Task) -> bool {
    let new = Task {
        spec: service.spec.task.clone(),
        ports: service.ports.clone(),
        ..old.clone()
    };
    if old.preassigned || !local::is_tied(state, service, &new) {
        return true;
    }
    let memory = FailureMemory::default();
    let failures = memory.by_version(0);
    let room = Room::of(state, &old.node_id);
    room.is_none_or(|room| Ask::new(state, &new, &failures).has_room(&room).is_ok())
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
