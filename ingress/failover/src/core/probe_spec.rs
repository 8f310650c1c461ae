//! The data that the agent gives to the probes. It lists the other nodes and their addresses, the nodes that
//! may hold each floating IP, and this node's ended tasks.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use super::keys::Keys;

/// A node to probe. An entry for this node itself is ignored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Peer {
    pub index: u32,
    pub address: SocketAddr,
}

/// The lease configuration of a floating IP, as committed by the managers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lease {
    /// Identifies the address in messages. Indexes are never reused.
    pub index: u32,
    /// The version of this configuration. It rises with every change.
    pub epoch: u64,
    /// The nodes that may hold the address, highest rank first.
    pub owners: Vec<u32>,
    /// The nodes that vote on the lease.
    pub observers: Vec<u32>,
    /// The nodes that may still use the observers from before a recovery of the swarm. A majority of those
    /// observers need not overlap with a majority of the current ones.
    pub stale_nodes: Vec<u32>,
    /// Whether hosts that were lost before a recovery may return, even if they are no longer nodes.
    pub is_recovered: bool,
}

/// The configuration of a node's probes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ProbeSpec {
    pub keys: Keys,
    pub peers: Vec<Peer>,
    pub leases: Vec<Lease>,
    /// The hashes of this node's tasks that have ended unexpectedly. They are sent to all peers.
    pub withdrawn: BTreeSet<u64>,
}
