//! Finds the clients that one host's chain `DOCKER-USER` lets through to a published port.
//!
//! An allow list cannot refer to interfaces. So this module assumes that a client's packets arrive on the
//! interface that the host's route to that client uses.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use skep_host::core::iptables::is_docker_bridge;
use skep_network::access::core::address_set::AddressSet;

use super::rule::{self, Action, Chains, Packet, RuleMatch, parse_addresses};

const CHAIN: &str = "DOCKER-USER";
/// The max nesting depth of jumps between chains (`NFT_JUMP_STACK_SIZE`). The kernel rejects loops and deeper
/// nesting.
const MAX_JUMP_DEPTH: usize = 16;

/// The firewall and routing configuration of one host, as raw command output.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostRules {
    /// The host's name, for the plan.
    pub host: String,
    pub v4: Listings,
    pub v6: Listings,
    /// The output of `iptables-save -t nat`.
    pub nat: String,
    /// The names of the options on the command line of dockerd.
    pub dockerd_flags: BTreeSet<String>,
}

/// The command output for one address family.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Listings {
    /// The output of `iptables-save -t filter`, once for each variant of iptables that is in use.
    pub filters: Vec<String>,
    /// The output of `ip -oneline route show table all`.
    pub routes: String,
}

/// A published port, and how Docker forwards its packets.
#[derive(Clone, Copy, Debug)]
pub struct Port<'a> {
    pub protocol: &'a str,
    /// The published port. `None` stands for any port that no rule mentions.
    pub published: Option<u16>,
    /// The container's port in host mode. `None` in the routing mesh, where the packet keeps its port.
    pub target: Option<u16>,
    /// The bridge that the port's packets are forwarded to, if known.
    pub bridge: Option<&'a str>,
}

/// The clients that can reach a port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Access {
    /// The clients that are allowed regardless of the ambiguous rules.
    pub clients: AddressSet,
    /// The rules that affect the result but cannot be translated. Empty if `clients` is exact.
    pub ambiguous: BTreeSet<String>,
}

/// The parsed rules and routes of one host, for one address family.
pub struct Filter {
    all: AddressSet,
    tables: Vec<Chains>,
    /// For each interface, the client addresses that the host routes through it. A client can belong to
    /// several interfaces if their routes are equally good.
    clients_by_interface: BTreeMap<String, AddressSet>,
    local_addresses: BTreeMap<String, AddressSet>,
    bridges: BTreeMap<String, AddressSet>,
    /// The address of the routing mesh on `docker_gwbridge`.
    mesh: Option<AddressSet>,
}

impl Filter {
    /// Parses a host's rules and routes. `all` is the set of all addresses of the family.
    pub fn read(listings: &Listings, nat: &str, all: AddressSet) -> Filter {
        let ingress = nat.lines().filter(|line| line.starts_with("-A DOCKER-INGRESS "));
        let mut destinations =
            ingress.filter_map(|line| line.split_once("--to-destination ")?.1.split(':').next());
        let mut filter = Filter {
            all,
            tables: listings
                .filters
                .iter()
                .map(|saved| rule::parse_chains(saved))
                .collect(),
            clients_by_interface: BTreeMap::new(),
            local_addresses: BTreeMap::new(),
            bridges: BTreeMap::new(),
            mesh: destinations.find_map(parse_addresses),
        };
        filter.read_routes(&listings.routes);
        filter
    }

    fn read_routes(&mut self, routes: &str) {
        let add = |sets: &mut BTreeMap<String, AddressSet>, interface: &str, more: &AddressSet| {
            let set = sets.entry(interface.to_string()).or_default();
            *set = set.union(more);
        };
        let mut by_length: BTreeMap<Reverse<u8>, Vec<(&str, AddressSet)>> = BTreeMap::new();
        for line in routes.lines() {
            let words: Vec<&str> = line.split_whitespace().collect();
            let (is_local, network) = match words.as_slice() {
                ["default", ..] => (false, Some(self.all.clone())),
                ["local", address, ..] => (true, parse_addresses(address)),
                // Routes such as `broadcast ...` and `unreachable ...` do not start with an address, and are
                // skipped.
                [network, ..] => (false, parse_addresses(network)),
                [] => continue,
            };
            let Some(network) = network else { continue };
            let length = network.networks().first().map_or(0, IpNet::prefix_len);
            for interface in words
                .windows(2)
                .filter(|pair| pair[0] == "dev")
                .map(|pair| pair[1])
            {
                match (is_local, is_docker_bridge(interface)) {
                    _ if interface == "lo"
                        || interface.starts_with("veth")
                        || interface.starts_with("skep") => {}
                    (true, _) => add(&mut self.local_addresses, interface, &network),
                    (false, true) => add(&mut self.bridges, interface, &network),
                    (false, false) => by_length
                        .entry(Reverse(length))
                        .or_default()
                        .push((interface, network.clone())),
                }
            }
        }
        let mut unrouted = self.all.clone();
        for routes in by_length.values() {
            for (interface, network) in routes {
                add(
                    &mut self.clients_by_interface,
                    interface,
                    &network.intersection(&unrouted),
                );
            }
            unrouted = routes
                .iter()
                .fold(unrouted, |rest, (_, network)| rest.difference(network));
        }
        // Add clients without a route to every interface, because the host may get a route to them later.
        for clients in self.clients_by_interface.values_mut() {
            *clients = clients.union(&unrouted);
        }
    }

