//! The types for IPv4, IPv6 and MAC addresses in packets and tables. Also defines the nodes' addresses inside
//! the encrypted tunnel.

/// An IPv6 address, or an IPv4 one as `::ffff:a.b.c.d`, as four words in network byte order.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
#[repr(C)]
pub struct Address {
    pub words_be: [u32; 4],
}

impl Address {
    /// Converts an IPv4 address to its IPv4-mapped form, `::ffff:a.b.c.d`.
    #[inline(always)]
    pub const fn v4(address_be: u32) -> Self {
        Self {
            words_be: [0, 0, 0xffff_u32.to_be(), address_be],
        }
    }

    /// Returns the IPv4 address, or `None` if this is an IPv6 address.
    #[inline(always)]
    pub const fn to_v4(self) -> Option<u32> {
        if self.words_be[0] == 0 && self.words_be[1] == 0 && self.words_be[2] == 0xffff_u32.to_be() {
            Some(self.words_be[3])
        } else {
            None
        }
    }

    /// The 16 bytes in network order.
    #[inline(always)]
    pub const fn to_bytes(self) -> [u8; 16] {
        let a = self.words_be[0].to_ne_bytes();
        let b = self.words_be[1].to_ne_bytes();
        let c = self.words_be[2].to_ne_bytes();
        let d = self.words_be[3].to_ne_bytes();
        [
            a[0], a[1], a[2], a[3], b[0], b[1], b[2], b[3], c[0], c[1], c[2], c[3], d[0], d[1], d[2], d[3],
        ]
    }

    /// Whether this is an IPv6 link-local address (fe80::/10).
    #[inline(always)]
    pub const fn is_link_local(self) -> bool {
        self.words_be[0] & 0xffc0_0000_u32.to_be() == 0xfe80_0000_u32.to_be()
    }

    /// Whether the address is all zeros, which means "no address".
    #[inline(always)]
    pub const fn is_none(self) -> bool {
        self.words_be[0] == 0 && self.words_be[1] == 0 && self.words_be[2] == 0 && self.words_be[3] == 0
    }
}

/// The start of 240.0.0.0/4, the range of the nodes' addresses inside the encrypted tunnel. No real network
/// uses this range, so the outer address of a VXLAN packet shows whether it belongs in the tunnel.
pub const TUNNEL_ADDRESSES: u32 = 0xf000_0000;
/// A sentinel for the outer VXLAN address of a node that is unreachable, because the tunnel has no key for it
/// yet.
pub const UNREACHABLE_NODE: u32 = u32::MAX;

/// Whether an outer address (host order) is inside the encrypted tunnel.
#[inline(always)]
pub const fn is_tunnel_address(address: u32) -> bool {
    address >= TUNNEL_ADDRESSES
}

/// The MAC address of the containers' gateway. It is the same on every node and network.
pub const GATEWAY_MAC: [u8; 6] = [0x02, 0x42, 0x00, 0x00, 0x00, 0x01];

/// The MAC address of the endpoint with this IPv4 address: 02:42:a:b:c:d.
#[inline(always)]
pub const fn endpoint_mac(address_be: u32) -> [u8; 6] {
    mac_with_tail(address_be)
}

/// Builds an endpoint's MAC address. `tail` becomes its last four bytes, and is the endpoint's IPv4 address,
/// even for IPv6 traffic.
#[inline(always)]
pub const fn mac_with_tail(tail: u32) -> [u8; 6] {
    let octets = tail.to_ne_bytes();
    [0x02, 0x42, octets[0], octets[1], octets[2], octets[3]]
}
