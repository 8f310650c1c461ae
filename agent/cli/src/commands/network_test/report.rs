//! Formats the results of `skep test network`. Each node gets a row, and failures are listed with their
//! likely causes.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use skep_network::peers::core::peer_addresses::is_public;

use super::peer::{ENCRYPTED, PLAIN, PeerReport, SourceAddress};
use crate::commands::tables;

/// All results of the test. Nodes are identified by host name.
#[derive(Debug, Default)]
pub struct Results {
    pub nodes: Vec<String>,
    pub reports: Vec<PeerReport>,
    /// Maps each test container's address to its node.
    pub addresses: BTreeMap<String, String>,
    /// Why the container of a node has not started.
    pub unstarted: BTreeMap<String, String>,
    pub entries: Vec<PortResult>,
    /// Whether the user has named a server outside of the swarm.
    pub has_egress_target: bool,
    /// The formatted results of the tests of direct paths.
    pub paths: Option<String>,
    /// The problems that each node has reported to the managers.
    pub problems: BTreeMap<String, String>,
    /// Why `problems` could not be read.
    pub diagnosis_error: Option<String>,
}

/// The results of the connections to one node's published port.
#[derive(Debug)]
pub struct PortResult {
    pub node: String,
    pub address: String,
    /// The error of each connection. The error is empty on success.
    pub errors: Vec<String>,
    pub client: ClientAddress,
}

/// Whether a task saw its client's address. The variants are ordered from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ClientAddress {
    Preserved,
    Untested,
    Replaced(IpAddr),
}

impl ClientAddress {
    /// Classifies a connection from this node to a published port. `entry` is the advertised address of the
    /// node that was dialed.
    pub fn classify(source: SourceAddress, local_ip: IpAddr, entry: IpAddr) -> Self {
        let is_masqueraded = !is_public(source.sent) && is_public(source.seen) && source.seen != entry;
        if entry == local_ip {
            // A connection from this node to itself does not pass through the uplink, so it proves nothing.
            Self::Untested
        } else if source.seen == source.sent || source.seen == local_ip {
            Self::Preserved
        } else if is_masqueraded {
            Self::Untested
        } else {
            Self::Replaced(source.seen)
        }
    }
}

/// Describes the kind of network that a test service uses.
fn network_kind(service: &str) -> &'static str {
    if service == PLAIN {
        "an overlay network"
    } else {
        "an encrypted network"
    }
}

impl Results {
    fn report(&self, node: &str, service: &str) -> Option<&PeerReport> {
        self.reports
            .iter()
            .find(|report| report.node == node && report.service == service)
    }

    /// Returns the nodes whose containers responded to the container that wrote `report`.
    fn reached(&self, report: &PeerReport) -> BTreeSet<&str> {
        let responded = report.tasks.iter().filter(|(_, error)| error.is_empty());
        responded
            .filter_map(|(address, _)| self.addresses.get(address).map(String::as_str))
            .collect()
    }

    pub fn failures(&self) -> Vec<String> {
        let mut failures = Vec::new();
        for node in &self.nodes {
            for service in [PLAIN, ENCRYPTED] {
                match self.report(node, service) {
                    Some(report) => self.collect_failures(report, &mut failures),
                    None => {
                        let reason = self.unstarted.get(node).map_or(
                            "it has not reported in time. The node may be overloaded",
                            String::as_str,
                        );
                        failures.push(format!(
                            "{node}: no container on {}: {reason}",
                            network_kind(service)
                        ));
                    }
                }
            }
        }
        for entry in &self.entries {
            if let ClientAddress::Replaced(seen) = entry.client {
                failures.push(format!(
                    "{}: tasks see this host as {seen} when it connects to the published port {}",
                    entry.node, entry.address
                ));
            }
            let failed: Vec<&String> = entry.errors.iter().filter(|error| !error.is_empty()).collect();
            if let Some(error) = failed.first() {
                failures.push(format!(
                    "{}: {} of {} connections from this host to the published port {} failed: {error}",
                    entry.node,
                    failed.len(),
                    entry.errors.len(),
                    entry.address
                ));
            }
        }
        failures
    }

