//! The stored settings of an ingress address. They include the interface, the constraints, and the nodes that may hold the address or
//! grant its lease. `core/plan/ingress.rs` chooses these nodes.
//!
//! An ingress address outlives the node that holds it. The current holder is not stored: the nodes agree on it among themselves.

use prost::Message;

use crate::object::Meta;

/// What a user asks for.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct IngressAddressSpec {
    /// CIDR text, e.g. `192.168.50.100/24`.
    #[prost(string, tag = "1")]
    pub address: String,
    /// The interface that carries the address on every owner. If empty, each owner chooses an interface.
    #[prost(string, tag = "2")]
    pub interface: String,
    /// Placement constraints that an owner meets.
    #[prost(string, repeated, tag = "3")]
    pub constraints: Vec<String>,
}

#[derive(Clone, PartialEq, Message)]
pub struct IngressAddress {
    #[prost(string, tag = "1")]
    pub id: String,
    #[prost(message, required, tag = "2")]
    pub meta: Meta,
    #[prost(message, required, tag = "3")]
    pub spec: IngressAddressSpec,
    /// The number that names the address in probes. Numbers are never reused.
    #[prost(uint32, tag = "4")]
    pub index: u32,
    /// Rises with every change of owners or observers; 0 before the first.
    #[prost(uint64, tag = "5")]
    pub epoch: u64,
    /// Indexes of the nodes that may hold the address, best first.
    #[prost(uint32, repeated, tag = "6")]
    pub owners: Vec<u32>,
    /// Indexes of the nodes whose majority grants the lease, in rising order.
    #[prost(uint32, repeated, tag = "7")]
    pub observers: Vec<u32>,
    /// Index of the node that a user moved the address to. The planner does not move such an address for an even spread. 0 once that node
    /// is no longer the first owner.
    #[prost(uint32, tag = "8")]
    pub moved_to: u32,
}

#[derive(Clone, PartialEq, Message)]
pub struct CreateIngressAddress {
    #[prost(string, tag = "1")]
    pub id: String,
    #[prost(message, required, tag = "2")]
    pub spec: IngressAddressSpec,
}

#[derive(Clone, PartialEq, Message)]
pub struct RemoveIngressAddress {
    #[prost(string, tag = "1")]
    pub id: String,
}

/// The ranks that the leader has planned. A rank whose premise no longer holds is skipped, and the next round plans again.
#[derive(Clone, PartialEq, Message)]
pub struct RankIngressAddresses {
    #[prost(message, repeated, tag = "1")]
    pub ranks: Vec<IngressRank>,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub struct IngressRank {
    #[prost(string, tag = "1")]
    pub id: String,
    /// The address's epoch when the rank was planned.
    #[prost(uint64, tag = "2")]
    pub epoch: u64,
    #[prost(uint32, repeated, tag = "3")]
    pub owners: Vec<u32>,
    #[prost(uint32, repeated, tag = "4")]
    pub observers: Vec<u32>,
}

/// Makes a node the first owner.
#[derive(Clone, PartialEq, Message)]
pub struct MoveIngressAddress {
    #[prost(string, tag = "1")]
    pub id: String,
    #[prost(string, tag = "2")]
    pub node_id: String,
}
