//! Computes the load metrics for the dashboard, as rates between two measurements of each node
//! (`agent/monitoring/src/stats/`). The values are rounded to the displayed precision, so that only visible
//! changes are sent.

use std::collections::BTreeMap;

use skep_model::{NodeId, NodeUsageStats, TaskUsageStats};

use super::dashboard_events::{DiskUsage, NodeLoad, TaskLoad};
use super::dashboard_objects::{Objects, encode_objects, push_changes};

/// Measurements by node id.
type Measurements = BTreeMap<NodeId, NodeUsageStats>;

const NANOS_PER_SECOND: f64 = 1e9;
/// The number of significant bits that rounding keeps. `COARSE_BITS` gives a precision of about 1%, for
/// memory and rates. `FINE_BITS` gives about 0.1%, for disk usage.
const COARSE_BITS: u32 = 7;
const FINE_BITS: u32 = 10;

/// The load of nodes and tasks, by id.
#[derive(Debug, Default)]
pub struct Load {
    nodes: Objects,
    tasks: Objects,
    /// The gateways' counters, by `NODE_ID/SERVICE_NAME`. They are totals, so that a reader that misses events
    /// loses no requests.
    requests: Objects,
}

/// Computes the load of the nodes and tasks that are in both measurements. `previous` is the previous result.
pub fn load(before: &Measurements, current: &Measurements, previous: Option<&Load>) -> Load {
    let both = current.iter().filter_map(|(id, new)| {
        let old = before.get(id).filter(|old| new.at > old.at)?;
        Some((id, old, new, new.at.abs_diff(old.at) as f64 / NANOS_PER_SECOND))
    });
    let nodes = both
        .clone()
        .map(|(id, old, new, seconds)| (id.as_str(), node(old, new, seconds)));
    let tasks = both.flat_map(|(_, old, new, seconds)| {
        let tasks = new.tasks.iter();
        tasks.filter_map(move |(id, new)| Some((id, task(old.tasks.get(id)?, new, seconds))))
    });
    let requests = current.iter().flat_map(|(id, new)| {
        let services = new.requests.iter();
        services.map(move |(service, counts)| (format!("{id}/{service}"), counts))
    });
    Load {
        requests: encode_objects(previous.map(|previous| &previous.requests), requests),
        nodes: encode_objects(previous.map(|previous| &previous.nodes), nodes),
        tasks: encode_objects(previous.map(|previous| &previous.tasks), tasks),
    }
}

/// Encodes the changes from `old` to `new` as an event. Returns an event even if nothing changed, because
/// every event extends the dashboard's charts.
pub fn delta_event(old: &Load, new: &Load) -> String {
    let mut text = String::from("{");
    push_changes(&mut text, "nodes", &old.nodes, &new.nodes);
    push_changes(&mut text, "tasks", &old.tasks, &new.tasks);
    push_changes(&mut text, "requests", &old.requests, &new.requests);
    text.push('}');
    text
}

fn node(old: &NodeUsageStats, new: &NodeUsageStats, seconds: f64) -> NodeLoad {
    let old = &old.host;
    let host = &new.host;
    let disks = host.disks.iter().map(|(dir, disk)| {
        let usage = DiskUsage {
            used: round_to_bits(disk.size.saturating_sub(disk.available), FINE_BITS),
            total: disk.size,
        };
        (dir.clone(), usage)
    });
    NodeLoad {
        cpu: cpu_usage(old.cpu, host.cpu, seconds),
        cpus: host.cpus,
        memory: round_to_bits(host.memory.saturating_sub(host.memory_available), COARSE_BITS),
        memory_total: host.memory,
        received: rate(old.received, host.received, seconds),
        sent: rate(old.sent, host.sent, seconds),
        disks: disks.collect(),
    }
}

fn task(old: &TaskUsageStats, new: &TaskUsageStats, seconds: f64) -> TaskLoad {
    let used = old.cpu.zip(new.cpu);
    TaskLoad {
        cpu: used.map(|(old, new)| cpu_usage(old, new, seconds)),
        memory: new.memory.map(|memory| round_to_bits(memory, COARSE_BITS)),
        limit: new.memory_limit,
    }
}

/// The number of CPUs in use, to two significant digits: 0.07, 1.5, 12. `old` and `new` are CPU times in
/// nanoseconds.
fn cpu_usage(old: u64, new: u64, seconds: f64) -> f64 {
    let used = new.saturating_sub(old) as f64 / NANOS_PER_SECOND / seconds;
    let scale = match used {
        used if used < 1.0 => 100.0,
        used if used < 10.0 => 10.0,
        _ => 1.0,
    };
    (used * scale).round() / scale
}

/// The increase of a counter per second.
fn rate(old: u64, new: u64, seconds: f64) -> u64 {
    round_to_bits(
        (new.saturating_sub(old) as f64 / seconds).round() as u64,
        COARSE_BITS,
    )
}

/// Rounds `count` to `digits` significant bits.
pub fn round_to_bits(count: u64, digits: u32) -> u64 {
    let rest = (u64::BITS - count.leading_zeros()).saturating_sub(digits);
    let half = (1_u64 << rest) >> 1;
    (count.saturating_add(half) >> rest) << rest
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn to_json(load: &Load) -> Value {
        serde_json::from_str(&delta_event(&Load::default(), load)).unwrap()
    }

    fn measure(at: i64, cpu: u64, received: u64) -> Measurements {
        let mut measure = NodeUsageStats {
            at: at * 1_000_000_000,
            ..NodeUsageStats::default()
        };
        measure.host.cpu = cpu;
        measure.host.received = received;
        let task = TaskUsageStats {
            cpu: Some(cpu / 2),
            ..TaskUsageStats::default()
        };
        measure.tasks.insert("t1".to_string(), task);
        BTreeMap::from([("n1".into(), measure)])
    }

    #[test]
    fn rates_are_per_second() {
        let shown = to_json(&load(
            &measure(10, 0, 1000),
            &measure(12, 3_000_000_000, 5000),
            None,
        ));
        assert_eq!(shown["nodes"]["n1"]["cpu"], 1.5);
        assert_eq!(shown["nodes"]["n1"]["received"], 2000);
        assert_eq!(shown["tasks"]["t1"]["cpu"], 0.75);
    }

    #[test]
    fn counters_reset_after_host_restart() {
        let shown = to_json(&load(&measure(10, 9_000_000_000, 7000), &measure(12, 0, 0), None));
        assert_eq!(shown["nodes"]["n1"]["cpu"], 0.0);
        assert_eq!(
            to_json(&load(&measure(10, 0, 0), &measure(10, 0, 0), None)),
            json!({})
        );
    }

    #[test]
    fn invisible_changes_are_not_sent() {
        let first = load(&measure(10, 0, 0), &measure(12, 3_000_000_000, 100_000), None);
        let next = load(
            &measure(10, 0, 0),
            &measure(12, 3_004_000_000, 100_100),
            Some(&first),
        );
        assert_eq!(delta_event(&first, &next), "{}");
        for (count, rounded) in [
            (0, 0),
            (127, 127),
            (1001, 1000),
            (1005, 1008),
            (u64::MAX, 127 << 57),
        ] {
            assert_eq!(round_to_bits(count, COARSE_BITS), rounded, "{count}");
        }
    }
}