    fn collect_failures(&self, report: &PeerReport, failures: &mut Vec<String>) {
        let node = &report.node;
        let network = network_kind(&report.service);
        let reached = self.reached(report);
        let named: BTreeMap<&str, &str> = report
            .tasks
            .iter()
            .filter_map(|(address, error)| Some((self.addresses.get(address)?.as_str(), error.as_str())))
            .collect();
        for other in self
            .nodes
            .iter()
            .filter(|other| !reached.contains(other.as_str()))
        {
            // A node without a container is reported separately.
            if self.report(other, &report.service).is_some() {
                let error = named
                    .get(other.as_str())
                    .copied()
                    .unwrap_or("DNS does not know its container");
                failures.push(format!("{node} does not reach {other} on {network}: {error}"));
            }
        }
        let receivers = report.loses_large_packets.iter();
        let receivers = receivers.filter_map(|address| Some(self.addresses.get(address)?.as_str()));
        let receivers = Vec::from_iter(BTreeSet::from_iter(receivers));
        if !receivers.is_empty() {
            failures.push(format!(
                "{node} reaches {} only very slowly on {network}: packets that its network card should split into segments are lost",
                receivers.join(", ")
            ));
        }
        for (target, error) in report.egress.iter().filter(|(_, error)| !error.is_empty()) {
            failures.push(format!(
                "{node}: its containers do not reach {target} outside of the node: {error}"
            ));
        }
        let failed: Vec<&String> = report.vip.iter().filter(|error| !error.is_empty()).collect();
        if let Some(error) = failed.first() {
            let count = failed.len();
            let all = report.vip.len();
            failures.push(format!(
                "{node}: {count} of {all} connections from its container to a virtual IP on {network} failed: {error}"
            ));
        }
    }

    /// Returns the nodes whose network cards probably damage VXLAN packets. A broken checksum offload loses TCP,
    /// but not the hosts' own test packets. Either end may be at fault, so those in the most failures are named.
    fn offload_suspects(&self) -> BTreeSet<&str> {
        let mut failures = BTreeMap::<&str, usize>::new();
        let mut suspects = BTreeSet::new();
        let mut slow_receivers = BTreeSet::new();
        for report in self.reports.iter().filter(|report| report.service == PLAIN) {
            suspects.extend((!report.loses_large_packets.is_empty()).then_some(report.node.as_str()));
            let slow = report.loses_large_packets.iter();
            slow_receivers.extend(slow.filter_map(|address| self.addresses.get(address).map(String::as_str)));
            let failed = report.tasks.iter().filter(|(_, error)| !error.is_empty());
            let others = failed.filter_map(|(address, _)| self.addresses.get(address));
            for other in others.filter(|other| **other != report.node && self.report(other, PLAIN).is_some())
            {
                *failures.entry(&report.node).or_default() += 1;
                *failures.entry(other).or_default() += 1;
            }
        }
        if slow_receivers.len() == 1 {
            suspects.extend(slow_receivers);
        }
        let max = failures.values().max().copied();
        let worst = failures.into_iter().filter(|(_, count)| Some(*count) == max);
        suspects.extend(worst.map(|(node, _)| node));
        suspects
    }

    fn client_address(&self, node: &str) -> ClientAddress {
        let entry = self.entries.iter().find(|entry| entry.node == node);
        entry.map_or(ClientAddress::Untested, |entry| entry.client)
    }

    fn untested(&self) -> String {
        let mut lines = vec!["not tested:".to_string()];
        if !self.has_egress_target {
            lines.push("  egress beyond the other nodes: name a server with --egress HOST:PORT".to_string());
        }
        let nodes = self.nodes.iter().map(String::as_str);
        let nodes: Vec<&str> = nodes
            .filter(|node| self.client_address(node) == ClientAddress::Untested)
            .collect();
        if !nodes.is_empty() {
            lines.push(format!(
                "  the client's address on {}: this needs a client on another host, with a known address",
                nodes.join(", ")
            ));
        }
        lines.push("  ports in host mode, and clients on other interfaces than the swarm's".to_string());
        lines.join("\n")
    }

