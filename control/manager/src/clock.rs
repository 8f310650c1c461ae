//! Provides the time on a manager. The manager uses its own clock, or the median of the managers' clocks if
//! its own is wrong. `control/orchestrator/src/clock_skew.rs` sets the tolerance, and `raft/clock_sync.rs`
//! sets how often managers compare their clocks.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use parking_lot::Mutex;
use skep_model::{Nanos, Timestamp};
use skep_orchestrator::clock_skew::{effective_time, median};
use tokio::time::Instant;

/// A node's own clock, which may be wrong. Clones share the same offset.
#[derive(Clone, Debug, Default)]
pub struct Clock {
    offset: Arc<AtomicI64>,
}

impl Clock {
    /// Unix time in nanoseconds.
    pub fn now(&self) -> Timestamp {
        let system = jiff::Timestamp::now().as_nanosecond() as Timestamp;
        system.saturating_add(self.offset.load(Ordering::Relaxed))
    }

    /// Unix time in seconds.
    pub fn now_s(&self) -> i64 {
        self.now().div_euclid(1_000_000_000)
    }

    /// Offsets the clock from the system's. Tests use this to simulate clock skew.
    pub fn set_ahead(&self, by: Nanos) {
        self.offset.store(by, Ordering::Relaxed);
    }
}

/// The swarm's time as a manager knows it: the median of the managers' clocks. Between two updates of the
/// median, it advances with the monotonic clock, so a jump of the wall clock has no effect.
#[derive(Debug)]
pub struct SwarmClock {
    local: Clock,
    /// The last median, and when it was computed.
    last_median: Mutex<Option<(Instant, Timestamp)>>,
}

impl SwarmClock {
    pub fn new(local: Clock) -> SwarmClock {
        SwarmClock {
            local,
            last_median: Mutex::new(None),
        }
    }

    /// This manager's own clock.
    pub fn local(&self) -> &Clock {
        &self.local
    }

    /// Unix time in nanoseconds.
    pub fn now(&self) -> Timestamp {
        let local_now = self.local.now();
        self.expected()
            .map_or(local_now, |expected| effective_time(local_now, expected))
    }

    /// The last median, plus the time elapsed since.
    fn expected(&self) -> Option<Timestamp> {
        let (at, time) = (*self.last_median.lock())?;
        let elapsed = Timestamp::try_from(at.elapsed().as_nanos()).unwrap_or(Timestamp::MAX);
        Some(time.saturating_add(elapsed))
    }

    /// Unix time in seconds.
    pub fn now_s(&self) -> i64 {
        self.now().div_euclid(1_000_000_000)
    }

    /// Sets the swarm's time to the median of this manager's clock and `clocks`, which come from the other
    /// managers. An even number of clocks has no middle value, so the current estimate of the swarm's time
    /// then counts as one more clock.
    pub fn update(&self, mut clocks: Vec<Timestamp>) {
        clocks.push(self.local.now());
        if clocks.len().is_multiple_of(2) {
            clocks.extend(self.expected());
        }
        *self.last_median.lock() = median(clocks).map(|time| (Instant::now(), time));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Nanos = 3_600_000_000_000;

    #[test]
    fn minority_clock_skew_is_ignored() {
        let own = Clock::default();
        let right = Clock::default();
        let swarm = SwarmClock::new(own.clone());
        let is_right = |swarm: &SwarmClock| swarm.now().abs_diff(right.now()) < HOUR.unsigned_abs() / 2;
        swarm.update(vec![right.now(), right.now()]);
        for ahead in [-HOUR * 2000, -HOUR, HOUR, HOUR * 2000] {
            own.set_ahead(ahead);
            assert!(is_right(&swarm), "before the others are queried again");
            swarm.update(vec![right.now(), right.now()]);
            assert!(is_right(&swarm));
            swarm.update(vec![right.now()]);
            assert!(is_right(&swarm), "one against one");
        }
        swarm.update(vec![]);
        assert!(!is_right(&swarm), "who is alone has nothing else");
    }
}
