//! Defines the measurements and goals of `bench gateway`, and writes the results as tables and as JSON.

use serde_json::{Value, json};

use super::place::SIDES;
use super::work::{KEPT, MANY_ROUTES};
use crate::bench::goal::{Bound, MEDIANS, cell, describe, interval, spread, verdict};
use crate::bench::report::{Report, table};
use crate::bench::statistics::{Median, median};

pub const P50: &str = "half load, p50";
pub const P99: &str = "half load, p99";
pub const IDLE: &str = "memory, idle";
pub const CONNECTIONS: &str = "memory, many connections";
pub const ROUTES: &str = "memory, 5,000 routes";

/// Bounds on the ratio of the gateway's result to that of HAProxy, nginx, Caddy and Traefik.
type Goals = [Option<Bound>; 4];

const COST: Goals = [
    Some(Bound::AtLeast(0.9)),
    Some(Bound::AtLeast(1.0)),
    Some(Bound::AtLeast(1.0)),
    Some(Bound::AtLeast(1.0)),
];
const NONE: Goals = [None; 4];
/// The memory goal for the idle gateway, in MiB.
const SMALL: Bound = Bound::AtMost(30.0);
/// The goal for requests per CPU second with 5,000 routes, relative to ten routes.
const FLAT: Bound = Bound::AtLeast(0.95);

pub struct Figure {
    pub name: &'static str,
    unit: &'static str,
    goals: Goals,
}

const fn figure(name: &'static str, unit: &'static str, goals: Goals) -> Figure {
    Figure { name, unit, goals }
}

pub const ALL: &[Figure] = &[
    figure(KEPT, "1/CPU s", COST),
    figure(MANY_ROUTES, "1/CPU s", COST),
    figure("HTTP/1.1, new connections", "1/CPU s", COST),
    figure("TLS handshakes", "1/CPU s", COST),
    figure("TLS handshakes, resumed", "1/CPU s", COST),
    figure("HTTP/2", "1/CPU s", COST),
    figure("1 MB downloads", "1/CPU s", COST),
    figure("1 MB downloads, TLS", "1/CPU s", COST),
    figure(P50, "us", NONE),
    figure(P99, "us", [Some(Bound::AtMost(1.0)); 4]),
    figure(IDLE, "MiB", NONE),
    figure(CONNECTIONS, "MiB", NONE),
    figure(ROUTES, "MiB", NONE),
];

/// One measurement. The proxies take turns, so the n-th rows of all proxies come from the same round.
pub struct Row {
    figure: &'static str,
    side: &'static str,
    value: f64,
}

impl Row {
    pub fn new(figure: &'static str, side: &'static str, value: f64) -> Self {
        Self { figure, side, value }
    }
}

fn values(rows: &[Row], figure: &str, side: &str) -> Vec<f64> {
    let rows = rows.iter().filter(|row| (row.figure, row.side) == (figure, side));
    rows.map(|row| row.value).collect()
}

/// Returns the median of the per-round ratios. Each operand is a metric name and a proxy name.
fn ratio(rows: &[Row], of: [&str; 2], to: [&str; 2]) -> Option<Median> {
    let (of, to) = (values(rows, of[0], of[1]), values(rows, to[0], to[1]));
    let ratios: Vec<f64> = of.iter().zip(to).map(|(of, to)| of / to).collect();
    median(&ratios)
}

pub fn of_rows(rows: &[Row]) -> Report {
    let [gateway, peers @ ..] = SIDES;
    let measured = ALL
        .iter()
        .filter(|figure| !values(rows, figure.name, gateway).is_empty());
    let ratios = measured.clone().map(|figure| {
        let cells = peers.iter().zip(figure.goals).map(|(peer, goal)| {
            let ratio = ratio(rows, [figure.name, gateway], [figure.name, peer]);
            format!("|{} {}", spread(ratio), goal.map_or("", |_| verdict(goal, ratio)))
        });
        format!("{}{}", figure.name, cells.collect::<String>())
    });
    let medians = measured.map(|figure| {
        let cells = SIDES.map(|side| cell(median(&values(rows, figure.name, side))));
        format!("{}|{}|{}", figure.name, figure.unit, cells.join("|"))
    });
    let mut paragraphs = vec![
        table(&peers.map(|peer| format!("|{gateway} / {peer}")).concat(), ratios),
        format!(
            "Goals: {} (HAProxy) and {} (the others) for requests per CPU second, p99 {}.",
            COST[0].map_or_else(String::new, describe),
            COST[1].map_or_else(String::new, describe),
            describe(Bound::AtMost(1.0)),
        ),
        table(&format!("||{}", SIDES.join("|")), medians),
        MEDIANS.to_string(),
    ];
    paragraphs.extend(alone(rows));
    Report::new("gateway", &json(rows), paragraphs)
}

/// Checks the goals that involve no other proxy.
fn alone(rows: &[Row]) -> Vec<String> {
    let gateway = SIDES[0];
    let flat = ratio(rows, [MANY_ROUTES, gateway], [KEPT, gateway]);
    let flat = flat.map(|ratio| ("5,000 routes / 10 routes", spread(Some(ratio)), FLAT, ratio));
    let idle = median(&values(rows, IDLE, gateway));
    let idle = idle.map(|size| ("MiB when idle", cell(Some(size)), SMALL, size));
    let lines = flat.into_iter().chain(idle).map(|(name, value, goal, median)| {
        let met = verdict(Some(goal), Some(median));
        format!("{gateway}, {name}: {value}, goal {}: {met}", describe(goal))
    });
    lines.collect()
}

fn json(rows: &[Row]) -> Value {
    let figures = ALL.iter().map(|figure| {
        let sides = SIDES
            .iter()
            .zip([None].into_iter().chain(figure.goals))
            .map(|(side, goal)| {
                let ratio = ratio(rows, [figure.name, SIDES[0]], [figure.name, side]);
                let told = json!({
                    "values": values(rows, figure.name, side),
                    "gateway_to_it": ratio.map(interval),
                    "goal": goal.map(describe),
                    "met": verdict(goal, ratio),
                });
                ((*side).to_string(), told)
            });
        let sides = sides.collect::<serde_json::Map<_, _>>();
        json!({"figure": figure.name, "unit": figure.unit, "sides": sides})
    });
    figures.collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bench::gateway::work;

    #[test]
    fn every_work_has_its_figure() {
        for work in work::ALL {
            assert!(ALL.iter().any(|figure| figure.name == work.name), "{}", work.name);
        }
    }

    #[test]
    fn ratios_are_of_the_same_round() {
        let rows: Vec<Row> = [
            ("gateway", 100.0),
            ("HAProxy", 200.0),
            ("gateway", 30.0),
            ("HAProxy", 30.0),
        ]
        .map(|(side, value)| Row::new(KEPT, side, value))
        .into();
        let ratio = ratio(&rows, [KEPT, "gateway"], [KEPT, "HAProxy"]).unwrap();
        assert_eq!((ratio.low, ratio.value, ratio.high), (0.5, 0.75, 1.0));
        let table = of_rows(&rows).paragraphs.concat();
        assert!(
            table.contains("0.75 (0.50 to 1.00) open") && !table.contains("HTTP/2"),
            "{table}"
        );
    }
}
