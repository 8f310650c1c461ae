//! Lists the published ports whose allow lists containers must not bypass, and the host-mode ports.

use std::collections::BTreeSet;
use std::net::IpAddr;

use skep_ebpf_loader::{Protocol, RestrictedPort};
use skep_model::{Assignments, PublishMode};

use crate::core::ports::{ports_in_mode, protocol_of};

pub fn list(assignments: &Assignments) -> Vec<RestrictedPort> {
    let dedicated = assignments
        .floating_ips
        .values()
        .filter(|floating_ip| floating_ip.dedicated);
    let everywhere: Vec<Option<IpAddr>> = dedicated
        .map(|floating_ip| Some(floating_ip.address.ip()))
        .chain([None])
        .collect();
    let mut restricted = Vec::new();
    for service in assignments
        .restricted_ports
        .values()
        .filter(|service| !service.is_open)
    {
        let requested = [service.floating_ip.map(|address| address.ip())];
        for config in &service.ports {
            let (Some(protocol), Ok(port)) = (protocol_of(config.protocol), config.published_port.try_into())
            else {
                continue;
            };
            // The Engine publishes a host-mode port on all addresses of its node.
            let addresses = match config.publish_mode() {
                PublishMode::Host => &everywhere[..],
                PublishMode::Ingress => &requested[..],
            };
            restricted.extend(addresses.iter().map(|&floating_ip| RestrictedPort {
                protocol,
                port,
                floating_ip,
                is_protected: service.is_protected,
                audits_protection: service.audits_protection,
            }));
        }
    }
    restricted
}

/// The host-mode ports of all nodes.
pub fn host_ports(assignments: &Assignments) -> BTreeSet<(Protocol, u16)> {
    let services = assignments.restricted_ports.values();
    let ports = services.flat_map(|service| ports_in_mode(&service.ports, PublishMode::Host));
    ports.map(|port| (port.protocol, port.number)).collect()
}
