//! Writes the results of `bench net` as tables, JSON and charts, and decides whether each goal is met.

use serde_json::{Value, json};

use super::comparison::{BARE, Comparison};
use super::kernel::Kernel;
use super::workload::{Metric, Sample, Workload};
use super::{flows_overhead, packet_cost, skep_only};
use crate::bench::chart::{self, Bar};
use crate::bench::goal::{
    Bound, MEDIANS, describe, format_median, format_ratio, goal_cells, interval_json, verdict,
};
use crate::bench::report::{Report, table};
use crate::bench::statistics::{Median, Summary, median, summarize};

/// The result of one workload on one candidate in one round.
pub struct Row {
    pub round: u32,
    pub comparison: &'static str,
    pub workload: &'static str,
    pub candidate: &'static str,
    /// The machine's load average before the measurement.
    pub load: f64,
    pub sample: Sample,
}

/// One metric of a comparison, with its measurements.
struct MetricResults<'a> {
    comparison: &'a Comparison,
    workload: &'a Workload,
    metric: &'a Metric,
    rows: &'a [Row],
}

fn metric_results<'a>(comparison: &'a Comparison, rows: &'a [Row]) -> Vec<MetricResults<'a>> {
    let all = comparison.workloads.iter().flat_map(|work| {
        let metrics = work.metrics.iter();
        metrics.map(move |metric| MetricResults {
            comparison,
            workload: work,
            metric,
            rows,
        })
    });
    all.collect()
}

impl MetricResults<'_> {
    fn name(&self) -> String {
        format!("{}, {}", self.workload.name, self.metric.unit)
    }

    /// Returns the round and the value of each of the candidate's measurements.
    fn values(&self, candidate: &str) -> Vec<(u32, f64)> {
        let rows = self.rows.iter().filter(|row| {
            (row.comparison, row.workload, row.candidate)
                == (self.comparison.name, self.workload.name, candidate)
        });
        rows.map(|row| (row.round, (self.metric.compute)(&row.sample)))
            .collect()
    }

    /// Counts the failed exchanges in all rounds.
    fn failed(&self, candidate: &str) -> u64 {
        let rows = self.rows.iter().filter(|row| {
            (row.comparison, row.workload, row.candidate)
                == (self.comparison.name, self.workload.name, candidate)
        });
        rows.map(|row| row.sample.failed).sum()
    }

    fn median(&self, candidate: &str) -> Option<Median> {
        let values: Vec<f64> = self.values(candidate).iter().map(|(_, value)| *value).collect();
        median(&values)
    }

    /// Returns the median of the per-round ratios.
    fn ratio(&self, candidate: &str, reference: &str) -> Option<Median> {
        let others = self.values(reference);
        let ratios: Vec<f64> = self
            .values(candidate)
            .iter()
            .filter_map(|(round, value)| {
                let (_, other) = others.iter().find(|(at, _)| at == round)?;
                (*other > 0.0).then_some(value / other)
            })
            .collect();
        median(&ratios)
    }

    fn reference(&self) -> &'static str {
        let goal = self.comparison.goal(self.workload.name, self.metric.unit);
        goal.and_then(|goal| goal.reference)
            .unwrap_or(self.comparison.reference)
    }

    fn bound(&self) -> Option<Bound> {
        self.comparison
            .goal(self.workload.name, self.metric.unit)
            .map(|goal| goal.bound)
    }

    fn table_row(&self) -> String {
        let sides = self.comparison.candidates.iter();
        let cells: String = sides
            .map(|side| format_median(self.median(side.name)) + "|")
            .collect();
        let ratio = self.ratio(self.comparison.subject, self.reference());
        let other = if self.reference() == self.comparison.reference {
            String::new()
        } else {
            format!("  against {}", self.reference())
        };
        let name = self.name();
        let judged = goal_cells(self.bound(), ratio);
        let share = if has_ceiling(self.comparison) {
            format_median(self.ratio(self.comparison.subject, BARE)) + "|"
        } else {
            String::new()
        };
        format!("{name}|{cells}{share}{}|{judged}{other}", format_ratio(ratio))
    }

    fn json(&self) -> Value {
        let ratio = self.ratio(self.comparison.subject, self.reference());
        let sides = self.comparison.candidates.iter().map(|side| {
            let values: Vec<f64> = self.values(side.name).iter().map(|(_, value)| *value).collect();
            let ratio = self.ratio(side.name, self.comparison.reference);
            let entry = json!({
                "median": self.median(side.name).map(|median| median.value),
                "ratio": ratio.map(interval_json),
                "values": values,
                "failed": self.failed(side.name),
            });
            (side.name.to_string(), entry)
        });
        json!({
            "comparison": self.comparison.name,
            "work": self.workload.name,
            "unit": self.metric.unit,
            "judged": self.comparison.subject,
            "against": self.reference(),
            "ratio": ratio.map(interval_json),
            "share_of_bare": self.ratio(self.comparison.subject, BARE).map(interval_json),
            "goal": self.bound().map(describe),
            "met": verdict(self.bound(), ratio),
            "sides": sides.collect::<serde_json::Map<_, _>>(),
        })
    }
}

