//! openraft's type parameters: a command, its response, and a member of the Raft group. `record.rs` encodes
//! them.

use std::collections::BTreeMap;
use std::fmt;

use openraft::EntryPayload;
use prost::Message;
use skep_model::NodeId;

pub use openraft::async_runtime::WatchReceiver;

pub use super::term::Term;

/// One or more encoded commands (`batch.rs`). They stay encoded, so that the log stores and sends exactly
/// what was proposed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Proposal(pub Vec<u8>);

/// Shows only the size, because a command may contain secrets.
impl fmt::Display for Proposal {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} bytes", self.0.len())
    }
}

/// An encoded [`skep_model::Applied`] for each command of an entry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ApplyResponse(pub Vec<Vec<u8>>);

/// A member of the Raft group. Its protobuf tags are stored on disk and must never change.
#[derive(Clone, PartialEq, Eq, Message)]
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
        Term = Term,
        AsyncRuntime = openraft_rt_tokio::TokioRuntime,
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
    BTreeMap::from([(raft_id, member)]).into()
}

/// Returns all voters except `local_id`, by Raft id. During a membership change, both voter sets count.
pub fn other_voters(membership: &Membership, local_id: u64) -> BTreeMap<u64, Member> {
    membership
        .voter_ids()
        .filter(|id| *id != local_id)
        .filter_map(|id| Some((id, membership.get_node(&id)?.clone())))
        .collect()
}

/// Returns the id of the entry at `index` that the member `leader` wrote in `term`.
pub fn log_id(term: u64, leader: u64, index: u64) -> LogId {
    let leader_id = LeaderId {
        term: Term(term),
        node_id: leader,
    };
    LogId::new(leader_id, index)
}

pub type LeaderId = openraft::impls::leader_id_adv::LeaderId<Term, u64>;
pub type LogId = openraft::LogId<LeaderId>;
pub type Vote = openraft::Vote<LeaderId>;
pub type LogEntry = openraft::Entry<LeaderId, EntryPayload<Proposal, Membership>>;
pub type Membership = openraft::Membership<u64, Member>;
pub type StoredMembership = openraft::StoredMembership<LeaderId, Membership>;
pub type SnapshotMeta = openraft::SnapshotMeta<LeaderId, Membership>;
/// The data is an encoded [`super::record::BodyRecord`].
pub type Snapshot = openraft::Snapshot<LeaderId, Membership, Vec<u8>>;
