//! Sums the network flows of all nodes by service, for the traffic view of the web UI. `flows.rs` collects
//! the flows.

use std::collections::BTreeMap;

use skep_model::Flow;

use super::dashboard_events::TrafficEdge;
use super::dashboard_load::round_to_bits;
use super::dashboard_objects::{Objects, encode_objects, push_changes};

/// The max number of service pairs whose traffic is tracked. Further pairs are ignored.
const MAX_EDGES: usize = 2000;
/// A pair of services is removed after this many ticks (seconds) without a packet. The delay keeps pairs with
/// occasional traffic from flickering in the UI.
const MAX_IDLE_TICKS: u32 = 3;
/// The number of significant bits that rounding keeps in the reported values. Adjacent rounded values differ
/// by about a tenth.
const SIGNIFICANT_BITS: u32 = 3;
/// The drop reasons that occur in every healthy swarm, and lose no traffic.
const HARMLESS_DROPS: [&str; 3] = ["floating_ip_arp", "membership_report", "no_receiver"];

/// The traffic between pairs of services in the last few seconds.
#[derive(Default)]
pub struct Traffic(BTreeMap<(String, String), Edge>);

#[derive(Default)]
struct Edge {
    /// Bytes since the last tick.
    bytes: u64,
    /// Packets dropped since the last tick, by reason.
    dropped: BTreeMap<String, u64>,
    mean_bytes: u64,
    mean_dropped: u64,
    /// The reason for the most recent drops.
    reason: String,
    /// Ticks without a packet.
    idle_ticks: u32,
}

impl Traffic {
    /// Adds the flows in lines from `GET /skep/flows`.
    pub fn add(&mut self, lines: &[u8]) {
        let lines = lines.split(|byte| *byte == b'\n').filter(|line| !line.is_empty());
        for flow in lines.filter_map(|line| serde_json::from_slice(line).ok()) {
            self.count(flow);
        }
    }

    fn count(&mut self, flow: Flow) {
        if !should_count(&flow) || HARMLESS_DROPS.contains(&flow.dropped.as_str()) {
            return;
        }
        let ends = (flow.from.service, flow.to.service);
        if self.0.len() >= MAX_EDGES && !self.0.contains_key(&ends) {
            return;
        }
        let edge = self.0.entry(ends).or_default();
        edge.idle_ticks = 0;
        // Saturate, because these numbers come from other nodes and may be arbitrarily large.
        edge.bytes = edge.bytes.saturating_add(flow.bytes);
        if !flow.dropped.is_empty() {
            let reason = if flow.rule.is_empty() {
                flow.dropped
            } else {
                flow.rule
            };
            let packets = edge.dropped.entry(reason).or_default();
            *packets = packets.saturating_add(flow.packets);
        }
    }

    /// Updates the averages, and returns the traffic of each service pair. Call once a second. `previous` is
    /// the previous result.
    pub fn tick(&mut self, previous: &Objects) -> Objects {
        self.0.retain(|_, edge| edge.idle_ticks < MAX_IDLE_TICKS);
        let edges = self.0.iter_mut().map(|((from, to), edge)| {
            edge.update_averages();
            let value = TrafficEdge {
                from: from.clone(),
                to: to.clone(),
                bytes: round_to_bits(edge.mean_bytes, SIGNIFICANT_BITS),
                dropped: round_to_bits(edge.mean_dropped, SIGNIFICANT_BITS),
                reason: edge.reason.clone(),
            };
            (format!("{from}>{to}"), value)
        });
        encode_objects(Some(previous), edges)
    }
}

impl Edge {
    fn update_averages(&mut self) {
        let dropped = std::mem::take(&mut self.dropped);
        self.mean_bytes = moving_average(self.mean_bytes, std::mem::take(&mut self.bytes));
        self.mean_dropped = moving_average(
            self.mean_dropped,
            dropped.values().copied().fold(0, u64::saturating_add),
        );
        let worst = dropped.into_iter().max_by_key(|(_, packets)| *packets);
        match worst {
            Some((reason, _)) => self.reason = reason,
            None if self.mean_dropped == 0 => self.reason.clear(),
            None => {}
        }
        self.idle_ticks += 1;
    }
}

