//! The timeout of the programs that change the firewall. It is short at first, because a program that hangs
//! delays the network's other work. It grows after each timeout, so that a retry succeeds on a host where the
//! programs are only slow.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

use crate::io::tool_error::ToolError;

const MIN_TIMEOUT: Duration = Duration::from_secs(10);
/// A container's start waits only a little longer for its rules (`driver/io/state.rs`).
const MAX_TIMEOUT: Duration = Duration::from_secs(40);
/// The timeout returns to its minimum after this long without a slow call.
const RESET_AFTER: Duration = Duration::from_secs(3600);

/// All programs share one timeout, because they wait for the same locks of the kernel.
pub(crate) static TOOL_TIMEOUT: ToolTimeout = ToolTimeout(Mutex::new(None));

/// The raised timeout, and the time of the last call that needed more than [`MIN_TIMEOUT`].
pub(crate) struct ToolTimeout(Mutex<Option<(Duration, Instant)>>);

impl ToolTimeout {
    /// Awaits one call of `tool`. `operation` describes the call in the error.
    pub(crate) async fn run<T>(
        &self,
        tool: &'static str,
        operation: &'static str,
        call: impl Future<Output = T>,
    ) -> Result<T, ToolError> {
        let raised = self.0.lock().filter(|(_, at)| at.elapsed() < RESET_AFTER);
        let limit = raised.map_or(MIN_TIMEOUT, |(limit, _)| limit);
        let start = Instant::now();
        let result = timeout(limit, call).await;
        if start.elapsed() >= MIN_TIMEOUT {
            let next = (start.elapsed() * 2).clamp(limit, MAX_TIMEOUT);
            *self.0.lock() = Some((next, Instant::now()));
        }
        result.map_err(|_| ToolError::TimedOut(tool, operation, limit))
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_timeout_grows_while_calls_are_slow() {
        let limit = ToolTimeout(Mutex::default());
        let passes = async |seconds| {
            let call = sleep(Duration::from_secs(seconds));
            limit.run("nft", "test", call).await.is_ok()
        };
        for (seconds, expected) in [
            (11, false),
            (11, true),
            (1, true),
            (30, false),
            (30, true),
            (41, false),
        ] {
            assert_eq!(passes(seconds).await, expected, "{seconds} s");
        }
        sleep(RESET_AFTER).await;
        assert!(!passes(11).await);
    }
}
