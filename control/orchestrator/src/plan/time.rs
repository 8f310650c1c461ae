//! The time of a planning round. Keeps times that a wrong clock has stored from delaying the planners.
//!
//! A manager may lead before it has learned that its clock is ahead. The events that it records then seem to
//! lie in the future. A delay after such an event starts again when a leader with the right time takes over.
//! A wrong clock therefore never skips a delay, and at most doubles it.

use skep_model::Timestamp;

use crate::clock_skew::is_future;

/// The leader's current time, and since when its clock has not been set back.
#[derive(Clone, Copy, Debug)]
pub struct PlanTime {
    now: Timestamp,
    valid_since: Timestamp,
}

impl PlanTime {
    /// The time of a leader that begins to plan at `now`.
    pub fn new(now: Timestamp) -> PlanTime {
        PlanTime {
            now,
            valid_since: now,
        }
    }

    pub fn now(self) -> Timestamp {
        self.now
    }

    /// Moves on to the next round. Returns true if the clock was set back. The caller must then discard its
    /// [`super::SkipCache`], whose wake-up times come from the old clock.
    #[must_use]
    pub fn advance(&mut self, now: Timestamp) -> bool {
        let is_set_back = is_future(self.now, now);
        if is_set_back {
            self.valid_since = now;
        }
        self.now = now;
        is_set_back
    }

    /// Returns the time from which a delay after the event at `stored` counts.
    pub(super) fn delay_start(self, stored: Timestamp) -> Timestamp {
        if is_future(stored, self.now) {
            self.valid_since
        } else {
            stored
        }
    }
}
