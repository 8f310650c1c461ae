//! Selects the rules of ufw that matter for each published port.
//!
//! A client must pass two *checks*: the rules of `ufw route`, and the others. A `route allow` for the port also
//! overrides the other refusals, unless they name a source. ufw-docker opens ports with such rules.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;
use skep_model::api::advice::Advice;
use skep_model::api::finding::FindingId;
use skep_model::{PortConfig, PublishMode};

use crate::access::core::allow_lists::AddressScope;
use crate::core::ports::{Port, describe, ports_in_mode, protocol_name};
use crate::core::problems::Problem;
use crate::firewall::core::ufw::rules::{Rule, Rules};

/// A published port in one address family.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Target {
    pub port: Port,
    pub scope: AddressScope,
    pub is_in_mesh: bool,
    /// The destination after DNAT, if it is known.
    pub forwarded_address: Option<IpAddr>,
    pub forwarded_port: u16,
}

impl Target {
    /// Returns the IPv4 side of a service's port, whose tasks have no known address.
    pub fn of_service(config: &PortConfig) -> Option<Self> {
        let mode = config.publish_mode();
        let port = ports_in_mode(std::slice::from_ref(config), mode).next()?;
        let is_in_mesh = mode == PublishMode::Ingress;
        Some(Self {
            port,
            scope: AddressScope::V4,
            is_in_mesh,
            forwarded_address: None,
            forwarded_port: match is_in_mesh {
                true => port.number,
                false => config.target_port.try_into().ok()?,
            },
        })
    }

    pub fn is_ipv6(&self) -> bool {
        matches!(
            self.scope,
            AddressScope::V6 | AddressScope::Address(IpAddr::V6(_))
        )
    }

    /// Whether the rule matches some clients of this port.
    fn may_match(&self, rule: &Rule) -> bool {
        let (number, is_reached) = match rule.is_route {
            true => (self.forwarded_port, self.is_routed_by(rule)),
            false => (
                self.port.number,
                rule.destination.is_none_or(|network| self.is_in(network)),
            ),
        };
        is_reached
            && rule.is_ipv6 == self.is_ipv6()
            && rule
                .protocol
                .as_ref()
                .is_none_or(|name| name == protocol_name(self.port.protocol))
            && (rule.ports.is_empty() || rule.ports.iter().any(|range| range.contains(&number)))
    }

    fn is_in(&self, network: IpNet) -> bool {
        match (self.scope, network.network()) {
            (AddressScope::Address(address), _) => network.contains(&address),
            (_, IpAddr::V4(first)) => !first.is_multicast() && !first.is_broadcast(),
            (_, IpAddr::V6(first)) => !first.is_multicast(),
        }
    }

    fn is_routed_by(&self, rule: &Rule) -> bool {
        let has_address = |network: IpNet| match self.forwarded_address {
            Some(address) => network.contains(&address),
            // `ufw-docker allow` names a container's address and port.
            None => !rule.refuses() && !rule.ports.is_empty(),
        };
        rule.output.as_ref().is_none_or(|name| name.starts_with("docker"))
            && rule.destination.is_none_or(has_address)
    }
}

/// Returns the network that a client must have dialed. The destination of a route is the same for all clients.
pub fn dialed_network(rule: &Rule) -> Option<IpNet> {
    rule.destination.filter(|_| !rule.is_route)
}

/// Whether the client's address is all that the rule needs, once it is selected for a port.
pub fn needs_only_source(rule: &Rule) -> bool {
    rule.input.is_none() && rule.source_ports.is_empty() && dialed_network(rule).is_none()
}

fn matches_all(rule: &Rule) -> bool {
    rule.source.is_none() && needs_only_source(rule)
}

/// Rules that some ports share. The first rule that matches a client decides, and the last one refuses.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Check {
    pub is_route: bool,
    /// Positions in [`Rules::known`].
    positions: Vec<usize>,
}

/// The checks that may refuse a client, each with its ports.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Plan {
    rules: Arc<Rules>,
    pub checks: BTreeMap<Check, Vec<Target>>,
}

impl Plan {
    pub fn new(rules: Arc<Rules>, targets: &[Target]) -> Self {
        let mut checks: BTreeMap<Check, Vec<Target>> = BTreeMap::new();
        let all = &rules.known;
        for target in targets {
            let matching = (0..all.len()).filter(|&at| target.may_match(&all[at]));
            let (routes, others): (Vec<_>, Vec<_>) = matching.partition(|&at| all[at].is_route);
            let others = open_by_routes(all, others, &routes);
            for (is_route, mut positions) in [(true, routes), (false, others)] {
                let end = positions.iter().position(|&at| matches_all(&all[at]));
                positions.truncate(end.map_or(usize::MAX, |end| end + 1));
                if let Some(last) = positions.iter().rposition(|&at| all[at].refuses()) {
                    positions.truncate(last + 1);
                    checks
                        .entry(Check { is_route, positions })
                        .or_default()
                        .push(*target);
                }
            }
        }
        Self { rules, checks }
    }

    pub fn rules<'a>(&'a self, check: &'a Check) -> impl DoubleEndedIterator<Item = &'a Rule> {
        check.positions.iter().map(|&at| &self.rules.known[at])
    }

    /// The ports that lose clients, each with one rule that refuses them. The IPv6 clients of host ports do not
    /// count, because they use the proxy, and so pass ufw anyway.
    pub fn affected(&self) -> BTreeMap<Port, &Rule> {
        let mut affected = BTreeMap::new();
        for (check, targets) in &self.checks {
            for target in targets
                .iter()
                .filter(|target| target.is_in_mesh || !target.is_ipv6())
            {
                affected.extend(self.rules(check).next_back().map(|rule| (target.port, rule)));
            }
        }
        affected
    }

