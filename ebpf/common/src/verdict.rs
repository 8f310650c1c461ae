//! Numeric codes for what a program did with a packet (passed, redirected, dropped). Tests and the packet
//! counters read these codes. `drop_reason.rs` lists the reasons for drops.

/// A value of `cb[0]`: the packet was passed to the node's stack.
pub const VERDICT_PASS: u32 = 1;
/// A value of `cb[0]`: the packet was redirected. `cb[1]` says how, `cb[2]` is the interface, `cb[3]` is the
/// VNI, and `cb[4]` is the outer IPv4 address (host order).
pub const VERDICT_REDIRECT: u32 = 2;
/// A value of `cb[0]`: the packet was dropped. `cb[1]` is the [`crate::DropReason`]. If a reply (RST, ICMP
/// error) was sent, `cb[2]` is the reply's interface.
pub const VERDICT_DROP: u32 = 3;

/// A value of `cb[1]`: the packet went into the peer of the interface's veth.
pub const REDIRECT_PEER: u32 = 1;
/// A value of `cb[1]`: the packet left through the interface, after a lookup of the next hop's MAC address.
pub const REDIRECT_NEIGH: u32 = 2;
/// A value of `cb[1]`: the packet left through the interface unchanged.
pub const REDIRECT_PLAIN: u32 = 3;
/// A value of `cb[1]`: the packet left through the VXLAN device.
pub const REDIRECT_TUNNEL: u32 = 4;

/// The number of slots in the counter map. They count received, passed, redirected and dropped packets.
pub const COUNTER_SLOTS: u32 = 4;
/// The number of slots in the drop map. There are more slots than reasons, so that a new reason needs no new
/// map.
pub const DROP_SLOTS: u32 = 64;
