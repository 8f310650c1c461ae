//! Decides when the source of a replication runs a round, and when it reconnects. It never gives up.
//!
//! Reconnecting is costly, because each connection begins by reading all data on both nodes. A round that
//! creates no recovery point is costly too, because it freezes the task for nothing. So both are retried with
//! a growing backoff.

use std::time::Duration;

use async_trait::async_trait;
use skep_common::watch_channel::publish;
use skep_model::{ReplicationAssignment, ReplicationStatus};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};

use crate::error::VolumeError;
use crate::task_set::until;

/// The initial and the maximum delay before reconnecting. `TRANSIENT_BACKOFF` applies after a transient
/// error, and `PERMANENT_BACKOFF` after a permanent one.
const TRANSIENT_BACKOFF: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(30));
const PERMANENT_BACKOFF: (Duration, Duration) = (Duration::from_secs(10), Duration::from_secs(600));
/// The maximum backoff after several rounds without a recovery point, as a multiple of the replication
/// interval.
const MAX_BACKOFF_INTERVALS: u32 = 10;

pub enum RoundOutcome {
    Done,
    /// The round created no recovery point, so the standby node keeps its previous one. Holds the reason, for
    /// users.
    Skipped(String),
}

/// The I/O operations of the source node.
#[async_trait]
pub trait Source: Sync {
    type Session: Send;

    /// Connects to the standby node. Returns the session, and whether a manager relays the connection.
    async fn connect(&self) -> Result<(Self::Session, bool), VolumeError>;
    async fn run_round(&self, session: &mut Self::Session) -> Result<RoundOutcome, VolumeError>;
    /// Waits until the connection breaks.
    async fn wait_disconnected(&self, session: &mut Self::Session) -> VolumeError;
}

pub async fn run(
    host: &impl Source,
    assignment: watch::Receiver<ReplicationAssignment>,
    status: &watch::Sender<ReplicationStatus>,
) {
    loop {
        until(&assignment, |assignment| {
            !assignment.is_paused && assignment.port.is_some()
        })
        .await;
        tokio::select! {
            () = until(&assignment, |assignment| assignment.is_paused) => {}
            () = replicate(host, &assignment, status) => {}
        }
    }
}

async fn replicate(
    host: &impl Source,
    assignment: &watch::Receiver<ReplicationAssignment>,
    status: &watch::Sender<ReplicationStatus>,
) {
    let mut failures = 0;
    loop {
        let Err(error) = run_session(host, assignment, status, &mut failures).await;
        let (first, max) = if error.is_transient {
            TRANSIENT_BACKOFF
        } else {
            PERMANENT_BACKOFF
        };
        let reported = ReplicationStatus {
            error: error.text.clone(),
            ..status.borrow().clone()
        };
        if publish(status, reported) {
            tracing::warn!(
                error = error.text,
                "volume replication has stopped, and will be retried"
            );
        }
        sleep(max.min(first * (1 << failures.min(10)))).await;
        failures += 1;
    }
}

async fn run_session(
    host: &impl Source,
    assignment: &watch::Receiver<ReplicationAssignment>,
    status: &watch::Sender<ReplicationStatus>,
    failures: &mut u32,
) -> Result<!, VolumeError> {
    let ((mut session, is_relayed), mut skipped) = (host.connect().await?, 0);
    loop {
        let began = Instant::now();
        let error = match host.run_round(&mut session).await? {
            RoundOutcome::Done => String::new(),
            RoundOutcome::Skipped(reason) => reason,
        };
        (*failures, skipped) = (0, if error.is_empty() { 0 } else { skipped + 1 });
        publish(
            status,
            ReplicationStatus {
                error,
                is_relayed,
                ..ReplicationStatus::default()
            },
        );
        // Pause for at least a quarter of the round's duration, which leaves a fifth of the total time for
        // other work.
        let earliest = Instant::now() + began.elapsed() / 4;
        loop {
            let interval = assignment.borrow().interval;
            tokio::select! {
                () = sleep_until(earliest.max(began + round_interval(Duration::from_nanos(interval.unsigned_abs()), skipped))) => break,
                () = until(assignment, |assignment| assignment.interval != interval) => {}
                error = host.wait_disconnected(&mut session) => return Err(error),
            }
        }
    }
}

