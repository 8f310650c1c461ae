//! The contents of a node's certificate: node id, swarm id, Raft id and time of issue. `core/trust.rs` decides what the node may do.

use crate::{Moment, Role};

/// Whom a certificate is for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Subject {
    pub node_id: String,
    pub cluster_id: String,
    /// 0 for a worker.
    pub raft_id: u64,
    /// A moment at which the swarm's state had this node with this Raft id.
    pub since: Moment,
}

/// The fields of a node certificate on which decisions depend.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertNames {
    pub subject: Subject,
    /// Unix seconds, by the swarm's clock.
    pub issued: i64,
    /// Unix seconds.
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
