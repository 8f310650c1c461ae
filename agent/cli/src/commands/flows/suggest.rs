//! `skep flows --suggest`: derives the labels of network policy from observed connections.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use skep_ebpf_loader::is_public;
use skep_model::api::policy::PolicyEntry;
use skep_model::policy::AUDIT_LABEL;
use skep_model::policy_rules::{MAX_PORT_RANGES, NONE};
use skep_model::{EGRESS_LABEL, Flow, FlowEnd, INGRESS_LABEL, gateway};

/// The start of Linux's default ephemeral port range.
const FIRST_EPHEMERAL_PORT: u16 = 32_768;

/// The ports of each peer. A port is `None` for a protocol without ports.
type Peers = BTreeMap<String, BTreeSet<Option<String>>>;

/// The observed peers, by service name.
#[derive(Default)]
pub struct Suggestions(BTreeMap<String, Observed>);

#[derive(Default)]
struct Observed {
    clients: Peers,
    destinations: Peers,
}

impl Suggestions {
    /// Adds a flow if it leads from a container to a server that accepted it.
    pub fn add(&mut self, flow: &Flow) {
        let Flow { from, to, .. } = flow;
        if !flow.dropped.is_empty() || flow.refused || !is_request(flow) {
            return;
        }
        let port = match flow.protocol.as_str() {
            "tcp" => Some(format!("{}/tcp", to.port)),
            "udp" => Some(format!("{}/udp", to.port)),
            _ => None,
        };
        for service in [&from.service, &to.service]
            .into_iter()
            .filter(|name| !name.is_empty())
        {
            self.0.entry(service.clone()).or_default();
        }
        let Some(client) = container_name(from) else {
            return;
        };
        if let Some(destination) = destination(to) {
            if let Some(observed) = self.0.get_mut(&from.service) {
                observed.destinations.entry(destination).or_default().insert(port);
            }
        } else if let Some(observed) = self.0.get_mut(&to.service)
            && ![to.service.as_str(), gateway::NAME].contains(&client.as_str())
        {
            observed.clients.entry(client).or_default().insert(port);
        }
    }

    /// Formats the labels for a stack file, for all services or only for `service`. `current` lists the
    /// swarm's rules.
    pub fn format(&self, service: Option<&str>, current: &[PolicyEntry]) -> String {
        let chosen = self
            .0
            .iter()
            .filter(|(name, _)| service.is_none_or(|service| service == *name));
        let blocks = chosen
            .filter(|(name, _)| *name != gateway::NAME)
            .map(|(name, observed)| observed.format(name, current));
        let blocks: Vec<String> = blocks.collect();
        match blocks.is_empty() {
            true => "# no connection of a service was seen".to_string(),
            false => blocks.join("\n\n"),
        }
    }
}

impl Observed {
    /// Formats the labels of the service `name`. An enforced label stays as it is, so that a suggestion never
    /// removes protection. The others use audit mode, because the observation may have missed a rare
    /// connection.
    fn format(&self, name: &str, current: &[PolicyEntry]) -> String {
        let enforced = |label: &str| {
            let mut rules = current.iter();
            let rule = rules.find(|rule| rule.name == name && rule.label == label && !rule.audit)?;
            Some(rule.allows.split_whitespace().collect::<String>())
        };
        let (from, egress) = (enforced(INGRESS_LABEL), enforced(EGRESS_LABEL));
        let audit = match (&from, &egress) {
            (None, None) => "true",
            (None, Some(_)) => "from",
            (Some(_), None) => "egress",
            (Some(_), Some(_)) => "false",
        };
        let from = from.unwrap_or_else(|| label_value(&self.clients));
        let egress = egress.unwrap_or_else(|| label_value(&self.destinations));
        format!(
            "# {name}\ndeploy:\n  labels:\n    {INGRESS_LABEL}: \"{from}\"\n    {EGRESS_LABEL}: \"{egress}\"\n    {AUDIT_LABEL}: \"{audit}\""
        )
    }
}

/// Whether the packets go from the client to the server. If the connection was already open, the direction is
/// inferred from the port numbers.
fn is_request(flow: &Flow) -> bool {
    flow.opens || (flow.from.port >= FIRST_EPHEMERAL_PORT && flow.to.port < FIRST_EPHEMERAL_PORT)
}

/// The name by which a rule refers to the container, or `None` if the end is not a container.
fn container_name(end: &FlowEnd) -> Option<String> {
    match (end.service.as_str(), end.task.as_str()) {
        ("", "") => None,
        ("", container) => Some(format!("container/{container}")),
        (service, _) => Some(service.to_string()),
    }
}

