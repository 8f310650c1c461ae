//! Timers for periodic checks that expire together, on the full seconds of one grid. Wake-ups are most of what
//! such checks cost an idle process.

use std::sync::OnceLock;
use std::time::Duration;

use tokio::time::{Instant, Interval, MissedTickBehavior, Sleep, interval_at, sleep_until};

const STEP: Duration = Duration::from_secs(1);

static ORIGIN: OnceLock<Instant> = OnceLock::new();

/// Turns the grid on for this process. Until then the timers are exact, as tests with their own clocks need.
pub fn start() {
    ORIGIN.get_or_init(Instant::now);
}

/// Returns the point of the grid that is nearest to `period` from now. A period below a second must divide it.
pub fn deadline(period: Duration) -> Instant {
    let exact = Instant::now() + period;
    let step = period.min(STEP);
    ORIGIN
        .get()
        .map_or(exact, |origin| round_down(*origin, exact + step / 2, step))
}

/// Sleeps until the [`deadline`].
pub fn sleep(period: Duration) -> Sleep {
    sleep_until(deadline(period))
}

/// Ticks at once, and then on the grid. Missed ticks are skipped.
pub fn interval(period: Duration) -> Interval {
    let now = Instant::now();
    let first = ORIGIN.get().map_or(now, |origin| round_down(*origin, now, STEP));
    let mut interval = interval_at(first, period);
    interval.set_missed_tick_behavior(MissedTickBehavior::Skip);
    interval
}

fn round_down(origin: Instant, at: Instant, step: Duration) -> Instant {
    at - Duration::from_nanos_u128((at - origin).as_nanos() % step.as_nanos())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// This is the crate's only test that may start the grid.
    #[tokio::test(start_paused = true)]
    async fn timers_meet_and_keep_their_periods() {
        let ms = Duration::from_millis;
        assert_eq!(deadline(ms(1300)), Instant::now() + ms(1300));
        start();
        let origin = Instant::now();
        for (work, period, expected) in [
            (300, 5000, 5000),
            (700, 2000, 8000),
            (1, 200, 8200),
            (0, 1000, 9000),
        ] {
            tokio::time::sleep(ms(work)).await;
            sleep(ms(period)).await;
            assert_eq!(origin.elapsed(), ms(expected));
        }
        tokio::time::sleep(ms(400)).await;
        let mut ticks = interval(ms(3000));
        for expected in [9400, 12_000, 15_000] {
            ticks.tick().await;
            assert_eq!(origin.elapsed(), ms(expected));
        }
    }
}
