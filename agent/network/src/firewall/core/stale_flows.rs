//! Decides which conntrack entries a change of the published UDP ports makes stale.
//!
//! The kernel applies NAT rules only to a flow's first packet, and keeps the result while packets arrive. A
//! UDP sender that keeps its socket would therefore never reach a new task. TCP clients connect again.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use skep_common::address::wildcard;
use skep_ebpf_loader::{MESH_ADDRESS_V6, Protocol, Tables};

use crate::core::constants::{MESH_ADDRESS, RESOLVER};
use crate::core::ports::{Port, PortRecord};
use crate::firewall::core::conntrack::Tuple;
use crate::firewall::core::ruleset::{FirewallInputs, alias_of};
use crate::host_ports::core::ipv6::Ipv6Forward;

/// A UDP port of this node, and one destination to which the firewall translates it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Translation {
    port: u16,
    /// Unspecified if the port is published on all addresses of a family.
    address: IpAddr,
    target: SocketAddr,
}

/// Lists the translations of UDP ports in the firewall's script.
pub fn translations(inputs: &FirewallInputs<'_>) -> BTreeSet<Translation> {
    let mut found = BTreeSet::new();
    let mut add = |address: Ipv4Addr, port, target: Ipv4Addr, target_port| {
        let address = IpAddr::V4(address);
        let target = SocketAddr::new(target.into(), target_port);
        found.insert(Translation {
            port,
            address,
            target,
        });
    };
    for port in inputs.ports.iter().filter(|port| port.protocol == Protocol::Udp) {
        add(Ipv4Addr::UNSPECIFIED, port.number, MESH_ADDRESS, port.number);
    }
    for entry in &inputs.dedicated {
        if entry.port.protocol == Protocol::Udp {
            add(
                entry.address,
                entry.port.number,
                entry.placeholder,
                entry.port.number,
            );
        }
    }
    for local in inputs.forwarded() {
        for record in &local.ports {
            if let (Protocol::Udp, IpAddr::V4(address)) = (record.port().protocol, record.host_ip) {
                for target in [local.address, alias_of(inputs, local)] {
                    add(address, record.host_port, target, record.container_port);
                }
            }
        }
    }
    found
}

/// Lists the translations of UDP host ports for IPv6 clients.
pub fn ipv6_host_translations(forwards: &[Ipv6Forward]) -> impl Iterator<Item = Translation> {
    let forwards = forwards.iter();
    forwards
        .filter(|forward| forward.record.port().protocol == Protocol::Udp)
        .map(|forward| Translation {
            port: forward.record.host_port,
            address: forward.record.host_ip,
            target: SocketAddr::new(forward.target.into(), forward.record.container_port),
        })
}

/// Lists translations that stand for removed UDP host ports, each given with its endpoint's address. The
/// targets need not be exact, because a [`Change`] uses only the address and port of a removed translation.
pub fn lost_translations(ports: &[(Ipv4Addr, PortRecord)]) -> BTreeSet<Translation> {
    let ports = ports.iter();
    ports
        .filter(|(_, record)| record.port().protocol == Protocol::Udp)
        .map(|(endpoint, record)| Translation {
            port: record.host_port,
            address: record.host_ip,
            target: SocketAddr::new(IpAddr::V4(*endpoint), record.container_port),
        })
        .collect()
}

/// Lists the translations of UDP ports in the routing mesh for the IPv6 connections of containers.
pub fn ipv6_mesh_translations(ports: &BTreeSet<Port>) -> impl Iterator<Item = Translation> {
    let ports = ports.iter().filter(|port| port.protocol == Protocol::Udp);
    ports.map(|port| Translation {
        port: port.number,
        address: Ipv6Addr::UNSPECIFIED.into(),
        target: SocketAddr::new(MESH_ADDRESS_V6.into(), port.number),
    })
}

/// An endpoint whose conntrack entries become stale when it is removed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Sender {
    /// The address that the entries have.
    pub source: IpAddr,
    /// The endpoint's own address. It tells two successive owners of an alias apart.
    endpoint: IpAddr,
}

/// Lists two kinds of senders:
///
/// - Endpoints with an alias. Their entries would let their UDP peers reach the alias's next owner.
/// - Tasks that may send from a published UDP port. Their entries would keep a successor from using the port
///   for the same peer.
pub fn senders(tables: &Tables) -> BTreeSet<Sender> {
    let aliases = tables.gwbridge.iter().flat_map(|bridge| &bridge.aliases);
    let aliases = aliases.map(|(endpoint, alias)| Sender {
        source: IpAddr::V4(*alias),
        endpoint: IpAddr::V4(*endpoint),
    });
    let endpoints = tables.endpoints.iter();
    endpoints
        .filter(|endpoint| {
            tables
                .source_ports
                .iter()
                .any(|entry| entry.has_endpoint(endpoint))
        })
        .map(|endpoint| Sender {
            source: endpoint.address,
            endpoint: endpoint.address,
        })
        .chain(aliases)
        .collect()
}

/// A change of the firewall's translations.
#[derive(Debug)]
pub struct Change<'a> {
    current: &'a BTreeSet<Translation>,
    /// The addresses and ports whose translations have changed.
    changed: BTreeSet<SocketAddr>,
    host_addresses: BTreeSet<IpAddr>,
}

