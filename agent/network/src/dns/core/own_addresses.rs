//! Finds the addresses at which the node's DNS queries would reach the service that asked. A response from
//! there would let a service with egress rules open any address for itself.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::ops::RangeInclusive;

use ipnet::{IpNet, Ipv4Net};
use skep_dns::Table;
use skep_ebpf_loader::{MESH_ADDRESS_V6, PLACEHOLDERS, PLACEHOLDERS_PREFIX};
use skep_model::{Assignments, PortConfig, PublishMode, address_ports};

use crate::bridges::core::gwbridge::first_alias;
use crate::core::constants::{DNS_PORT, MESH_ADDRESS, STUB_RESOLVER};
use crate::core::ports::ports_in_mode;

/// Sets [`skep_dns::Client::own_addresses`] for the clients with egress rules, and removes their name servers
/// at these addresses. `local` are the node's addresses that its peers do not know.
pub fn exclude(table: &mut Table, assignments: &Assignments, local: &[IpAddr], gwbridge: Option<Ipv4Net>) {
    let (in_mesh, on_host) = dns_services(assignments);
    // The host reaches every port of a container at its alias.
    let aliases = gwbridge.map(|bridge| IpAddr::V4(first_alias(bridge))..=IpAddr::V4(bridge.broadcast()));
    for client in table
        .clients
        .values_mut()
        .filter(|client| client.egress.is_some())
    {
        let mut own = Vec::from_iter(aliases.clone());
        let is_on_host = on_host.contains(client.service_id.as_str());
        if is_on_host || in_mesh.contains(client.service_id.as_str()) {
            own.extend(swarm_addresses(assignments, local));
        }
        // The routing mesh leaves port 53 of the loopback free.
        if is_on_host {
            own.push(range(Ipv4Net::new_assert(Ipv4Addr::LOCALHOST, 8).into()));
            own.push(single(Ipv6Addr::LOCALHOST.into()));
        }
        client.own_addresses = own;
        let mut servers = std::mem::take(&mut client.name_servers);
        servers.retain(|server| !client.is_reached_at(server.ip()));
        client.name_servers = servers;
    }
}

/// Adds the stub of systemd-resolved to the own addresses of each client to which the stub forwards. Call this
/// after [`exclude`].
pub fn exclude_stub(table: &mut Table, stub_upstreams: &[SocketAddr]) {
    for client in table.clients.values_mut() {
        if stub_upstreams
            .iter()
            .any(|server| client.is_reached_at(server.ip()))
        {
            client.own_addresses.push(single(STUB_RESOLVER.into()));
        }
    }
}

/// Returns the ids of the services that publish port 53 in the routing mesh, and in host mode.
fn dns_services(assignments: &Assignments) -> (BTreeSet<&str>, BTreeSet<&str>) {
    let has_port = |ports: &[PortConfig], mode: PublishMode| {
        ports_in_mode(ports, mode).any(|port| port.number == DNS_PORT)
    };
    let published = assignments.published.values();
    let in_mesh = published.filter(|service| has_port(&service.ports, PublishMode::Ingress));
    let on_host = assignments.tasks.values().filter(|task| {
        let bound = address_ports::of(&task.spec.container);
        has_port(&task.ports, PublishMode::Host)
            || bound.iter().any(|port| port.published.contains(&DNS_PORT))
    });
    (
        in_mesh.map(|service| service.service_id.as_str()).collect(),
        on_host.map(|task| task.service_id.as_str()).collect(),
    )
}

/// The addresses at which published ports are served.
fn swarm_addresses(assignments: &Assignments, local: &[IpAddr]) -> Vec<RangeInclusive<IpAddr>> {
    let mesh = [IpAddr::V4(MESH_ADDRESS), IpAddr::V6(MESH_ADDRESS_V6)];
    let addresses = assignments
        .host_addresses()
        .chain(local.iter().copied())
        .chain(mesh);
    let placeholders = Ipv4Net::new_assert(Ipv4Addr::from(PLACEHOLDERS), PLACEHOLDERS_PREFIX);
    addresses
        .map(single)
        .chain([range(placeholders.into())])
        .collect()
}

fn single(address: IpAddr) -> RangeInclusive<IpAddr> {
    address..=address
}

fn range(subnet: IpNet) -> RangeInclusive<IpAddr> {
    subnet.network()..=subnet.broadcast()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use skep_dns::Client;
    use skep_model::TaskAssignment;

    use super::*;

    #[test]
    fn the_node_queries_no_server_that_leads_back_to_the_service() {
        let servers = ["172.17.0.1:53", "172.18.255.254:53", "203.0.113.53:53"]
            .map(|text| text.parse::<SocketAddr>().unwrap());
        let remaining = |published_port: u32| {
            let task = TaskAssignment {
                service_id: "dns".into(),
                ports: vec![PortConfig {
                    published_port,
                    publish_mode: PublishMode::Host.into(),
                    ..PortConfig::default()
                }],
                ..TaskAssignment::default()
            };
            let client = Client {
                service_id: "dns".into(),
                name_servers: servers.to_vec(),
                egress: Some(Arc::default()),
                ..Client::default()
            };
            let address = IpAddr::from([10, 0, 1, 5]);
            let mut table = Table::default();
            table.clients.insert(address, client);
            let gwbridge = "172.18.0.1/16".parse().ok();
            exclude(
                &mut table,
                &Assignments::single(task),
                &[servers[0].ip()],
                gwbridge,
            );
            table.clients[&address].name_servers.clone()
        };
        assert_eq!(remaining(53), [servers[2]]);
        assert_eq!(remaining(80), [servers[0], servers[2]]);
    }

    #[test]
    fn the_stub_is_skipped_only_if_it_forwards_to_the_service() {
        let (address, node) = (IpAddr::from([10, 0, 1, 5]), IpAddr::from([192, 0, 2, 1]));
        let is_skipped = |upstream: IpAddr| {
            let client = Client {
                own_addresses: vec![single(node)],
                ..Client::default()
            };
            let mut table = Table::default();
            table.clients.insert(address, client);
            exclude_stub(&mut table, &[SocketAddr::new(upstream, DNS_PORT)]);
            table.clients[&address].is_reached_at(STUB_RESOLVER.into())
        };
        assert!(is_skipped(node));
        assert!(!is_skipped(IpAddr::from([203, 0, 113, 53])));
    }
}
