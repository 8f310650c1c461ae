//! Addresses and numbers that are the same on all nodes.

use std::net::Ipv4Addr;

/// The link-local address at which containers find their node's DNS.
pub const RESOLVER: Ipv4Addr = Ipv4Addr::new(169, 254, 1, 53);
/// The address that stands for "a published port of this node" in the node's own traffic.
pub const MESH_ADDRESS: Ipv4Addr = Ipv4Addr::new(169, 254, 1, 1);
/// The VNI of mesh packets on their first hop. It is below 16, because the swarm's networks do not use those VNIs.
pub const MESH_VNI: u32 = 1;
/// VNI of mesh packets that were forwarded once already.
pub const MESH_VNI_FORWARDED: u32 = 2;
/// The file in the run directory that holds the namespace of encrypted networks.
pub const NAMESPACE: &str = "tunnel.net";
/// UDP port of VXLAN, unless the swarm has another one.
pub const VXLAN_PORT: u16 = 4789;
/// Marks our routes (`RTPROT` numbers above 4 are free for administrators), and the ingress addresses held here (`IFA_PROTO`).
pub const PROTOCOL: u8 = 0x53;
