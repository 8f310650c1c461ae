//! Reads the ports that a container on an overlay publishes on its node (`docker run -p`, `mode=host`), and
//! finds conflicts. `io/reservation.rs` reserves the ports, and `firewall/core/ruleset.rs` forwards them.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::ops::RangeInclusive;

use skep_docker::core::driver_protocol::PortBinding;
use skep_ebpf_loader::Protocol;

use crate::core::ports::{Port, PortRecord};

/// The range from which `-p 80` and `-P` choose a host port. Docker uses the same range, which is the default
/// of `ip_local_port_range`.
const DYNAMIC_PORTS: RangeInclusive<u16> = 32768..=60999;

impl PortRecord {
    fn overlaps(&self, other: &PortRecord) -> bool {
        self.port() == other.port()
            && self.host_ip.is_ipv4() == other.host_ip.is_ipv4()
            && (self.host_ip == other.host_ip
                || self.host_ip.is_unspecified()
                || other.host_ip.is_unspecified())
    }

    /// Describes the conflict if the routing mesh or another container on an overlay already uses this port.
    pub fn conflict(&self, mesh: &BTreeSet<Port>, taken: &[PortRecord]) -> Option<&'static str> {
        if mesh.contains(&self.port()) {
            return Some("a service of the swarm publishes it");
        }
        let is_taken = taken.iter().any(|other| self.overlaps(other));
        is_taken.then_some("port is already allocated to another container")
    }
}

/// Returns the host ports that a `docker run -p` binding could use, best first. Each candidate has one record
/// per address family. `previous` lists the ports that the container had before Docker moved its bindings to
/// another of its networks.
///
/// # Errors
/// When the protocol or the address is not supported.
pub fn candidates(
    binding: &PortBinding,
    previous: &[PortRecord],
    default_address: Option<IpAddr>,
) -> Result<impl Iterator<Item = Vec<PortRecord>> + use<>, &'static str> {
    let protocol = binding.proto;
    let container_port = binding.port;
    if ![Protocol::Tcp.number(), Protocol::Udp.number()].contains(&protocol) {
        return Err("only TCP and UDP are supported");
    }
    let addresses: Vec<IpAddr> = match binding.host_ip.as_str() {
        "" if let Some(address) = default_address => vec![address],
        "" => vec![Ipv4Addr::UNSPECIFIED.into(), Ipv6Addr::UNSPECIFIED.into()],
        text => vec![text.parse().map_err(|_| "the host address is not valid")?],
    };
    let range = match binding.host_port {
        0 => DYNAMIC_PORTS,
        first => first..=binding.host_port_end.max(first),
    };
    let previous = previous
        .iter()
        .filter(|old| old.protocol == protocol && old.container_port == container_port);
    let preferred: BTreeSet<u16> = previous
        .map(|old| old.host_port)
        .filter(|port| range.contains(port))
        .collect();
    Ok(preferred.into_iter().chain(range).map(move |host_port| {
        let record = |&host_ip| PortRecord {
            protocol,
            host_ip,
            host_port,
            container_port,
        };
        addresses.iter().map(record).collect()
    }))
}