    /// Leaves the `spared` ports open.
    pub fn spare(&mut self, spared: &BTreeSet<Port>) {
        self.checks.retain(|_, targets| {
            targets.retain(|target| !spared.contains(&target.port));
            !targets.is_empty()
        });
    }

    /// The ports that no IPv4 client reaches.
    pub fn closed(&self) -> BTreeSet<Port> {
        let closing = self
            .checks
            .iter()
            .filter(|(check, _)| self.rules(check).all(Rule::refuses) && self.rules(check).any(matches_all));
        let targets = closing.flat_map(|(_, targets)| targets);
        let ipv4 = targets.filter(|target| !target.is_ipv6());
        ipv4.map(|target| target.port).collect()
    }

    /// Names the closed ports, and a rule that cannot be applied.
    pub fn problems(&self) -> impl Iterator<Item = Problem> {
        let closed = describe(&self.closed()).map(|ports| {
            let text = format!("ufw closes port {ports} to all outside clients");
            let remedy = "if that is intended, unpublish the port or silence this finding. See the rules";
            Problem::warning(
                FindingId::UfwClosed,
                text,
                Advice::new(remedy, "ufw status numbered"),
            )
        });
        let unknown = self.rules.unknown.first().map(|rule| {
            let text = format!("Skep cannot apply this rule to published ports: {rule}");
            Problem::warning(FindingId::UfwRule, text, "move the rule to the chain DOCKER-USER")
        });
        closed.into_iter().chain(unknown)
    }
}

/// Lets the `routes` that allow a port or a container override the refusals in `others` that name no source.
fn open_by_routes(all: &[Rule], mut others: Vec<usize>, routes: &[usize]) -> Vec<usize> {
    let is_single = |network: IpNet| network.prefix_len() == network.max_prefix_len();
    let opens =
        |rule: &Rule| !rule.refuses() && (!rule.ports.is_empty() || rule.destination.is_some_and(is_single));
    let yields = |at: &usize| all[*at].refuses() && all[*at].source.is_none();
    let opening = Vec::from_iter(routes.iter().copied().filter(|&at| opens(&all[at])));
    if opening.iter().any(|&at| matches_all(&all[at])) {
        others.retain(|at| !yields(at));
    } else if let Some(first) = others.iter().position(yields) {
        others.splice(first..first, opening);
    }
    others
}

#[cfg(test)]
mod tests {
    use skep_ebpf_loader::Protocol;

    use super::*;

    /// Returns whether the mesh's port 80 is affected, and whether it is closed. A rule begins with its chain.
    fn effect(rules: &[&str]) -> (bool, bool) {
        let saved = String::from_iter(rules.iter().map(|rule| format!("-A ufw-user-{rule}\n")));
        let target = Target {
            port: Port {
                protocol: Protocol::Tcp,
                number: 80,
            },
            scope: AddressScope::V4,
            is_in_mesh: true,
            forwarded_address: Some([172, 18, 0, 2].into()),
            forwarded_port: 80,
        };
        let plan = Plan::new(Arc::new(Rules::parse(&saved)), &[target]);
        (!plan.affected().is_empty(), !plan.closed().is_empty())
    }

    const DENY: &str = "input -p tcp -m tcp --dport 80 -j DROP";
    const BAN: &str = "input -s 192.0.2.1/32 -j REJECT --reject-with icmp-port-unreachable";
    const ROUTE: &str = "forward -d 172.18.0.2/32 -p tcp -m tcp --dport 80 -j ACCEPT";

    #[test]
    fn ordinary_rules_leave_the_port_alone() {
        let hosts: [&[&str]; 9] = [
            &[],
            &["input -s 10.0.0.0/8 -p tcp -m tcp --dport 80 -j ACCEPT"],
            &["input -p tcp -m multiport --dports 22,81:90 -j DROP"],
            &["input -p udp -m udp --dport 80 -j DROP"],
            &["input -d 224.0.0.1/32 -j DROP"],
            &[
                "input -p tcp -m tcp --dport 80 -j ufw-user-limit-accept",
                "input -j DROP",
            ],
            &["forward -i wg0 -o eth0 -j DROP", "forward -d 10.0.0.0/8 -j DROP"],
            &["output -j DROP"],
            &[DENY, ROUTE],
        ];
        for rules in hosts {
            assert_eq!(effect(rules), (false, false), "{rules:?}");
        }
    }

    #[test]
    fn a_port_is_closed_only_if_no_client_passes() {
        let hosts: [(&[&str], bool); 9] = [
            (&[DENY], true),
            (&[BAN, DENY, "input -j ACCEPT"], true),
            (
                &["input -j ACCEPT", "forward -p tcp -m tcp --dport 80 -j DROP"],
                true,
            ),
            (&[DENY, "forward -i eth0 -j ACCEPT"], true),
            (&[DENY, "forward -d 172.18.0.3/32 -j ACCEPT"], true),
            (&["input -s 10.0.0.0/8 -j ACCEPT", DENY], false),
            (&["input -i eth1 -j DROP"], false),
            (&[DENY, BAN, ROUTE], false),
            (
                &[DENY, "forward -s 10.0.0.0/8 -p tcp -m tcp --dport 80 -j ACCEPT"],
                false,
            ),
        ];
        for (rules, is_closed) in hosts {
            assert_eq!(effect(rules), (true, is_closed), "{rules:?}");
        }
    }
}
