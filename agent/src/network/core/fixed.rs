//! Addresses and numbers that are the same on all nodes.

use std::net::Ipv4Addr;

/// Where containers find the node's DNS: the same link-local address everywhere.
pub const RESOLVER: Ipv4Addr = Ipv4Addr::new(169, 254, 1, 53);
/// The address that stands for "a published port of this node" in the node's own traffic.
pub const MESH_ADDRESS: Ipv4Addr = Ipv4Addr::new(169, 254, 1, 1);
/// VNI of mesh packets on their first hop: below 16, where no network of the swarm is.
pub const MESH_VNI: u32 = 1;
/// VNI of mesh packets that were forwarded once already.
pub const MESH_VNI_FORWARDED: u32 = 2;
/// File in the run directory: the namespace of encrypted networks.
pub const NAMESPACE: &str = "tunnel.net";
/// UDP port of VXLAN, unless the swarm has another one.
pub const VXLAN_PORT: u16 = 4789;
/// Marks our routes (`RTPROT` numbers above 4 are free for administrators), and addresses of the swarm that this node
/// holds for the moment (`IFA_PROTO`).
pub const PROTOCOL: u8 = 0x53;
