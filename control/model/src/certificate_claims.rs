//! The contents of a node's certificate: node id, swarm id, Raft id and time of issue.
//! `control/orchestrator/src/authorization.rs` decides what the node may do.

use crate::id::ClusterId;
use crate::{LogPosition, NodeId, Role};

/// The node that a certificate is issued to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Subject {
    pub node_id: NodeId,
    pub cluster_id: ClusterId,
    /// The node's Raft id, or 0 for a worker.
    pub raft_id: u64,
    /// The position in the Raft log at which the certificate was issued. At that position, the swarm's state
    /// listed the node `node_id` with the Raft id `raft_id`.
    pub since: LogPosition,
}

/// The fields of a node certificate that Skep's decisions depend on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertClaims {
    pub subject: Subject,
    /// The time of issue in Unix seconds, by the swarm's clock.
    pub issued: i64,
    /// The expiry time in Unix seconds.
    pub not_after: i64,
    /// SHA-256 of the certificate's public key.
    pub key: Vec<u8>,
}

impl Subject {
    pub fn role(&self) -> Role {
        if self.raft_id == 0 {
            Role::Worker
        } else {
            Role::Manager
        }
    }
}
