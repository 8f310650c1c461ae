//! The assignments for traffic from outside: ports in the routing mesh, their modes (`skep.ingress.mode`),
//! and floating IPs.

use std::collections::BTreeMap;

use prost::{Enumeration, Message};

use crate::address::Address;
use crate::cloud_provider::ProviderStatus;
use crate::id::{FloatingIpId, ServiceId, TaskId};
use crate::json::StringEnum;
use crate::object::RowsSpec;
use crate::open_enum::{OpenEnum, enum_accessors};
use crate::spec::PortConfig;

#[derive(Clone, PartialEq, Message)]
#[prost(prost_path = "crate::prost_shim")]
pub struct PublishedServiceAssignment {
    #[prost(message, required, tag = "1")]
    pub service_id: ServiceId,
    #[prost(message, repeated, tag = "2")]
    pub ports: Vec<PortConfig>,
    #[prost(message, required, tag = "3")]
    pub rows: RowsSpec,
    #[prost(message, repeated, tag = "4")]
    pub tasks: Vec<PublishedTask>,
    #[prost(string, tag = "5")]
    pub service_name: String,
    /// VNI of the ingress network.
    #[prost(uint32, tag = "6")]
    pub ingress_vni: u32,
    #[prost(message, required, tag = "7")]
    pub mode: OpenEnum<IngressMode>,
    /// The floating IP on which the ports are published. If absent, they are published on the nodes' own
    /// addresses, and on all floating IPs that no service requests explicitly.
    #[prost(message, optional, tag = "8")]
    pub floating_ip: Option<Address>,
    /// The ports accept IPv6 clients (`skep.ingress.ipv6`).
    #[prost(bool, tag = "9")]
    pub has_ipv6: bool,
    /// The client networks that may connect from outside. If empty, all clients may connect.
    #[prost(message, repeated, tag = "10")]
    pub allowed: Vec<Address>,
    /// Whether all connections of a client go to the same task (`skep.ingress.affinity`).
    #[prost(bool, tag = "11")]
    pub client_affinity: bool,
}

enum_accessors!(PublishedServiceAssignment { mode / set_mode: IngressMode });

#[derive(Clone, PartialEq, Eq, Message)]
#[prost(prost_path = "crate::prost_shim")]
pub struct PublishedTask {
    #[prost(message, required, tag = "1")]
    pub task_id: TaskId,
    /// The task's addresses in the ingress network, one for each address family.
    #[prost(message, repeated, tag = "2")]
    pub addresses: Vec<Address>,
    #[prost(uint32, tag = "3")]
    pub node_index: u32,
    /// Whether the task is draining: it keeps its existing connections, but gets no new ones.
    #[prost(bool, tag = "4")]
    pub draining: bool,
    /// Whether the node's outage is at least [`crate::Outage::Confirmed`].
    #[prost(bool, tag = "5")]
    pub is_engine_down: bool,
}

/// How the traffic of a published port is routed (`skep.ingress.mode`).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Enumeration)]
#[repr(i32)]
pub enum IngressMode {
    /// Any task may get the connection. Replies return through the entry node.
    Mesh = 0,
    /// Any task may get the connection. Replies go directly from the task's node to the client.
    Dsr = 1,
    /// Only tasks on the entry node get the connection.
    Local = 2,
}

impl StringEnum for IngressMode {
    const NAME: &'static str = "ingress mode";
    const VARIANTS: &'static [(Self, &'static str)] =
        &[(Self::Mesh, "mesh"), (Self::Dsr, "dsr"), (Self::Local, "local")];
    const ALLOW_EMPTY: bool = false;
    const IGNORE_CASE: bool = false;
}

/// A floating IP, with the nodes that may hold it (owners) and the nodes that grant its lease (observers).
/// The managers do not know which node is active, because the nodes agree on that among themselves.
#[derive(Clone, PartialEq, Eq, Message)]
#[prost(prost_path = "crate::prost_shim")]
pub struct FloatingIpAssignment {
    #[prost(message, required, tag = "1")]
    pub id: FloatingIpId,
    /// The number that identifies the address in probes. Numbers are never reused.
    #[prost(uint32, tag = "2")]
    pub index: u32,
    #[prost(message, required, tag = "3")]
    pub address: Address,
    /// The interface that carries the address on every owner. If empty, each owner chooses an interface.
    #[prost(string, tag = "4")]
    pub interface: String,
    /// A counter that rises whenever one of the lists of nodes changes.
    #[prost(uint64, tag = "5")]
    pub epoch: u64,
    /// The indexes of the nodes that may hold the address, in order of preference.
    #[prost(uint32, repeated, tag = "6")]
    pub owners: Vec<u32>,
    /// The indexes of the nodes that grant the lease by majority.
    #[prost(uint32, repeated, tag = "7")]
    pub observers: Vec<u32>,
    /// Whether the address is reserved for the services that request it by label.
    #[prost(bool, tag = "8")]
    pub dedicated: bool,
    /// The address's state at the cloud provider, by node index. Each owner that runs with
    /// `--floating-ip-hook` reports a state. Empty if no provider is involved, and ARP alone moves the
    /// address.
    #[prost(btree_map = "uint32, message", tag = "9")]
    pub provider: BTreeMap<u32, ProviderStatus>,
    /// See [`crate::FloatingIp::stale_nodes`].
    #[prost(uint32, repeated, tag = "10")]
    pub stale_nodes: Vec<u32>,
    /// Whether a node may hold the address without a majority of the observers.
    #[prost(bool, tag = "11")]
    pub allow_minority: bool,
    /// See [`crate::FloatingIp::is_recovered`].
    #[prost(bool, tag = "12")]
    pub is_recovered: bool,
}
