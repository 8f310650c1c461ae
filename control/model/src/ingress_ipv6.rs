//! The IPv6 addresses of tasks that accept IPv6 clients on their published ports (`skep.ingress.ipv6`).
//!
//! Docker cannot add a subnet to a network that has containers. So if the ingress network has no IPv6 subnet,
//! a task's IPv6 address is derived from its IPv4 address, and `agent/network/src/ingress_ipv6.rs` adds it to
//! the running container.

use std::net::{Ipv4Addr, Ipv6Addr};

use ipnet::{IpNet, Ipv6Net};

use crate::address::{Address, v4, v6};

/// The label that enables IPv6 for a service's published ports. On the swarm, it sets the default for all
/// services.
pub const LABEL: &str = "skep.ingress.ipv6";

/// The subnet of the IPv6 addresses that are derived from tasks' IPv4 addresses. All swarms use the same
/// unique local prefix, because these addresses never leave their node.
pub const SUBNET: Ipv6Net = Ipv6Net::new_assert(Ipv6Addr::new(0xfd73, 0x6b65, 0x7000, 0, 0, 0, 0, 0), 96);
pub const GATEWAY: Ipv6Addr = derive(Ipv4Addr::new(0, 0, 0, 1));

pub const fn derive(address: Ipv4Addr) -> Ipv6Addr {
    Ipv6Addr::from_bits(SUBNET.addr().to_bits() | address.to_bits() as u128)
}

/// Returns a task's addresses on the ingress network. If the network has no IPv6, adds an IPv6 address that
/// is derived from the IPv4 address.
pub fn dual_stack(addresses: &[Address]) -> Vec<Address> {
    let derived = v4(addresses).filter(|_| v6(addresses).is_none()).map(derive);
    let derived = derived.map(|address| IpNet::V6(address.into()).into());
    addresses.iter().copied().chain(derived).collect()
}