    /// Returns the rules of `DOCKER-USER` itself. The list is empty if none of them can block a packet.
    pub fn rules(&self) -> Vec<&str> {
        let rules = self
            .tables
            .iter()
            .filter_map(|chains| chains.get(CHAIN))
            .flatten();
        let rules = Vec::from_iter(rules);
        match rules
            .iter()
            .all(|rule| matches!(rule.action, Action::Accept | Action::Return))
        {
            true => Vec::new(),
            false => rules.iter().map(|rule| rule.text.as_str()).collect(),
        }
    }

    pub fn access(&self, port: Port<'_>) -> Access {
        let mut ambiguous = BTreeSet::new();
        let mut strict = self.all.clone();
        let mut lenient = self.all.clone();
        let bridge = port.bridge.and_then(|bridge| self.bridges.get(bridge));
        let destination = self.mesh.as_ref().filter(|_| port.target.is_none()).or(bridge);
        for (interface, interface_clients) in &self.clients_by_interface {
            let packet = Packet {
                protocol: port.protocol,
                original_port: port.published,
                port: port.target.or(port.published),
                original_destination: self.local_addresses.get(interface).cloned().unwrap_or_default(),
                destination: destination.cloned().unwrap_or_default(),
                from_interface: interface,
                to_interface: port.bridge,
            };
            for chains in &self.tables {
                for (is_strict, allowed) in [(true, &mut strict), (false, &mut lenient)] {
                    let mut evaluator = Evaluator {
                        chains,
                        packet: &packet,
                        is_strict,
                        ambiguous: &mut ambiguous,
                    };
                    let passed = evaluator.evaluate_chain(CHAIN, &AddressSet::all(), MAX_JUMP_DEPTH);
                    *allowed = allowed.difference(&interface_clients.difference(&passed));
                }
            }
        }
        // Without routes, the rules cannot be evaluated.
        if self.clients_by_interface.is_empty() && !self.rules().is_empty() {
            ambiguous.extend(self.rules().into_iter().map(String::from));
            strict = AddressSet::default();
        }
        if strict == lenient {
            ambiguous.clear();
        }
        Access {
            clients: strict,
            ambiguous,
        }
    }
}

/// Evaluates the chains for one packet, for all source addresses at once.
struct Evaluator<'a> {
    chains: &'a Chains,
    packet: &'a Packet<'a>,
    /// Whether ambiguous rules are assumed to block the client.
    is_strict: bool,
    ambiguous: &'a mut BTreeSet<String>,
}

impl Evaluator<'_> {
    /// Evaluates the chain `name`, and returns the clients that are allowed in the end. `after` holds the
    /// clients that are allowed if the chain returns without a verdict.
    fn evaluate_chain(&mut self, name: &str, after: &AddressSet, depth: usize) -> AddressSet {
        let chains = self.chains;
        let mut allowed = after.clone();
        // Apply the rules from last to first, because an earlier rule takes precedence over the later ones.
        for rule in chains.get(name).into_iter().flatten().rev() {
            let (sources, mut match_result) = rule.matches(self.packet);
            if match_result == RuleMatch::No || (match_result == RuleMatch::Unusual && !self.is_strict) {
                continue;
            }
            let if_matched = match &rule.action {
                Action::Accept => AddressSet::all(),
                Action::Drop => AddressSet::default(),
                Action::Return => after.clone(),
                Action::Jump(to) if depth > 0 && chains.contains_key(to) => {
                    self.evaluate_chain(to, &allowed, depth - 1)
                }
                Action::Goto(to) if depth > 0 && chains.contains_key(to) => {
                    self.evaluate_chain(to, after, depth - 1)
                }
                Action::Jump(_) | Action::Goto(_) => {
                    match_result = match_result.min(RuleMatch::Maybe);
                    if self.is_strict {
                        AddressSet::default()
                    } else {
                        AddressSet::all()
                    }
                }
            };
            let matched = allowed
                .difference(&sources)
                .union(&if_matched.intersection(&sources));
            if match_result == RuleMatch::Yes {
                allowed = matched;
                continue;
            }
            let assumed = if self.is_strict {
                allowed.intersection(&matched)
            } else {
                allowed.union(&matched)
            };
            if assumed != allowed {
                self.ambiguous.insert(rule.text.clone());
            }
            allowed = assumed;
        }
        allowed
    }
}
