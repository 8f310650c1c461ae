//! The layout of a packet report for `skep flows`. `ebpf/programs/src/flow_sampler.rs` chooses the packets to
//! report, and `agent/network/src/flows/core/summary.rs` turns their addresses into names.

use crate::Address;

/// A sampled packet, which may represent several. Addresses and ports are those before translation.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[repr(C)]
pub struct Sample {
    /// The source address. All zeros if the packet was dropped before its headers were parsed.
    pub source: Address,
    pub destination: Address,
    /// The task behind a virtual IP or a published port. All zeros if no task was selected.
    pub task: Address,
    /// The network's VNI, or 0 if it is unknown.
    pub network: u32,
    /// The receiving interface.
    pub ifindex: u32,
    /// The entry node, if the packet is for a published port.
    pub entry: u32,
    /// The number of packets that the sample represents.
    pub packets: u32,
    /// The total length of these packets, including their IP headers.
    pub bytes: u32,
    pub source_port_be: u16,
    pub destination_port_be: u16,
    pub task_port_be: u16,
    pub protocol: u8,
    /// The number of the [`crate::DropReason`], or 0 if the packet was forwarded.
    pub dropped: u8,
    /// 1 if the packet is a TCP reset that means "connection refused".
    pub refuses: u8,
    /// 1 if the packet is a TCP SYN or an echo request.
    pub opens: u8,
    /// The number of the [`crate::DropReason`] that a rule in audit mode would have caused, or 0.
    pub audited: u8,
    /// The packet's role according to network policy: one of this type's constants. 0 if policy does not
    /// track the packet.
    pub role: u8,
}

impl Sample {
    /// A request that created a flow.
    pub const FIRST_REQUEST: u8 = 1;
    /// Any other packet from the client to the server.
    pub const REQUEST: u8 = 2;
    pub const REPLY: u8 = 3;
}

/// The slots of `SAMPLERS`, which holds the sampling program for each address family while `skep flows` runs.
pub const SAMPLER_V4: u32 = 0;
pub const SAMPLER_V6: u32 = 1;

const _: () = assert!(size_of::<Sample>() == 80);
