//! Decides whether an update has failed, and then pauses it or rolls it back. An update fails if too many
//! tasks fail (`--update-monitor`, `--update-max-failure-ratio`), or if a task does not start in time. The
//! update's status texts are also here.

use skep_model::*;

use crate::plan::round::Round;
use crate::public_errors::public_error;
use crate::state::slot_key_of;
use crate::update_settings;

fn set_status(round: &mut Round, service: &Service, status: UpdateStatus, step: SetUpdateStatus) {
    round.add_step(TaskAction::UpdateStatus(SetUpdateStatus {
        service_id: service.id.clone(),
        version: service.meta.version,
        status: Some(status),
        ..step
    }));
}

pub fn is_rollback(service: &Service) -> bool {
    service.update_state() == UpdateState::RollbackStarted
}

/// When the update or rollback began.
pub fn started_at(service: &Service) -> Option<Timestamp> {
    service.update_status.as_ref().and_then(|s| s.started_at)
}

/// Records the beginning of an update. A rollback keeps the status that it already has.
pub fn begin(round: &mut Round, service: &Service, total_slots: u64) {
    let fresh = UpdateStatus {
        state: UpdateState::Updating.into(),
        started_at: Some(round.now),
        message: "update in progress".to_string(),
        ..UpdateStatus::default()
    };
    let status = service.update_status.clone().unwrap_or(fresh);
    let step = SetUpdateStatus {
        slots_to_replace: Some(total_slots),
        ..Default::default()
    };
    set_status(round, service, status, step);
}

pub fn complete(round: &mut Round, service: &Service) {
    let (state, message) = if is_rollback(service) {
        (UpdateState::RollbackCompleted, "rollback completed")
    } else {
        (UpdateState::Completed, "update completed")
    };
    let status = UpdateStatus {
        state: state.into(),
        started_at: started_at(service),
        completed_at: Some(round.now),
        message: message.to_string(),
        ..UpdateStatus::default()
    };
    set_status(round, service, status, SetUpdateStatus::default());
}

/// Pauses the update or rolls it back if too many tasks have failed, or if a `waiting` task does not run by
/// its deadline. `failed` is the task that failed last if there are too many failures, and `None` otherwise
/// (see the function [`failed`]). Returns whether the update was stopped.
pub fn stop(
    round: &mut Round,
    service: &Service,
    failed: Option<&Task>,
    waiting: &[(&Task, Timestamp)],
) -> bool {
    let action = update_settings::config(service).failure_action();
    if action != FailureAction::Continue
        && let Some(task) = failed
    {
        let cause = format!("due to failure or early termination of task {}", task.id);
        pause_or_roll_back(round, service, action, task, &cause);
        return true;
    }
    let deadline = update_settings::deadline(service);
    for &(task, until) in waiting {
        if until > round.now {
            round.wake_at(until);
            continue;
        }
        let error = public_error(task);
        let reason = match error.as_str() {
            "" => task.status.message.as_str(),
            error => error,
        };
        let cause = format!(
            "because task {} does not run after {} s: {reason}",
            task.id,
            deadline / SECOND
        );
        pause_or_roll_back(round, service, action, task, &cause);
        return true;
    }
    false
}

/// Returns the task that failed last, if the failures exceed `--update-max-failure-ratio`. `total_slots` is
/// the number of tasks to replace. `new_tasks` is ordered by slot, and then by age.
pub fn failed<'a>(config: &UpdateConfig, new_tasks: &[&'a Task], total_slots: u64) -> Option<&'a Task> {
    let monitor = update_settings::monitor_time(config);
    let counts = |task: &&&Task| {
        let is_early = |failed_at: Timestamp| {
            task.ran_at
                .is_none_or(|ran_at| failed_at.saturating_sub(ran_at) <= monitor)
        };
        task.failed_at.is_some_and(is_early)
    };
    let mut failures: Vec<&'a Task> = new_tasks.iter().filter(counts).copied().collect();
    // A task on a drained node and its replacement may both fail. As in Swarm, a slot counts only once.
    failures.dedup_by_key(|task| slot_key_of(task));
    let ratio = failures.len() as f32 / total_slots.max(1) as f32;
    if ratio <= config.max_failure_ratio {
        return None;
    }
    failures.into_iter().max_by_key(|t| (t.failed_at, &t.id))
}

/// Pauses the update or rolls it back. A failed rollback is always paused.
fn pause_or_roll_back(round: &mut Round, service: &Service, action: FailureAction, task: &Task, cause: &str) {
    let rolls_back = action == FailureAction::Rollback;
    let (state, message) = match (is_rollback(service), rolls_back) {
        (false, true) => (
            UpdateState::RollbackStarted,
            format!("update rolled back {cause}"),
        ),
        (false, false) => (UpdateState::Paused, format!("update paused {cause}")),
        (true, true) => (UpdateState::RollbackPaused, format!("rollback paused {cause}")),
        // The text says "update" although this is a rollback, because swarmkit does the same.
        (true, false) => (UpdateState::RollbackPaused, format!("update paused {cause}")),
    };
    let status = UpdateStatus {
        state: state.into(),
        started_at: started_at(service),
        completed_at: None,
        message,
        task_id: task.id.clone(),
    };
    let step = SetUpdateStatus {
        rollback: rolls_back && !is_rollback(service),
        ..Default::default()
    };
    set_status(round, service, status, step);
}
