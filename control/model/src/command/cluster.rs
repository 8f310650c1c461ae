//! The commands that create and change the swarm's own record.

use prost::Message;

use crate::cluster_spec::ClusterSpec;
use crate::id::{NetworkId, NodeId};
use crate::object::{Cluster, Node, RootRotation};

/// The first command in a swarm's Raft log. Creates the swarm's record, the first node and the ingress
/// network.
#[derive(Clone, PartialEq, Message)]
#[prost(prost_path = "crate::prost_shim")]
pub struct InitCluster {
    /// The swarm's record. `apply` fills in `meta`.
    #[prost(message, required, tag = "1")]
    pub cluster: Cluster,
    /// The first node. `apply` fills in `meta`, `index` and `raft_id`.
    #[prost(message, required, tag = "2")]
    pub node: Node,
    #[prost(message, required, tag = "3")]
    pub ingress_network_id: NetworkId,
    /// The subnet of the ingress network, `10.255.0.0/16` by default.
    #[prost(string, tag = "4")]
    pub ingress_subnet: String,
}

#[derive(Clone, PartialEq, Message)]
pub struct UpdateCluster {
    /// The version of the `Cluster` record that the client read. The value 0 skips the version check, and
    /// only Skep itself may send it.
    #[prost(uint64, tag = "1")]
    pub version: u64,
    #[prost(message, optional, tag = "2")]
    pub spec: Option<ClusterSpec>,
    #[prost(string, optional, tag = "3")]
    pub worker_token: Option<String>,
    #[prost(string, optional, tag = "4")]
    pub manager_token: Option<String>,
    /// The new unlock key. Used only if this change turns autolock on, or sets `rotate_unlock_key`.
    #[prost(string, optional, tag = "5")]
    pub unlock_key: Option<String>,
    #[prost(bool, tag = "6")]
    pub rotate_unlock_key: bool,
    /// If set, starts a rotation of the root certificate and cancels any rotation in progress.
    #[prost(message, optional, tag = "7")]
    pub root_rotation: Option<RootRotation>,
}

/// Makes one manager the only manager. All other managers become workers.
#[derive(Clone, PartialEq, Message)]
#[prost(prost_path = "crate::prost_shim")]
pub struct ForceNewCluster {
    #[prost(message, required, tag = "1")]
    pub node_id: NodeId,
    /// The manager's `host:port`.
    #[prost(string, tag = "2")]
    pub manager_address: String,
    /// The new [`Cluster::commit_proof_key`], which signs proofs that a log entry was committed. The key is
    /// replaced because nodes may hold proofs for log entries that this manager lacks.
    #[prost(bytes = "vec", tag = "3")]
    pub commit_proof_key: Vec<u8>,
    /// The new [`Cluster::generation`] must be higher than this value. If the other managers have already
    /// continued the swarm without this manager, the value is their generation. Otherwise it is 0.
    #[prost(uint64, tag = "4")]
    pub after_generation: u64,
}

/// Ends a rotation of the root certificate. Refused while a node lacks a certificate from the new root, or if
/// another rotation has begun.
#[derive(Clone, PartialEq, Message)]
pub struct FinishRootRotation {
    /// The new root certificate in PEM form.
    #[prost(string, tag = "1")]
    pub ca_cert: String,
    #[prost(string, tag = "2")]
    pub worker_token: String,
    #[prost(string, tag = "3")]
    pub manager_token: String,
}

/// Raises the feature level, whose rules apply to all later commands. Rejected while any node does not
/// support the level.
#[derive(Clone, Copy, PartialEq, Message)]
pub struct RaiseLevel {
    #[prost(uint32, tag = "1")]
    pub level: u32,
}