fn paragraphs(comparisons: &[&Comparison], results: &Results) -> Vec<String> {
    let mut parts: Vec<String> = Vec::new();
    if !results.rows.is_empty() {
        parts.push(results.kernel.describe());
        parts.extend(
            comparisons
                .iter()
                .map(|comparison| comparison_table(comparison, &results.rows)),
        );
    }
    if !results.skep_only.is_empty() {
        parts.push(skep_only::format_table(&results.skep_only));
    }
    if !results.packet_cost.is_empty() {
        parts.push(packet_cost::format_table(&results.packet_cost));
    }
    if !results.flows_overhead.is_empty() {
        parts.push(flows_overhead::format_table(&results.flows_overhead));
    }
    parts.push(MEDIANS.to_string());
    if let Some(load) = results.load() {
        parts.push(format!(
            "The machine's load average was {:.1}, at most {:.1}; the benchmark itself accounts for 3 to 4.",
            load.p50, load.max
        ));
    }
    parts
}

fn has_ceiling(comparison: &Comparison) -> bool {
    comparison.candidates.iter().any(|side| side.name == BARE)
}

fn comparison_table(comparison: &Comparison, rows: &[Row]) -> String {
    let sides: String = comparison
        .candidates
        .iter()
        .map(|side| format!("|{}", side.name))
        .collect();
    let share = if has_ceiling(comparison) {
        "|share of bare"
    } else {
        ""
    };
    let head = format!(
        "{}{sides}{share}|{} / {}|goal|met",
        comparison.name, comparison.subject, comparison.reference
    );
    table(
        &head,
        metric_results(comparison, rows)
            .iter()
            .map(MetricResults::table_row),
    )
}

/// The results of all parts of the benchmark.
#[derive(Default)]
pub struct Results {
    pub kernel: Kernel,
    pub rows: Vec<Row>,
    pub skep_only: Vec<skep_only::Measurement>,
    pub packet_cost: Vec<packet_cost::Cost>,
    pub flows_overhead: Vec<flows_overhead::Cost>,
}

impl Results {
    pub fn is_empty(&self) -> bool {
        let parts =
            self.skep_only.is_empty() && self.packet_cost.is_empty() && self.flows_overhead.is_empty();
        self.rows.is_empty() && parts
    }

    fn load(&self) -> Option<Summary> {
        let loads: Vec<f64> = self.rows.iter().map(|row| row.load).collect();
        summarize(&loads)
    }
}

/// Builds the report, with a chart of the ratios of each comparison.
pub fn build(comparisons: &[&Comparison], results: &Results) -> Report {
    let rows = &results.rows[..];
    let all: Vec<Value> = comparisons
        .iter()
        .flat_map(|comparison| metric_results(comparison, rows))
        .map(|metric| metric.json())
        .collect();
    let all = json!({
        "kernel": results.kernel,
        "load": results.load().map(|load| json!({"median": load.p50, "max": load.max})),
        "comparisons": all,
        "alone": results.skep_only.iter().map(skep_only::Measurement::json).collect::<Vec<_>>(),
        "programs": packet_cost::json(&results.packet_cost),
        "watching": flows_overhead::json(&results.flows_overhead),
    });
    let mut report = Report::new("net", &all, paragraphs(comparisons, results));
    for comparison in comparisons {
        let name = comparison.name.replace(',', "").replace(' ', "-").to_lowercase();
        report
            .files
            .push((format!("net-{name}.svg"), chart(comparison, rows)));
    }
    report
}

/// Draws the rate of each workload, which is its first metric.
fn chart(comparison: &Comparison, rows: &[Row]) -> String {
    let Comparison {
        name,
        subject,
        reference,
        ..
    } = comparison;
    let bars = comparison.workloads.iter().filter_map(|workload| {
        let results = MetricResults {
            comparison,
            workload,
            metric: workload.metrics.first()?,
            rows,
        };
        Some(Bar {
            label: format!("{} ({})", workload.name, results.metric.unit),
            ratio: results.ratio(subject, reference)?,
        })
    });
    chart::svg(&format!("{subject}, {name}"), reference, &Vec::from_iter(bars))
}
