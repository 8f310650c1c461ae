//! The protobuf format of log entries, votes, Raft members and snapshots, used both on disk and between
//! managers. Unlike openraft's own formats, this format stays the same across openraft versions.
//! `store_encryption.rs` encrypts the records.

use std::collections::{BTreeMap, BTreeSet};

use openraft::EntryPayload;
use prost::{Message, Oneof};

use super::types::*;

#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct LogIdRecord {
    #[prost(uint64, tag = "1")]
    pub term: u64,
    #[prost(uint64, tag = "2")]
    pub leader: u64,
    #[prost(uint64, tag = "3")]
    pub index: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct VoteRecord {
    #[prost(uint64, tag = "1")]
    pub term: u64,
    #[prost(uint64, tag = "2")]
    pub leader: u64,
    #[prost(bool, tag = "3")]
    pub committed: bool,
}

#[derive(Clone, PartialEq, Message)]
pub struct EntryRecord {
    #[prost(message, required, tag = "1")]
    pub log_id: LogIdRecord,
    /// The entry's content. `None` for the blank entry that a new leader writes.
    #[prost(oneof = "PayloadRecord", tags = "2, 3")]
    pub payload: Option<PayloadRecord>,
}

#[derive(Clone, PartialEq, Oneof)]
pub enum PayloadRecord {
    #[prost(bytes, tag = "2")]
    Command(Vec<u8>),
    #[prost(message, tag = "3")]
    Membership(MembershipRecord),
}

#[derive(Clone, PartialEq, Message)]
pub struct MembershipRecord {
    /// One set of voters, or two while the membership changes.
    #[prost(message, repeated, tag = "1")]
    pub voters: Vec<VotersRecord>,
    #[prost(btree_map = "uint64, message", tag = "2")]
    pub members: BTreeMap<u64, Member>,
}

#[derive(Clone, PartialEq, Message)]
pub struct VotersRecord {
    #[prost(uint64, repeated, tag = "1")]
    pub ids: Vec<u64>,
}

#[derive(Clone, PartialEq, Message)]
pub struct SnapshotMetaRecord {
    #[prost(message, optional, tag = "1")]
    pub last_log_id: Option<LogIdRecord>,
    #[prost(message, optional, tag = "2")]
    pub membership_log_id: Option<LogIdRecord>,
    #[prost(message, required, tag = "3")]
    pub membership: MembershipRecord,
}

