//! The data that the agent gives to the probes. It lists the other nodes and their addresses, the nodes that may hold each ingress
//! address, and this node's ended tasks.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use super::keys::Keys;

/// Another node (this one may be in the list; it is left out).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Peer {
    pub index: u32,
    pub address: SocketAddr,
}

/// An address that one node at a time holds, as the managers committed it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lease {
    /// Names the address in messages; never reused.
    pub index: u32,
    /// Rises with every change of owners or observers.
    pub epoch: u64,
    /// Who may hold it, best first.
    pub owners: Vec<u32>,
    /// Whose majority grants it.
    pub observers: Vec<u32>,
}

/// All that a node's probes follow.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Watched {
    pub keys: Keys,
    pub peers: Vec<Peer>,
    pub leases: Vec<Lease>,
    /// Hashes of this node's tasks that have ended though they should run; its peers are told.
    pub withdrawn: BTreeSet<u64>,
}
