//! Delays new assignments during a long burst of changes, so that one pass applies many of them. A pass
//! compares all tables, and may replace the firewall's. Without pauses, a large deployment would keep a core busy
//! on every node. A single change, or a short burst, never waits. All times share one arbitrary origin.

use std::time::Duration;

/// In a long burst, passes take one part in this many of the time.
const PAUSE_FACTOR: u32 = 10;
/// The work that needs no pause.
const FREE_WORK: Duration = Duration::from_millis(200);
/// A task stops only when all nodes have applied its removal, so the delay must be short.
const MAX_DELAY: Duration = Duration::from_millis(250);

#[derive(Debug, Default)]
pub struct Pacing {
    /// When the pauses for all work so far would end.
    paused_until: Duration,
}

impl Pacing {
    pub fn add_work(&mut self, work: Duration, now: Duration) {
        let end = self.paused_until.max(now) + work * PAUSE_FACTOR;
        self.paused_until = end.min(now + FREE_WORK * PAUSE_FACTOR + MAX_DELAY);
    }

    /// The earliest time of the next pass for new assignments.
    pub fn next_pass(&self) -> Duration {
        self.paused_until.saturating_sub(FREE_WORK * PAUSE_FACTOR)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The delays of 100 passes in ms, if each change comes `gap_ms` after the previous pass.
    fn delays(work_ms: u64, gap_ms: u64) -> Vec<u128> {
        let (mut pacing, mut now) = (Pacing::default(), Duration::from_secs(60));
        let pass = |_| {
            now += Duration::from_millis(gap_ms);
            let delay = pacing.next_pass().saturating_sub(now);
            now += delay + Duration::from_millis(work_ms);
            pacing.add_work(Duration::from_millis(work_ms), now);
            delay.as_millis()
        };
        (0..100).map(pass).collect()
    }

    #[test]
    fn only_a_long_burst_waits_and_never_for_long() {
        assert_eq!(delays(10, 100), [0; 100]);
        assert_eq!(delays(5000, 250), [0; 100]);
        assert_eq!(delays(10, 0)[..20], [0; 20]);
        assert_eq!(delays(10, 0)[99], 90);
        assert_eq!(delays(5000, 0)[1..], [250; 99]);
    }
}
