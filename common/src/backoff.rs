//! Exponential backoff with jitter: the delay between retries doubles up to a limit.

use std::time::Duration;

/// The retry delays of one operation that keeps failing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Backoff {
    base: Duration,
    cap: Duration,
    failures: u32,
}

impl Backoff {
    pub const fn new(base: Duration, cap: Duration) -> Backoff {
        Backoff {
            base,
            cap,
            failures: 0,
        }
    }

    /// Returns the next delay. Half of it is fixed, and half is jitter. `random` must be a fresh random
    /// number.
    pub fn next(&mut self, random: u32) -> Duration {
        let spread = f64::from(random) / f64::from(u32::MAX);
        self.next_without_jitter().mul_f64(0.5 + 0.5 * spread)
    }

    /// Returns the next delay in full.
    pub fn next_without_jitter(&mut self) -> Duration {
        let full = self.base.saturating_mul(1 << self.failures.min(16)).min(self.cap);
        self.failures = self.failures.saturating_add(1);
        full
    }

    /// Starts again with the first delay. Call it after a success.
    pub fn reset(&mut self) {
        self.failures = 0;
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn delays_stay_between_half_the_base_and_the_cap(chances in prop::collection::vec(any::<u32>(), 1..40)) {
            let base = Duration::from_millis(100);
            let cap = Duration::from_secs(10);
            let mut backoff = Backoff::new(base, cap);
            for chance in chances {
                let delay = backoff.next(chance);
                prop_assert!(delay >= base / 2 && delay <= cap);
            }
        }
    }

    #[test]
    fn delays_grow_and_reset_after_success() {
        let mut backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(10));
        let first = backoff.next(u32::MAX);
        assert_eq!(backoff.next(u32::MAX), first * 2);
        backoff.reset();
        assert_eq!(backoff.next(u32::MAX), first);
    }
}