impl<'a> Change<'a> {
    pub fn new(
        previous: &BTreeSet<Translation>,
        current: &'a BTreeSet<Translation>,
        tables: &Tables,
    ) -> Self {
        let changed = previous.symmetric_difference(current);
        let uplinks = tables.uplinks.iter().flat_map(|uplink| &uplink.addresses);
        let floating_ips = tables.floating_ips.iter().map(|entry| &entry.address);
        let addresses = uplinks.chain(floating_ips).chain(&tables.other_addresses);
        Self {
            current,
            changed: changed
                .map(|one| SocketAddr::new(one.address, one.port))
                .collect(),
            host_addresses: addresses.copied().collect(),
        }
    }

    /// Whether a conntrack entry leads the packets for a changed port to the wrong place.
    ///
    /// Both ends of the entry count. A server such as WireGuard also sends first, and the packets of its peer
    /// are then replies.
    pub fn is_stale(&self, original: Tuple, reply: Tuple) -> bool {
        self.misleads(original.destination, reply.source) || self.misleads(reply.destination, original.source)
    }

    /// Whether packets to `dialed` must no longer go to `target`.
    fn misleads(&self, dialed: SocketAddr, target: SocketAddr) -> bool {
        let port = dialed.port();
        let wildcard = wildcard(dialed.ip());
        let is_changed = [dialed.ip(), wildcard]
            .into_iter()
            .any(|address| self.changed.contains(&SocketAddr::new(address, port)));
        let is_current = [dialed.ip(), wildcard].into_iter().any(|address| {
            self.current.contains(&Translation {
                port,
                address,
                target,
            })
        });
        is_changed && !is_current && (dialed != target || self.is_host(dialed.ip()))
    }

    fn is_host(&self, address: IpAddr) -> bool {
        let is_listed = address != RESOLVER && self.host_addresses.contains(&address);
        is_listed || address.is_loopback() || address == MESH_ADDRESS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PEER: &str = "203.0.113.1:4000";

    fn translation(published: &str, target: &str) -> Translation {
        let published: SocketAddr = published.parse().unwrap();
        Translation {
            port: published.port(),
            address: published.ip(),
            target: target.parse().unwrap(),
        }
    }

    #[test]
    fn entries_of_a_lost_udp_port_are_stale_whatever_their_target() {
        let lost = |protocol: Protocol, host_port: u16| {
            let record = PortRecord {
                protocol: protocol.number(),
                host_ip: Ipv4Addr::UNSPECIFIED.into(),
                host_port,
                container_port: 80,
            };
            (Ipv4Addr::new(10, 0, 1, 10), record)
        };
        let previous = lost_translations(&[lost(Protocol::Udp, 514), lost(Protocol::Tcp, 515)]);
        let current = BTreeSet::new();
        let change = Change::new(&previous, &current, &Tables::default());
        let misleads =
            |dialed: &str, target: &str| change.misleads(dialed.parse().unwrap(), target.parse().unwrap());
        assert!(misleads("192.0.2.1:514", "10.0.1.10:80"));
        assert!(misleads("127.0.0.1:514", "172.18.255.1:80"));
        assert!(!misleads("192.0.2.1:515", "172.17.0.2:80"));
    }

    #[test]
    fn only_entries_that_contradict_a_changed_port_are_stale() {
        let kept = translation("0.0.0.0:123", "10.0.1.5:123");
        let previous = BTreeSet::from([
            kept,
            translation("0.0.0.0:514", "10.0.1.10:5140"),
            translation("0.0.0.0:69", "10.0.1.10:69"),
            translation("[::]:162", "[fd00::10]:162"),
        ]);
        let current = BTreeSet::from([
            kept,
            translation("0.0.0.0:514", "10.0.1.11:5140"),
            translation("192.0.2.1:8125", "10.0.1.11:8125"),
        ]);
        let tables = Tables {
            other_addresses: vec![[192, 0, 2, 1].into(), [192, 0, 2, 2].into()],
            ..Tables::default()
        };
        let change = Change::new(&previous, &current, &tables);
        let tuple = |source: &str, destination: &str| Tuple {
            source: source.parse().unwrap(),
            destination: destination.parse().unwrap(),
        };
        for (dialed, target, is_stale) in [
            ("192.0.2.1:514", "10.0.1.10:5140", true),
            ("192.0.2.1:514", "192.0.2.1:514", true),
            ("127.0.0.1:514", "127.0.0.1:514", true),
            ("192.0.2.1:69", "10.0.1.10:69", true),
            ("192.0.2.1:8125", "192.0.2.1:8125", true),
            ("[2001:db8::1]:162", "[fd00::10]:162", true),
            ("[2001:db8::1]:514", "[fd00::10]:5140", false),
            ("192.0.2.1:514", "10.0.1.11:5140", false),
            ("198.51.100.1:514", "198.51.100.1:514", false),
            ("192.0.2.2:8125", "172.17.0.2:8125", false),
            ("192.0.2.1:123", "172.17.0.2:123", false),
        ] {
            let (inbound, outbound) = (tuple(PEER, dialed), tuple(target, PEER));
            assert_eq!(
                change.is_stale(inbound, outbound),
                is_stale,
                "{dialed} to {target}"
            );
            assert_eq!(
                change.is_stale(outbound, inbound),
                is_stale,
                "{target} as {dialed}"
            );
        }
    }
}
