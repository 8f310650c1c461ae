//! Addresses and numbers that are the same on all nodes.

use std::net::Ipv4Addr;

/// The link-local address at which containers reach their node's metrics. A container also sends its DNS
/// queries here, until the node's DNS server listens on the container's loopback.
pub const RESOLVER: Ipv4Addr = Ipv4Addr::new(169, 254, 1, 53);
/// The placeholder address to which a node's own connections to published ports are redirected.
pub const MESH_ADDRESS: Ipv4Addr = Ipv4Addr::new(169, 254, 1, 1);
/// The MTU of the interface that receives the packets which the firewall has admitted to the routing mesh.
/// These packets may be larger than the overlay's MTU.
pub const ADMITTED_MTU: u32 = 65_520;
/// The VNI of routing mesh packets on their first hop. VNIs below 16 are free, because the swarm's networks
/// do not use them.
pub const MESH_VNI: u32 = 1;
/// The VNI of routing mesh packets that were already forwarded once.
pub const MESH_VNI_FORWARDED: u32 = 2;
/// The VNI of the network on which nodes test their cards' offloads.
pub const OFFLOAD_TEST_VNI: u32 = 4;
/// The name of the file in the run directory on which the network namespace for encrypted networks is
/// mounted.
pub const NAMESPACE_FILE: &str = "tunnel.net";
/// The default UDP port of VXLAN. A swarm can be configured with another port.
pub const VXLAN_PORT: u16 = 4789;
/// The protocol number that marks Skep's routes (`RTPROT`) and floating IPs (`IFA_PROTO`). `RTPROT` numbers
/// above 4 are free.
pub const ROUTE_PROTOCOL: u8 = 0x53;
/// The smallest MTU that IPv6 allows, in bytes (RFC 8200, section 5).
pub const MIN_MTU_V6: u32 = 1280;
pub const DNS_PORT: u16 = 53;

/// The address of systemd-resolved's stub resolver.
pub const STUB_RESOLVER: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 53);
