//! The records (*assignments*) that managers send to a node, with one file for each subject.
//! `assignment/set.rs` lists all kinds, and `control/orchestrator/src/assign.rs` selects each node's
//! assignments. A node first gets the COMPLETE set, and then INCREMENTAL changes.

mod dns_zones;
mod encoded;
mod gateway;
mod ingress;
mod network;
mod set;
mod swarm;
mod task;

pub use dns_zones::*;
pub use encoded::{EncodedAssignment, EncodedChanges};
pub use gateway::*;
pub use ingress::*;
pub use network::*;
pub use set::{Assignment, AssignmentChanges, Assignments, AssignmentsKind, AssignmentsMessage};
pub use swarm::*;
pub use task::*;

use prost::Message;

/// The max size of a message between nodes, in bytes. The largest messages are Raft appends with many
/// entries, and a node's complete set of assignments.
pub const MAX_MESSAGE_SIZE: usize = 64 << 20;

/// Proof, signed by a manager, that a log entry was committed. Each node keeps the newest proof that it has
/// received (see `control/manager/src/ca/commit_proof.rs`).
#[derive(Clone, PartialEq, Eq, Message)]
pub struct CommitProof {
    /// Raft index of a committed entry.
    #[prost(uint64, tag = "1")]
    pub index: u64,
    #[prost(bytes = "vec", tag = "2")]
    pub signature: Vec<u8>,
}
