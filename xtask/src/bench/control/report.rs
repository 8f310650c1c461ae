//! Writes the results of `bench control` as a table and as JSON, and decides whether each goal is met.

use std::fmt;

use serde_json::{Value, json};

use super::metrics::{Goal, Metric};
use crate::bench::goal::format_ratio;
use crate::bench::report::{Report, table};
use crate::bench::statistics::{Median, summarize};

/// The results of one metric in one round.
pub struct Row {
    pub metric: &'static str,
    pub swarm: Option<f64>,
    pub skep: Option<f64>,
}

impl Row {
    fn ratio(&self) -> Option<f64> {
        let (swarm, skep) = self.swarm.zip(self.skep)?;
        (swarm > 0.0).then_some(skep / swarm)
    }
}

impl fmt::Display for Row {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{:<36} swarm {:>9}  skep {:>9}",
            self.metric,
            cell(self.swarm),
            cell(self.skep)
        )
    }
}

fn cell(value: Option<f64>) -> String {
    value.map_or_else(|| "-".to_string(), |value| format!("{value:.3}"))
}

fn values_for(rows: &[Row], metric: &str, value: fn(&Row) -> Option<f64>) -> Vec<f64> {
    let rows = rows.iter().filter(|row| row.metric == metric);
    rows.filter_map(value).collect()
}

fn median(values: &[f64]) -> Option<f64> {
    summarize(values).map(|summary| summary.p50)
}

/// Whether the goal is met, if there is one.
fn is_goal_met(goal: Goal, ratio: Option<f64>, skep: Option<f64>) -> Option<bool> {
    match goal {
        Goal::Ratio(max) => ratio.map(|ratio| ratio <= max),
        Goal::AtMost(max) => skep.map(|skep| skep <= max),
        Goal::None => None,
    }
}

fn goal(goal: Goal) -> String {
    match goal {
        Goal::Ratio(max) => format!("{max}x"),
        Goal::AtMost(max) => format!("{max}"),
        Goal::None => "-".to_string(),
    }
}

pub fn from_rows(metrics: &[&Metric], rows: &[Row]) -> Report {
    let (lines, json): (Vec<_>, Vec<_>) = metrics.iter().map(|metric| line_and_json(metric, rows)).unzip();
    let table = table("|rounds|swarm|skep|ratio|goal|met", lines);
    let note = "Seconds unless the name says otherwise: medians, and the ratio of each pair as median (least to greatest).";
    Report::new("control", &json.into(), vec![table, note.to_string()])
}

fn line_and_json(metric: &Metric, rows: &[Row]) -> (String, Value) {
    let name = metric.name;
    let goal = goal(metric.goal);
    let swarm = values_for(rows, name, |row| row.swarm);
    let skep = values_for(rows, name, |row| row.skep);
    let ratios = values_for(rows, name, Row::ratio);
    let met = is_goal_met(metric.goal, median(&ratios), median(&skep));
    let ratio = median(&ratios).map(|value| Median {
        value,
        low: ratios.iter().copied().fold(value, f64::min),
        high: ratios.iter().copied().fold(value, f64::max),
    });
    let medians = [&swarm, &skep].map(|values| cell(median(values))).join("|");
    let met_text = met.map_or("-", |met| if met { "yes" } else { "no" });
    let line = format!(
        "{name}|{}|{medians}|{}|{goal}|{met_text}",
        skep.len(),
        format_ratio(ratio)
    );
    let json = json!({
        "figure": name,
        "goal": goal,
        "met": met,
        "median": {"swarm": median(&swarm), "skep": median(&skep), "ratio": median(&ratios)},
        "swarm": swarm,
        "skep": skep,
        "ratios": ratios,
    });
    (line, json)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn goals_compare_ratio_or_absolute_value() {
        assert_eq!(is_goal_met(Goal::Ratio(0.9), Some(0.9), Some(100.0)), Some(true));
        assert_eq!(is_goal_met(Goal::Ratio(0.9), Some(0.91), Some(0.0)), Some(false));
        assert_eq!(is_goal_met(Goal::Ratio(0.9), None, Some(0.0)), None);
        assert_eq!(is_goal_met(Goal::AtMost(0.0), None, Some(0.0)), Some(true));
        assert_eq!(is_goal_met(Goal::AtMost(5.0), Some(0.1), Some(5.1)), Some(false));
        assert_eq!(is_goal_met(Goal::None, Some(1.0), Some(1.0)), None);
    }

    #[test]
    fn ratios_are_computed_pairwise() {
        let row = |swarm, skep| Row {
            metric: "a",
            swarm,
            skep,
        };
        assert_eq!(row(Some(2.0), Some(1.0)).ratio(), Some(0.5));
        assert_eq!(row(Some(0.0), Some(1.0)).ratio(), None);
        assert_eq!(row(None, Some(1.0)).ratio(), None);
    }
}