    fn row(&self, node: &str) -> [String; 8] {
        let ratio = |good: usize, all: usize| format!("{good}/{all}");
        let good = |errors: &[String]| errors.iter().filter(|error| error.is_empty()).count();
        let reaches = |service: &str| {
            let found = self.report(node, service);
            ratio(
                found.map_or(0, |found| self.reached(found).len()),
                self.nodes.len(),
            )
        };
        let vip = |service: &str| {
            self.report(node, service).map_or_else(
                || "-".to_string(),
                |found| ratio(good(&found.vip), found.vip.len()),
            )
        };
        let entry = self.entries.iter().find(|entry| entry.node == node);
        let entry = entry.map_or_else(
            || "-".to_string(),
            |entry| ratio(good(&entry.errors), entry.errors.len()),
        );
        let client = match self.client_address(node) {
            ClientAddress::Preserved => "kept",
            ClientAddress::Untested => "-",
            ClientAddress::Replaced(_) => "lost",
        };
        let egress = match self.report(node, ENCRYPTED).map(|found| &found.egress) {
            Some(egress) if !egress.is_empty() => ratio(
                egress.values().filter(|error| error.is_empty()).count(),
                egress.len(),
            ),
            _ => "-".to_string(),
        };
        [
            node.to_string(),
            reaches(PLAIN),
            reaches(ENCRYPTED),
            vip(PLAIN),
            vip(ENCRYPTED),
            entry,
            client.to_string(),
            egress,
        ]
    }
}

/// Formats the hosts' own diagnoses, and what to do next.
fn format_diagnoses(problems: &BTreeMap<String, String>) -> String {
    if problems.is_empty() {
        return "the hosts' own tests of the network find nothing wrong: run sudo skep doctor on each host that is named above"
            .to_string();
    }
    let reasons: Vec<String> = problems
        .iter()
        .map(|(node, note)| format!("  {node}: {note}"))
        .collect();
    let nodes: Vec<&str> = problems.keys().map(String::as_str).collect();
    format!(
        "what the hosts themselves find wrong:\n{}\nnext: run sudo skep doctor on {}",
        reasons.join("\n"),
        nodes.join(", ")
    )
}

