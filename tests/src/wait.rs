//! Waits until a condition is true or a deadline passes. The timeout error names the condition and shows the last result.

use std::time::{Duration, Instant};

use anyhow::{Result, bail};

/// The environment variable with a whole number that multiplies all waits and the deadlines of commands, for emulated processors.
pub const SLOWNESS: &str = "SKEP_TEST_SLOWNESS";

/// Multiplies `time` by [`SLOWNESS`].
pub(crate) fn stretched(time: Duration) -> Duration {
    let factor = std::env::var(SLOWNESS).ok().and_then(|text| text.parse().ok());
    time * factor.unwrap_or(1)
}

/// Asks `probe` until it gives a value; an error or `None` means not yet. Returns the value and how
/// long it took. At the deadline the error says `what` was waited for and what the last answer was.
pub fn until<T>(
    what: &str,
    deadline: Duration,
    probe: impl FnMut() -> Result<Option<T>>,
) -> Result<(T, Duration)> {
    every(Duration::from_millis(50), what, deadline, probe)
}

/// Like [`until`], with `pause` between two calls of `probe`.
pub fn every<T>(
    pause: Duration,
    what: &str,
    deadline: Duration,
    mut probe: impl FnMut() -> Result<Option<T>>,
) -> Result<(T, Duration)> {
    let (begin, pause, deadline) = (Instant::now(), stretched(pause), stretched(deadline));
    loop {
        let last = match probe() {
            Ok(Some(value)) => return Ok((value, begin.elapsed())),
            Ok(None) => None,
            Err(error) => Some(error),
        };
        if begin.elapsed() >= deadline {
            match last {
                Some(error) => bail!("{what}: not within {deadline:?}; last: {error:#}"),
                None => bail!("{what}: not within {deadline:?}"),
            }
        }
        std::thread::sleep(pause);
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
