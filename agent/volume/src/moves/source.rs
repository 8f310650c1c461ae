//! The source's steps in a move: connect, copy until little is left, wait for the tasks to stop, send the
//! rest, and retain the old data. Decides when the source connects again, and when it gives up.

use std::time::Duration;

use async_trait::async_trait;
use skep_common::watch_channel::publish;
use skep_model::{MoveAssignment, MovePhase, MoveStatus};
use tokio::sync::watch;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, timeout};

use super::shared_steps::{clean_up, until_decided};
use crate::error::{RETRY_DELAY, RETRY_TIMEOUT, VolumeError};
use crate::task_set::until;

/// The maximum number of broken connections in one move. Without a limit, a bad network could keep the tasks
/// stopped forever.
pub const MAX_DISCONNECTS: usize = 10;
/// The interval between passes until the leader stops the tasks. The leader may delay that, for example until
/// a running job ends.
pub const PASS_INTERVAL: Duration = Duration::from_secs(10);
/// How long the source waits for the target to confirm the last pass to the managers. Without a confirmation,
/// for example because the target restarted, the last pass must be repeated.
pub const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(10);
/// How often progress is reported. Each report is an entry in the Raft log.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// The I/O operations of the source node.
#[async_trait]
pub trait Source: Sync {
    /// The open connections for all volumes of the move.
    type Session: Send;

    async fn connect(&self) -> Result<Self::Session, VolumeError>;
    /// Runs passes until another one would not shorten the final pass.
    async fn catch_up(&self, session: &mut Self::Session) -> Result<(), VolumeError>;
    /// Waits until a connection breaks.
    async fn wait_disconnected(&self, session: &mut Self::Session) -> VolumeError;
    /// Makes the last pass. Fails if a container still uses a volume.
    async fn finish(&self, session: Self::Session) -> Result<(), VolumeError>;
    /// Renames the source's data, and returns the names under which it is retained. Idempotent.
    async fn retain_data(&self) -> Result<Vec<String>, VolumeError>;
    /// Writes the counters of the current session into `status`.
    fn update_progress(&self, status: &mut MoveStatus);
}

pub async fn run(
    host: &impl Source,
    assignment: watch::Receiver<MoveAssignment>,
    status: &watch::Sender<MoveStatus>,
) {
    let sending = async {
        tokio::select! {
            sent = send(host, &assignment, status) => sent,
            () = report_progress(host, status) => Ok(()),
        }
    };
    until_decided(&assignment, status, sending).await;
    let is_moved = assignment.borrow().phase() == MovePhase::Moved;
    if is_moved {
        status.send_modify(|status| host.update_progress(status));
        clean_up(status, || host.retain_data()).await;
    }
}

async fn report_progress(host: &impl Source, status: &watch::Sender<MoveStatus>) {
    let mut ticks = interval(PROGRESS_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        let mut current = status.borrow().clone();
        host.update_progress(&mut current);
        publish(status, current);
    }
}

async fn send(
    host: &impl Source,
    assignment: &watch::Receiver<MoveAssignment>,
    status: &watch::Sender<MoveStatus>,
) -> Result<(), VolumeError> {
    let mut last_error = String::new();
    for _ in 0..MAX_DISCONNECTS {
        let Some(session) = connect(host, assignment).await? else {
            return Ok(());
        };
        match copy(host, session, assignment, status).await {
            Ok(())
                if timeout(
                    CONFIRMATION_TIMEOUT,
                    until(assignment, |assignment| assignment.target.is_complete),
                )
                .await
                .is_ok() =>
            {
                return Ok(());
            }
            Ok(()) => last_error = "the target did not confirm the last pass".to_string(),
            Err(error) if error.is_transient => last_error = error.text,
            Err(error) => return Err(error),
        }
        tracing::info!(error = last_error, "a move of volumes connects again");
        status.send_modify(|status| status.is_ready = false);
        sleep(RETRY_DELAY).await;
    }
    Err(VolumeError::permanent(format!(
        "the transfer was interrupted {MAX_DISCONNECTS} times: {last_error}"
    )))
}

/// Connects to the target, with retries. Returns `None` if the target already has all data.
async fn connect<S: Source>(
    host: &S,
    assignment: &watch::Receiver<MoveAssignment>,
) -> Result<Option<S::Session>, VolumeError> {
    let mut failing_since = None;
    loop {
        // The target may take long to pull images. If it dies meanwhile, the leader ends the move.
        until(assignment, |assignment| {
            assignment.target.is_ready || assignment.target.is_complete
        })
        .await;
        let is_complete = assignment.borrow().target.is_complete;
        if is_complete {
            return Ok(None);
        }
        let began = Instant::now();
        match host.connect().await {
            Ok(session) => return Ok(Some(session)),
            Err(error)
                if error.is_transient && failing_since.get_or_insert(began).elapsed() < RETRY_TIMEOUT =>
            {
                sleep(RETRY_DELAY).await;
            }
            Err(error) => return Err(error),
        }
    }
}

async fn copy<S: Source>(
    host: &S,
    mut session: S::Session,
    assignment: &watch::Receiver<MoveAssignment>,
    status: &watch::Sender<MoveStatus>,
) -> Result<(), VolumeError> {
    let has_stopped = |assignment: &MoveAssignment| assignment.phase() == MovePhase::Sending;
    let is_last = || has_stopped(&assignment.borrow());
    while !is_last() {
        host.catch_up(&mut session).await?;
        status.send_modify(|status| {
            status.is_ready = true;
            host.update_progress(status);
        });
        tokio::select! {
            () = until(assignment, has_stopped) => {}
            error = host.wait_disconnected(&mut session) => return Err(error),
            () = sleep(PASS_INTERVAL) => {}
        }
    }
    host.finish(session).await
}
