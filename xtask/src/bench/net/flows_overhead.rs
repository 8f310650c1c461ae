//! Shows how much longer the eBPF programs need for each packet while somebody reads `skep flows`. The time
//! depends on the machine, so it has no goal. The comparisons "watched" have the goals for throughput.
//! `ebpf/programs/tests/ebpf/benchmarks.rs` takes the measurement.

use anyhow::Result;
use serde::Deserialize;
use serde_json::{Value, json};

use super::packet_cost::measure;
use crate::bench::goal::interval_json;
use crate::bench::report::table;
use crate::bench::statistics::{Median, median};

/// The name that `--only` matches.
pub const NAME: &str = "watched, programs";

/// A pair of consecutive measurements, without and with a reader.
#[derive(Clone, Debug, Deserialize)]
pub struct Cost {
    packets: String,
    unwatched: f64,
    watched: f64,
}

pub fn run(smoke: bool) -> Result<Vec<Cost>> {
    measure("benchmarks::flow_monitor_cost", smoke)
}

/// Returns each packet kind in order of appearance, with its time without a reader and the time that a reader
/// adds.
fn rows(costs: &[Cost]) -> Vec<(&str, Option<Median>, Option<Median>)> {
    let mut names: Vec<&str> = costs.iter().map(|cost| cost.packets.as_str()).collect();
    names.dedup();
    let row = |name| {
        let matching = costs.iter().filter(|cost| cost.packets == name);
        let before: Vec<f64> = matching.clone().map(|cost| cost.unwatched).collect();
        let added: Vec<f64> = matching.map(|cost| cost.watched - cost.unwatched).collect();
        (name, median(&before), median(&added))
    };
    names.into_iter().map(row).collect()
}

pub fn format_table(costs: &[Cost]) -> String {
    let value = |median: Option<Median>| median.map_or(f64::NAN, |median| median.value);
    let lines = rows(costs).into_iter().map(|(name, before, added)| {
        let (low, high) = added.map_or((f64::NAN, f64::NAN), |added| (added.low, added.high));
        let before = value(before);
        let more = value(added);
        format!("{name}|{before:.0}|{more:.0} ({low:.0} to {high:.0})")
    });
    table("ns per packet while somebody watches|unwatched|more", lines)
}

pub fn json(costs: &[Cost]) -> Vec<Value> {
    let all = rows(costs).into_iter().map(|(name, before, added)| {
        json!({
            "packets": name,
            "unit": "ns",
            "unwatched": before.map(interval_json),
            "more": added.map(interval_json),
        })
    });
    all.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overhead_is_computed_pairwise() {
        let cost = |unwatched, watched| Cost {
            packets: "call".to_string(),
            unwatched,
            watched,
        };
        let costs = [cost(100.0, 110.0), cost(300.0, 310.0), cost(200.0, 230.0)];
        let (name, before, added) = rows(&costs).remove(0);
        assert_eq!(
            (name, before.unwrap().value, added.unwrap().value),
            ("call", 200.0, 10.0)
        );
        assert!(format_table(&costs).contains("10 (10 to 30)"));
    }
}
