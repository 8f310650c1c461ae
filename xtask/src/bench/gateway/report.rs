//! Defines the measurements and goals of `bench gateway`, and writes the results as tables, JSON and charts.

use serde_json::{Value, json};

use super::testbed::PROXIES;
use super::workload::{self, KEEP_ALIVE, MANY_ROUTES};
use crate::bench::chart::{self, Bar};
use crate::bench::goal::{Bound, MEDIANS, describe, format_median, format_ratio, interval_json, verdict};
use crate::bench::report::{Report, table};
use crate::bench::statistics::{Median, median};

pub const P50: &str = "half load, p50";
pub const P99: &str = "half load, p99";
pub const MEMORY_IDLE: &str = "memory, idle";
pub const MEMORY_CONNECTIONS: &str = "memory, many connections";
pub const MEMORY_ROUTES: &str = "memory, 5,000 routes";

/// Bounds on the ratio of the gateway's result to that of each other proxy in [`PROXIES`].
type Goals = [Option<Bound>; PROXIES.len() - 1];

const EFFICIENCY_GOALS: Goals = [
    Some(Bound::AtLeast(0.9)),
    // Even a minimal proxy on pingora needs twice the CPU time of HAProxy.
    None,
    Some(Bound::AtLeast(1.0)),
    Some(Bound::AtLeast(1.0)),
    Some(Bound::AtLeast(1.0)),
];
const NO_GOALS: Goals = [None; _];
/// The memory goal for the idle gateway, in MiB.
const IDLE_MEMORY_GOAL: Bound = Bound::AtMost(30.0);
/// The goal for requests per CPU second with 5,000 routes, relative to ten routes.
const ROUTE_SCALING_GOAL: Bound = Bound::AtLeast(0.95);

pub struct Metric {
    pub name: &'static str,
    unit: &'static str,
    goals: Goals,
}

const fn metric(name: &'static str, unit: &'static str, goals: Goals) -> Metric {
    Metric { name, unit, goals }
}

pub const ALL: &[Metric] = &[
    metric(KEEP_ALIVE, "1/CPU s", EFFICIENCY_GOALS),
    metric(MANY_ROUTES, "1/CPU s", EFFICIENCY_GOALS),
    metric("HTTP/1.1, new connections", "1/CPU s", EFFICIENCY_GOALS),
    metric("TLS handshakes", "1/CPU s", EFFICIENCY_GOALS),
    metric("TLS handshakes, resumed", "1/CPU s", EFFICIENCY_GOALS),
    metric("HTTP/2", "1/CPU s", EFFICIENCY_GOALS),
    metric("1 MB downloads", "1/CPU s", EFFICIENCY_GOALS),
    metric("1 MB downloads, TLS", "1/CPU s", EFFICIENCY_GOALS),
    metric(P50, "us", NO_GOALS),
    metric(P99, "us", [Some(Bound::AtMost(1.0)); _]),
    metric(MEMORY_IDLE, "MiB", NO_GOALS),
    metric(MEMORY_CONNECTIONS, "MiB", NO_GOALS),
    metric(MEMORY_ROUTES, "MiB", NO_GOALS),
];

/// One measurement. The proxies take turns, so the n-th rows of all proxies come from the same round.
pub struct Row {
    metric: &'static str,
    proxy: &'static str,
    value: f64,
}

impl Row {
    pub fn new(metric: &'static str, proxy: &'static str, value: f64) -> Self {
        Self { metric, proxy, value }
    }
}

fn values(rows: &[Row], metric: &str, side: &str) -> Vec<f64> {
    let rows = rows
        .iter()
        .filter(|row| (row.metric, row.proxy) == (metric, side));
    rows.map(|row| row.value).collect()
}

/// Returns the median of the per-round ratios. Each operand is a metric name and a proxy name.
fn ratio(rows: &[Row], numerator: [&str; 2], denominator: [&str; 2]) -> Option<Median> {
    let numerator = values(rows, numerator[0], numerator[1]);
    let denominator = values(rows, denominator[0], denominator[1]);
    let ratios: Vec<f64> = numerator
        .iter()
        .zip(denominator)
        .map(|(numerator, denominator)| numerator / denominator)
        .collect();
    median(&ratios)
}