/// The content of the snapshot file: Raft's metadata, and the encoded state.
#[derive(Clone, PartialEq, Message)]
pub struct SnapshotRecord {
    #[prost(message, required, tag = "1")]
    pub meta: SnapshotMetaRecord,
    /// An encoded [`BodyRecord`], in the form that is sent between managers.
    #[prost(bytes = "vec", tag = "2")]
    pub body: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
pub struct BodyRecord {
    /// The encoded swarm state. See [`skep_orchestrator::snapshot`].
    #[prost(bytes = "vec", tag = "1")]
    pub state: Vec<u8>,
    /// The first entry of each leader. See [`super::log_divergence`].
    #[prost(message, repeated, tag = "2")]
    pub firsts: Vec<LogIdRecord>,
}

/// A [`BodyRecord`] without its state, for decoding only the lineage (the first log entry of each leader).
/// The field has the same protobuf tag in both types.
#[derive(Clone, PartialEq, Message)]
pub struct BodyLineage {
    #[prost(message, repeated, tag = "2")]
    pub firsts: Vec<LogIdRecord>,
}

impl From<LogId> for LogIdRecord {
    fn from(id: LogId) -> LogIdRecord {
        LogIdRecord {
            term: id.leader_id.term.0,
            leader: id.leader_id.node_id,
            index: id.index,
        }
    }
}

impl From<LogIdRecord> for LogId {
    fn from(record: LogIdRecord) -> LogId {
        log_id(record.term, record.leader, record.index)
    }
}

impl From<Vote> for VoteRecord {
    fn from(vote: Vote) -> VoteRecord {
        VoteRecord {
            term: vote.leader_id.term.0,
            leader: vote.leader_id.node_id,
            committed: vote.committed,
        }
    }
}

impl From<VoteRecord> for Vote {
    fn from(record: VoteRecord) -> Vote {
        let mut vote = Vote::new(Term(record.term), record.leader);
        vote.committed = record.committed;
        vote
    }
}

impl From<&Membership> for MembershipRecord {
    fn from(membership: &Membership) -> MembershipRecord {
        MembershipRecord {
            voters: membership
                .get_joint_config()
                .iter()
                .map(|ids| VotersRecord {
                    ids: ids.iter().copied().collect(),
                })
                .collect(),
            members: membership
                .nodes()
                .map(|(id, member)| (*id, member.clone()))
                .collect(),
        }
    }
}

impl From<MembershipRecord> for Membership {
    fn from(record: MembershipRecord) -> Membership {
        let voters: Vec<BTreeSet<u64>> = record
            .voters
            .into_iter()
            .map(|set| set.ids.into_iter().collect())
            .collect();
        // No leader writes a voter without an address. Such a voter would be unreachable.
        let mut members = record.members;
        for id in voters.iter().flatten() {
            members.entry(*id).or_default();
        }
        Membership::new(voters, members).expect("every voter is a member")
    }
}

impl From<&LogEntry> for EntryRecord {
    fn from(entry: &LogEntry) -> EntryRecord {
        let payload = match &entry.payload {
            EntryPayload::Blank => None,
            EntryPayload::Normal(proposal) => Some(PayloadRecord::Command(proposal.0.clone())),
            EntryPayload::Membership(membership) => Some(PayloadRecord::Membership(membership.into())),
        };
        EntryRecord {
            log_id: entry.log_id.into(),
            payload,
        }
    }
}

impl From<EntryRecord> for LogEntry {
    fn from(record: EntryRecord) -> LogEntry {
        let payload = match record.payload {
            None => EntryPayload::Blank,
            Some(PayloadRecord::Command(bytes)) => EntryPayload::Normal(Proposal(bytes)),
            Some(PayloadRecord::Membership(membership)) => EntryPayload::Membership(membership.into()),
        };
        LogEntry {
            log_id: record.log_id.into(),
            payload,
        }
    }
}

impl From<&SnapshotMeta> for SnapshotMetaRecord {
    fn from(meta: &SnapshotMeta) -> SnapshotMetaRecord {
        SnapshotMetaRecord {
            last_log_id: meta.last_log_id.map(Into::into),
            membership_log_id: meta.last_membership.log_id().map(Into::into),
            membership: meta.last_membership.membership().into(),
        }
    }
}

impl From<SnapshotMetaRecord> for SnapshotMeta {
    fn from(record: SnapshotMetaRecord) -> SnapshotMeta {
        SnapshotMeta {
            last_log_id: record.last_log_id.map(Into::into),
            last_membership: StoredMembership::new(
                record.membership_log_id.map(Into::into),
                record.membership.into(),
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The layout on disk: these bytes may never change.
    #[test]
    fn golden_bytes_of_an_entry() {
        let member = Member {
            node_id: "n".into(),
            address: "a:1".to_string(),
        };
        let membership = single_voter(1, member);
        let entry = LogEntry {
            log_id: log_id(2, 1, 7),
            payload: EntryPayload::Membership(membership),
        };
        let bytes = EntryRecord::from(&entry).encode_to_vec();
        assert_eq!(
            bytes,
            [
                0x0a, 6, 0x08, 2, 0x10, 1, 0x18, 7, 0x1a, 19, 0x0a, 3, 0x0a, 1, 1, 0x12, 12, 0x08, 1, 0x12,
                8, 0x0a, 1, b'n', 0x12, 3, b'a', b':', b'1'
            ]
        );
        assert_eq!(
            LogEntry::from(EntryRecord::decode(bytes.as_slice()).unwrap()),
            entry
        );
    }

    #[test]
    fn commands_and_votes_round_trip() {
        let entry = LogEntry {
            log_id: log_id(3, 2, 9),
            payload: EntryPayload::Normal(Proposal(vec![1, 2, 3])),
        };
        assert_eq!(LogEntry::from(EntryRecord::from(&entry)), entry);
        for vote in [Vote::new(Term(4), 5), Vote::new_committed(Term(4), 5)] {
            assert_eq!(Vote::from(VoteRecord::from(vote)), vote);
        }
    }
}
