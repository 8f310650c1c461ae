//! Selects a limited number of this node's local networks to report to the managers, so that new overlay
//! networks avoid those subnets. `io/local_networks.rs` reads the networks from the kernel.

use ipnet::{IpNet, Ipv4Net};
use skep_model::Assignments;
use skep_model::api::finding::{Finding, FindingId};
use skep_orchestrator::ipam::{is_narrow_route, overlap, overlap_warning};

/// Max number of networks that are reported to the managers. A router may have a million routes, so only the
/// largest networks are reported.
const MAX_NETWORKS: usize = 200;

/// Returns the route destinations to report to the managers, sorted and limited in number.
pub fn local_networks(routes: &[Ipv4Net]) -> Vec<String> {
    let is_other = |net: &Ipv4Net| {
        let first = net.network();
        net.prefix_len() > 0 && !first.is_loopback() && !first.is_link_local() && !first.is_multicast()
    };
    let others: Vec<Ipv4Net> = routes.iter().copied().filter(is_other).collect();
    let mut networks = Ipv4Net::aggregate(&others);
    networks.sort_by_key(|net| (net.prefix_len(), net.network()));
    networks.truncate(MAX_NETWORKS);
    networks.sort();
    networks.iter().map(ToString::to_string).collect()
}

/// Finds swarm networks with containers on this node whose subnets overlap the node's own networks.
pub fn overlaps(assignments: &Assignments, local: &[String]) -> Vec<Finding> {
    let local: Vec<IpNet> = local
        .iter()
        .filter_map(|text| text.parse().ok())
        .filter(is_narrow_route)
        .collect();
    let networks = assignments
        .networks
        .values()
        .filter(|network| !network.is_node_local());
    let subnets = networks.flat_map(|network| network.ipam.iter().map(move |ipam| (network, &ipam.subnet)));
    let findings = subnets.filter_map(|(network, subnet)| {
        let subnet: IpNet = subnet.parse().ok()?;
        let host_network = local.iter().find(|host_network| overlap(host_network, &subnet))?;
        let text = overlap_warning(host_network, &subnet, &network.name);
        let (text, remedy) = text.rsplit_once(": ")?;
        Some(Finding::warning(
            FindingId::Overlap,
            text.replacen("its own", "this host's own", 1),
            remedy,
        ))
    });
    findings.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn networks_are_deduplicated() {
        let routes = [
            "0.0.0.0/0",
            "192.168.50.0/24",
            "172.17.0.0/16",
            "10.1.2.0/24",
            "10.1.0.0/16",
            "10.8.0.2/32",
            "169.254.0.0/16",
            "127.0.0.0/8",
            "192.168.50.0/24",
        ];
        let routes = routes.map(|text| text.parse().unwrap());
        assert_eq!(
            local_networks(&routes),
            ["10.1.0.0/16", "10.8.0.2/32", "172.17.0.0/16", "192.168.50.0/24"]
        );
    }

    #[test]
    fn keeps_largest_networks_when_over_limit() {
        let mut routes: Vec<Ipv4Net> = (0..250)
            .map(|part| format!("10.0.{part}.1/32").parse().unwrap())
            .collect();
        routes.push("192.168.0.0/16".parse().unwrap());
        let reported = local_networks(&routes);
        assert_eq!(reported.len(), MAX_NETWORKS);
        assert!(reported.contains(&"192.168.0.0/16".to_string()));
    }
}