/// The time from the start of a round to the start of the next. A single skipped round is retried soon,
/// because the cause may be transient.
fn round_interval(interval: Duration, skipped: u32) -> Duration {
    match skipped {
        0 => interval,
        1 => interval / 6,
        _ => interval * MAX_BACKOFF_INTERVALS.min(skipped - 1),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use parking_lot::Mutex;
    use skep_model::SECOND;

    use super::*;

    /// A time in seconds, and the change that is applied to the item at that time.
    type Change = (u64, fn(&mut ReplicationAssignment));

    /// Each round takes its duration and its result from the script.
    struct Scripted {
        start: Instant,
        script: Mutex<VecDeque<(u64, Result<RoundOutcome, VolumeError>)>>,
        log: Mutex<Vec<String>>,
    }

    impl Scripted {
        fn note(&self, what: &str) {
            self.log
                .lock()
                .push(format!("{what} {}", self.start.elapsed().as_secs()));
        }
    }

    #[async_trait]
    impl Source for Scripted {
        type Session = ();

        async fn connect(&self) -> Result<((), bool), VolumeError> {
            self.note("connect");
            Ok(((), false))
        }

        async fn run_round(&self, (): &mut ()) -> Result<RoundOutcome, VolumeError> {
            self.note("round");
            let (seconds, result) = self
                .script
                .lock()
                .pop_front()
                .unwrap_or((u64::from(u32::MAX), Ok(RoundOutcome::Done)));
            sleep(Duration::from_secs(seconds)).await;
            result
        }

        async fn wait_disconnected(&self, (): &mut ()) -> VolumeError {
            std::future::pending().await
        }
    }

    /// Runs the script for an hour, with changes of the item at certain seconds. Returns the log and the last
    /// error.
    async fn play(
        script: Vec<(u64, Result<RoundOutcome, VolumeError>)>,
        changes: &[Change],
    ) -> (String, String) {
        let start = Instant::now();
        let script = Mutex::new(script.into());
        let log = Mutex::default();
        let host = Scripted { start, script, log };
        let item = watch::Sender::new(ReplicationAssignment {
            interval: 60 * SECOND,
            port: Some(1),
            ..ReplicationAssignment::default()
        });
        let status = watch::Sender::default();
        let changing = async {
            for (second, change) in changes {
                sleep_until(start + Duration::from_secs(*second)).await;
                item.send_modify(change);
            }
            sleep_until(start + Duration::from_secs(3600)).await;
        };
        tokio::select! {
            () = run(&host, item.subscribe(), &status) => {}
            () = changing => {}
        }
        (host.log.lock().join(", "), status.borrow().error.clone())
    }

    fn skipped() -> (u64, Result<RoundOutcome, VolumeError>) {
        (1, Ok(RoundOutcome::Skipped("too slow".into())))
    }

    #[tokio::test(start_paused = true)]
    async fn rounds_keep_their_interval_and_slow_rounds_back_off() {
        let (log, _) = play(
            vec![(5, Ok(RoundOutcome::Done)), (100, Ok(RoundOutcome::Done))],
            &[],
        )
        .await;
        assert_eq!(log, "connect 0, round 0, round 60, round 185");
    }

    #[tokio::test(start_paused = true)]
    async fn skipped_rounds_back_off_and_report_reason() {
        let (log, error) = play(vec![skipped(), skipped(), skipped()], &[]).await;
        assert_eq!(
            (log.as_str(), error.as_str()),
            ("connect 0, round 0, round 10, round 70, round 190", "too slow")
        );
        assert_eq!(
            play(vec![skipped(), (1, Ok(RoundOutcome::Done))], &[]).await.1,
            ""
        );
    }

    #[tokio::test(start_paused = true)]
    async fn reconnects_back_off_until_round_succeeds() {
        let full = || (0, Err(VolumeError::permanent("full")));
        let broken = || (0, Err(VolumeError::transient("broken")));
        let (log, error) = play(vec![full(), full(), (0, Ok(RoundOutcome::Done)), broken()], &[]).await;
        let expected =
            "connect 0, round 0, connect 10, round 10, connect 30, round 30, round 90, connect 91, round 91";
        assert_eq!((log.as_str(), error.as_str()), (expected, "broken"));
    }

    #[tokio::test(start_paused = true)]
    async fn new_interval_applies_immediately_and_pause_ends_round() {
        let changes: [Change; 3] = [
            (5, |item| item.interval = 10 * SECOND),
            (20, |item| item.is_paused = true),
            (500, |item| item.is_paused = false),
        ];
        let (log, _) = play(vec![(1, Ok(RoundOutcome::Done))], &changes).await;
        assert_eq!(log, "connect 0, round 0, round 10, connect 500, round 500");
    }
}
