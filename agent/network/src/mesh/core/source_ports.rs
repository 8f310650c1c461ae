//! Lists the published UDP ports from which this node's tasks send their own datagrams.
//! `ebpf/programs/src/bin/datapath/source_ports.rs` decides for each peer whether a task gets the port.

use std::collections::BTreeMap;

use skep_ebpf_loader::{Protocol, SourcePortEntry};
use skep_model::{Assignments, PortConfig, PublishMode};

use crate::core::endpoint::Endpoints;
use crate::core::name_hash::hash64;
use crate::core::ports::protocol_of;
use crate::mesh::core::ipv6::backends;

/// Returns an entry for each service that has a local task, and a UDP port on the node's own addresses.
/// Tasks that do not serve yet count, too: a server often registers with its peer as soon as it starts.
pub fn entries(assignments: &Assignments, locals: &Endpoints) -> Vec<SourcePortEntry> {
    let mut entries: BTreeMap<u64, SourcePortEntry> = BTreeMap::new();
    for backend in backends(assignments, locals) {
        if backend.service.floating_ip.is_some() {
            continue;
        }
        let service = hash64(&backend.service.service_id);
        let entry = entries.entry(service).or_insert_with(|| SourcePortEntry {
            service,
            containers: [].into(),
            ports: udp_ports(&backend.service.ports),
        });
        entry.containers.insert(backend.local.container);
    }
    let entries = entries.into_values();
    entries.filter(|entry| !entry.ports.is_empty()).collect()
}

/// Maps each UDP target port in the routing mesh to its published port. If a target port is published several
/// times, its own number is preferred, and then the lowest.
fn udp_ports(configs: &[PortConfig]) -> BTreeMap<u16, u16> {
    let mut ports: BTreeMap<u16, u16> = BTreeMap::new();
    for config in configs {
        if config.publish_mode == PublishMode::Ingress
            && protocol_of(config.protocol) == Some(Protocol::Udp)
            && let Ok(target @ 1..) = u16::try_from(config.target_port)
            && let Ok(published @ 1..) = u16::try_from(config.published_port)
        {
            let chosen = ports.entry(target).or_insert(published);
            if (published != target, published) < (*chosen != target, *chosen) {
                *chosen = published;
            }
        }
    }
    ports
}

#[cfg(test)]
mod tests {
    use skep_model::Protocol::{Tcp, Udp};
    use skep_model::PublishMode::{Host, Ingress};

    use super::*;

    #[test]
    fn each_udp_target_port_of_the_mesh_has_one_source_port() {
        let configs = [
            (Udp, Ingress, 5000, 5060),
            (Udp, Ingress, 5060, 5060),
            (Udp, Ingress, 4000, 5060),
            (Udp, Ingress, 27_017, 27_015),
            (Udp, Ingress, 27_016, 27_015),
            (Udp, Ingress, 0, 69),
            (Udp, Host, 514, 514),
            (Tcp, Ingress, 8080, 80),
        ];
        let configs = configs.map(|(protocol, mode, published_port, target_port)| PortConfig {
            protocol: protocol.into(),
            publish_mode: mode.into(),
            published_port,
            target_port,
            ..PortConfig::default()
        });
        assert_eq!(
            udp_ports(&configs),
            BTreeMap::from([(5060, 5060), (27_015, 27_016)])
        );
    }
}
