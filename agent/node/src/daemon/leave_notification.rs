//! Notifies the managers that this node is leaving. Sets how long a worker or a manager waits for a response,
//! and shows the user what to run if the managers could not be reached. The other steps of
//! `docker swarm leave` are in `leave.rs`.
//!
//! A manager that leaves without notifying the others still counts in the quorum. A leaving manager therefore
//! keeps running Raft until a leader has removed it.

use std::time::Duration;

use skep_host::error_format::chain;
use skep_manager::ClientError;
use skep_model::{Code, NodeId};
use tokio::time::{Instant, sleep};

use crate::state::MemberChannels;

/// The timeout for notifying the managers, when the quorum does not depend on the notification.
const NOTIFY_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a manager waits for the next leader and for the Raft membership change.
const MANAGER_REMOVAL_TIMEOUT: Duration = Duration::from_secs(30);
/// Interval between progress reports, and between retries after a refusal.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Notifies the managers that this node is leaving. While a manager waits for its removal, `progress` is
/// called with a status message for users.
///
/// # Errors
/// The other managers still count this manager. [`recovery_hint`] says what to run there.
pub(super) async fn notify_managers(
    channels: &MemberChannels,
    progress: impl Fn(String),
) -> Result<(), ClientError> {
    // The managers no longer count a removed node, and would refuse its request.
    if channels.session_status.borrow().is_removed {
        return Ok(());
    }
    let leave = |timeout| channels.client.leave_within(timeout);
    if is_one_of_several_managers(channels) {
        return retry_leave(leave, progress).await;
    }
    // This node is a worker, or the swarm's only manager. If it is the only manager and there is no leader,
    // skip the notification: no other manager exists, and this one would not respond to its own request.
    let manager = channels.manager();
    if manager.is_none_or(|manager| manager.leader().borrow().is_some())
        && let Err(failure) = leave(NOTIFY_TIMEOUT).await
    {
        tracing::warn!(error = %chain(&failure), "notify the managers");
    }
    Ok(())
}

fn is_one_of_several_managers(channels: &MemberChannels) -> bool {
    if let Some(manager) = channels.manager() {
        return manager.has_peers();
    }
    // No manager is running here, but the node may still have the manager role: its manager may be failing to
    // start, or the node was just promoted.
    let assigned_raft_id = channels
        .desired
        .borrow()
        .assignments
        .swarm
        .as_ref()
        .map(|swarm| swarm.raft_id);
    let is_manager =
        channels.role_status.borrow().is_starting || assigned_raft_id.is_some_and(|raft_id| raft_id != 0);
    is_manager && channels.managers.borrow().addresses.len() > 1
}

/// Repeats the leave request until a leader has removed this manager, for at most `MANAGER_REMOVAL_TIMEOUT`.
/// A refused request is repeated too, because a manager that the quorum needs may be restarting.
async fn retry_leave<F>(leave: impl Fn(Duration) -> F, progress: impl Fn(String)) -> Result<(), ClientError>
where
    F: Future<Output = Result<(), ClientError>>,
{
    let end = Instant::now() + MANAGER_REMOVAL_TIMEOUT;
    let left = || end.saturating_duration_since(Instant::now());
    let attempts = async {
        loop {
            match leave(left()).await {
                // This node was cloned from another node's disk, and has that node's id. The managers must
                // keep the original node, so there is nothing to remove.
                Err(ClientError::Refused(refused)) if refused.code == Code::AlreadyExists => {
                    return Ok(());
                }
                Err(failure) if left() > 2 * RETRY_INTERVAL => {
                    tracing::info!(error = %chain(&failure), "cannot leave yet")
                }
                result => return result,
            }
            sleep(RETRY_INTERVAL).await;
        }
    };
    let mut attempts = std::pin::pin!(attempts);
    loop {
        tokio::select! {
            result = &mut attempts => return result,
            () = sleep(RETRY_INTERVAL) => progress(format!(
                "this node is leaving its swarm, and waits up to {} s more for a leader to take it out of the managers",
                left().as_secs()
            )),
        }
    }
}

pub(super) fn recovery_hint(node_id: &NodeId, failure: &ClientError) -> String {
    format!(
        "this node has left its swarm, but the other managers still count it ({}). If they have a leader, run \
         `docker node demote {node_id}` and then `docker node rm --force {node_id}` on one of them. If they have none, and no \
         missing manager will return, run `docker swarm init --force-new-cluster` on one of them",
        chain(failure)
    )
}

#[cfg(test)]
mod tests {
    use std::cell::{Cell, RefCell};

    use skep_model::Rejection;

    use super::*;

    fn refusal(code: Code) -> ClientError {
        ClientError::Refused(Rejection {
            code: code.into(),
            message: "refused".to_string(),
        })
    }

    /// Returns the result, the number of requests, and the progress reports. The leader rejects the first
    /// `refusals` requests.
    async fn leave(code: Code, refusals: usize) -> (Result<(), ClientError>, usize, Vec<String>) {
        let requests = Cell::new(0);
        let progress = RefCell::new(Vec::new());
        let leave = |_| {
            let is_refused = requests.replace(requests.get() + 1) < refusals;
            std::future::ready(if is_refused { Err(refusal(code)) } else { Ok(()) })
        };
        let response = retry_leave(leave, |text| progress.borrow_mut().push(text)).await;
        (response, requests.get(), progress.take())
    }

    #[tokio::test(start_paused = true)]
    async fn manager_retries_leave_and_reports_progress() {
        let (result, requests, progress) = leave(Code::FailedPrecondition, 10).await;
        assert!(result.is_ok() && requests == 11);
        assert!(progress[0].contains("waits up to 29 s more"), "{progress:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn manager_leave_times_out_with_recovery_hint() {
        let (result, requests, _) = leave(Code::FailedPrecondition, 100).await;
        assert!(requests <= 30);
        let text = recovery_hint(&"n1".into(), &result.unwrap_err());
        assert!(text.contains("(refused)") && text.contains("`docker node demote n1`"));
    }

    #[tokio::test(start_paused = true)]
    async fn cloned_node_leaves_immediately_without_hint() {
        let (result, requests, progress) = leave(Code::AlreadyExists, 100).await;
        assert!(result.is_ok() && requests == 1 && progress.is_empty());
    }
}
