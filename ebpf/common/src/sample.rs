//! The layout of a packet report for `skep flows`. `ebpf/programs/src/pace.rs` chooses the packets to report, and
//! `agent/src/network/core/talk.rs` turns their addresses into names.

use crate::Address;

/// One packet, which may stand for several. Addresses and ports are those with which it arrived.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[repr(C)]
pub struct Sample {
    /// None if the packet was dropped before anybody read its headers.
    pub source: Address,
    pub destination: Address,
    /// The task behind a virtual IP or a published port. None: there is none, or the packet did not come that far.
    pub task: Address,
    /// VNI; 0: not known.
    pub network: u32,
    /// Interface on which the packet came.
    pub ifindex: u32,
    /// Of a packet to a published port: the node that the client dialed.
    pub entry: u32,
    /// So many packets were like this one.
    pub packets: u32,
    /// Length of all of them, from their IP headers on.
    pub bytes: u32,
    pub source_port_be: u16,
    pub destination_port_be: u16,
    pub task_port_be: u16,
    pub protocol: u8,
    /// Number of the [`crate::DropReason`]; 0: the packet was sent on.
    pub dropped: u8,
    /// 1: with it, its sender refuses a TCP connection, because nobody listens on the port.
    pub refuses: u8,
    pub _pad: [u8; 3],
}

/// `WATCH`: who goes on with a packet that a program has finished, by address family. Empty while nobody watches.
pub const WATCH_V4: u32 = 0;
pub const WATCH_V6: u32 = 1;

const _: () = assert!(size_of::<Sample>() == 80);
