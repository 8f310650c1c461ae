//! Types and constants that let a node's own processes reach published ports. They define the destinations
//! that a socket has dialed, the mark on the agent's sockets, and the placeholder addresses that stand for
//! dedicated floating IPs. `ebpf/programs/src/host_socket_rules.rs` has the rules.

use core::net::Ipv6Addr;

use crate::Address;

/// The number of destinations that are remembered for an unconnected socket.
pub const DIALED_SLOTS: usize = 4;

/// A socket's original destination, before translation to the mesh address.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[repr(C)]
pub struct Dialed {
    pub address: Address,
    /// The translated destination. Replies come from this address.
    pub placeholder_be: u32,
    pub port_be: u16,
    /// 0 if the slot is empty.
    pub used: u16,
}

/// The value of `ORIGINAL_DST`: a socket's recent destinations. This is socket-local storage, which the
/// kernel frees with the socket.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[repr(C)]
pub struct DialedValue {
    pub slots: [Dialed; DIALED_SLOTS],
    /// The slot that the next new destination takes.
    pub next: u32,
}

/// The range of placeholder addresses. When the node's own processes dial a dedicated floating IP, the
/// destination is replaced by a placeholder from this range. A placeholder is never routed outside the
/// routing mesh. The range avoids the upper half of 169.254.0.0/16, which cloud services use.
pub const PLACEHOLDERS: [u8; 4] = [169, 254, 2, 0];
pub const PLACEHOLDERS_PREFIX: u8 = 23;
/// The number of placeholder addresses.
pub const PLACEHOLDERS_COUNT: u32 = 1 << (32 - PLACEHOLDERS_PREFIX);

/// Whether the address is the placeholder of a floating IP.
#[inline(always)]
pub const fn is_placeholder(address_be: u32) -> bool {
    let octets = address_be.to_ne_bytes();
    octets[0] == PLACEHOLDERS[0] && octets[1] == PLACEHOLDERS[1] && octets[2] & 0xfe == PLACEHOLDERS[2]
}

/// The placeholder address to which the firewall translates the IPv6 connections of a node's containers to
/// its published ports. It is a unique local address, because link-local packets cannot be forwarded.
pub const MESH_ADDRESS_V6: Ipv6Addr = Ipv6Addr::new(0xfd73, 0x6b65, 0x7000, 1, 0, 0, 0, 1);

/// Whether the address is [`MESH_ADDRESS_V6`].
#[inline(always)]
pub const fn is_mesh_address_v6(address: Address) -> bool {
    const BITS: u128 = MESH_ADDRESS_V6.to_bits();
    address.words_be[0] == const { ((BITS >> 96) as u32).to_be() }
        && address.words_be[1] == const { ((BITS >> 64) as u32).to_be() }
        && address.words_be[2] == const { ((BITS >> 32) as u32).to_be() }
        && address.words_be[3] == const { (BITS as u32).to_be() }
}

const _: () = assert!(size_of::<Dialed>() == 24);
const _: () = assert!(size_of::<DialedValue>() == 100);
