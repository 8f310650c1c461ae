//! The assignments that describe the swarm's settings and its nodes.

use std::net::IpAddr;

use prost::Message;

use crate::address::Address;
use crate::id::{ClusterId, NetworkId, NodeId};
use crate::manager_roster::ManagerId;
use crate::object::TunnelKey;
use crate::silence::Silence;

#[derive(Clone, PartialEq, Message)]
#[prost(prost_path = "crate::prost_shim")]
pub struct SwarmAssignment {
    #[prost(message, required, tag = "1")]
    pub cluster_id: ClusterId,
    /// The key that nodes sign their probes with.
    #[prost(bytes = "vec", tag = "2")]
    pub probe_key: Vec<u8>,
    #[prost(uint32, tag = "3")]
    pub data_path_port: u32,
    #[prost(message, required, tag = "4")]
    pub self_node_id: NodeId,
    #[prost(uint32, tag = "5")]
    pub self_index: u32,
    #[prost(message, required, tag = "6")]
    pub ingress_network_id: NetworkId,
    /// The `host:port` of every manager, so that the node can fail over to another manager.
    #[prost(string, repeated, tag = "7")]
    pub managers: Vec<String>,
    /// The node's Raft id if it should be a manager, or 0 if it should be a worker.
    #[prost(uint64, tag = "8")]
    pub raft_id: u64,
    /// The SHA-256 of the root certificates that the swarm currently trusts, in PEM form. A node that trusts
    /// different roots renews its certificate.
    #[prost(bytes = "vec", tag = "9")]
    pub trust_digest: Vec<u8>,
    /// Whether traffic of published ports is encrypted between nodes.
    #[prost(bool, tag = "10")]
    pub mesh_encrypted: bool,
    /// All managers as of the Raft index of these assignments. The node accepts no other node as a manager.
    #[prost(message, repeated, tag = "11")]
    pub manager_ids: Vec<ManagerId>,
    /// The swarm's generation as of the Raft index of these assignments. `--force-new-cluster` starts a new
    /// generation.
    #[prost(uint64, tag = "12")]
    pub generation: u64,
    /// How far this node's clock is ahead of most other clocks, in seconds. See `Node`.
    #[prost(int64, tag = "13")]
    pub clock_ahead_s: i64,
    /// A second probe key, which is accepted but not used for signing. Empty if there is none.
    #[prost(bytes = "vec", tag = "14")]
    pub secondary_probe_key: Vec<u8>,
    /// The swarm's feature level.
    #[prost(uint32, tag = "15")]
    pub level: u32,
    /// The settings of the metrics endpoint, or `None` if metrics are off.
    #[prost(message, optional, tag = "16")]
    pub metrics: Option<MetricsAssignment>,
    /// Whether this node's availability is `drain`.
    #[prost(bool, tag = "17")]
    pub is_drained: bool,
    /// Whether the user has allowed unencrypted traffic between public addresses.
    #[prost(bool, tag = "18")]
    pub allow_public: bool,
    /// See [`crate::Cluster::silences`]. The node applies them to its own findings.
    #[prost(message, repeated, tag = "30")]
    pub silences: Vec<Silence>,
    /// Whether packets go without VXLAN between the nodes of one segment, where that works.
    #[prost(bool, tag = "19")]
    pub direct_paths: bool,
    /// Whether a task's log rotates if it would have no limit.
    #[prost(bool, tag = "20")]
    pub rotates_logs: bool,
    /// Whether a node with a full disk removes the images that Skep has pulled.
    #[prost(bool, tag = "21")]
    pub cleans_images: bool,
}

/// How every node serves metrics for Prometheus (`skep metrics on`).
#[derive(Clone, PartialEq, Eq, Message)]
pub struct MetricsAssignment {
    /// The listen address and port, such as `0.0.0.0:7946`.
    #[prost(string, tag = "1")]
    pub listen: String,
    /// The client networks that may read the metrics, in addition to the swarm itself.
    #[prost(message, repeated, tag = "2")]
    pub allowed: Vec<Address>,
}

#[derive(Clone, PartialEq, Message)]
#[prost(prost_path = "crate::prost_shim")]
pub struct PeerAssignment {
    #[prost(message, required, tag = "1")]
    pub node_id: NodeId,
    #[prost(uint32, tag = "2")]
    pub index: u32,
    /// The node's data path address. Empty while it has an [`crate::Node::address_conflict`].
    #[prost(string, tag = "3")]
    pub underlay: String,
    #[prost(string, tag = "4")]
    pub hostname: String,
    /// Whether the node is ready. False while the managers consider it down; its tasks are then left out of
    /// all eBPF tables.
    #[prost(bool, tag = "5")]
    pub ready: bool,
    /// See [`crate::NodeDescription::mtu`].
    #[prost(uint32, tag = "6")]
    pub mtu: u32,
    /// The peer's WireGuard keys, newest last. Empty unless the peer shares an encrypted network with the
    /// receiving node.
    #[prost(message, repeated, tag = "7")]
    pub tunnel_keys: Vec<TunnelKey>,
    /// The addresses at which clients reach the node, from its label `skep.dns.address`. If empty, clients
    /// use `underlay`.
    #[prost(message, repeated, tag = "9")]
    pub client_addresses: Vec<Address>,
    /// See [`crate::NodeDescription::local_address`].
    #[prost(message, optional, tag = "10")]
    pub local_address: Option<Address>,
    /// The node's label `skep.network.site`.
    #[prost(string, optional, tag = "11")]
    pub site: Option<String>,
    /// [`crate::NodeDescription::other_addresses`], and the advertised address if it differs from `underlay`.
    #[prost(message, repeated, tag = "15")]
    pub other_addresses: Vec<Address>,
}

impl PeerAssignment {
    /// Returns all known addresses of the node, possibly with duplicates. A matching source address does not
    /// prove that a packet came from the node.
    pub fn addresses(&self) -> impl Iterator<Item = IpAddr> {
        let others = self.other_addresses.iter().chain(&self.client_addresses);
        let others = others.chain(&self.local_address).map(|address| address.ip());
        others.chain(crate::parse_ip(&self.underlay))
    }
}
