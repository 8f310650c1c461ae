//! Pulls the spare copies that the managers assign to this node, one at a time, and reports which ones it has.
//! `control/orchestrator/src/spare_images.rs` chooses the node.

use std::collections::BTreeMap;
use std::time::Duration;

use skep_common::backoff::Backoff;
use skep_docker::engine::EngineError;
use skep_docker::engine::image_origin::Origin;
use skep_docker::engine::image_pull::is_login_refused;
use skep_host::error_format::chain;
use skep_model::image_name::is_pinned;
use skep_model::{SpareImageAssignment, SpareImages};
use skep_orchestrator::spare_images::hash;
use tokio::time::{Instant, sleep_until};

use crate::image_cleanup::ImageCleanup;
use crate::state::SelfReporter;

/// Spare copies are pulled only while the disk's usage is below this.
const MAX_PERCENT: u64 = 70;
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);
/// A login may have expired.
const CHECK_INTERVAL: Duration = Duration::from_secs(600);
/// The copies are checked this long after any image was removed. A prune removes many.
const REMOVAL_DELAY: Duration = Duration::from_secs(2);
/// The delays after failures that may pass.
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(5), CHECK_INTERVAL);
/// The limit keeps the node's description small.
const MAX_REPORTED: usize = 2000;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Outcome {
    Present,
    /// The node has the tag, but could not check it against the registry.
    Unchecked,
    Refused,
    NoSpace,
    Failed,
}

impl Outcome {
    fn has_image(self) -> bool {
        matches!(self, Outcome::Present | Outcome::Unchecked)
    }
}

struct Attempt {
    hash: u64,
    spare: SpareImageAssignment,
    outcome: Outcome,
    backoff: Backoff,
    next_at: Instant,
}

