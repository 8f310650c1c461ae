//! Handles nodes whose clocks differ. Decides which clock is wrong and which time the managers use. Also
//! computes the difference that `docker node inspect` reports ("ahead of most others: set it").

use skep_model::{Nanos, SECOND, Timestamp};

use crate::duration_format::format_minutes;

/// A node uses its own clock if that clock differs from the expected time by at most this much.
const TOLERANCE: Nanos = 5 * SECOND;
/// The smallest clock difference that is reported, in seconds.
const SKEW_WARN_SECS: i64 = 60;
/// The warning about a clock is cleared when the difference falls below this many seconds. The lower
/// threshold prevents flapping.
const SKEW_CLEAR_SECS: i64 = 45;

/// Returns the median of the nodes' clock times. With an even number of clocks, the later of the two middle
/// times wins. A time that is too early would make new certificates expire too soon, which does more harm
/// than certificates that last too long.
pub fn median(mut times: Vec<Timestamp>) -> Option<Timestamp> {
    times.sort_unstable();
    times.get(times.len() / 2).copied()
}

/// Returns the node's `local` time if it is close to `expected`, and otherwise returns `expected`. `expected`
/// is the last median of all clocks, plus the time that has passed since then.
pub fn effective_time(local: Timestamp, expected: Timestamp) -> Timestamp {
    if local.abs_diff(expected) <= TOLERANCE.unsigned_abs() {
        local
    } else {
        expected
    }
}

/// Whether a stored time of a past event is so far after `now` that one of the two clocks must be wrong. Two
/// managers with right clocks may each be off by the tolerance.
pub fn is_future(stored: Timestamp, now: Timestamp) -> bool {
    stored > now.saturating_add(2 * TOLERANCE)
}

/// Whether `delay` has passed since `start`. Also true if `start` [`is_future`], so use this only for delays
/// that may safely be cut short, such as the delay before a retry.
pub fn has_elapsed(start: Timestamp, delay: Nanos, now: Timestamp) -> bool {
    now >= start.saturating_add(delay) || is_future(start, now)
}

/// Returns how far the `local` clock is ahead of the median of the other clocks. A negative result means that
/// it is behind. `clocks` must be sorted and include `local`. The result is 0 if `local` lies between the two
/// middle values, or if there is no other clock.
pub fn skew(clocks: &[i64], local: i64) -> i64 {
    let position = clocks.partition_point(|clock| *clock < local);
    let other = |n: usize| clocks.get(n + usize::from(n >= position)).copied();
    let last = clocks.len().saturating_sub(2);
    match (other(last / 2), other(last.div_ceil(2))) {
        (Some(low), Some(high)) => local.saturating_sub(local.clamp(low, high)),
        _ => 0,
    }
}

/// Decides whether a node's stored clock difference needs an update. `recorded` is the stored value and
/// `measured` is the current value, both in seconds. Returns the new value to store, or `None` to keep the
/// old value. A value of 0 means that the clock is about right.
pub fn skew_update(recorded: i64, measured: i64) -> Option<i64> {
    let measured = if measured.abs() < SKEW_CLEAR_SECS || (recorded == 0 && measured.abs() < SKEW_WARN_SECS) {
        0
    } else {
        measured
    };
    let step = SKEW_WARN_SECS.max(recorded.abs() / 10);
    let has_changed =
        (measured == 0) != (recorded == 0) || measured.abs_diff(recorded) >= step.unsigned_abs();
    has_changed.then_some(measured)
}

/// Formats a clock difference to follow the words "its clock is". Returns `None` if the difference is 0.
pub fn format_skew(ahead_s: i64) -> Option<String> {
    let amount = format_minutes((ahead_s.unsigned_abs() + 30) / 60);
    let side = if ahead_s > 0 { "ahead of" } else { "behind" };
    (ahead_s != 0).then(|| format!("{amount} {side} most others: set it"))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn effective_time_follows_median_clock() {
        assert_eq!(median(vec![]), None);
        assert_eq!(median(vec![7]), Some(7));
        assert_eq!(median(vec![9, 7]), Some(9));
        assert_eq!(median(vec![1_000, 7, 8]), Some(8));
        assert_eq!(median(vec![-1_000, 7, 8]), Some(7));
        let hour = 3600 * SECOND;
        assert_eq!(effective_time(hour + SECOND, hour), hour + SECOND);
        assert_eq!(effective_time(4 * hour, hour), hour);
        assert_eq!(effective_time(i64::MIN, hour), hour);
    }

    #[test]
    fn skew_is_attributed_to_the_outlier() {
        assert_eq!(skew(&[9_000], 9_000), 0);
        let two = [0, 9_000];
        assert_eq!((skew(&two, 9_000), skew(&two, 0)), (9_000, -9_000));
        let three = [0, 1, 9_000];
        assert_eq!(three.map(|own| skew(&three, own)), [-1, 0, 8_999]);
        let four = [-90, 0, 0, 9_000];
        assert_eq!(four.map(|own| skew(&four, own)), [-90, 0, 0, 9_000]);
    }

    #[test]
    fn skew_update_has_hysteresis() {
        assert_eq!(skew_update(0, 59), None);
        assert_eq!(skew_update(0, -60), Some(-60));
        assert_eq!(skew_update(60, 50), None);
        assert_eq!(skew_update(60, 44), Some(0));
        assert_eq!(skew_update(10_800, 10_860), None);
        assert_eq!(skew_update(10_800, -10_800), Some(-10_800));
    }

    #[test]
    fn formats_skew_as_days_hours_and_minutes() {
        assert_eq!(format_skew(0), None);
        let formatted = |ahead_s| format_skew(ahead_s).unwrap();
        assert_eq!(formatted(89), "1 min ahead of most others: set it");
        assert_eq!(formatted(-10_800), "3 h 0 min behind most others: set it");
        assert_eq!(formatted(90 * 86_400), "90 d 0 h ahead of most others: set it");
    }

    proptest! {
        /// If only a minority of the clocks is wrong, the median stays within the range of the correct
        /// clocks.
        #[test]
        fn median_ignores_minority_of_wrong_clocks(right in prop::collection::vec(-1000i64..1000, 1..6), wrong in prop::collection::vec(any::<i64>(), 0..5)) {
            prop_assume!(wrong.len() < right.len());
            let all: Vec<i64> = right.iter().chain(&wrong).copied().collect();
            let low = right.iter().min().unwrap();
            let high = right.iter().max().unwrap();
            let median = median(all.clone()).unwrap();
            prop_assert!((low..=high).contains(&&median));
            if wrong.len() < right.len() - 1 {
                let mut clocks = all;
                clocks.sort_unstable();
                prop_assert!(skew(&clocks, right[0]).abs() <= 2000);
            }
        }

        /// The same difference is reported only once.
        #[test]
        fn skew_update_is_idempotent(recorded in -1_000_000i64..1_000_000, now in -1_000_000i64..1_000_000) {
            if let Some(next) = skew_update(recorded, now) {
                prop_assert_eq!(skew_update(next, now), None);
            }
        }
    }
}
