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
    /// See [`is_opened_by_accident`].
    overridden: BTreeSet<Port>,
}

impl Plan {
    pub fn new(rules: Arc<Rules>, targets: &[Target]) -> Self {
        let mut checks: BTreeMap<Check, Vec<Target>> = BTreeMap::new();
        let mut overridden = BTreeSet::new();
        let all = &rules.known;
        for target in targets {
            let matching = (0..all.len()).filter(|&at| target.may_match(&all[at]));
            let (routes, others): (Vec<_>, Vec<_>) = matching.partition(|&at| all[at].is_route);
            if is_opened_by_accident(all, target, &others, &routes) {
                overridden.insert(target.port);
            }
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
        Self {
            rules,
            checks,
            overridden,
        }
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

    /// The ports that no IPv4 client reaches, except the swarm's `nodes`.
    fn closed(&self, nodes: &BTreeSet<IpAddr>) -> BTreeSet<Port> {
        let admits_none = |rule: &Rule| {
            rule.refuses() || single_address(rule.source).is_some_and(|one| nodes.contains(&one))
        };
        let closing = self
            .checks
            .iter()
            .filter(|(check, _)| self.rules(check).all(admits_none) && self.rules(check).any(matches_all));
        let targets = closing.flat_map(|(_, targets)| targets);
        let ipv4 = targets.filter(|target| !target.is_ipv6());
        ipv4.map(|target| target.port).collect()
    }

    /// Names the closed ports, and the rules that cannot be applied or have no effect.
    pub fn problems(&self, nodes: &BTreeSet<IpAddr>) -> impl Iterator<Item = Problem> + use<> {
        let closed = describe(&self.closed(nodes)).map(|ports| {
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
        let overridden = describe(&self.overridden).map(|ports| {
            let text = format!("port {ports} is open, although ufw denies it, because a route rule allows its container's port");
            let remedy = "to close it, give its service an allow list, or make the route rule name the public container. \
                          Otherwise delete the deny rule. See the rules";
            Problem::warning(FindingId::UfwRule, text, Advice::new(remedy, "ufw status numbered"))
        });
        closed.into_iter().chain(unknown).chain(overridden)
    }
}

/// Whether a route for the container's port opens a host port of another number, which a rule denies to all. Such a
/// route is usually meant for another container that listens on the same port.
fn is_opened_by_accident(all: &[Rule], target: &Target, others: &[usize], routes: &[usize]) -> bool {
    let first = |positions: &[usize]| {
        positions
            .iter()
            .map(|&at| &all[at])
            .find(|rule| matches_all(rule))
    };
    target.forwarded_port != target.port.number
        && first(others).is_some_and(|rule| rule.refuses() && !rule.ports.is_empty())
        && first(routes).is_some_and(|rule| {
            !rule.refuses() && !rule.ports.is_empty() && single_address(rule.destination).is_none()
        })
}

/// Lets the `routes` that allow a port or a container override the refusals in `others` that name no source.
fn open_by_routes(all: &[Rule], mut others: Vec<usize>, routes: &[usize]) -> Vec<usize> {
    let opens = |rule: &Rule| {
        !rule.refuses() && (!rule.ports.is_empty() || single_address(rule.destination).is_some())
    };
    let yields = |at: &usize| all[*at].refuses() && all[*at].source.is_none();
    let opening = Vec::from_iter(routes.iter().copied().filter(|&at| opens(&all[at])));
    if opening.iter().any(|&at| matches_all(&all[at])) {
        others.retain(|at| !yields(at));
    } else if let Some(first) = others.iter().position(yields) {
        others.splice(first..first, opening);
    }
    others
}

fn single_address(network: Option<IpNet>) -> Option<IpAddr> {
    let network = network.filter(|network| network.prefix_len() == network.max_prefix_len());
    Some(network?.addr())
}

#[cfg(test)]
mod tests {
    use skep_ebpf_loader::Protocol;

    use super::*;

    /// Returns whether the mesh's port 80 is affected, and whether it is closed. A rule begins with its chain.
    fn effect(rules: &[&str]) -> (bool, bool) {
        let plan = plan(80, rules);
        let other_node = IpAddr::from([192, 0, 2, 7]);
        (
            !plan.affected().is_empty(),
            !plan.closed(&[other_node].into()).is_empty(),
        )
    }

    /// The container listens on port 80.
    fn plan(number: u16, rules: &[&str]) -> Plan {
        let saved = String::from_iter(rules.iter().map(|rule| format!("-A ufw-user-{rule}\n")));
        let target = Target {
            port: Port {
                protocol: Protocol::Tcp,
                number,
            },
            scope: AddressScope::V4,
            is_in_mesh: true,
            forwarded_address: Some([172, 18, 0, 2].into()),
            forwarded_port: 80,
        };
        Plan::new(Arc::new(Rules::parse(&saved)), &[target])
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
    fn a_route_that_opens_another_denied_port_is_reported() {
        const WEB: &str = "forward -p tcp -m tcp --dport 80 -j ACCEPT";
        const ADMIN: &str = "input -p tcp -m tcp --dport 9080 -j DROP";
        let is_reported = |number, rules: [&str; 2]| !plan(number, &rules).overridden.is_empty();
        assert!(is_reported(9080, [ADMIN, WEB]) && !is_reported(80, [DENY, WEB]));
        for rules in [[ADMIN, ROUTE], ["input -j DROP", WEB], [DENY, WEB], [BAN, WEB]] {
            assert!(!is_reported(9080, rules), "{rules:?}");
        }
    }

    #[test]
    fn a_port_is_closed_only_if_no_client_passes() {
        let hosts: [(&[&str], bool); 11] = [
            (&[DENY], true),
            (&["input -s 192.0.2.7/32 -j ACCEPT", DENY], true),
            (&["input -s 192.0.2.8/32 -j ACCEPT", DENY], false),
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
