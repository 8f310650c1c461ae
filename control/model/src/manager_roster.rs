//! The list of managers that each node keeps. The list records the Raft log position at which it was created,
//! and every certificate records the position at which it was issued.
//! `control/orchestrator/src/authorization.rs` compares these positions to decide which managers to accept.

use prost::Message;

use crate::NodeId;

/// A point in the history of a swarm. Positions are ordered by `generation` first, and then by `index`.
/// `--force-new-cluster` starts a new generation, which may continue from an older log and so reuse Raft
/// indexes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Message)]
pub struct LogPosition {
    #[prost(uint64, tag = "1")]
    pub generation: u64,
    /// The Raft index.
    #[prost(uint64, tag = "2")]
    pub index: u64,
}

#[derive(Clone, PartialEq, Eq, Message)]
#[prost(prost_path = "crate::prost_shim")]
pub struct ManagerId {
    #[prost(message, required, tag = "1")]
    pub node_id: NodeId,
    #[prost(uint64, tag = "2")]
    pub raft_id: u64,
}

/// All managers as of one log position.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Roster {
    #[prost(message, required, tag = "1")]
    pub at: LogPosition,
    #[prost(message, repeated, tag = "2")]
    pub managers: Vec<ManagerId>,
}

/// The managers according to the last list that a node received.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Managers {
    /// `host:port` of each manager. The list may include former managers.
    pub addresses: Vec<String>,
    /// The nodes that are accepted as managers, at any of these addresses.
    pub roster: Roster,
}

impl From<Vec<String>> for Managers {
    /// Creates a list with only addresses, and an empty roster.
    fn from(addresses: Vec<String>) -> Managers {
        Managers {
            addresses,
            roster: Roster::default(),
        }
    }
}
