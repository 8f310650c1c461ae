//! Pulls the spare copies that the managers assign to this node, one at a time, and reports which ones it has.
//! `control/orchestrator/src/spare_images.rs` chooses the node.

use std::collections::BTreeMap;
use std::time::Duration;

use skep_docker::engine::EngineError;
use skep_docker::engine::image_pull::is_login_refused;
use skep_host::error_format::chain;
use skep_model::image_name::is_pinned;
use skep_model::{SpareImageAssignment, SpareImages};
use skep_orchestrator::spare_images::hash;
use tokio::time::{Instant, timeout_at};

use crate::image_cleanup::ImageCleanup;
use crate::state::SelfReporter;

/// Spare copies are pulled only while the disk's usage is below this.
const MAX_PERCENT: u64 = 70;
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);
/// A user may have pruned a copy, and a login may have expired.
const CHECK_INTERVAL: Duration = Duration::from_secs(600);
/// The first delay after a failure that may pass. It doubles up to [`CHECK_INTERVAL`].
const FIRST_RETRY_DELAY: Duration = Duration::from_secs(5);
/// The limit keeps the node's description small.
const MAX_REPORTED: usize = 2000;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Outcome {
    Present,
    Refused,
    NoSpace,
    Failed,
}

struct Attempt {
    hash: u64,
    auth: String,
    outcome: Outcome,
    delay: Duration,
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
            spares.contains_key(image) || attempt.outcome == Outcome::Present && now < attempt.next_at
        });
        let current = report(&attempts, lacks_space);
        if current != reported {
            reporter.update(|self_report| self_report.spare_images = Some(current.clone()));
            reported = current;
        }
        let is_due = |spare: &&SpareImageAssignment| {
            let last = attempts.get(&spare.image);
            last.is_none_or(|last| last.auth != spare.auth || last.next_at <= now)
        };
        // New images come first, because their login may be valid only for minutes.
        let due = spares.values().filter(is_due);
        if let Some(spare) = due.min_by_key(|spare| attempts.contains_key(&spare.image)) {
            let last = attempts.get(&spare.image).filter(|last| last.auth == spare.auth);
            let has_pulled = last.is_some_and(|last| last.outcome == Outcome::Present);
            let outcome = attempt(&cleanup, spare, has_pulled, &mut lacks_space).await;
            let delay = match (outcome, last) {
                (Outcome::Failed, Some(last)) => CHECK_INTERVAL.min(last.delay * 2),
                (Outcome::Failed, None) => FIRST_RETRY_DELAY,
                _ => CHECK_INTERVAL,
            };
            let attempt = Attempt {
                hash: hash(&spare.image),
                auth: spare.auth.clone(),
                outcome,
                delay,
                next_at: Instant::now() + delay,
            };
            attempts.insert(spare.image.clone(), attempt);
            continue;
        }
        drop(assignments);
        let next_at = attempts.values().map(|attempt| attempt.next_at).min();
        match timeout_at(next_at.unwrap_or(now + CHECK_INTERVAL), desired.changed()).await {
            Ok(Ok(())) => {}
            Ok(Err(_)) => return,
            Err(_) => lacks_space = lacks_space && !cleanup.make_room(MAX_PERCENT).await,
        }
    }
}

/// A tag is pulled again with each new login, because a deployment may have moved it.
async fn attempt(
    cleanup: &ImageCleanup,
    spare: &SpareImageAssignment,
    has_pulled: bool,
    lacks_space: &mut bool,
) -> Outcome {
    let (engine, image) = (&cleanup.engine, &spare.image);
    let mut is_present = false;
    let result: Result<Outcome, EngineError> = async {
        is_present = engine.has_image(image).await?;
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
    if is_present { Outcome::Present } else { outcome }
}

fn report(attempts: &BTreeMap<String, Attempt>, lacks_space: bool) -> SpareImages {
    let with = |outcome| {
        let matching = attempts.iter().filter(|(_, attempt)| attempt.outcome == outcome);
        matching
            .take(MAX_REPORTED)
            .map(|(_, attempt)| attempt.hash)
            .collect()
    };
    SpareImages {
        present: with(Outcome::Present),
        refused: with(Outcome::Refused),
        lacks_space,
    }
}
