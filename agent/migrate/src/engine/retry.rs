//! Repeats an action of `skep migrate` until it succeeds, and prints what the command waits for.

use std::time::Duration;

use skep_host::say_error;
use tokio::time::{Instant, sleep};

const RETRY_DELAY: Duration = Duration::from_millis(300);
/// How often the reason for waiting is printed.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);

/// The connection to a host was lost, so retrying the request is pointless.
#[derive(Debug, thiserror::Error)]
#[error("no connection to {0}")]
pub struct ConnectionLost(pub String);

/// Repeats `attempt` until it succeeds, a connection is lost, or the timeout expires. Periodically prints the
/// last error.
pub async fn retry<T>(
    timeout: Duration,
    mut attempt: impl AsyncFnMut() -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let start = Instant::now();
    let mut report = start + REPORT_INTERVAL;
    loop {
        match attempt().await {
            Ok(value) => return Ok(value),
            Err(error) if error.is::<ConnectionLost>() => return Err(error),
            Err(error) if start.elapsed() >= timeout => {
                return Err(error.context(format!("waited for {} s", timeout.as_secs())));
            }
            Err(error) if Instant::now() >= report => {
                say_error!("    waiting: {error:#}");
                report = Instant::now() + REPORT_INTERVAL;
            }
            Err(_) => {}
        }
        sleep(RETRY_DELAY).await;
    }
}
