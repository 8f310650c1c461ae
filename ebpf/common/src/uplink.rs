//! Map entries that describe the interfaces through which clients reach the node, and the VXLAN packets that
//! arrive on them.

bitflags::bitflags! {
    /// The properties of an uplink.
    #[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
    #[repr(transparent)]
    pub struct UplinkFlags: u16 {
        /// Packets arrive without an Ethernet header, as on tun, WireGuard and PPP devices.
        const RAW_IP = 1;
        /// The interface is a bridge. Its program handles only ARP and IPv6 neighbour solicitations.
        const BRIDGE = 2;
        /// The interface is a port of a bridge. Its program handles only IP packets for the bridge's MAC
        /// address, and for those of the macvlan uplinks above the bridge.
        const BRIDGE_PORT = 4;
        /// Other nodes are not expected on this interface, so packets with their source addresses get no
        /// special trust.
        const SECONDARY = 8;
        /// A default route leads out of this interface.
        const DEFAULT_ROUTE = 16;
    }
}

/// A value of the map `UPLINKS`, whose key is the interface index or a [`macvlan_key`]. An interface without
/// an entry has no flags.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[repr(C)]
pub struct UplinkValue {
    pub flags: UplinkFlags,
    /// The bridge's MAC address. It is set only with [`UplinkFlags::BRIDGE_PORT`]. The entry of a
    /// [`macvlan_key`] has the macvlan's address here.
    pub bridge_mac: [u8; 6],
}

/// The key in `UPLINKS` for the MAC address of a macvlan uplink above a bridge. No interface index has the
/// highest bit.
#[inline(always)]
pub const fn macvlan_key([_, _, c, d, e, f]: [u8; 6]) -> u32 {
    u32::from_be_bytes([c | 0x80, d, e, f])
}

/// The value of `OUTER_HEADER`: the outer header fields that `from_overlay` needs after decapsulation.
#[derive(Debug, Clone, Copy)]
#[repr(C)]
pub struct OuterHeader {
    /// 1 from the decapsulation until `from_overlay` has read the fields.
    pub is_set: u32,
    /// Outer source address, host order.
    pub remote: u32,
    pub vni: u32,
    pub flags: OuterFlags,
    /// One of the `TUNNEL_GSO_` values, or 0 until this CPU has decapsulated a packet. It persists between
    /// packets.
    pub tunnel_gso: u32,
    /// The packet's bytes before the inner IP header. They are set only with [`OuterFlags::SAVED`].
    pub headers: [u8; 64],
}

bitflags::bitflags! {
    /// The limits on what may happen to a decapsulated packet.
    #[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
    #[repr(transparent)]
    pub struct OuterFlags: u32 {
        /// The packet may still have its tunnel offload flags, so only the VXLAN device can prepare it for a
        /// refusal or for another node.
        const SAVED = 1;
        /// The packet must pass the VXLAN device if its task lacks [`crate::EndpointFlags::LEAF`].
        const LEAF_ONLY = 2;
    }
}

/// `OuterHeader::tunnel_gso`: decapsulation clears the tunnel offload flags of a GSO packet.
pub const TUNNEL_GSO_CLEARED: u32 = 1;
/// `OuterHeader::tunnel_gso`: the kernel is too old to clear them.
pub const TUNNEL_GSO_KEPT: u32 = 2;

// SAFETY: the type is repr(C), Copy, made of integers, and has no padding.
#[cfg(feature = "user")]
unsafe impl aya::Pod for UplinkValue {}
