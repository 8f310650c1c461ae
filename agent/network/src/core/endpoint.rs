//! A container's endpoint on an overlay network, as the driver reports it to the other features.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::PathBuf;

use skep_model::NetworkId;

use crate::core::ports::PortRecord;

/// The connected container endpoints on this node, by the Engine's endpoint id.
pub type Endpoints = BTreeMap<String, ConnectedEndpoint>;

/// A connected container endpoint on this node, in the form that the data plane and DNS use.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConnectedEndpoint {
    /// The network's id in the swarm.
    pub network_id: NetworkId,
    pub vni: u32,
    pub address: Ipv4Addr,
    pub address_v6: Option<Ipv6Addr>,
    pub ifindex: u32,
    pub container: u32,
    /// Path of the container's network namespace.
    pub namespace: PathBuf,
    pub internal: bool,
    /// The index of the endpoint's alias address on `docker_gwbridge`. `None` on an internal network.
    pub alias_index: Option<u32>,
    pub ports: Vec<PortRecord>,
}

impl ConnectedEndpoint {
    pub fn addresses(&self) -> impl Iterator<Item = IpAddr> {
        let v6 = self.address_v6.map(IpAddr::V6);
        [IpAddr::V4(self.address)].into_iter().chain(v6)
    }
}

/// A container's MAC address, derived from its IPv4 address a.b.c.d: 02:42:a:b:c:d.
pub fn mac(address: Ipv4Addr) -> [u8; 6] {
    let [a, b, c, d] = address.octets();
    [0x02, 0x42, a, b, c, d]
}

pub(crate) fn format_mac(mac: [u8; 6]) -> String {
    mac.map(|byte| format!("{byte:02x}")).join(":")
}
