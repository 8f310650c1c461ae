//! Decides whether a measured ratio meets its goal. The benchmarks that compare Skep with other software use
//! these pure functions.

use serde_json::{Value, json};

use super::statistics::Median;

/// The note below tables of ratios.
pub const MEDIANS: &str =
    "Values are medians. A ratio is the median of the per-round ratios, with its 95 % confidence interval.";

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Bound {
    AtLeast(f64),
    AtMost(f64),
}

pub fn describe(bound: Bound) -> String {
    match bound {
        Bound::AtLeast(min) => format!(">= {min}"),
        Bound::AtMost(max) => format!("<= {max}"),
    }
}

/// Returns whether the goal is met. The verdict is `open` if the confidence interval straddles the bound.
pub fn verdict(bound: Option<Bound>, ratio: Option<Median>) -> &'static str {
    let Some((bound, ratio)) = bound.zip(ratio) else {
        return "-";
    };
    let met = |value: f64| match bound {
        Bound::AtLeast(min) => value >= min,
        Bound::AtMost(max) => value <= max,
    };
    match (met(ratio.low), met(ratio.high)) {
        (true, true) => "yes",
        (false, false) => "no",
        _ => "open",
    }
}

pub fn interval_json(median: Median) -> Value {
    json!({"median": median.value, "low": median.low, "high": median.high})
}

/// Formats a ratio with its confidence interval.
pub fn format_ratio(ratio: Option<Median>) -> String {
    let render = |Median { value, low, high }| format!("{value:.2} ({low:.2} to {high:.2})");
    ratio.map_or_else(|| "-".to_string(), render)
}

/// Two cells of a table: the goal, and whether it is met.
pub fn goal_cells(bound: Option<Bound>, ratio: Option<Median>) -> String {
    let goal = bound.map_or_else(|| "-".to_string(), describe);
    format!("{goal}|{}", verdict(bound, ratio))
}

/// Formats a median with three significant digits.
pub fn format_median(median: Option<Median>) -> String {
    match median.map(|median| median.value) {
        None => "-".to_string(),
        Some(value) if value >= 100.0 => format!("{value:.0}"),
        Some(value) if value >= 10.0 => format!("{value:.1}"),
        Some(value) => format!("{value:.2}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn goal_inside_interval_is_undecided() {
        let ratio = |low, high| {
            Some(Median {
                value: (low + high) / 2.0,
                low,
                high,
            })
        };
        let at_most = Some(Bound::AtMost(0.8));
        assert_eq!(verdict(at_most, ratio(0.6, 0.8)), "yes");
        assert_eq!(verdict(at_most, ratio(0.7, 0.9)), "open");
        assert_eq!(verdict(at_most, ratio(0.81, 0.9)), "no");
        assert_eq!(verdict(Some(Bound::AtLeast(2.0)), ratio(2.0, 3.0)), "yes");
        assert_eq!(
            (verdict(None, ratio(1.0, 1.0)), verdict(at_most, None)),
            ("-", "-")
        );
    }
}
