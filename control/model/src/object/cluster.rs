//! The record of the swarm itself: its root certificate, keys, join tokens and feature level.

use prost::Message;

use super::Meta;
use crate::cluster_spec::ClusterSpec;
use crate::id::ClusterId;
use crate::join_token::JoinToken;
use crate::probe_key::ProbeKeyRotation;
use crate::silence::Silence;
use crate::spec::ServiceSpec;
use crate::time::Timestamp;

/// The record of the swarm itself.
#[derive(Clone, PartialEq, Message)]
#[prost(prost_path = "crate::prost_shim")]
pub struct Cluster {
    #[prost(message, required, tag = "1")]
    pub id: ClusterId,
    #[prost(message, required, tag = "2")]
    pub meta: Meta,
    #[prost(message, required, tag = "3")]
    pub spec: ClusterSpec,
    /// The address pools for networks that specify no subnet. If empty, 10.0.0.0/8 is used.
    #[prost(string, repeated, tag = "4")]
    pub default_address_pools: Vec<String>,
    /// Prefix length of a subnet taken from a pool; 24 by default.
    #[prost(uint32, tag = "5")]
    pub subnet_size: u32,
    /// Whether the API shows `default_address_pools`, even if they equal the default.
    #[prost(bool, tag = "6")]
    pub default_address_pools_set: bool,
    /// UDP port of VXLAN; 4789 by default.
    #[prost(uint32, tag = "7")]
    pub data_path_port: u32,
    /// PEM of the root certificate.
    #[prost(string, tag = "8")]
    pub root_ca_cert: String,
    /// The private key of the root certificate, in PEM form. Records are encrypted at rest.
    #[prost(string, tag = "9")]
    pub root_ca_key: String,
    #[prost(string, tag = "10")]
    pub worker_token: String,
    #[prost(string, tag = "11")]
    pub manager_token: String,
    /// The 32-byte key with which nodes sign their liveness probes.
    #[prost(bytes = "vec", tag = "12")]
    pub probe_key: Vec<u8>,
    /// The seed for the rendezvous hashing that balances the routing mesh's connections over tasks. Each new
    /// service copies this seed.
    #[prost(uint64, tag = "13")]
    pub mesh_seed: u64,
    /// The unlock key (`SWMKEY-1-...`) if autolock is on. Empty otherwise.
    #[prost(string, tag = "14")]
    pub unlock_key: String,
    /// The new root certificate, while a rotation is under way.
    #[prost(message, optional, tag = "15")]
    pub root_rotation: Option<RootRotation>,
    /// The feature level, which selects the rules for applying commands
    /// (`control/orchestrator/src/feature_level.rs`).
    #[prost(uint32, tag = "16")]
    pub level: u32,
    /// The time since which all nodes have supported a feature level above `level`. `None` while any node
    /// supports no higher level.
    #[prost(int64, optional, tag = "17")]
    pub next_level_since: Option<Timestamp>,
    /// The 32-byte key that signs each [`crate::CommitProof`], so that nodes cannot forge one.
    #[prost(bytes = "vec", tag = "18")]
    pub commit_proof_key: Vec<u8>,
    /// The details of the restore, if the swarm was restored from one manager's data.
    #[prost(message, optional, tag = "19")]
    pub restored: Option<RestoreInfo>,
    /// The swarm's generation: a counter that increases whenever one manager continues without the other
    /// managers (`--force-new-cluster`). See [`crate::LogPosition`].
    #[prost(uint64, tag = "20")]
    pub generation: u64,
    /// The join tokens that were created with `skep swarm token`. They are valid in addition to
    /// `worker_token` and `manager_token`.
    #[prost(message, repeated, tag = "21")]
    pub join_tokens: Vec<JoinToken>,
    /// May include silences that have expired.
    #[prost(message, repeated, tag = "30")]
    pub silences: Vec<Silence>,
    /// The state of the probe key rotation, while one is in progress.
    #[prost(message, optional, tag = "22")]
    pub probe_key_rotation: Option<ProbeKeyRotation>,
    /// Whether a node that knows the probe keys has left or was removed. The key must then be rotated.
    #[prost(bool, tag = "23")]
    pub is_probe_key_exposed: bool,
    /// The spec of the gateway's service while the gateway is off. `skep gateway on` starts from it.
    #[prost(message, optional, boxed, tag = "24")]
    pub saved_gateway: Option<Box<ServiceSpec>>,
    /// Whether logs rotate unless a label says otherwise. Only `docker swarm init` sets this.
    #[prost(bool, tag = "25")]
    pub rotates_logs_by_default: bool,
}

/// When a swarm was restored (`--force-new-cluster`), and how old the data was.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct RestoreInfo {
    #[prost(int64, tag = "1")]
    pub at: Timestamp,
    /// The time of the newest change in the restored data.
    #[prost(int64, tag = "2")]
    pub last_change_at: Timestamp,
}

/// A root certificate rotation in progress. The new root replaces the old root once it has signed every
/// node's certificate (swarmkit api/types.proto RootRotation).
#[derive(Clone, PartialEq, Message)]
pub struct RootRotation {
    /// The new root certificate in PEM form.
    #[prost(string, tag = "1")]
    pub ca_cert: String,
    /// The new root's private key in PEM form.
    #[prost(string, tag = "2")]
    pub ca_key: String,
    /// The new root certificate, cross-signed by the old root, in PEM form. It lets a node that trusts only
    /// the old root verify new certificates.
    #[prost(string, tag = "3")]
    pub cross_signed: String,
}
