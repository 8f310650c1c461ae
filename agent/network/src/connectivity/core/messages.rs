//! The messages and remedies for network faults between nodes. `docker node inspect`, `docker info` and
//! `skep status` show them, and `docs/reference/networking.md` explains them.
//!
//! All faults of one kind share one message, however many nodes they concern. Both ends of a path detect a
//! fault. Only the receiving end reports it to the managers, because the fault can be fixed on that node.

use std::collections::BTreeSet;
use std::net::IpAddr;

use skep_failover::DEFAULT_PORT as PROBE_PORT;
use skep_model::api::advice::Advice;
use skep_model::api::finding::{Finding, FindingId};
use skep_model::{Assignments, PeerAssignment, parse_ip};

use crate::core::constants::VXLAN_PORT;
use crate::peers::core::peer_addresses;

/// The maximum number of nodes that one message lists by name.
const MAX_LISTED_NODES: usize = 3;
const OTHER_NAT_REMEDY: &str =
    "Any other NAT needs a VPN between the hosts, such as WireGuard: join with --advertise-addr wg0";

/// The kind of packets that are lost between two nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum TrafficKind {
    /// The packets of the liveness probes are lost.
    Probes,
    Overlay,
    /// Only full-size packets of overlay networks are lost. Small packets still arrive.
    Large,
    /// The packets of encrypted networks are lost.
    Tunnel,
}

/// A network fault between nodes. The variants identify nodes by their index.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum ConnectivityFault {
    Path {
        kind: TrafficKind,
        from: u32,
        to: u32,
    },
    Nat {
        node: u32,
        address: IpAddr,
    },
    DuplicateNode {
        node: u32,
        address: IpAddr,
    },
    /// A manager cannot be reached at `address` (`host:port`).
    Manager {
        node: u32,
        address: String,
        error: String,
    },
    /// Containers' TCP packets to these nodes are lost, although the test packets arrive.
    Offloads {
        nodes: Vec<u32>,
        /// If not, only the packets that the card should split are lost.
        is_tcp_lost: bool,
    },
}

impl ConnectivityFault {
    /// If this fault interrupts container traffic between this node and another node, returns the other node.
    pub fn disconnected_peer(&self, self_index: u32) -> Option<u32> {
        match self {
            Self::Path { kind, from, to } if *kind != TrafficKind::Tunnel => {
                Some(if *from == self_index { *to } else { *from })
            }
            _ => None,
        }
    }

    /// Returns the destination node of the lost packets, if this node (`self_index`) is their sender. The
    /// destination node reports the fault itself.
    pub fn receiver(&self, self_index: u32) -> Option<u32> {
        match self {
            Self::Path { kind, from, to } if *kind != TrafficKind::Tunnel && *from == self_index => Some(*to),
            _ => None,
        }
    }
}

/// Formats the fault messages, and looks up the host names and addresses for them.
#[derive(Debug, Clone, Copy)]
pub struct FaultFormatter<'a> {
    pub assignments: &'a Assignments,
    pub self_index: u32,
}

/// The UDP port of the swarm's overlay networks.
pub fn data_path_port(assignments: &Assignments) -> u16 {
    let port = assignments.swarm.as_ref().map_or(0, |swarm| swarm.data_path_port);
    u16::try_from(port)
        .ok()
        .filter(|port| *port != 0)
        .unwrap_or(VXLAN_PORT)
}

