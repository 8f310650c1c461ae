//! The stored records of the replication of volumes, and of the leases for automatic fail-over. Also the commands that change
//! them, and what nodes are told. `core/volume_replication.rs` has the rules.

use std::collections::BTreeMap;
use std::fmt;

use prost::Message;
use serde::{Deserialize, Serialize};

use crate::time::{Nanos, Timestamp};
use crate::volume_move::{MovePeer, VolumeMove};

/// The replication of a consistency group to one standby node.
#[derive(Clone, PartialEq, Message)]
pub struct VolumeReplication {
    #[prost(string, tag = "1")]
    pub id: String,
    /// Sorted.
    #[prost(string, repeated, tag = "2")]
    pub volumes: Vec<String>,
    /// The id of the node with the data, the *source*.
    #[prost(string, tag = "3")]
    pub from: String,
    /// The id of the node with the copy, the *standby node*.
    #[prost(string, tag = "4")]
    pub to: String,
    #[prost(int64, tag = "5")]
    pub every: Nanos,
    #[prost(int64, tag = "6")]
    pub max_pause: Nanos,
    /// When the copy is removed, unless its source is away then; 0 while a task needs the copy.
    #[prost(int64, tag = "7")]
    pub expires_at: Timestamp,
    /// The label `skep.volume.replication-nodes` no longer allows the standby node, so the source sends nothing more.
    #[prost(bool, tag = "13")]
    pub is_forbidden: bool,
    /// `apply` fills in this field and the following ones.
    #[prost(int64, tag = "8")]
    pub created_at: Timestamp,
    #[prost(message, required, tag = "9")]
    pub source: ReplicationStatus,
    #[prost(message, required, tag = "10")]
    pub standby: ReplicationStatus,
    /// The time between the two newest recovery points that the standby node has reported; 0 before the second.
    #[prost(int64, tag = "11")]
    pub real_interval: Nanos,
    /// Recovery points of the standby node's history at which the data had changed, oldest first. The standby node may have more.
    #[prost(int64, repeated, tag = "12")]
    pub recovery_points: Vec<Timestamp>,
}

impl VolumeReplication {
    /// Whether the standby node has a recovery point.
    pub fn is_complete(&self) -> bool {
        self.standby.at != 0
    }

    /// Whether this is a copy of one of these volumes on the node.
    pub fn covers(&self, node_id: &str, volumes: &[String]) -> bool {
        self.from == node_id && self.volumes.iter().any(|volume| volumes.contains(volume))
    }
}

/// What one of the two nodes last reported. Recovery points are by the source's clock. The source reports only `error` and `is_relayed`.
#[derive(Clone, PartialEq, Eq, Message, Serialize, Deserialize)]
#[serde(default)]
pub struct ReplicationStatus {
    /// Why the last round failed or was skipped.
    #[prost(string, tag = "1")]
    pub error: String,
    /// The data goes through a manager.
    #[prost(bool, tag = "2")]
    pub is_relayed: bool,
    /// The TCP port on which the standby node waits; 0 if the standby node can only be reached through a manager.
    #[prost(uint32, optional, tag = "3")]
    pub port: Option<u32>,
    /// The newest recovery point; 0 until the first copy is complete.
    #[prost(int64, tag = "4")]
    pub at: Timestamp,
    /// The first recovery point at which the data was as it is at `at`.
    #[prost(int64, tag = "5")]
    pub changed_at: Timestamp,
    #[prost(int64, tag = "6")]
    pub oldest_at: Timestamp,
    /// The last freeze.
    #[prost(uint32, tag = "7")]
    pub pause_ms: u32,
    /// The size of the data. Before the first recovery point: how much has arrived.
    #[prost(uint64, tag = "8")]
    pub bytes: u64,
    #[prost(uint64, tag = "9")]
    pub history_bytes: u64,
}

/// The right of a node to run the tasks of some volumes, which other nodes renew. `core/volume_replication/lease.rs` explains it.
#[derive(Clone, PartialEq, Message)]
pub struct VolumeLease {
    #[prost(message, required, tag = "1")]
    pub terms: LeaseTerms,
    #[prost(string, tag = "2")]
    pub node_id: String,
    /// The ids of two or four other nodes.
    #[prost(string, repeated, tag = "3")]
    pub witnesses: Vec<String>,
    /// When this epoch began. `apply` fills in this field and the following ones.
    #[prost(int64, tag = "4")]
    pub since: Timestamp,
    /// The node has confirmed that it freezes the tasks when this epoch's lease runs out.
    #[prost(bool, tag = "5")]
    pub is_armed: bool,
    /// The witnesses that will never renew this epoch's lease again.
    #[prost(string, repeated, tag = "6")]
    pub votes: Vec<String>,
    /// A copy has taken over.
    #[prost(bool, tag = "7")]
    pub is_lost: bool,
    /// When a witness that has voted last heard the node, at the latest. The tasks may have run until about then.
    #[prost(int64, tag = "8")]
    pub last_contact_at: Timestamp,
}

