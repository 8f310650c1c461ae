//! openraft's type parameters: a command, its response, and a member of the Raft group. `record.rs` encodes
//! them.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Cursor;

use openraft::{Entry, EntryPayload};
use prost::Message;
use serde::{Deserialize, Serialize};
use skep_model::NodeId;

use super::runtime::Runtime;

/// One or more encoded commands (`batch.rs`). They stay encoded, so that the log stores and sends exactly
/// what was proposed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Proposal(pub Vec<u8>);

/// An encoded [`skep_model::Applied`] for each command of an entry.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApplyResponse(pub Vec<Vec<u8>>);

/// A member of the Raft group. Its protobuf tags are stored on disk and must never change.
#[derive(Clone, PartialEq, Eq, Message, Serialize, Deserialize)]
#[prost(prost_path = "skep_model::prost_shim")]
pub struct Member {
    /// The CN of the member's certificate. A connection to a peer with another CN is refused.
    #[prost(message, required, tag = "1")]
    pub node_id: NodeId,
    /// The member's `host:port`.
    #[prost(string, tag = "2")]
    pub address: String,
}

openraft::declare_raft_types!(
    /// Skep's instance of openraft.
    pub TypeConfig:
        D = Proposal,
        R = ApplyResponse,
        NodeId = u64,
        Node = Member,
        Entry = Entry<TypeConfig>,
        SnapshotData = Cursor<Vec<u8>>,
        AsyncRuntime = Runtime,
);

/// Returns the size of an entry's command in bytes. Entries without a command are small, and count as 0.
pub fn entry_bytes(entry: &LogEntry) -> u64 {
    match &entry.payload {
        EntryPayload::Normal(proposal) => proposal.0.len() as u64,
        EntryPayload::Blank | EntryPayload::Membership(_) => 0,
    }
}

/// Returns a membership in which `member` is the only voter.
pub fn single_voter(raft_id: u64, member: Member) -> Membership {
    Membership::new(
        vec![BTreeSet::from([raft_id])],
        BTreeMap::from([(raft_id, member)]),
    )
}

/// Returns all voters except `local_id`, by Raft id. During a membership change, both voter sets count.
pub fn other_voters(membership: &Membership, local_id: u64) -> BTreeMap<u64, Member> {
    membership
        .voter_ids()
        .filter(|id| *id != local_id)
        .filter_map(|id| Some((id, membership.get_node(&id)?.clone())))
        .collect()
}

pub type Raft = openraft::Raft<TypeConfig>;
pub type LogId = openraft::LogId<u64>;
pub type Vote = openraft::Vote<u64>;
pub type LogEntry = Entry<TypeConfig>;
pub type Membership = openraft::Membership<u64, Member>;
pub type StoredMembership = openraft::StoredMembership<u64, Member>;
pub type SnapshotMeta = openraft::SnapshotMeta<u64, Member>;
pub type StorageError = openraft::StorageError<u64>;
pub type StorageIoError = openraft::StorageIOError<u64>;
