//! Flow routes, which tell other nodes where an open flow is. A flow's hash selects a *row* of the
//! load-balancing table, which ranks the service's tasks. The flow is *displaced* if its task is no longer
//! first in that row, usually because the service was scaled. The task's node announces each displaced flow
//! to the nodes in the row, and they store a route to the flow.

use crate::{Address, PUBLISHED_V6, PublishedKey};

/// The EtherType of frames that announce displaced flows (IEEE 802, local experimental 2). The MAC addresses
/// hold a [`crate::MeshHeader`] whose `node` is the receiver. The payload is a list of [`Announcement`]s.
pub const ETHERTYPE_ROUTES: u16 = 0x88b6;
/// The max number of announcements in one frame. The frame fits into an encrypted tunnel over a link with an
/// MTU of 1,280.
pub const MAX_ANNOUNCEMENTS: usize = 16;
/// The size of `ROUTE_COUNTS`. Nodes whose indexes differ by a multiple of it share a quota.
pub const ROUTE_BUCKETS: u32 = 1024;

/// The key of `ROUTES`: a flow's tuple as it appears in the client's packets.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
#[repr(C)]
pub struct RouteKey {
    pub client: Address,
    pub dialed: Address,
    pub client_port_be: u16,
    pub dialed_port_be: u16,
    pub protocol: u8,
    /// 1 if the dialed address is a dedicated floating IP, which has its own published ports.
    pub dedicated: u8,
    pub pad: u16,
}

impl RouteKey {
    /// The key of the published port that the client dialed.
    #[inline(always)]
    pub fn port(&self) -> PublishedKey {
        let family = if self.dialed.to_v4().is_some() {
            0
        } else {
            PUBLISHED_V6
        };
        PublishedKey {
            address: if self.dedicated == 0 {
                Address::default()
            } else {
                self.dialed
            },
            protocol: u16::from(self.protocol) | family,
            port_be: self.dialed_port_be,
        }
    }
}

/// The value of `ROUTES`: the node and task that have a flow. A route is only a hint, because the flow may
/// have ended and the task list may have changed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[repr(C)]
pub struct RouteValue {
    pub node: u32,
    /// The task's index in the port's list when the route was stored.
    pub task: u32,
    /// The time of the last announcement, in seconds of CLOCK_MONOTONIC.
    pub announced_s: u32,
}

/// A message that tells another node that a flow belongs to a task on the sending node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[repr(C)]
pub struct Announcement {
    pub key: RouteKey,
    pub task_hash_be: u64,
}

const _: () = assert!(size_of::<RouteKey>() == 40);
const _: () = assert!(size_of::<Announcement>() == 48);

// SAFETY, for all three: repr(C), Copy, made of integers, without padding.
#[cfg(feature = "user")]
unsafe impl aya::Pod for RouteKey {}
#[cfg(feature = "user")]
unsafe impl aya::Pod for RouteValue {}
#[cfg(feature = "user")]
unsafe impl aya::Pod for Announcement {}
