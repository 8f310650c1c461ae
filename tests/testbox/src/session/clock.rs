//! A clock that stops while this process does not run.
//!
//! A busy machine can leave a process without a CPU for seconds. The client then neither sends nor reads, so
//! that time says nothing about the network.

use std::time::{Duration, Instant};

pub struct Clock {
    /// The longest time between two readings of a process that runs.
    max_step: Duration,
    last_reading: Instant,
    stalled: Duration,
}

impl Clock {
    pub fn new(max_step: Duration) -> Self {
        Self {
            max_step,
            last_reading: Instant::now(),
            stalled: Duration::ZERO,
        }
    }

    /// Returns the current time, minus [`Self::stalled`].
    pub fn now(&mut self) -> Instant {
        self.read(Instant::now())
    }

    fn read(&mut self, real: Instant) -> Instant {
        self.stalled += (real - self.last_reading).saturating_sub(self.max_step);
        self.last_reading = real;
        real - self.stalled
    }

    /// The total time for which the clock has stopped.
    pub fn stalled(&self) -> Duration {
        self.stalled
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clock_excludes_stalls() {
        let ms = Duration::from_millis;
        let mut clock = Clock::new(ms(100));
        let start = clock.last_reading;
        assert_eq!(clock.read(start + ms(60)), start + ms(60));
        assert_eq!(clock.read(start + ms(160)), start + ms(160));
        assert_eq!(clock.read(start + ms(10_160)), start + ms(260));
        assert_eq!(clock.read(start + ms(10_170)), start + ms(270));
        assert_eq!(clock.stalled(), ms(9_900));
    }
}
