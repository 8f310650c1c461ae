//! Lists the source addresses with which containers can reach this node's gateway. A range in
//! `skep.gateway.trusted-ips` does not include them.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

use ipnet::{IpNet, Ipv4Net};
use skep_model::{Assignments, ingress_ipv6};

/// The source addresses of confined containers at published ports. See `firewall/core/ruleset.rs`.
const CONFINED: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(198, 18, 0, 0), 15);

/// `gwbridge` is the host's address on `docker_gwbridge`. `bridges` are its addresses on all bridges.
pub fn list(assignments: &Assignments, gwbridge: Option<Ipv4Net>, bridges: &[IpAddr]) -> Vec<IpNet> {
    let mut all = BTreeSet::from([IpNet::V4(CONFINED), IpNet::V6(ingress_ipv6::SUBNET)]);
    let overlays = assignments
        .networks
        .values()
        .filter(|network| !network.is_node_local());
    let subnets = overlays.flat_map(|network| &network.ipam);
    all.extend(subnets.filter_map(|ipam| ipam.subnet.parse::<IpNet>().ok()));
    let routed = assignments
        .endpoints
        .values()
        .flat_map(|endpoint| &endpoint.sources);
    all.extend(routed.map(|source| source.net()));
    let gwbridge = gwbridge.map(|address| IpNet::V4(address.trunc()));
    all.extend(gwbridge);
    // An entry that names the subnet of `docker_gwbridge` includes the host's address there.
    let addresses = assignments.host_addresses().chain(bridges.iter().copied());
    let addresses = addresses.filter(|address| gwbridge.is_none_or(|subnet| !subnet.contains(address)));
    all.extend(addresses.map(IpNet::from));
    all.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use skep_model::{IpamConfig, NetworkAssignment, PeerAssignment};

    use super::*;

    #[test]
    fn lists_overlays_bridges_and_nodes() {
        let mut assignments = Assignments::single(PeerAssignment {
            underlay: "192.168.1.2".to_string(),
            ..PeerAssignment::default()
        });
        assignments.put(NetworkAssignment {
            ipam: vec![IpamConfig {
                subnet: "10.0.1.0/24".to_string(),
                ..IpamConfig::default()
            }],
            ..NetworkAssignment::default()
        });
        let bridges = [IpAddr::from([172, 17, 0, 1]), IpAddr::from([172, 18, 0, 1])];
        assert_eq!(
            format!("{:?}", list(&assignments, "172.18.0.1/16".parse().ok(), &bridges)),
            "[10.0.1.0/24, 172.17.0.1/32, 172.18.0.0/16, 192.168.1.2/32, 198.18.0.0/15, fd73:6b65:7000::/96]"
        );
    }
}