impl FaultFormatter<'_> {
    pub fn findings(&self, faults: &BTreeSet<ConnectivityFault>) -> Vec<Finding> {
        let mut findings = Vec::new();
        for kind in [
            TrafficKind::Probes,
            TrafficKind::Overlay,
            TrafficKind::Large,
            TrafficKind::Tunnel,
        ] {
            let paths = faults.iter().filter_map(|fault| match fault {
                ConnectivityFault::Path {
                    kind: other,
                    from,
                    to,
                } if *other == kind => Some((*from, *to)),
                _ => None,
            });
            let (inbound, outbound): (Vec<_>, Vec<_>) = paths.partition(|(_, to)| *to == self.self_index);
            let inbound: Vec<u32> = inbound.into_iter().map(|(from, _)| from).collect();
            let outbound: Vec<u32> = outbound.into_iter().map(|(_, to)| to).collect();
            if !inbound.is_empty() {
                findings.push(self.path_finding(kind, &inbound, &[self.self_index]));
            }
            if !outbound.is_empty() {
                findings.push(self.path_finding(kind, &[self.self_index], &outbound));
            }
        }
        findings.extend(faults.iter().filter_map(|fault| self.node_finding(fault)));
        findings
    }

    fn path_finding(&self, kind: TrafficKind, from: &[u32], to: &[u32]) -> Finding {
        let senders = self.names(from);
        let receivers = self.names(to);
        let port = match kind {
            TrafficKind::Probes => PROBE_PORT,
            _ => data_path_port(self.assignments),
        };
        let (id, text, remedy) = match kind {
            TrafficKind::Probes | TrafficKind::Overlay => (
                if kind == TrafficKind::Probes {
                    FindingId::PeerProbes
                } else {
                    FindingId::PeerVxlan
                },
                format!(
                    "{receivers} {} not receive UDP {port} from {senders}",
                    if to.len() == 1 { "does" } else { "do" }
                ),
                self.open_port_advice(&port.to_string(), "udp", from, to, &self.nat_hint(from, to)),
            ),
            TrafficKind::Large => (
                FindingId::PeerMtu,
                format!(
                    "full-size packets from {senders} do not arrive on {receivers}, small ones do: the network between them has a smaller MTU than the hosts' interfaces"
                ),
                Advice::new(
                    "set the MTU of that network on the interface of every host. See the current ones",
                    "ip link show",
                ),
            ),
            TrafficKind::Tunnel => (
                FindingId::PeerWireguard,
                format!(
                    "packets of encrypted networks (UDP 7947 and 7948) do not pass between {senders} and {receivers}"
                ),
                self.open_port_advice(
                    "7947:7948",
                    "udp",
                    from,
                    to,
                    ". Open them the other way round too",
                ),
            ),
        };
        let is_closed_here =
            matches!(kind, TrafficKind::Probes | TrafficKind::Overlay) && *to == [self.self_index];
        Finding {
            ports: is_closed_here.then_some(port).into_iter().collect(),
            ..Finding::error(id, text, remedy)
        }
    }

    fn node_finding(&self, fault: &ConnectivityFault) -> Option<Finding> {
        let (id, text, remedy) = match fault {
            ConnectivityFault::Path { .. } => return None,
            ConnectivityFault::Nat { node, address } => (
                FindingId::PeerNat,
                format!(
                    "packets of {} come to {} from {address}: something between them translates addresses (NAT)",
                    self.name(*node),
                    self.name(self.self_index)
                ),
                Advice::from(format!(
                    "if {address} belongs to {} alone (one-to-one NAT), have it join with --advertise-addr {address}. {OTHER_NAT_REMEDY}",
                    self.hostname(*node)
                )),
            ),
            ConnectivityFault::DuplicateNode { node, address } => (
                FindingId::PeerDuplicate,
                format!(
                    "two hosts take themselves for {}: one of them is at {address}",
                    self.name(*node)
                ),
                // This is no command to paste, because other nodes show the finding, and must not leave.
                Advice::from(
                    "switch off the host that has a copy of the other's disk. If it should be a node too, and only there, \
                     run docker swarm leave --force, and join again",
                ),
            ),
            ConnectivityFault::Offloads { nodes, is_tcp_lost } => (
                FindingId::PeerOffloads,
                format!(
                    "TCP from containers on {} to {} {}: the network card may damage VXLAN packets",
                    self.name(self.self_index),
                    self.names(nodes),
                    match is_tcp_lost {
                        true => "does not work",
                        false => "is very slow",
                    }
                ),
                Advice::from(format!(
                    "on {}, run sudo ethtool -K INTERFACE tx off, with the interface that has the node's address. \
                     If that helps, add it to the host's network settings",
                    self.hostname(self.self_index)
                )),
            ),
            ConnectivityFault::Manager { node, address, error } => {
                let port = address.rsplit_once(':').map_or("2377", |(_, port)| port);
                (
                    FindingId::PeerManager,
                    format!(
                        "{} does not reach the manager {} on TCP {port}: {error}",
                        self.name(self.self_index),
                        self.name(*node)
                    ),
                    self.open_port_advice(port, "tcp", &[self.self_index], &[*node], ""),
                )
            }
        };
        Some(Finding::error(id, text, remedy))
    }

    /// Returns the advice for a port that the nodes `to` must open to the nodes `from`. `hint` extends the
    /// explanation.
    fn open_port_advice(&self, port: &str, protocol: &str, from: &[u32], to: &[u32], hint: &str) -> Advice {
        // Only UDP traffic goes to the local address of a node behind NAT. Managers are always dialed at
        // their advertised address.
        let receivers = to
            .iter()
            .map(|node| self.peer(*node).filter(|_| protocol == "udp"));
        let mut addresses: Vec<String> = receivers
            .flat_map(|receiver| from.iter().map(move |node| self.source(*node, receiver)))
            .collect();
        let mut seen = BTreeSet::new();
        addresses.retain(|address| seen.insert(address.clone()));
        let hosts: Vec<&str> = to.iter().map(|node| self.hostname(*node)).collect();
        let hosts = format_list(&hosts);
        let explanation = format!(
            "open {} {port} from {} on {hosts}, also in a firewall between the hosts, such as a cloud's security \
             group{hint}. On {hosts}, check the host's firewall",
            protocol.to_uppercase(),
            format_list(&addresses),
        );
        Advice::new(explanation, "sudo skep doctor")
    }

    /// The source address with which the packets of `node` arrive at `receiver`.
    fn source(&self, node: u32, receiver: Option<&PeerAssignment>) -> String {
        let source = receiver
            .zip(self.peer(node))
            .and_then(|(receiver, sender)| peer_addresses::address_between(receiver, sender));
        source.map_or_else(|| self.address(node), |address| address.to_string())
    }

    /// Extends a remedy if the nodes' addresses suggest NAT, which can drop packets like a firewall.
    fn nat_hint(&self, from: &[u32], to: &[u32]) -> String {
        let peers = || from.iter().chain(to).filter_map(|node| self.peer(*node));
        let is_mixed =
            peers().any(peer_addresses::advertises_public) && !peers().all(peer_addresses::advertises_public);
        if is_mixed || peers().any(|peer| peer.local_address.is_some()) {
            format!(". A host behind one-to-one NAT must advertise its public address. {OTHER_NAT_REMEDY}")
        } else {
            String::new()
        }
    }

    /// The warning for a swarm with unencrypted networks, if this node's traffic crosses public addresses.
    pub fn unencrypted_warning(&self) -> Option<Finding> {
        let peers = peer_addresses::public_peers(self.assignments);
        if peers.is_empty() || self.assignments.swarm.as_ref()?.allow_public {
            return None;
        }
        let text = format!(
            "unencrypted networks cross public addresses between this node and {}: others on the path can read and forge their packets",
            self.names(&peers)
        );
        let explanation = "accept the risk with skep swarm encrypt-all off --allow-public, or turn encryption \
                           on. On a manager, see which networks are encrypted";
        let advice = Advice::new(explanation, "skep swarm encrypt-all status").or_last_resort(
            "if UDP 7947 and 7948 are open between the hosts, encrypt all networks from a manager",
            "some throughput",
            "skep swarm encrypt-all on",
        );
        Some(Finding::warning(FindingId::Unencrypted, text, advice))
    }

    fn peer(&self, node: u32) -> Option<&PeerAssignment> {
        self.assignments.peers.values().find(|peer| peer.index == node)
    }

    fn hostname(&self, node: u32) -> &str {
        self.peer(node)
            .map_or("an unknown host", |peer| peer.hostname.as_str())
    }

    fn address(&self, node: u32) -> String {
        let address = self.peer(node).and_then(|peer| parse_ip(&peer.underlay));
        address.map_or_else(|| "an unknown address".to_string(), |address| address.to_string())
    }

    fn name(&self, node: u32) -> String {
        format!("{} ({})", self.hostname(node), self.address(node))
    }

    fn names(&self, nodes: &[u32]) -> String {
        let names: Vec<String> = nodes.iter().map(|node| self.name(*node)).collect();
        format_list(&names)
    }
}

/// Joins the first few names into a phrase such as "a, b, c and 2 more".
fn format_list(names: &[impl AsRef<str>]) -> String {
    let named: Vec<&str> = names.iter().take(MAX_LISTED_NODES).map(AsRef::as_ref).collect();
    match (named.split_last(), names.len().saturating_sub(MAX_LISTED_NODES)) {
        (None, _) => String::new(),
        (Some((last, [])), _) => (*last).to_string(),
        (Some((last, others)), 0) => format!("{} and {last}", others.join(", ")),
        (_, more) => format!("{} and {more} more", named.join(", ")),
    }
}
