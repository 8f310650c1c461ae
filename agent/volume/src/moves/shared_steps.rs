//! The steps that a move's source and target share: working until the leader decides the move, and retrying
//! the cleanup until it succeeds.

use std::time::Duration;

use skep_model::{MoveAssignment, MoveStatus};
use tokio::sync::watch;
use tokio::time::sleep;

use crate::error::VolumeError;
use crate::task_set::until;

const CLEANUP_RETRY_DELAY: Duration = Duration::from_secs(5);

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
