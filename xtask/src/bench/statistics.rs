//! Statistics for all benchmarks: percentiles, medians and their confidence intervals. Also estimates a
//! benchmark's remaining time.

use std::time::Duration;

/// Summary statistics of a series of measurements, in their unit.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Summary {
    pub count: usize,
    pub p50: f64,
    pub p99: f64,
    pub max: f64,
}

/// Returns `None` for an empty slice. Uses the nearest-rank method: every percentile is a measured value, and
/// p99 of fewer than a hundred values is the maximum.
pub fn summarize(values: &[f64]) -> Option<Summary> {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    let max = *sorted.last()?;
    Some(Summary {
        count: sorted.len(),
        p50: nearest_rank(&sorted, 50),
        p99: nearest_rank(&sorted, 99),
        max,
    })
}

/// Returns the smallest value that is at least as large as `percent` percent of all values.
fn nearest_rank(sorted: &[f64], percent: usize) -> f64 {
    let rank = (sorted.len() * percent).div_ceil(100).max(1);
    sorted[rank - 1]
}

/// The sample median, with the 95 % confidence interval of the population median.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Median {
    pub value: f64,
    pub low: f64,
    pub high: f64,
}

/// Returns `None` for an empty slice. The interval is based on order statistics, so it assumes no
/// distribution. With fewer than six values, it spans all of them.
pub fn median(values: &[f64]) -> Option<Median> {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    let count = sorted.len();
    let left = sorted.get(count.checked_sub(1)? / 2)?;
    let right = sorted.get(count / 2)?;
    let cut = trim_count(count);
    Some(Median {
        value: (left + right) / 2.0,
        low: sorted[cut],
        high: sorted[count - 1 - cut],
    })
}

/// Returns how many values the interval may exclude at each end. This is the largest k with P(X <= k) <= 2.5
/// % for X ~ Binomial(`count`, 0.5), or 0 if there is no such k.
fn trim_count(count: usize) -> usize {
    let mut probability = 0.5_f64.powi(i32::try_from(count).unwrap_or(i32::MAX));
    let mut sum = probability;
    let mut heads = 0;
    loop {
        probability *= (count - heads) as f64 / (heads + 1) as f64;
        sum += probability;
        if sum > 0.025 {
            return heads;
        }
        heads += 1;
    }
}

/// Estimates the remaining time from the progress so far.
pub fn estimate_remaining(done: usize, total: usize, elapsed: Duration) -> Option<Duration> {
    let done_parts = u32::try_from(done).ok().filter(|parts| *parts > 0)?;
    let left = u32::try_from(total.saturating_sub(done)).ok()?;
    Some(elapsed / done_parts * left)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn empty_input_has_no_percentiles() {
        assert_eq!(summarize(&[]), None);
    }

    #[test]
    fn single_value_is_every_percentile() {
        let summary = summarize(&[7.5]).unwrap();
        assert_eq!((summary.p50, summary.p99, summary.max), (7.5, 7.5, 7.5));
    }

    #[test]
    fn percentiles_use_nearest_rank_of_sorted_input() {
        let mut values: Vec<f64> = (1..=200).rev().map(f64::from).collect();
        values.swap(3, 77);
        let summary = summarize(&values).unwrap();
        assert_eq!(summary.count, 200);
        assert_eq!((summary.p50, summary.p99, summary.max), (100.0, 198.0, 200.0));
    }

    #[test]
    fn single_outlier_affects_max_but_not_p99() {
        let mut values = vec![1.0; 99];
        values.push(1000.0);
        let summary = summarize(&values).unwrap();
        assert_eq!((summary.p99, summary.max), (1.0, 1000.0));
        values.pop();
        values[0] = 1000.0;
        assert_eq!(summarize(&values).unwrap().p99, 1000.0);
    }

    #[test]
    fn median_interval_matches_sign_test() {
        assert_eq!(median(&[]), None);
        let of = |count: u32| {
            let values: Vec<f64> = (1..=count).rev().map(f64::from).collect();
            let median = median(&values).unwrap();
            (median.value, median.low, median.high)
        };
        assert_eq!(of(1), (1.0, 1.0, 1.0));
        assert_eq!(of(5), (3.0, 1.0, 5.0));
        assert_eq!(of(6), (3.5, 1.0, 6.0));
        // From the tables of the sign test.
        assert_eq!(of(10), (5.5, 2.0, 9.0));
        assert_eq!(of(25), (13.0, 8.0, 18.0));
    }

    #[test]
    fn remaining_time_is_extrapolated_linearly() {
        let elapsed = Duration::from_secs(30);
        assert_eq!(estimate_remaining(0, 10, elapsed), None);
        assert_eq!(estimate_remaining(3, 10, elapsed), Some(Duration::from_secs(70)));
        assert_eq!(estimate_remaining(10, 10, elapsed), Some(Duration::ZERO));
    }
}
