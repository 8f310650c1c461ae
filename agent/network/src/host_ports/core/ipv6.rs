//! Chooses the host ports whose IPv6 clients the firewall forwards, so that the container sees their address.
//! The container must have an IPv6 route to the outside, and listen for IPv6. The host must not filter IPv6
//! input (`firewall/core/input_filter.rs`). In all other cases, `io/proxy.rs` connects the clients to the
//! container's IPv4 address, as docker-proxy does. `client_addresses.rs` has the exception.

use std::collections::BTreeSet;
use std::net::Ipv6Addr;

use skep_ebpf_loader::Tables;

use crate::core::endpoint::{ConnectedEndpoint, Endpoints};
use crate::core::interface_names::InterfaceNames;
use crate::core::netfilter::DNAT_PORTS;
use crate::core::ports::{Port, PortRecord, protocol_name};

/// What a container offers to IPv6 clients.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ipv6Server {
    /// The source of the container's packets to the outside. A UDP socket on the wildcard address replies
    /// from this address, whichever one the request had.
    pub address: Ipv6Addr,
    /// The ports on which the container listens for IPv6.
    pub ports: BTreeSet<Port>,
}

/// A host port, and the container's address to which the firewall forwards its IPv6 clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ipv6Forward {
    pub record: PortRecord,
    pub target: Ipv6Addr,
}

/// Returns the container's side of the endpoint's host ports that outside clients reach by IPv6.
pub fn container_ports(local: &ConnectedEndpoint) -> BTreeSet<Port> {
    external_records(local).map(container_port).collect()
}

/// Returns the IPv6 addresses of the endpoint's container that are in `routed`.
pub fn routed_addresses(
    local: &ConnectedEndpoint,
    locals: &Endpoints,
    routed: &BTreeSet<Ipv6Addr>,
) -> BTreeSet<Ipv6Addr> {
    let siblings = locals.values().filter(|other| other.container == local.container);
    let addresses = siblings.filter_map(|other| other.address_v6);
    addresses.filter(|address| routed.contains(address)).collect()
}

/// Returns the forwards of one endpoint. `addresses` are its [`routed_addresses`]. The server's address must
/// be among them, because a container with `NET_ADMIN` can give itself any address.
pub fn forwards(
    local: &ConnectedEndpoint,
    server: &Ipv6Server,
    addresses: &BTreeSet<Ipv6Addr>,
) -> Vec<Ipv6Forward> {
    let target = server.address;
    external_records(local)
        .filter(|record| addresses.contains(&target) && server.ports.contains(&container_port(*record)))
        .map(|record| Ipv6Forward { record, target })
        .collect()
}

/// Returns the endpoint's host ports that outside clients reach by IPv6.
pub fn external_records(local: &ConnectedEndpoint) -> impl Iterator<Item = PortRecord> {
    let records = local.ports.iter().copied();
    records.filter(|record| record.host_ip.is_ipv6() && !record.host_ip.is_loopback())
}

fn container_port(record: PortRecord) -> Port {
    Port {
        number: record.container_port,
        ..record.port()
    }
}

/// Returns the nft chain for `forwards`; empty if there are none. Clients on this node and link-local
/// connections stay with the proxy, because the container's replies could not be routed to them.
pub fn chain(forwards: &[Ipv6Forward], tables: &Tables, names: &InterfaceNames) -> String {
    if forwards.is_empty() || tables.uplinks.is_empty() {
        return String::new();
    }
    let not_uplink = names.other_input(tables.uplinks.iter().map(|uplink| uplink.ifindex));
    let rules: String = forwards.iter().map(rule).collect();
    format!(
        "\tchain skep_ipv6_clients {{
\t\t{DNAT_PORTS}
\t\t{not_uplink} accept
\t\tip6 saddr fe80::/10 accept
\t\tip6 daddr fe80::/10 accept
{rules}\t}}
"
    )
}

fn rule(forward: &Ipv6Forward) -> String {
    let Ipv6Forward { record, target } = forward;
    let destination = match record.host_ip.is_unspecified() {
        true => "meta nfproto ipv6 fib daddr type local".to_string(),
        false => format!("ip6 daddr {}", record.host_ip),
    };
    format!(
        "\t\t{destination} {} dport {} dnat ip6 to [{target}]:{}\n",
        protocol_name(record.port().protocol),
        record.host_port,
        record.container_port
    )
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use skep_ebpf_loader::Protocol;

    use super::*;

    fn address(last: u16) -> Ipv6Addr {
        Ipv6Addr::new(0xfd00, 0, 0, 0, 0, 0, 0, last)
    }

    fn endpoint(container: u32, address_v6: Option<Ipv6Addr>) -> ConnectedEndpoint {
        ConnectedEndpoint {
            network_id: "net".into(),
            vni: 4097,
            address: [10, 0, 1, 10].into(),
            address_v6,
            ifindex: 0,
            container,
            namespace: PathBuf::new(),
            internal: false,
            alias_index: None,
            ports: Vec::new(),
        }
    }

    #[test]
    fn only_listening_ports_at_the_containers_own_routed_address_are_forwarded() {
        let record = |host_ip: &str, container_port: u16| PortRecord {
            protocol: Protocol::Tcp.number(),
            host_ip: host_ip.parse().unwrap(),
            host_port: 8000 + container_port,
            container_port,
        };
        let listening = record("::", 80);
        let mut local = endpoint(1, None);
        local.ports = vec![
            record("0.0.0.0", 80),
            listening,
            record("::1", 80),
            record("::", 81),
        ];
        let others = [(1, 10), (1, 11), (2, 12)];
        let others =
            others.map(|(container, last)| (last.to_string(), endpoint(container, Some(address(last)))));
        let routed = BTreeSet::from([address(10), address(12)]);
        let addresses = routed_addresses(&local, &Endpoints::from(others), &routed);
        let forwarded = |last: u16| {
            let server = Ipv6Server {
                address: address(last),
                ports: [container_port(listening)].into(),
            };
            forwards(&local, &server, &addresses)
        };
        let expected = Ipv6Forward {
            record: listening,
            target: address(10),
        };
        assert_eq!(forwarded(10), [expected]);
        assert!(forwarded(11).is_empty(), "the host has no route to it");
        assert!(forwarded(12).is_empty(), "it is another container's");
    }
}
