//! Writes the results of `bench net` as tables, JSON and plots, and decides whether each goal is met.

use serde_json::{Value, json};

use super::contest::Contest;
use super::figures::{Figure, Sample, Work};
use super::plot::{self, Line};
use super::{alone, programs, watching};
use crate::bench::goal::{Bound, MEDIANS, cell, describe, interval, judged, spread, verdict};
use crate::bench::report::{Report, table};
use crate::bench::statistics::{Median, Summary, median, summarize};

/// The result of one workload on one candidate in one round.
pub struct Row {
    pub round: u32,
    pub contest: &'static str,
    pub work: &'static str,
    pub side: &'static str,
    /// The machine's load average before the measurement.
    pub load: f64,
    pub sample: Sample,
}

/// One metric of a comparison, with its measurements.
struct Told<'a> {
    contest: &'a Contest,
    work: &'a Work,
    figure: &'a Figure,
    rows: &'a [Row],
}

fn told<'a>(contest: &'a Contest, rows: &'a [Row]) -> Vec<Told<'a>> {
    let all = contest.works.iter().flat_map(|work| {
        let figures = work.figures.iter();
        figures.map(move |figure| Told {
            contest,
            work,
            figure,
            rows,
        })
    });
    all.collect()
}

impl Told<'_> {
    fn name(&self) -> String {
        format!("{}, {}", self.work.name, self.figure.unit)
    }

    /// Returns the round and the value of each of the candidate's measurements.
    fn values(&self, side: &str) -> Vec<(u32, f64)> {
        let rows = self
            .rows
            .iter()
            .filter(|row| (row.contest, row.work, row.side) == (self.contest.name, self.work.name, side));
        rows.map(|row| (row.round, (self.figure.of)(&row.sample)))
            .collect()
    }

    /// Counts the failed exchanges in all rounds.
    fn failed(&self, side: &str) -> u64 {
        let rows = self
            .rows
            .iter()
            .filter(|row| (row.contest, row.work, row.side) == (self.contest.name, self.work.name, side));
        rows.map(|row| row.sample.failed).sum()
    }

    fn median(&self, side: &str) -> Option<Median> {
        let values: Vec<f64> = self.values(side).iter().map(|(_, value)| *value).collect();
        median(&values)
    }

    /// Returns the median of the per-round ratios.
    fn ratio(&self, side: &str, against: &str) -> Option<Median> {
        let others = self.values(against);
        let ratios: Vec<f64> = self
            .values(side)
            .iter()
            .filter_map(|(round, value)| {
                let (_, other) = others.iter().find(|(at, _)| at == round)?;
                (*other > 0.0).then_some(value / other)
            })
            .collect();
        median(&ratios)
    }

    fn against(&self) -> &'static str {
        let goal = self.contest.goal(self.work.name, self.figure.unit);
        goal.and_then(|goal| goal.against).unwrap_or(self.contest.against)
    }

    fn bound(&self) -> Option<Bound> {
        self.contest
            .goal(self.work.name, self.figure.unit)
            .map(|goal| goal.bound)
    }

    fn line(&self) -> String {
        let sides = self.contest.sides.iter();
        let cells: String = sides.map(|side| cell(self.median(side.name)) + "|").collect();
        let ratio = self.ratio(self.contest.judged, self.against());
        let other = if self.against() == self.contest.against {
            String::new()
        } else {
            format!("  against {}", self.against())
        };
        let (name, judged) = (self.name(), judged(self.bound(), ratio));
        format!("{name}|{cells}{}|{judged}{other}", spread(ratio))
    }

    fn json(&self) -> Value {
        let ratio = self.ratio(self.contest.judged, self.against());
        let sides = self.contest.sides.iter().map(|side| {
            let values: Vec<f64> = self.values(side.name).iter().map(|(_, value)| *value).collect();
            let ratio = self.ratio(side.name, self.contest.against);
            let side_told = json!({
                "median": self.median(side.name).map(|median| median.value),
                "ratio": ratio.map(interval),
                "values": values,
                "failed": self.failed(side.name),
            });
            (side.name.to_string(), side_told)
        });
        json!({
            "contest": self.contest.name,
            "work": self.work.name,
            "unit": self.figure.unit,
            "judged": self.contest.judged,
            "against": self.against(),
            "ratio": ratio.map(interval),
            "goal": self.bound().map(describe),
            "met": verdict(self.bound(), ratio),
            "sides": sides.collect::<serde_json::Map<_, _>>(),
        })
    }
}

