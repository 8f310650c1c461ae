//! Limits the number of ports that the swarm can publish through the routing mesh. The managers refuse a
//! service that would exceed the limit. `apply/service.rs` checks for port conflicts.

use skep_model::*;

use crate::errors::failed_precondition;
use crate::state::ClusterState;

/// The maximum number of published ports per protocol. There are two reasons for the limit. The eBPF maps
/// hold only this many (`MAX_PUBLISHED` in `ebpf/common/src/published_ports.rs`). Also, each node reserves
/// every published port, but still needs free source ports for its own connections. A node has 28,232 source
/// ports (`net.ipv4.ip_local_port_range`).
const MAX_PUBLISHED_PORTS: usize = 20_000;

fn count(ports: &[PortConfig], protocol: Protocol) -> usize {
    let in_mesh = ports.iter().filter(|p| p.publish_mode() == PublishMode::Ingress);
    in_mesh.filter(|p| p.protocol() == protocol).count()
}

/// Checks that the spec's published ports fit within the swarm's limit. `id` identifies the service, which
/// need not exist yet.
pub fn check_port_limit(state: &ClusterState, spec: &ServiceSpec, id: &ServiceId) -> Result<(), Rejection> {
    let Some(endpoint) = &spec.endpoint else {
        return Ok(());
    };
    for (protocol, name) in [(Protocol::Tcp, "TCP"), (Protocol::Udp, "UDP")] {
        let requested = count(&endpoint.ports, protocol);
        let current = state
            .services
            .get(id)
            .map_or(0, |existing| count(&existing.ports, protocol));
        // Most updates add no port, and need no scan of all services.
        if requested <= current {
            continue;
        }
        let others = state.services.values().filter(|service| service.id != id);
        let taken: usize = others.map(|service| count(&service.ports, protocol)).sum();
        if taken + requested > MAX_PUBLISHED_PORTS {
            return Err(failed_precondition(format!(
                "cannot add {requested} published {name} ports: the limit of the swarm is {MAX_PUBLISHED_PORTS}, and other services have {taken}. Publish fewer ports, or use mode=host"
            )));
        }
    }
    Ok(())
}