impl VolumeLease {
    /// Whether this is the lease for one of these volumes on the node.
    pub fn covers(&self, node_id: &str, volumes: &[String]) -> bool {
        self.node_id == node_id && self.terms.volumes.iter().any(|volume| volumes.contains(volume))
    }

    /// Whether the lease has surely run out, and cannot be renewed.
    pub fn is_revoked(&self) -> bool {
        self.is_armed && self.votes.len() > self.witnesses.len() / 2
    }
}

/// What the node and the witnesses agree on.
#[derive(Clone, PartialEq, Eq, Message, Serialize, Deserialize)]
#[prost(skip_debug)]
pub struct LeaseTerms {
    #[prost(string, tag = "1")]
    pub id: String,
    /// Rises with each change of the other fields or of the witnesses.
    #[prost(uint64, tag = "2")]
    pub epoch: u64,
    #[prost(string, repeated, tag = "3")]
    pub volumes: Vec<String>,
    /// For how long a witness must have heard nothing before it may vote: the label `skep.volume.failover`.
    #[prost(int64, tag = "4")]
    pub after: Nanos,
    /// Signs the messages between the node and the witnesses. A witness gets only its own key, so it cannot answer for the others.
    #[prost(string, tag = "5")]
    pub key: String,
}

impl fmt::Debug for LeaseTerms {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "LeaseTerms({}, epoch {})", self.id, self.epoch)
    }
}

/// Sets the time between two copies for services without a label; 0 for no copies.
#[derive(Clone, PartialEq, Message)]
pub struct SetReplicationInterval {
    #[prost(int64, tag = "1")]
    pub every: Nanos,
}

/// The leader's decisions. `apply` skips each one whose premise no longer holds.
#[derive(Clone, PartialEq, Message)]
pub struct PlanReplication {
    #[prost(message, repeated, tag = "1")]
    pub put: Vec<VolumeReplication>,
    #[prost(string, repeated, tag = "2")]
    pub removed: Vec<String>,
    #[prost(message, repeated, tag = "3")]
    pub put_leases: Vec<VolumeLease>,
    #[prost(string, repeated, tag = "4")]
    pub removed_leases: Vec<String>,
    /// Fail-overs that need a revoked lease.
    #[prost(message, repeated, tag = "5")]
    pub automatic: Vec<VolumeMove>,
}

#[derive(Clone, PartialEq, Message)]
pub struct ReportReplication {
    #[prost(string, tag = "1")]
    pub id: String,
    /// The manager takes this from the caller's certificate.
    #[prost(string, tag = "2")]
    pub node_id: String,
    #[prost(message, required, tag = "3")]
    pub status: ReplicationStatus,
}

/// From the lease's node: this epoch is armed. From a witness: its vote against this epoch.
#[derive(Clone, PartialEq, Message)]
pub struct ReportLease {
    #[prost(string, tag = "1")]
    pub id: String,
    /// The manager takes this from the caller's certificate.
    #[prost(string, tag = "2")]
    pub node_id: String,
    #[prost(uint64, tag = "3")]
    pub epoch: u64,
    /// From a witness: for how long it has heard nothing.
    #[prost(int64, tag = "4")]
    pub silence: Nanos,
    /// From the lease's node, instead: the lease is running out although the node reaches the managers. That ends the lease.
    #[prost(bool, tag = "5")]
    pub is_expiring: bool,
}

/// A node's role in a replication.
#[derive(Clone, PartialEq, Message)]
pub struct ReplicationItem {
    #[prost(string, tag = "1")]
    pub id: String,
    #[prost(bool, tag = "2")]
    pub is_source: bool,
    #[prost(string, repeated, tag = "3")]
    pub volumes: Vec<String>,
    #[prost(message, required, tag = "4")]
    pub peer: MovePeer,
    /// See [`ReplicationStatus::port`]. It is absent until the standby node waits.
    #[prost(uint32, optional, tag = "5")]
    pub port: Option<u32>,
    #[prost(int64, tag = "6")]
    pub every: Nanos,
    #[prost(int64, tag = "7")]
    pub max_pause: Nanos,
    /// A fail-over needs the copy, a restore works on the source's data, or the standby node is no longer allowed.
    #[prost(bool, tag = "8")]
    pub is_paused: bool,
}

/// A node's role in a lease.
#[derive(Clone, PartialEq, Eq, Message, Serialize, Deserialize)]
pub struct LeaseItem {
    #[prost(message, required, tag = "1")]
    pub terms: LeaseTerms,
    /// The IP addresses of the witnesses, by node id. Empty for a witness.
    #[prost(btree_map = "string, string", tag = "2")]
    pub witnesses: BTreeMap<String, String>,
    /// A copy has taken over, so the tasks must never run again.
    #[prost(bool, tag = "3")]
    pub is_lost: bool,
    /// For a witness: the managers miss the lease's node.
    #[prost(bool, tag = "4")]
    pub is_vote_wanted: bool,
    /// The managers have this node's report for this epoch.
    #[prost(bool, tag = "5")]
    pub is_reported: bool,
}

impl LeaseItem {
    pub fn is_witness(&self) -> bool {
        self.witnesses.is_empty()
    }
}
