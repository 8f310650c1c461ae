//! Finds the traffic of a service that its egress rules refuse although they have an entry for it.

use std::collections::{BTreeMap, BTreeSet};

use skep_model::policy_rules::{Destination, Rule, parse_egress};
use skep_model::{EGRESS_LABEL, Flow, Timestamp};

use super::swarm::Swarm;

#[derive(Default)]
pub struct Comments {
    /// The ports that were dialed at the swarm's own addresses, such as `80/tcp`, and whether over IPv6.
    swarm_ports: BTreeSet<(String, bool)>,
    /// The time of the last request to each target, and whether the egress rules allowed it.
    last_requests: BTreeMap<Target, (Timestamp, bool)>,
}

/// A destination with a DNS name. Each node opens the addresses of a name separately.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Target {
    node: String,
    name: String,
    protocol: String,
    port: u16,
}

impl Comments {
    /// Adds a request of the service.
    pub fn add(&mut self, flow: &Flow) {
        let to = &flow.to;
        let violates_egress = flow.rule.starts_with(EGRESS_LABEL);
        // Skip DNS queries, and the requests for which another rule is already reported.
        if to.address.is_empty() || (!flow.rule.is_empty() && !violates_egress) {
            return;
        }
        if to.is_swarm_address && flow.dropped.is_empty() {
            let port = format!("{}/{}", to.port, flow.protocol);
            self.swarm_ports.insert((port, to.address.contains(':')));
        }
        if !to.name.is_empty() {
            let target = Target {
                node: flow.node.clone(),
                name: to.name.clone(),
                protocol: flow.protocol.clone(),
                port: to.port,
            };
            let last = self.last_requests.entry(target).or_default();
            *last = (flow.at, !violates_egress).max(*last);
        }
    }

    pub fn list(&self, service: &str, swarm: &Swarm) -> Vec<String> {
        let ports = self.swarm_ports.iter().filter_map(|(port, is_ipv6)| {
            match (*swarm.published.get(port)?, *is_ipv6) {
                (true, _) => Some(format!(
                    "with egress rules, the allow list of port {port} refuses this service"
                )),
                (false, true) => Some(format!(
                    "with egress rules, port {port} is reachable only over IPv4"
                )),
                (false, false) => None,
            }
        });
        ports.chain(self.restart_advice(service, swarm)).collect()
    }

    /// Advises a restart if the service uses addresses of listed names that its node has not opened.
    fn restart_advice(&self, service: &str, swarm: &Swarm) -> Option<String> {
        let rules = parse_egress(&swarm.rule(service, EGRESS_LABEL)?.allows).ok()?;
        // A restart does not open an excluded address.
        if rules
            .iter()
            .any(|rule| matches!(rule.peer, Destination::Excluded(_)))
        {
            return None;
        }
        let mut names = BTreeSet::new();
        for (target, (_, was_allowed)) in &self.last_requests {
            if !*was_allowed && rules.iter().any(|rule| target.matches(rule)) {
                names.insert(target.name.as_str());
            }
        }
        (!names.is_empty()).then(|| {
            format!(
                "the last requests to {} were not allowed; if the label listed them by then, restart {service} to renew its cached addresses",
                Vec::from_iter(names).join(", ")
            )
        })
    }
}

impl Target {
    fn matches(&self, rule: &Rule<Destination>) -> bool {
        let Destination::Name(pattern) = &rule.peer else {
            return false;
        };
        let has_name = match pattern.strip_prefix('*') {
            Some(suffix) => self.name.ends_with(suffix),
            None => self.name == *pattern,
        };
        let has_port = rule.ports.is_none_or(|ports| {
            let has_protocol = (ports.tcp && self.protocol == "tcp") || (ports.udp && self.protocol == "udp");
            has_protocol && (ports.first..=ports.last).contains(&self.port)
        });
        has_name && has_port
    }
}
