//! Reports the status of a move, a backup or a replication to the managers.

use std::time::Duration;

use skep_host::error_format::chain;
use tokio::sync::watch;
use tokio::time::sleep;

/// Delay before a report that did not reach the managers is retried.
const REPORT_RETRY_DELAY: Duration = Duration::from_millis(300);

/// Sends the newest status, retrying until the managers have it. Repeats after each change.
pub async fn report<T: Clone, E: std::error::Error + 'static, F: Future<Output = Result<(), E>>>(
    mut status: watch::Receiver<T>,
    send: impl Fn(T) -> F,
) {
    loop {
        let newest = status.borrow_and_update().clone();
        let failure = send(newest).await.err().map(|error| chain(&error));
        if let Some(error) = failure {
            tracing::debug!(error, "report on volumes");
            sleep(REPORT_RETRY_DELAY).await;
        } else if status.changed().await.is_err() {
            return;
        }
    }
}
