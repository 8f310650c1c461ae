//! Waits until a condition is true or a deadline passes. The timeout error names the condition and shows the
//! last result.

use std::time::{Duration, Instant};

use anyhow::{Result, bail};

/// The environment variable with an integer that multiplies all waits and the deadlines of commands, for
/// emulated processors.
pub const SLOWNESS_VAR: &str = "SKEP_TEST_SLOWNESS";

const MIN_POLL_INTERVAL: Duration = Duration::from_millis(50);
const MAX_POLL_INTERVAL: Duration = Duration::from_millis(400);

/// Multiplies `time` by [`SLOWNESS_VAR`].
pub(crate) fn scale_timeout(time: Duration) -> Duration {
    let factor = std::env::var(SLOWNESS_VAR)
        .ok()
        .and_then(|text| text.parse().ok());
    time * factor.unwrap_or(1)
}

/// Calls `probe` until it returns a value. An error or `None` means "not yet". Returns the value and the
/// elapsed time. At the deadline, the error names `what` and shows the last result.
///
/// The pause between two calls grows with the wait. Most probes start a program, which takes CPU time from
/// the nodes.
pub fn until<T>(
    what: &str,
    deadline: Duration,
    probe: impl FnMut() -> Result<Option<T>>,
) -> Result<(T, Duration)> {
    let pause = |waited: Duration| (waited / 8).clamp(MIN_POLL_INTERVAL, MAX_POLL_INTERVAL);
    poll(pause, what, deadline, probe)
}

/// Like [`until`], with a constant `pause` between two calls of `probe`. Use this function to measure a time.
pub fn every<T>(
    pause: Duration,
    what: &str,
    deadline: Duration,
    probe: impl FnMut() -> Result<Option<T>>,
) -> Result<(T, Duration)> {
    poll(|_| pause, what, deadline, probe)
}

fn poll<T>(
    pause: impl Fn(Duration) -> Duration,
    what: &str,
    deadline: Duration,
    mut probe: impl FnMut() -> Result<Option<T>>,
) -> Result<(T, Duration)> {
    let start = Instant::now();
    let deadline = scale_timeout(deadline);
    loop {
        let last = match probe() {
            Ok(Some(value)) => return Ok((value, start.elapsed())),
            Ok(None) => None,
            Err(error) => Some(error),
        };
        if start.elapsed() >= deadline {
            match last {
                Some(error) => bail!("{what}: not within {deadline:?}; last: {error:#}"),
                None => bail!("{what}: not within {deadline:?}"),
            }
        }
        std::thread::sleep(scale_timeout(pause(start.elapsed())));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_error_is_in_the_message() {
        let error = until::<()>("tea", Duration::ZERO, || bail!("water is cold")).unwrap_err();
        assert_eq!(error.to_string(), "tea: not within 0ns; last: water is cold");
    }

    #[test]
    fn the_first_value_ends_the_wait() {
        let mut left = 3;
        let (value, _) = until("countdown", Duration::from_secs(5), || {
            left -= 1;
            Ok((left == 0).then_some("done"))
        })
        .unwrap();
        assert_eq!(value, "done");
    }
}