pub fn build(rows: &[Row]) -> Report {
    let [gateway, peers @ ..] = PROXIES;
    let measured = ALL
        .iter()
        .filter(|metric| !values(rows, metric.name, gateway).is_empty());
    let ratios = measured.clone().map(|metric| {
        let cells = peers.iter().zip(metric.goals).map(|(peer, goal)| {
            let ratio = ratio(rows, [metric.name, gateway], [metric.name, peer]);
            format!(
                "|{} {}",
                format_ratio(ratio),
                goal.map_or("", |_| verdict(goal, ratio))
            )
        });
        format!("{}{}", metric.name, cells.collect::<String>())
    });
    let medians = measured.map(|metric| {
        let cells = PROXIES.map(|side| format_median(median(&values(rows, metric.name, side))));
        format!("{}|{}|{}", metric.name, metric.unit, cells.join("|"))
    });
    let mut paragraphs = vec![
        table(&peers.map(|peer| format!("|{gateway} / {peer}")).concat(), ratios),
        format!(
            "Goals: {} (pingora) and {} (nginx, Caddy, Traefik) for requests per CPU second, p99 {}.",
            EFFICIENCY_GOALS[0].map_or_else(String::new, describe),
            EFFICIENCY_GOALS[2].map_or_else(String::new, describe),
            describe(Bound::AtMost(1.0)),
        ),
        table(&format!("||{}", PROXIES.join("|")), medians),
        MEDIANS.to_string(),
    ];
    paragraphs.extend(gateway_only_goals(rows));
    let mut report = Report::new("gateway", &json(rows), paragraphs);
    let name = |peer: &str| format!("gateway-{}.svg", peer.to_lowercase());
    report
        .files
        .extend(peers.map(|peer| (name(peer), chart(rows, peer))));
    report
}

/// Draws the gateway's requests per CPU second, relative to those of `peer`.
fn chart(rows: &[Row], peer: &str) -> String {
    let bars = workload::ALL.iter().filter_map(|workload| {
        Some(Bar {
            label: workload.name.to_string(),
            ratio: ratio(rows, [workload.name, PROXIES[0]], [workload.name, peer])?,
        })
    });
    chart::svg(
        "Skep's gateway, requests per CPU second",
        peer,
        &Vec::from_iter(bars),
    )
}

/// Checks the goals that involve no other proxy.
fn gateway_only_goals(rows: &[Row]) -> Vec<String> {
    let gateway = PROXIES[0];
    let flat = ratio(rows, [MANY_ROUTES, gateway], [KEEP_ALIVE, gateway]);
    let flat = flat.map(|ratio| {
        (
            "5,000 routes / 10 routes",
            format_ratio(Some(ratio)),
            ROUTE_SCALING_GOAL,
            ratio,
        )
    });
    let idle = median(&values(rows, MEMORY_IDLE, gateway));
    let idle = idle.map(|size| ("MiB when idle", format_median(Some(size)), IDLE_MEMORY_GOAL, size));
    let lines = flat.into_iter().chain(idle).map(|(name, value, goal, median)| {
        let met = verdict(Some(goal), Some(median));
        format!("{gateway}, {name}: {value}, goal {}: {met}", describe(goal))
    });
    lines.collect()
}

fn json(rows: &[Row]) -> Value {
    let metrics = ALL.iter().map(|metric| {
        let sides = PROXIES
            .iter()
            .zip([None].into_iter().chain(metric.goals))
            .map(|(side, goal)| {
                let ratio = ratio(rows, [metric.name, PROXIES[0]], [metric.name, side]);
                let entry = json!({
                    "values": values(rows, metric.name, side),
                    "gateway_to_it": ratio.map(interval_json),
                    "goal": goal.map(describe),
                    "met": verdict(goal, ratio),
                });
                ((*side).to_string(), entry)
            });
        let sides = sides.collect::<serde_json::Map<_, _>>();
        json!({"figure": metric.name, "unit": metric.unit, "sides": sides})
    });
    metrics.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_workload_has_a_metric() {
        for work in workload::ALL {
            assert!(ALL.iter().any(|metric| metric.name == work.name), "{}", work.name);
        }
    }

    #[test]
    fn ratios_compare_values_of_same_round() {
        let rows: Vec<Row> = [
            ("gateway", 100.0),
            ("pingora", 200.0),
            ("gateway", 30.0),
            ("pingora", 30.0),
        ]
        .map(|(side, value)| Row::new(KEEP_ALIVE, side, value))
        .into();
        let ratio = ratio(&rows, [KEEP_ALIVE, "gateway"], [KEEP_ALIVE, "pingora"]).unwrap();
        assert_eq!((ratio.low, ratio.value, ratio.high), (0.5, 0.75, 1.0));
        let table = build(&rows).paragraphs.concat();
        assert!(
            table.contains("0.75 (0.50 to 1.00) open") && !table.contains("HTTP/2"),
            "{table}"
        );
    }
}
