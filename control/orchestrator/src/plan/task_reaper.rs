//! Deletes old tasks, so that `docker service ps` shows only a limited history for each slot
//! (`--task-history-limit`). Also marks tasks as orphaned if their node has been down for longer than
//! `LOST_QUARANTINE_PERIOD` (`address_quarantine.rs`).
//!
//! In Swarm: swarmkit manager/orchestrator/taskreaper/task_reaper.go.

use skep_model::*;

use super::restart;
use super::round::{Round, Services};
use crate::state::*;

const DEFAULT_HISTORY: i64 = 5;

pub fn reap<'a>(round: &mut Round<'a, '_>, services: &Services<'a>) {
    let limit = round
        .state
        .cluster
        .as_ref()
        .and_then(|c| c.spec.orchestration.task_history_limit);
    for (service_id, slot) in services.slots() {
        delete_removed(round, slot);
        if let Some(service) = round.state.services.get(service_id)
            && let Some(retain) = history_limit(limit.unwrap_or(DEFAULT_HISTORY), service)
        {
            prune_history(round, slot, retain, service);
        }
    }
    orphan_lost_tasks(round, services);
}

/// The number of tasks that a slot keeps, including the live task. `None` means no limit. If restart attempts
/// are limited, the slot keeps one old task for each allowed attempt, because attempts are counted from the
/// history.
fn history_limit(limit: i64, service: &Service) -> Option<usize> {
    match max_attempts(service) {
        0 => usize::try_from(limit).ok(),
        attempts => usize::try_from(attempts.saturating_add(1)).ok(),
    }
}

fn max_attempts(service: &Service) -> u64 {
    let policy = service.spec.task.restart.as_ref();
    policy.map_or(0, |p| p.max_attempts)
}

/// Deletes tasks that are marked for removal. A task is deleted only if it has ended, was never assigned, or
/// is lost with its node. If that node comes back, it stops the container as soon as it receives its
/// assignments.
fn delete_removed(round: &mut Round, slot: &[&Task]) {
    for task in slot.iter().filter(|t| t.desired_state >= TaskState::Remove) {
        let is_stopped = !is_assigned(task) || has_ended(task) || round.state.is_task_lost(task);
        if is_stopped {
            round.add_step(TaskAction::Delete(task.id.clone()));
        }
    }
}

/// Returns the number that identifies the service's running update or rollback, or 0 if neither is running.
fn active_update(service: &Service) -> u64 {
    match service.update_progress {
        Some(progress) if service.update_state().is_in_progress() => progress.number,
        _ => 0,
    }
}

/// Deletes the oldest tasks of a slot until `retain` tasks are left. The newest task always stays. Tasks that
/// the current update created stay too, because the update's result is computed from them. If N restart
/// attempts are allowed, the last N failed attempts also stay. While an update's task waits for a node, its
/// predecessor stays, which tells whether the slot had a node, and which.
fn prune_history<'a>(round: &mut Round<'a, '_>, slot: &[&'a Task], retain: usize, service: &Service) {
    let Some((newest, older)) = slot.split_last() else {
        return;
    };
    let is_pending = newest.update != 0 && should_run(newest) && !is_assigned(newest);
    let predecessor = older.last().filter(|_| is_pending).map(|task| &task.id);
    let update = active_update(service);
    let mut surplus = slot.len().saturating_sub(retain);
    let limit = match max_attempts(service) {
        0 if service.cron.is_some() => restart::RESTARTS_PER_RUN,
        limit => limit,
    };
    let counts = |task: &&Task| limit != 0 && restart::is_attempt(task, newest);
    let (attempts, others): (Vec<&Task>, Vec<&Task>) = older.iter().partition(|t| counts(t));
    let old_attempts = attempts
        .len()
        .saturating_sub(usize::try_from(limit).unwrap_or(usize::MAX));
    for task in attempts.into_iter().take(old_attempts).chain(others) {
        if surplus == 0 {
            return;
        }
        let is_new = update != 0 && update == task.update;
        // A completed job task normally stays as the record that its slot is done. It may be removed if it
        // belongs to an earlier run of the job.
        let is_done = is_completed(task) && task.job_iteration != service.job.map(|job| job.iteration);
        let is_history = is_done || !should_run(task) && (has_ended(task) || !is_assigned(task));
        if is_new || predecessor == Some(&task.id) || !is_history || task.desired_state >= TaskState::Remove {
            continue;
        }
        surplus -= 1;
        if is_done {
            round.set_desired_state(task, TaskState::Remove);
        } else {
            round.add_step(TaskAction::Delete(task.id.clone()));
        }
    }
}

fn orphan_lost_tasks<'a>(round: &mut Round<'a, '_>, services: &Services<'a>) {
    let state = round.state;
    let tasks = services.slots().flat_map(|(_, slot)| slot);
    for task in tasks.filter(|t| !has_ended(t) && !should_run(t) && !state.is_kept(t)) {
        let Some(node) = round.node(task).filter(|n| n.state() == NodeState::Down) else {
            continue;
        };
        round.service_id = &task.service_id;
        match node
            .down_since
            .map(|since| round.delay_end(since, LOST_QUARANTINE_PERIOD))
        {
            Some(until) if until > round.now => round.wake_at(until),
            _ => round.add_step(TaskAction::Orphan(task.id.clone())),
        }
    }
}