/// Returns how an egress rule names the destination `end`, or `None` if connections to it need no egress
/// rule. They need none if they go to the node's DNS server, to a container other than the gateway, or to a
/// multicast group.
fn destination(end: &FlowEnd) -> Option<String> {
    if let Some(name) = container_name(end) {
        return (name == gateway::NAME).then_some(name);
    }
    let address: IpAddr = end.address.parse().ok()?;
    if address.is_multicast() || matches!(address, IpAddr::V4(address) if address.is_broadcast()) {
        return None;
    }
    if end.port == 53 && matches!(address, IpAddr::V4(address) if address.is_link_local()) {
        return None;
    }
    Some(match end.name.as_str() {
        name if name.contains('.') => name.to_string(),
        // The destination's DNS name is unknown, because the container resolved it before the observation
        // began. The name's addresses may change, so suggest `internet` instead of this address.
        _ if is_public(address) && end.node.is_empty() => "internet".to_string(),
        _ => address.to_string(),
    })
}

fn label_value(peers: &Peers) -> String {
    let ports: BTreeSet<_> = peers.values().flatten().collect();
    let mut entries = Vec::new();
    for (peer, peer_ports) in peers {
        if peer_ports.contains(&None) || ports.len() > MAX_PORT_RANGES {
            entries.push(peer.clone());
            continue;
        }
        let peer = if peer.contains(':') {
            &format!("[{peer}]")
        } else {
            peer
        };
        entries.extend(peer_ports.iter().flatten().map(|port| format!("{peer}:{port}")));
    }
    if entries.is_empty() {
        NONE.to_string()
    } else {
        entries.join(",")
    }
}

#[cfg(test)]
mod tests {

    use skep_model::policy_rules::{parse_egress, parse_ingress};

    use super::*;

    fn end(service: &str, address: &str, port: u16) -> FlowEnd {
        FlowEnd {
            service: service.to_string(),
            address: address.to_string(),
            port,
            ..FlowEnd::default()
        }
    }

    #[test]
    fn an_enforced_label_stays_enforced() {
        let mut suggestions = Suggestions::default();
        suggestions.add(&Flow {
            from: end("web", "10.0.1.2", 40_000),
            to: end("db", "10.0.1.3", 5432),
            protocol: "tcp".to_string(),
            ..Flow::default()
        });
        let rule = |label: &str, allows: &str, audit| PolicyEntry {
            name: "db".to_string(),
            label: label.to_string(),
            allows: allows.to_string(),
            audit,
            ..PolicyEntry::default()
        };
        for (audits_from, audits_egress, expected) in [
            (false, false, ["web,backup", "internet", "false"]),
            (false, true, ["web,backup", "none", "egress"]),
            (true, false, ["web:5432/tcp", "internet", "from"]),
            (true, true, ["web:5432/tcp", "none", "true"]),
        ] {
            let current = [
                rule(INGRESS_LABEL, "web,\n backup", audits_from),
                rule(EGRESS_LABEL, "internet", audits_egress),
            ];
            let text = suggestions.format(Some("db"), &current);
            let values: Vec<&str> = text.split('"').skip(1).step_by(2).collect();
            assert_eq!(values, expected);
        }
    }

    #[test]
    fn requests_become_valid_labels() {
        let web = end("web", "10.0.1.2", 40_000);
        let db = end("db", "10.0.1.3", 5432);
        let api = FlowEnd {
            name: "api.example.com".to_string(),
            ..end("", "203.0.113.7", 443)
        };
        let mut suggestions = Suggestions::default();
        for (from, to, dropped) in [
            (&web, &db, ""),
            (&db, &web, ""),
            (&web, &api, ""),
            (&web, &end("", "203.0.113.8", 80), ""),
            (&web, &end("", "fd00::7", 25), ""),
            (&web, &end("", "169.254.1.53", 53), ""),
            (&web, &end("", "239.255.255.250", 1900), ""),
            (&web, &end("", "255.255.255.255", 1900), ""),
            (&end("blog", "10.0.1.4", 40_000), &db, "IngressRule"),
        ] {
            suggestions.add(&Flow {
                from: from.clone(),
                to: to.clone(),
                protocol: "tcp".to_string(),
                dropped: dropped.to_string(),
                ..Flow::default()
            });
        }
        let from = label_value(&suggestions.0["db"].clients);
        let out = label_value(&suggestions.0["web"].destinations);
        assert_eq!(from, "web:5432/tcp");
        assert_eq!(out, "api.example.com:443/tcp,[fd00::7]:25/tcp,internet:80/tcp");
        assert!(parse_ingress(&from).is_ok() && parse_egress(&out).is_ok());
        assert!(
            suggestions
                .format(Some("web"), &[])
                .contains("skep.network.from: \"none\"")
        );
    }
}
