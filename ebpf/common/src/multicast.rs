//! The layout of the maps for broadcast and multicast. `ebpf/programs/src/bin/datapath/multicast.rs` delivers
//! such packets, and `ebpf/loader/src/core/multicast.rs` lists their receivers.

use crate::Address;

/// The max number of containers of one network on one node that can use multicast. A Linux bridge has the
/// same limit (`BR_MAX_PORTS`).
pub const MAX_RECEIVERS: usize = 1024;
/// The number of buckets in `MULTICAST_QUOTAS` (32 KiB). The containers in one bucket share a quota.
pub const MULTICAST_BUCKETS: u32 = 4096;
/// How long the receivers of a datagram may reply to it, in seconds. SSDP delays a reply by up to 5 s (UPnP
/// Device Architecture 2.0, 1.3.2).
pub const REPLY_WINDOW_S: u32 = 10;

/// The value of `MULTICAST_RECEIVERS`: the local containers of a network. The key is the VNI, with
/// [`crate::KEY_V6`] for IPv6. The list is one value, so that a packet sees either the old list or the new
/// one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(C)]
pub struct Receivers {
    /// The number of containers. If it exceeds [`MAX_RECEIVERS`], the list is incomplete.
    pub count: u32,
    /// The host ends of the containers' veth pairs.
    pub ifindexes: [u32; MAX_RECEIVERS],
}

/// The key of `MULTICAST_QUERIES`: the source of a broadcast or multicast datagram.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(C)]
pub struct QueryKey {
    pub network: u32,
    pub address: Address,
    pub port_be: u16,
    pub pad: u16,
}

/// The last broadcast or multicast datagram from a source.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(C)]
pub struct QueryValue {
    /// The last second in which replies are allowed, in seconds of CLOCK_MONOTONIC.
    pub expires_s: u32,
    pub destination_port_be: u16,
    pub pad: u16,
}

const _: () = assert!(size_of::<QueryKey>() == 24);
const _: () = assert!(size_of::<QueryValue>() == 8);