fn paragraphs(contests: &[&Contest], measured: &Measured) -> Vec<String> {
    let mut parts: Vec<String> = Vec::new();
    if !measured.rows.is_empty() {
        parts.extend(
            contests
                .iter()
                .map(|contest| contest_table(contest, &measured.rows)),
        );
    }
    if !measured.alone.is_empty() {
        parts.push(alone::paragraph(&measured.alone));
    }
    if !measured.programs.is_empty() {
        parts.push(programs::paragraph(&measured.programs));
    }
    if !measured.watching.is_empty() {
        parts.push(watching::paragraph(&measured.watching));
    }
    parts.push(MEDIANS.to_string());
    if let Some(load) = measured.load() {
        parts.push(format!(
            "The machine's load average was {:.1}, at most {:.1}; the benchmark itself accounts for 3 to 4.",
            load.p50, load.max
        ));
    }
    parts
}

fn contest_table(contest: &Contest, rows: &[Row]) -> String {
    let sides: String = contest
        .sides
        .iter()
        .map(|side| format!("|{}", side.name))
        .collect();
    let head = format!(
        "{}{sides}|{} / {}|goal|met",
        contest.name, contest.judged, contest.against
    );
    table(&head, told(contest, rows).iter().map(Told::line))
}

/// The results of all parts of the benchmark.
#[derive(Default)]
pub struct Measured {
    pub rows: Vec<Row>,
    pub alone: Vec<alone::Figure>,
    pub programs: Vec<programs::Cost>,
    pub watching: Vec<watching::Cost>,
}

impl Measured {
    pub fn is_empty(&self) -> bool {
        let parts = self.alone.is_empty() && self.programs.is_empty() && self.watching.is_empty();
        self.rows.is_empty() && parts
    }

    fn load(&self) -> Option<Summary> {
        let loads: Vec<f64> = self.rows.iter().map(|row| row.load).collect();
        summarize(&loads)
    }
}

/// Builds the report, with a plot of the ratios of each comparison.
pub fn of_all(contests: &[&Contest], measured: &Measured) -> Report {
    let rows = &measured.rows[..];
    let all: Vec<Value> = contests
        .iter()
        .flat_map(|contest| told(contest, rows))
        .map(|told| told.json())
        .collect();
    let all = json!({
        "load": measured.load().map(|load| json!({"median": load.p50, "max": load.max})),
        "contests": all,
        "alone": measured.alone.iter().map(alone::Figure::json).collect::<Vec<_>>(),
        "programs": programs::json(&measured.programs),
        "watching": watching::json(&measured.watching),
    });
    let mut report = Report::new("net", &all, paragraphs(contests, measured));
    for contest in contests {
        let name = contest.name.replace(',', "").replace(' ', "-").to_lowercase();
        report
            .files
            .push((format!("net-{name}.svg"), plot(contest, rows)));
    }
    report
}

fn plot(contest: &Contest, rows: &[Row]) -> String {
    let names: Vec<&str> = contest.sides.iter().map(|side| side.name).collect();
    let lines: Vec<Line> = told(contest, rows)
        .iter()
        .map(|told| Line {
            name: told.name(),
            ratios: names
                .iter()
                .map(|side| told.ratio(side, contest.against))
                .collect(),
        })
        .collect();
    let title = format!("{}, as ratios to {}", contest.name, contest.against);
    plot::svg(&title, &names, &lines)
}
