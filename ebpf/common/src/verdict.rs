//! What a program did with a packet (passed, redirected, dropped), as it records it in `skb->cb`. Tests and
//! the packet sampler read these codes. `drop_reason.rs` lists the reasons for drops.

/// The value of `cb[0]`: what happened to the packet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u32)]
pub enum Outcome {
    /// The packet was passed to the node's stack.
    Passed = 1,
    /// The packet was redirected. `cb[1]` is the [`Redirect`], `cb[2]` is the interface, `cb[3]` is the VNI,
    /// and `cb[4]` is the outer IPv4 address (host order).
    Redirected = 2,
    /// The packet was dropped. `cb[1]` is the [`crate::DropReason`]. If a reply (RST, ICMP error) was sent,
    /// `cb[2]` is the reply's interface.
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

/// The value of `cb[1]` for a redirected packet: how it left.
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

/// The number of slots in the counter map. They count received, passed, redirected and dropped packets.
pub const COUNTER_SLOTS: u32 = 4;
/// The number of slots in the drop map. There are more slots than reasons, so that a new reason needs no new
/// map. It is a power of two, because the programs extract a reason with a mask.
pub const DROP_SLOTS: u32 = 128;

const _: () = assert!(DROP_SLOTS.is_power_of_two());
