//! Implements `--update-order`, which says whether the old task stops first or the new task starts first.

use skep_model::*;

use crate::data_rules;
use crate::plan::restart;
use crate::plan::round::{Round, Slots};
use crate::plan::slot::{new_task, serves};
use crate::scheduler::filter::TaskFilters;
use crate::scheduler::node_info::NodeInfo;
use crate::state::*;
use crate::task_failures::FailureTracker;

/// Starts the new task while the old task keeps serving. Falls back to `stop-first` if no task of the slot is
/// serving, or if the new task would wait forever for the old task's resources.
pub fn start_first<'a>(round: &mut Round<'a, '_>, service: &Service, slot: &[&'a Task], task: &'a Task) {
    // This round may already have stopped a task on a drained node, if its restart policy allows no successor.
    let keeps_serving = |task: &&&Task| serves(round, task) && !round.touched.contains(&task.id);
    let Some(serving) = slot.iter().rfind(keeps_serving) else {
        return stop_first(round, service, slot, task);
    };
    if !fits_beside(round.state, service, serving) {
        return stop_first(round, service, slot, task);
    }
    for other in slot.iter().filter(|t| should_run(t) && t.id != serving.id) {
        round.set_desired_state(other, TaskState::Shutdown);
    }
    round.create(CreateTask {
        by_update: true,
        start_first: true,
        ..new_task(service, slot_key_of(task), false)
    });
}

/// Whether the new task can run next to the old task. False if volume data ties the new task to the old
/// task's node, and that node lacks the resources or host ports for both. Also false if both need the same
/// port on one address, which the scheduler does not track.
fn fits_beside(state: &ClusterState, service: &Service, old: &Task) -> bool {
    if address_ports::conflict(&old.spec.container, &service.spec.task.container).is_some() {
        return false;
    }
    let new = Task {
        spec: service.spec.task.clone(),
        ports: service.ports.clone(),
        ..old.clone()
    };
    if old.preassigned || !data_rules::is_pinned(state, &new) && !data_rules::shares_data(state, old) {
        return true;
    }
    let tracker = FailureTracker::default();
    let failures = tracker.by_version(0);
    let info = NodeInfo::new(state, &old.node_id);
    info.is_none_or(|info| {
        TaskFilters::new(state, &new, &failures)
            .check_capacity(&info)
            .is_ok()
    })
}

/// Stops the slot's tasks. The new task is prepared meanwhile, and starts when the old tasks have stopped.
pub fn stop_first<'a>(round: &mut Round<'a, '_>, service: &Service, slot: &[&'a Task], task: &'a Task) {
    let mut waits = restart::is_blocked(round, slot);
    for old in slot.iter().filter(|t| should_run(t)) {
        waits |= is_assigned(old);
        round.set_desired_state(old, TaskState::Shutdown);
    }
    round.create(CreateTask {
        by_update: true,
        ..new_task(service, slot_key_of(task), waits)
    });
}

/// Whether the task waits because another slot runs its database server. The update must reach that slot.
pub fn waits_for_other_slot(round: &Round, slots: &Slots, task: &Task) -> bool {
    let holds_directory =
        |other: &&Task| other.slot != task.slot && other.node_id == task.node_id && serves(round, other);
    task.status.reason == ErrorReason::DatabaseInUse && slots.values().flatten().any(holds_directory)
}