pub fn format_results(results: &Results) -> String {
    let mut table = tables::table(&[
        "NODE",
        "REACHES",
        "ENCRYPTED",
        "VIRTUAL IP",
        "ENCRYPTED",
        "PUBLISHED PORT",
        "CLIENT ADDRESS",
        "EGRESS",
    ]);
    for node in &results.nodes {
        table.add_row(results.row(node));
    }
    let table = Vec::from_iter(table.to_string().lines().map(str::trim_end)).join("\n");
    let mut parts = vec![table, results.untested()];
    parts.extend(results.paths.clone());
    let failures = results.failures();
    if failures.is_empty() {
        parts.push("all tests passed".to_string());
        return parts.join("\n\n");
    }
    parts.push(failures.join("\n"));
    parts.push(match &results.diagnosis_error {
        Some(error) => format!("the hosts' own diagnoses are missing: {error}"),
        None => format_diagnoses(&results.problems),
    });
    let suspects = Vec::from_iter(results.offload_suspects());
    if !suspects.is_empty() {
        let condition = match results.problems.is_empty() && results.diagnosis_error.is_none() {
            true => "",
            false => "if no other problem explains this, ",
        };
        parts.push(format!(
            "{condition}the network card of {} may damage VXLAN packets, as some virtual cards do. Try this there, with the interface that has the node's address. It lasts until the next boot:\n  sudo ethtool -K INTERFACE tx off",
            suspects.join(", ")
        ));
    }
    parts.join("\n\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn results(broken: &[(&str, &str)]) -> Results {
        let nodes = ["a", "b", "c"];
        let found = [PLAIN, ENCRYPTED].into_iter().flat_map(|service| {
            nodes.iter().map(move |node| PeerReport {
                service: service.to_string(),
                node: node.to_string(),
                tasks: nodes
                    .iter()
                    .map(|other| {
                        let fails = service == PLAIN && broken.contains(&(*node, *other));
                        (
                            format!("{service}.{other}"),
                            if fails { "no response" } else { "" }.to_string(),
                        )
                    })
                    .collect(),
                vip: vec![String::new(); 3],
                ..PeerReport::default()
            })
        });
        Results {
            nodes: nodes.map(String::from).to_vec(),
            reports: found.collect(),
            addresses: [PLAIN, ENCRYPTED]
                .iter()
                .flat_map(|service| nodes.map(|node| (format!("{service}.{node}"), node.to_string())))
                .collect(),
            ..Results::default()
        }
    }

    #[test]
    fn healthy_network_prints_one_line_per_node() {
        let text = format_results(&results(&[]));
        assert!(
            text.ends_with("all tests passed") && text.lines().position(str::is_empty) == Some(4),
            "{text}"
        );
    }

    #[test]
    fn failures_are_shown_without_diagnoses() {
        let mut results = results(&[("a", "b")]);
        results.diagnosis_error = Some("interrupted".to_string());
        let text = format_results(&results);
        assert!(text.contains(&results.failures()[0]), "{text}");
        assert!(text.contains("diagnoses are missing: interrupted"), "{text}");
    }

    #[test]
    fn lost_client_addresses_and_broken_egress_are_failures() {
        let [own, entry] = [1, 2].map(|last| IpAddr::from([10, 0, 0, last]));
        let mut results = results(&[]);
        for (node, seen) in [("a", own), ("b", entry), ("c", [203, 0, 113, 1].into())] {
            results.entries.push(PortResult {
                node: node.to_string(),
                address: "10.0.0.2:80".to_string(),
                errors: Vec::new(),
                client: ClientAddress::classify(SourceAddress { sent: own, seen }, own, entry),
            });
        }
        results.reports[3]
            .egress
            .insert("example.com:443".into(), "no response".into());
        assert_eq!(
            results.failures(),
            [
                "a: its containers do not reach example.com:443 outside of the node: no response",
                "b: tasks see this host as 10.0.0.2 when it connects to the published port 10.0.0.2:80",
            ]
        );
        assert!(format_results(&results).contains("the client's address on c:"));
    }

    #[test]
    fn the_node_with_a_broken_offload_is_named() {
        let mut slow = results(&[]);
        slow.reports[1].loses_large_packets.insert(format!("{PLAIN}.c"));
        assert!(slow.failures()[0].starts_with("b reaches c only very slowly"));
        let silent = results(&[("a", "b"), ("b", "a"), ("b", "c"), ("c", "b")]);
        for (results, cards) in [(slow, "card of b, c may"), (silent, "card of b may")] {
            let text = format_results(&results);
            assert!(text.contains(cards) && text.ends_with("tx off"), "{text}");
        }
    }

    #[test]
    fn another_problem_does_not_hide_the_offload_advice() {
        let mut results = results(&[("a", "b")]);
        let tunnel = "packets of encrypted networks do not pass between a and b";
        results.problems.insert("b".to_string(), tunnel.to_string());
        let text = format_results(&results);
        assert!(text.contains("explains this, the network card of a, b"), "{text}");
    }

    #[test]
    fn failures_include_likely_cause() {
        let mut results = results(&[("a", "b")]);
        results
            .reports
            .retain(|found| found.node != "c" || found.service == PLAIN);
        results
            .unstarted
            .insert("c".to_string(), "no suitable node".to_string());
        assert_eq!(
            results.failures(),
            [
                "a does not reach b on an overlay network: no response",
                "c: no container on an encrypted network: no suitable node"
            ]
        );
        assert!(format_results(&results).contains("own tests of the network find nothing wrong"));
        let closed = "b does not receive UDP 4789 from a".to_string();
        results.problems = BTreeMap::from([("b".to_string(), closed)]);
        assert!(
            format_results(&results)
                .contains("  b: b does not receive UDP 4789 from a\nnext: run sudo skep doctor on b")
        );
    }
}
