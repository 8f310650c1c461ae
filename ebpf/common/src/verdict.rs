//! What a program did with a packet (passed, redirected, dropped), as it records it in `skb->cb`. Tests and
//! the packet sampler read these codes. `drop_reason.rs` lists the reasons for drops.

/// An index into `skb->cb`. The [`Outcome`] decides which of the other slots are valid.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CbSlot(usize);

impl CbSlot {
    pub const OUTCOME: Self = Self(0);
    /// The [`Redirect`] of a redirected packet.
    pub const REDIRECT: Self = Self(1);
    /// The interface of a redirected packet, or of the reply to a dropped packet.
    pub const IFINDEX: Self = Self(2);
    /// The VNI of a packet for another node.
    pub const VNI: Self = Self(3);
    /// The outer IPv4 address of a packet for another node, in host order.
    pub const REMOTE: Self = Self(4);
    /// The [`crate::DropReason`] of a dropped packet.
    pub const DROP_REASON: Self = Self(1);
    /// 1 if a dropped packet was rewritten into a reply (RST, ICMP error) and sent back, and otherwise 0.
    pub const IS_REPLIED: Self = Self(3);

    #[inline(always)]
    pub const fn index(self) -> usize {
        self.0
    }
}

/// What happened to the packet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u32)]
pub enum Outcome {
    /// The packet was passed to the node's stack.
    Passed = 1,
    /// The packet was redirected.
    Redirected = 2,
    /// The packet was dropped.
    Dropped = 3,
}

impl Outcome {
    /// The outcome with this number.
    #[inline(always)]
    pub const fn from_number(number: u32) -> Option<Self> {
        match number {
            1 => Some(Self::Passed),
            2 => Some(Self::Redirected),
            3 => Some(Self::Dropped),
            _ => None,
        }
    }
}

/// How a redirected packet left.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u32)]
pub enum Redirect {
    /// The packet went into the peer of the interface's veth.
    Peer = 1,
    /// The packet left through the interface, after a lookup of the next hop's MAC address.
    Neighbour = 2,
    /// The packet left through the interface unchanged.
    Plain = 3,
    /// The packet left through the VXLAN device.
    Tunnel = 4,
}

impl Redirect {
    /// The redirect with this number.
    pub fn from_number(number: u32) -> Option<Self> {
        let all = [Self::Peer, Self::Neighbour, Self::Plain, Self::Tunnel];
        all.into_iter().find(|redirect| *redirect as u32 == number)
    }
}

/// A slot of the counter map: the packets that it counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u32)]
pub enum Counter {
    Received,
    Passed,
    Redirected,
    Dropped,
}

/// The number of slots in the counter map.
pub const COUNTER_SLOTS: u32 = Counter::Dropped as u32 + 1;
/// The number of slots in the drop map. There are more slots than reasons, so that a new reason needs no new
/// map. It is a power of two, because the programs extract a reason with a mask.
pub const DROP_SLOTS: u32 = 128;
/// The last two slots of the drop map count the new flows that found `WAITING_MESH` or `WAITING_VIP` full. Such a
/// flow loses its response if it is evicted, but the kernel does not report evictions.
pub const MESH_OVERFLOW_SLOT: u32 = DROP_SLOTS - 1;
pub const VIP_OVERFLOW_SLOT: u32 = DROP_SLOTS - 2;

const _: () = assert!(DROP_SLOTS.is_power_of_two());
