//! The records that managers store about the swarm, nodes, services, tasks and networks, with one file for
//! each subject. The options that users set are in `spec.rs`.

mod cluster;
mod network;
mod node;
mod service;
mod task;

pub use cluster::*;
pub use network::*;
pub use node::*;
pub use service::*;
pub use task::*;

use prost::Message;

use crate::time::Timestamp;

/// The version and timestamps of a stored record. The version is the Raft index of the last write. The
/// timestamps come from the Raft commands that wrote the record.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Meta {
    #[prost(uint64, tag = "1")]
    pub version: u64,
    #[prost(int64, tag = "2")]
    pub created_at: Timestamp,
    #[prost(int64, tag = "3")]
    pub updated_at: Timestamp,
}