/// Runs while the node is in a swarm.
pub async fn run(cleanup: ImageCleanup, reporter: SelfReporter) {
    let mut desired = cleanup.desired.clone();
    let mut attempts: BTreeMap<String, Attempt> = BTreeMap::new();
    let mut lacks_space = false;
    let mut reported = SpareImages::default();
    loop {
        let assignments = desired.borrow_and_update().assignments.clone();
        let (spares, now) = (&assignments.spare_images, Instant::now());
        // A copy is still reported for a while after its assignment has ended, so that the managers come back to
        // it after this node was away.
        attempts.retain(|image, attempt| {
            spares.contains_key(image) || attempt.outcome.has_image() && now < attempt.next_at
        });
        let current = report(&attempts, lacks_space);
        if current != reported {
            reporter.update(|self_report| self_report.spare_images = Some(current.clone()));
            reported = current;
        }
        let is_due = |spare: &&SpareImageAssignment| {
            let last = attempts.get(&spare.image);
            last.is_none_or(|last| last.spare != **spare || last.next_at <= now)
        };
        // New images come first, because their login may be valid only for minutes.
        let due = spares.values().filter(is_due);
        if let Some(spare) = due.min_by_key(|spare| attempts.contains_key(&spare.image)) {
            let last = attempts.get(&spare.image).filter(|last| last.spare == *spare);
            let has_pulled = last.is_some_and(|last| last.outcome == Outcome::Present);
            let outcome = attempt(&cleanup, spare, has_pulled, &mut lacks_space).await;
            let mut backoff = last.map_or(BACKOFF, |last| last.backoff);
            let delay = next_delay(outcome, &mut backoff, rand::random());
            let attempt = Attempt {
                hash: hash(&spare.image),
                spare: spare.clone(),
                outcome,
                backoff,
                next_at: Instant::now() + delay,
            };
            attempts.insert(spare.image.clone(), attempt);
            continue;
        }
        drop(assignments);
        let next_at = attempts.values().map(|attempt| attempt.next_at).min();
        let removal = async {
            match cleanup.engine.pulled_images() {
                Some(pulled) => pulled.removed.notified().await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            changed = desired.changed() => if changed.is_err() {
                return;
            },
            () = removal => {
                let due_at = Instant::now() + REMOVAL_DELAY;
                let copies = attempts.values_mut().filter(|attempt| attempt.outcome.has_image());
                copies.for_each(|attempt| attempt.next_at = attempt.next_at.min(due_at));
            }
            () = sleep_until(next_at.unwrap_or(now + CHECK_INTERVAL)) => {
                lacks_space = lacks_space && !cleanup.make_room(MAX_PERCENT).await;
            }
        }
    }
}

/// Returns the time until the next attempt. Only consecutive failures increase it.
fn next_delay(outcome: Outcome, backoff: &mut Backoff, random: u32) -> Duration {
    if matches!(outcome, Outcome::Failed | Outcome::Unchecked) {
        return backoff.next(random);
    }
    backoff.reset();
    CHECK_INTERVAL
}

/// A tag is pulled again after each deployment, which may have moved it.
async fn attempt(
    cleanup: &ImageCleanup,
    spare: &SpareImageAssignment,
    has_pulled: bool,
    lacks_space: &mut bool,
) -> Outcome {
    let (engine, image) = (&cleanup.engine, &spare.image);
    let mut is_present = false;
    let result: Result<Outcome, EngineError> = async {
        let origin = engine.image_origin(image).await?;
        if origin == Some(Origin::Node) && !is_pinned(image) {
            // A pull would take the tag from an image that a user has built or loaded.
            return Ok(Outcome::Failed);
        }
        is_present = origin.is_some();
        if is_present && (has_pulled || is_pinned(image)) {
            return Ok(Outcome::Present);
        }
        *lacks_space = !cleanup.make_room(MAX_PERCENT).await;
        if *lacks_space {
            return engine
                .check_pull(image, &spare.auth)
                .await
                .map(|()| Outcome::NoSpace);
        }
        tracing::info!(image, "pulling a spare copy");
        let pulled = engine.pull(image, Some(&spare.auth), IDLE_TIMEOUT).await;
        pulled.map(|()| Outcome::Present)
    }
    .await;
    let outcome = result.unwrap_or_else(|error| {
        tracing::warn!(image, error = %chain(&error), "pull a spare copy");
        if is_login_refused(&error) {
            Outcome::Refused
        } else {
            Outcome::Failed
        }
    });
    match outcome {
        // A refused login is not repeated, because a registry may lock the account.
        Outcome::Refused if is_present => Outcome::Present,
        Outcome::Failed | Outcome::NoSpace if is_present => Outcome::Unchecked,
        other => other,
    }
}

fn report(attempts: &BTreeMap<String, Attempt>, lacks_space: bool) -> SpareImages {
    let with = |matches: fn(Outcome) -> bool| {
        let matching = attempts.iter().filter(|(_, attempt)| matches(attempt.outcome));
        matching
            .take(MAX_REPORTED)
            .map(|(_, attempt)| attempt.hash)
            .collect()
    };
    SpareImages {
        present: with(Outcome::has_image),
        refused: with(|outcome| outcome == Outcome::Refused),
        lacks_space,
    }
}

#[cfg(test)]
mod tests {
    use super::Outcome::{Failed, NoSpace, Present, Refused, Unchecked};
    use super::*;

    fn delays(outcomes: &[Outcome]) -> Vec<u64> {
        let mut backoff = BACKOFF;
        let seconds = |&outcome: &Outcome| next_delay(outcome, &mut backoff, u32::MAX).as_secs();
        outcomes.iter().map(seconds).collect()
    }

    #[test]
    fn only_consecutive_failures_increase_the_delay() {
        assert_eq!(delays(&[Failed; 9]), [5, 10, 20, 40, 80, 160, 320, 600, 600]);
        for other in [Present, Refused, NoSpace] {
            assert_eq!(
                delays(&[Failed, Failed, other, Failed, Unchecked]),
                [5, 10, 600, 5, 10]
            );
        }
    }
}
