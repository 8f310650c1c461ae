//! Decides how long a node may be silent before it is suspected to be dead. The timeout adapts, within fixed
//! limits, to how regularly the node has responded. After the timeout, `core/detector.rs` holds a vote.

use std::time::Duration;

/// The shortest timeout. It tolerates several lost probes in a row, or a stall of 300 ms. It is only a little
/// longer than a floating IP's lease. When the lease expires, another node takes over the IP, but that node
/// sends packets to the dead node's tasks until this timeout has passed too.
pub const MIN_TIMEOUT: Duration = Duration::from_millis(450);
/// The longest timeout. It keeps the detection time below one second, including the vote.
pub const MAX_TIMEOUT: Duration = Duration::from_millis(750);

/// A timeout that adapts to the interval between a peer's acknowledgements. It tracks the interval's mean and
/// deviation, smoothed like TCP's round-trip time (RFC 6298).
#[derive(Clone, Copy, Debug)]
pub struct AdaptiveTimeout {
    mean: Duration,
    deviation: Duration,
}

impl AdaptiveTimeout {
    /// Creates the timeout. `interval` is the expected time between acknowledgements.
    pub fn new(interval: Duration) -> Self {
        Self {
            mean: interval,
            deviation: Duration::ZERO,
        }
    }

    /// Adds a measured interval.
    pub fn record(&mut self, gap: Duration) {
        self.deviation = (3 * self.deviation + gap.abs_diff(self.mean)) / 4;
        self.mean = (7 * self.mean + gap) / 8;
    }

    /// The silence after which the peer is suspected.
    pub fn limit(&self) -> Duration {
        (4 * (self.mean + self.deviation)).clamp(MIN_TIMEOUT, MAX_TIMEOUT)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn learned(gaps: impl IntoIterator<Item = u64>) -> Duration {
        let mut timeout = AdaptiveTimeout::new(Duration::from_millis(100));
        for gap in gaps {
            timeout.record(Duration::from_millis(gap));
        }
        timeout.limit()
    }

    #[test]
    fn regular_peer_gets_short_timeout() {
        assert_eq!(learned([100; 50]), MIN_TIMEOUT);
        assert_eq!(learned((0..50).map(|n| 98 + n % 5)), MIN_TIMEOUT);
    }

    #[test]
    fn timeout_grows_with_jitter_and_recovers() {
        let uneven = || (0..50).map(|n| if n % 2 == 0 { 20 } else { 180 });
        assert!(learned(uneven()) > Duration::from_millis(650));
        assert_eq!(learned([300, 20, 500, 10, 400, 30]), MAX_TIMEOUT);
        assert_eq!(learned(uneven().chain([100; 30])), MIN_TIMEOUT);
    }
}
