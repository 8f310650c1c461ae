//! A timer that limits how often a loop runs, so that the loop handles changes in batches.

use std::time::Duration;

use tokio::time::{Interval, MissedTickBehavior, interval};

/// Ticks at once after a rest, and never sooner than `period` after the tick before.
pub(super) fn pace(period: Duration) -> Interval {
    let mut pace = interval(period);
    pace.set_missed_tick_behavior(MissedTickBehavior::Delay);
    pace
}
