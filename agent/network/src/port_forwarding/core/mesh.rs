//! Adapts the data plane of a host that has migrated to Skep, while other hosts are still in Docker Swarm.
//! The eBPF programs see packets before the firewall does. So they must leave forwarded ports to the
//! firewall, and admit the forwarding hosts.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};

use ipnet::IpNet;
use skep_ebpf_loader::{Protocol, PublishedEntry, PublishedFlags};
use skep_model::api::advice::Advice;

use crate::access::core::address_set::AddressSet;
use crate::access::core::deny_list::DenyRules;
use crate::core::problems::Problem;
use crate::port_forwarding::core::host::HostTable;
use crate::port_forwarding::core::table::{ForwardedPort, Transport};

/// Exempts the migration's hosts from bans. Hosts that are still in Swarm masquerade the clients that they
/// forward, so a ban on such a host would block all of its clients.
pub fn exempt_hosts(bans: &mut DenyRules, host: &HostTable) {
    if !bans.list.is_empty() {
        let hosts = host.table.hosts.iter();
        bans.exempt
            .extend(hosts.map(|host| IpNet::from(IpAddr::V4(*host))));
    }
}

/// Adapts the data plane's IPv4 `entries` for published ports to the forwarding table. Returns a problem for
/// each port that now refuses forwarded connections.
pub fn adapt(entries: &mut [PublishedEntry], host: &HostTable) -> Vec<Problem> {
    let mut by_number: BTreeMap<(Protocol, u16), Vec<&ForwardedPort>> = BTreeMap::new();
    for port in &host.table.ports {
        let protocol = match port.protocol {
            Transport::Tcp => Protocol::Tcp,
            Transport::Udp => Protocol::Udp,
        };
        by_number.entry((protocol, port.number)).or_default().push(port);
    }
    let hosts = AddressSet::from_networks(host.table.hosts.iter().map(|host| IpNet::from(IpAddr::V4(*host))));
    let mut problems = Vec::new();
    for entry in entries.iter_mut().filter(|entry| entry.floating_ip.is_none()) {
        let ports = by_number.get(&(entry.protocol, entry.published_port));
        let ports = ports.map_or(&[][..], Vec::as_slice);
        if !entry.flags.contains(PublishedFlags::HOST) {
            entry.flags |= match ports.iter().any(|port| port.is_forwarded_by(host.own)) {
                true => PublishedFlags::PASSED,
                false => PublishedFlags::WAS_PASSED,
            };
        }
        if ports.is_empty() || entry.allowed.is_empty() {
            continue;
        }
        let allowed = AddressSet::from_allow_list(&entry.allowed);
        let admits_more = |port: &&&ForwardedPort| {
            !port.needs_address
                && !AddressSet::from_allow_list(&port.allowed)
                    .difference(&allowed)
                    .is_empty()
        };
        let networks = match ports.iter().find(admits_more) {
            None => allowed.union(&hosts).networks(),
            // The forwarding hosts still enforce an older allow list, which admits more clients than this
            // host's list. They also masquerade the clients, so this host cannot check a client's address.
            // Therefore refuse all connections from those hosts.
            Some(port) => {
                problems.push(Problem::new(
                    format!("port {port} refuses clients of hosts that are still in Docker Swarm, because its allow list is stricter now"),
                    Advice::new(
                        "see what is left to do, on the host where the move was started",
                        "skep migrate status",
                    ),
                ));
                // An empty list would allow all clients, so always include 127.0.0.1.
                let loopback = AddressSet::from_networks([IpNet::from(IpAddr::V4(Ipv4Addr::LOCALHOST))]);
                allowed.difference(&hosts).union(&loopback).networks()
            }
        };
        entry.allowed = networks.into();
    }
    problems
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::firewall::core::samples::forwarding_table;

    fn adapted(published_port: u16, allowed: &str) -> (PublishedFlags, String, usize) {
        let mut entries = [PublishedEntry {
            protocol: Protocol::Tcp,
            published_port,
            target_port: 80,
            seed: 0,
            rows_log2: 0,
            algorithm: skep_ebpf_loader::backend_rows::ALGORITHM,
            ingress_vni: 0,
            flags: PublishedFlags::empty(),
            floating_ip: None,
            allowed: skep_model::allow_list::parse(allowed).unwrap().into(),
            tasks: Arc::new([]),
        }];
        let problems = adapt(&mut entries, &forwarding_table());
        let networks = Vec::from_iter(entries[0].allowed.iter().map(IpNet::to_string));
        (entries[0].flags, networks.join(","), problems.len())
    }

    #[test]
    fn hosts_are_admitted_while_they_check_the_same_list() {
        let (flags, allowed, problems) = adapted(80, "198.51.100.0/24");
        assert_eq!((flags, problems), (PublishedFlags::PASSED, 0));
        assert_eq!(allowed, "192.0.2.1/32,192.0.2.2/31,198.51.100.0/24");
        let (flags, allowed, _) = adapted(81, "198.51.100.0/24");
        assert_eq!(
            (flags, allowed.as_str()),
            (PublishedFlags::WAS_PASSED, "198.51.100.0/24")
        );
    }

    #[test]
    fn a_list_that_became_stricter_is_not_open_through_other_hosts() {
        let (_, allowed, problems) = adapted(80, "192.0.2.0/29");
        assert_eq!(
            (allowed.as_str(), problems),
            ("127.0.0.1/32,192.0.2.0/32,192.0.2.4/30", 1)
        );
        assert_eq!(adapted(80, "192.0.2.2").1, "127.0.0.1/32");
    }
}
