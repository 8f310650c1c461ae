//! The map entries and the test packets of *direct paths*, on which packets reach a node of the same Ethernet
//! segment without VXLAN.

/// The TTL or hop limit of a test packet. Other packets with this value stay in VXLAN, so no container or
/// client can imitate a test. A router lowers the value, so no test passes one.
pub const DIRECT_TEST_TTL: u8 = 255;
/// The first bytes of a test packet's record, in network order.
pub const DIRECT_TEST_MAGIC: u64 = u64::from_be_bytes(*b"skepdrct");
/// The offset of that record from the start of the transport header, for TCP and for UDP.
pub const DIRECT_TEST_OFFSET: usize = 20;
/// The EtherType with which the programs hand a test packet to the agent. It never appears on the network.
pub const ETHERTYPE_DIRECT_TEST: u16 = 0x88b7;

/// The kinds of traffic that are tested and permitted separately.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u32)]
pub enum DirectTraffic {
    /// Packets between containers.
    Ipv4,
    Ipv6,
    /// IPv4 packets of the routing mesh, which carry the addresses of clients.
    Mesh,
}

impl DirectTraffic {
    /// All variants, in the order of their declaration.
    pub const ALL: [Self; 3] = [Self::Ipv4, Self::Ipv6, Self::Mesh];

    /// The variant's bit in [`DirectPathValue::used`].
    #[inline(always)]
    pub const fn bit(self) -> u32 {
        1 << self as u32
    }
}

/// The value of `DIRECT_PATHS`. The key is the other node's underlay address, in host order.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[repr(C)]
pub struct DirectPathValue {
    /// When the permission for each [`DirectTraffic`] expires, in nanoseconds of CLOCK_MONOTONIC.
    pub until_ns: [u64; 3],
    /// The kinds of traffic since user space last cleared the field. The programs set the bits.
    pub used: u32,
    pub ifindex: u32,
    /// The size of the test packets, which is that of the largest permitted IP packet.
    pub mtu: u32,
    /// The destination and source MAC addresses.
    pub macs: [u8; 12],
}

/// The value of `DIRECT_SENDERS`. The key is the [`mac_key`] of the node's MAC address.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[repr(C)]
pub struct DirectSenderValue {
    /// When the entry expires, in nanoseconds of CLOCK_MONOTONIC.
    pub until_ns: u64,
    pub node: u32,
    pub underlay_be: u32,
}

/// Converts a MAC address to an integer, because comparing arrays would call `memcmp`.
#[inline(always)]
pub const fn mac_key([a, b, c, d, e, f]: [u8; 6]) -> u64 {
    u64::from_ne_bytes([a, b, c, d, e, f, 0, 0])
}

const _: () = assert!(size_of::<DirectPathValue>() == 48);
const _: () = assert!(size_of::<DirectSenderValue>() == 16);

// SAFETY, for both: the type is repr(C), Copy, made of integers, and has no padding.
#[cfg(feature = "user")]
unsafe impl aya::Pod for DirectPathValue {}
#[cfg(feature = "user")]
unsafe impl aya::Pod for DirectSenderValue {}
