//! Selects the name servers of a service (`--dns`) that the node can query on the service's behalf.

use std::net::{IpAddr, SocketAddr};

use ipnet::IpNet;
use skep_model::{DnsConfig, NetworkAssignment};

use crate::core::constants::DNS_PORT;

/// Omits the servers whose address has another meaning on the node: those on the container's loopback, its
/// IPv6 link or its `networks`.
pub fn reachable_from_node(dns: Option<&DnsConfig>, networks: &[&NetworkAssignment]) -> Vec<SocketAddr> {
    let is_inside = |address: &IpAddr| {
        let configs = networks.iter().flat_map(|network| &network.ipam);
        let mut subnets = configs.filter_map(|config| config.subnet.parse::<IpNet>().ok());
        address.is_loopback()
            || address.is_unspecified()
            || matches!(address, IpAddr::V6(v6) if v6.is_unicast_link_local())
            || subnets.any(|subnet| subnet.contains(address))
    };
    let servers = dns.into_iter().flat_map(|dns| &dns.nameservers);
    servers
        .filter_map(|server| server.parse::<IpAddr>().ok())
        .map(|address| address.to_canonical())
        .filter(|address| !is_inside(address))
        .map(|address| SocketAddr::new(address, DNS_PORT))
        .collect()
}

#[cfg(test)]
mod tests {
    use skep_model::{IpamConfig, TaskAssignment};

    use super::*;

    #[test]
    fn servers_inside_the_container_or_its_networks_are_omitted() {
        let network = NetworkAssignment {
            ipam: vec![IpamConfig {
                subnet: "10.0.1.0/24".into(),
                ..IpamConfig::default()
            }],
            ..NetworkAssignment::default()
        };
        let servers =
            "127.0.0.1 ::1 ::ffff:127.0.0.1 0.0.0.0 fe80::1 fe80::1%eth0 10.0.1.9 10.0.2.9 fd00::53";
        let dns = DnsConfig {
            nameservers: servers.split(' ').map(String::from).collect(),
            ..DnsConfig::default()
        };
        let expected: [SocketAddr; 2] = ["10.0.2.9:53", "[fd00::53]:53"].map(|text| text.parse().unwrap());
        assert_eq!(reachable_from_node(Some(&dns), &[&network]), expected);
    }

    #[test]
    fn an_empty_name_server_counts_as_none() {
        let mut task = TaskAssignment::default();
        task.spec.container.dns = Some(DnsConfig {
            nameservers: vec![String::new()],
            ..DnsConfig::default()
        });
        assert!(!task.needs_docker_resolver());
    }
}
