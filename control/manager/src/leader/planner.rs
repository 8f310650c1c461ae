//! Runs the planners after every change of the swarm's state, and writes the changes that they plan (their
//! steps) to the Raft log. Slows down if the planners keep producing steps ("the planners do not converge"),
//! and retries failed writes. The planners are in `control/orchestrator/src/plan/`.

use std::sync::Arc;
use std::time::Duration;

use skep_common::blocking::in_place;
use skep_common::chain;
use skep_model::id::object_id;
use skep_model::*;
use skep_orchestrator::plan::{PlanTime, SkipCache, plan};
use skep_orchestrator::task_failures::FailureTracker;

use super::log_access::Log;
use super::write_throttle::{self, Throttle};
use crate::raft::propose::ControlError;

/// The max number of planning rounds in a row without a delay. If the planners need more rounds, the state
/// machine probably keeps skipping the changes that they propose. The delay stops these useless proposals
/// from filling the log.
const MAX_UNTHROTTLED_ROUNDS: u64 = 64;
/// Each command that the planners did not propose allows this many planning rounds beyond
/// [`MAX_UNTHROTTLED_ROUNDS`]. In a busy swarm, the planners always have new work, and must not be slowed
/// down.
const ROUNDS_PER_COMMAND: u64 = 4;
/// The delay after a failed proposal, and between rounds beyond [`MAX_UNTHROTTLED_ROUNDS`].
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Runs the planners and proposes their steps. Runs while this manager leads.
pub async fn plan_and_propose(log: Arc<impl Log>) {
    let mut state = log.state();
    let mut failures = FailureTracker::default();
    let mut skip_cache = SkipCache::default();
    let mut time = PlanTime::new(log.now());
    let mut rounds: u64 = 0;
    let mut throttle = Throttle::default();
    loop {
        let before = log.applied_commands();
        let current = state.borrow_and_update().clone();
        let period = write_throttle::period(&current);
        if time.advance(log.now()) {
            skip_cache = SkipCache::default();
        }
        // A new leader's first round reads all tasks. That takes seconds in a large swarm, and must not delay
        // the requests of nodes and other managers.
        let plan = in_place(|| {
            failures.observe(&current, time.now());
            skip_cache.prepare(&current);
            let mut new_id = || object_id(rand::random());
            plan(&current, time, &mut new_id, &failures, &skip_cache)
        });
        let changes = plan.changes();
        if !changes.is_empty() {
            tracing::debug!(changes = changes.len(), "planned");
            rounds += 1;
            if rounds > MAX_UNTHROTTLED_ROUNDS {
                tracing::warn!(rounds, "the planners do not converge");
                tokio::time::sleep(RETRY_DELAY).await;
            }
            let proposed = changes.len() as u64;
            match commit(&*log, changes).await {
                Ok(()) => skip_cache.record(current, &plan),
                Err(error) => {
                    tracing::warn!(error = %chain(&error), "cannot commit what was planned");
                    tokio::time::sleep(RETRY_DELAY).await;
                }
            }
            // In a small swarm, start the next round without waiting.
            if period > write_throttle::MIN_PERIOD {
                throttle.wait(period).await;
            }
            let others = log.applied_commands().saturating_sub(before + proposed);
            rounds = rounds.saturating_sub(others * ROUNDS_PER_COMMAND);
            continue;
        }
        rounds = 0;
        skip_cache.record(current, &plan);
        tokio::select! {
            changed = state.changed() => {
                if changed.is_err() {
                    return;
                }
                throttle.wait(period).await;
            }
            () = sleep_until(log.now(), plan.wake_at) => {}
        }
    }
}

/// Waits until the changes are applied, so that the next round plans from a state that includes them.
async fn commit(log: &impl Log, changes: Vec<Change>) -> Result<(), ControlError> {
    for change in changes {
        log.propose(change).await?;
    }
    Ok(())
}

async fn sleep_until(now: Timestamp, wake_at: Option<Timestamp>) {
    match wake_at {
        Some(at) => {
            let nanos = u64::try_from(at.saturating_sub(now)).unwrap_or(0);
            // Avoids a busy loop if the planner requests a wakeup at a time when there is nothing to do.
            tokio::time::sleep(Duration::from_nanos(nanos).max(write_throttle::MIN_PERIOD)).await;
        }
        None => std::future::pending().await,
    }
}