/// An exponential moving average that converges within a few seconds. The first sample is taken as is.
fn moving_average(old: u64, new: u64) -> u64 {
    match old {
        0 => new,
        _ => old.saturating_mul(3).saturating_add(new) / 4,
    }
}

/// Encodes the changes from `old` to `new`. Returns `None` if there are none.
pub fn delta_event(old: &Objects, new: &Objects) -> Option<String> {
    let mut text = String::from("{");
    push_changes(&mut text, "edges", old, new);
    let has_changed = text.len() > 1;
    text.push('}');
    has_changed.then_some(text)
}

/// Whether to count this report of a flow. Both nodes report a packet that travels between them, so only the
/// source node's report counts. For a packet from outside the swarm, the destination node's report counts.
fn should_count(flow: &Flow) -> bool {
    let mut ends = [&flow.from.node, &flow.to.node].into_iter();
    let counting_node = ends.find(|node| !node.is_empty());
    !flow.dropped.is_empty() || counting_node.is_none_or(|counting_node| *counting_node == flow.node)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn packets_count_once() {
        let line = |node: &str, from: &str, dropped: &str| {
            let from = json!({"service": from, "node": if from.is_empty() { "" } else { "n1" }});
            let to = json!({"service": "db", "node": "n2"});
            json!({"node": node, "from": from, "to": to, "packets": 2, "bytes": 100, "dropped": dropped})
                .to_string()
        };
        let mut traffic = Traffic::default();
        let lines = [
            line("n1", "web", ""),
            line("n2", "web", ""),
            line("n1", "", ""),
            line("n2", "", ""),
            line("n2", "web", "Invalid"),
            "no JSON".to_string(),
        ];
        let none = Objects::new();
        traffic.add(lines.join("\n").as_bytes());
        let reported = traffic.tick(&none);
        let event: serde_json::Value = serde_json::from_str(&delta_event(&none, &reported).unwrap()).unwrap();
        assert_eq!(
            event["edges"],
            json!({
                ">db": {"from": "", "to": "db", "bytes": 96, "dropped": 0, "reason": ""},
                "web>db": {"from": "web", "to": "db", "bytes": 192, "dropped": 2, "reason": "Invalid"},
            })
        );
    }

    #[test]
    fn harmless_drops_are_not_traffic() {
        for (reason, edges) in [("floating_ip_arp", 0), ("membership_report", 0), ("no_route", 1)] {
            let flow = json!({"node": "n1", "packets": 1, "bytes": 42, "dropped": reason});
            let mut traffic = Traffic::default();
            traffic.add(flow.to_string().as_bytes());
            assert_eq!(traffic.tick(&Objects::new()).len(), edges, "{reason}");
        }
    }

    #[test]
    fn steady_traffic_is_sent_once() {
        let flow = json!({"node": "n1", "from": {"service": "web", "node": "n1"}, "to": {"service": "db", "node": "n2"}, "packets": 9, "bytes": 5000, "dropped": ""});
        let flow = flow.to_string();
        let mut traffic = Traffic::default();
        traffic.add(flow.as_bytes());
        let first = traffic.tick(&Objects::new());
        traffic.add(flow.as_bytes());
        let second = traffic.tick(&first);
        assert_eq!(delta_event(&first, &second), None);
        let ended = (0..MAX_IDLE_TICKS).fold(second, |reported, _| traffic.tick(&reported));
        assert_eq!(ended.len(), 0);
    }

    #[test]
    fn the_largest_counts_do_not_overflow() {
        let flow = |dropped| json!({"node": "n1", "from": {"service": "web", "node": "n1"}, "to": {"service": "db", "node": "n2"}, "packets": u64::MAX, "bytes": u64::MAX, "dropped": dropped});
        let lines = ["Invalid", "Invalid", "Other"].map(|dropped| flow(dropped).to_string());
        let mut traffic = Traffic::default();
        for _ in 0..2 {
            traffic.add(lines.join("\n").as_bytes());
            assert_eq!(traffic.tick(&Objects::new()).len(), 1);
        }
    }
}
