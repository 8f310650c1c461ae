//! The stored settings of a floating IP. They include the interface, the constraints, and the nodes that may
//! hold the address or grant its lease. `control/orchestrator/src/plan/floating_ip.rs` chooses these nodes.
//!
//! A floating IP outlives the node that holds it. The current holder is not stored, because the nodes agree
//! on it among themselves.

use prost::Message;

use crate::NodeId;
use crate::id::FloatingIpId;
use crate::object::Meta;

/// The user's settings for a floating IP.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct FloatingIpSpec {
    /// The address in CIDR notation, such as `192.168.50.100/24`.
    #[prost(string, tag = "1")]
    pub address: String,
    /// The interface that carries the address on every owner. If empty, each owner chooses an interface.
    #[prost(string, tag = "2")]
    pub interface: String,
    /// The placement constraints that every owner must meet.
    #[prost(string, repeated, tag = "3")]
    pub constraints: Vec<String>,
    /// Whether a node may hold the address without a majority of the observers.
    #[prost(bool, tag = "4")]
    pub allow_minority: bool,
}

#[derive(Clone, PartialEq, Message)]
#[prost(prost_path = "crate::prost_shim")]
pub struct FloatingIp {
    #[prost(message, required, tag = "1")]
    pub id: FloatingIpId,
    #[prost(message, required, tag = "2")]
    pub meta: Meta,
    #[prost(message, required, tag = "3")]
    pub spec: FloatingIpSpec,
    /// The number that identifies the address in probes. Numbers are never reused.
    #[prost(uint32, tag = "4")]
    pub index: u32,
    /// A counter that starts at 0, and rises whenever one of the lists of nodes changes.
    #[prost(uint64, tag = "5")]
    pub epoch: u64,
    /// The indexes of the nodes that may hold the address, in order of preference.
    #[prost(uint32, repeated, tag = "6")]
    pub owners: Vec<u32>,
    /// The indexes of the nodes that grant the lease by majority, in ascending order.
    #[prost(uint32, repeated, tag = "7")]
    pub observers: Vec<u32>,
    /// The index of the node that a user moved the address to. While this is set, the planner does not
    /// rebalance the address. Reset to 0 when that node is no longer first in `owners`.
    #[prost(uint32, tag = "8")]
    pub moved_to: u32,
    /// The indexes of the nodes that may still act on the configuration from before `--force-new-cluster` or
    /// a restore. While there are any, a node holds the address only if no other host answers for it.
    #[prost(uint32, repeated, tag = "9")]
    pub stale_nodes: Vec<u32>,
    /// Whether the address has been through a recovery. Lost hosts can return even after their nodes were
    /// removed, so the holder keeps probing for them. Only a user clears this flag.
    #[prost(bool, tag = "10")]
    pub is_recovered: bool,
}

#[derive(Clone, PartialEq, Message)]
#[prost(prost_path = "crate::prost_shim")]
pub struct CreateFloatingIp {
    #[prost(message, required, tag = "1")]
    pub id: FloatingIpId,
    #[prost(message, required, tag = "2")]
    pub spec: FloatingIpSpec,
}

#[derive(Clone, PartialEq, Message)]
#[prost(prost_path = "crate::prost_shim")]
pub struct RemoveFloatingIp {
    #[prost(message, required, tag = "1")]
    pub id: FloatingIpId,
}

/// Sets, for several floating IPs, the nodes that may hold the address (owners) and the nodes that grant its
/// lease (observers). An entry whose precondition no longer holds is skipped, and the leader then plans
/// again.
#[derive(Clone, PartialEq, Message)]
pub struct RankFloatingIps {
    #[prost(message, repeated, tag = "1")]
    pub ranks: Vec<FloatingIpRank>,
}

#[derive(Clone, PartialEq, Eq, Message)]
#[prost(prost_path = "crate::prost_shim")]
pub struct FloatingIpRank {
    #[prost(message, required, tag = "1")]
    pub id: FloatingIpId,
    /// The floating IP's epoch when this entry was planned.
    #[prost(uint64, tag = "2")]
    pub epoch: u64,
    #[prost(uint32, repeated, tag = "3")]
    pub owners: Vec<u32>,
    #[prost(uint32, repeated, tag = "4")]
    pub observers: Vec<u32>,
    #[prost(uint32, repeated, tag = "5")]
    pub stale_nodes: Vec<u32>,
}

/// Makes a node the preferred owner of a floating IP.
#[derive(Clone, PartialEq, Message)]
#[prost(prost_path = "crate::prost_shim")]
pub struct MoveFloatingIp {
    #[prost(message, required, tag = "1")]
    pub id: FloatingIpId,
    #[prost(message, required, tag = "2")]
    pub node_id: NodeId,
}

/// Changes the options of a floating IP. Its holder keeps it.
#[derive(Clone, PartialEq, Message)]
#[prost(prost_path = "crate::prost_shim")]
pub struct UpdateFloatingIp {
    #[prost(message, required, tag = "1")]
    pub id: FloatingIpId,
    /// The new value of [`FloatingIpSpec::allow_minority`], if it changes.
    #[prost(bool, optional, tag = "2")]
    pub allow_minority: Option<bool>,
    /// Whether to clear [`FloatingIp::is_recovered`].
    #[prost(bool, tag = "3")]
    pub end_recovery: bool,
}
