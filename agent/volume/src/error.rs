//! The error type of volume moves and backups. Also has the steps that a move's source and target share:
//! aborting, and retrying the cleanup until it succeeds.

use std::time::Duration;

use skep_common::FileError;
use skep_docker::engine::EngineError;
use skep_host::error_format::chain;
use skep_model::{MoveAssignment, MoveStatus};
use skep_storage::PassStats;
use tokio::sync::watch;
use tokio::time::sleep;

/// How long a node retries after transient errors, such as a broken connection. An agent restarts well within
/// this time.
pub const RETRY_TIMEOUT: Duration = Duration::from_secs(30);
pub const RETRY_DELAY: Duration = Duration::from_secs(1);
const CLEANUP_RETRY_DELAY: Duration = Duration::from_secs(5);

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VolumeError {
    /// The message for users.
    pub text: String,
    /// Whether a retry may succeed without any intervention.
    pub is_transient: bool,
}

impl VolumeError {
    pub fn permanent(text: impl Into<String>) -> VolumeError {
        let text = text.into();
        VolumeError {
            text,
            is_transient: false,
        }
    }

    pub fn transient(text: impl Into<String>) -> VolumeError {
        let text = text.into();
        VolumeError {
            text,
            is_transient: true,
        }
    }
}

impl From<EngineError> for VolumeError {
    fn from(error: EngineError) -> VolumeError {
        VolumeError {
            is_transient: error.status().is_none(),
            text: chain(&error),
        }
    }
}

impl From<FileError> for VolumeError {
    fn from(error: FileError) -> VolumeError {
        VolumeError::permanent(chain(&error))
    }
}

impl From<skep_storage::Error> for VolumeError {
    fn from(error: skep_storage::Error) -> VolumeError {
        VolumeError {
            is_transient: error.is_transient(),
            text: error.to_string(),
        }
    }
}

/// Fails if the transfer skipped a mount inside a directory. A move or a backup must be complete.
pub fn ensure_complete(passes: &[PassStats]) -> Result<(), VolumeError> {
    match passes.iter().flat_map(|pass| &pass.mounts).next() {
        Some(mount) => Err(VolumeError::permanent(format!(
            "another file system is mounted at {mount} inside the data"
        ))),
        None => Ok(()),
    }
}

/// Waits until the assignment meets a condition. Never returns if the assignment is gone, because its task is
/// then being dropped.
pub async fn until<T>(assignment: &watch::Receiver<T>, condition: impl FnMut(&T) -> bool) {
    if assignment.clone().wait_for(condition).await.is_err() {
        std::future::pending::<()>().await;
    }
}

/// Runs `work` until the leader has decided whether the move succeeds. If `work` fails, reports that to the
/// managers, and the leader then ends the move.
pub async fn until_decided(
    assignment: &watch::Receiver<MoveAssignment>,
    status: &watch::Sender<MoveStatus>,
    work: impl Future<Output = Result<(), VolumeError>>,
) {
    let working = async {
        if let Err(error) = work.await {
            tracing::warn!(error = error.text, "giving up a move of volumes");
            status.send_modify(|status| status.error = error.text);
        }
        std::future::pending::<()>().await;
    };
    tokio::select! {
        biased;
        () = until(assignment, |assignment| assignment.phase().is_decided()) => {}
        () = working => {}
    }
}

/// Repeats the cleanup `step` of a move until it succeeds. Until then, the scheduler keeps the volumes' tasks
/// off this node. `step` returns the names under which it has retained old data.
pub async fn clean_up<F>(status: &watch::Sender<MoveStatus>, step: impl Fn() -> F)
where
    F: Future<Output = Result<Vec<String>, VolumeError>>,
{
    loop {
        match step().await {
            Ok(retained) => {
                tracing::info!(?retained, "cleaned up after a move of volumes");
                return status.send_modify(|status| {
                    (status.is_done, status.retained, status.error) = (true, retained, String::new());
                });
            }
            Err(error) => {
                let set_error = |status: &mut MoveStatus| {
                    std::mem::replace(&mut status.error, error.text.clone()) != error.text
                };
                if status.send_if_modified(set_error) {
                    tracing::warn!(error = error.text, "cannot clean up after a move of volumes");
                }
            }
        }
        sleep(CLEANUP_RETRY_DELAY).await;
    }
}
