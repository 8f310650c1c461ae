//! The record of a node, and the node's description of itself.

use std::collections::BTreeMap;

use prost::{Enumeration, Message};

use super::Meta;
use crate::address::Address;
use crate::cloud_provider::ProviderReport;
use crate::directory_pin::DatabaseMount;
use crate::id::{JoinTokenId, NodeId, TaskId};
use crate::json::{Labels, StringEnum};
use crate::open_enum::{OpenEnum, OptionalEnum, enum_accessors};
use crate::spec::{GenericResource, NodeSpec, Platform, PortConfig, Protocol, Role};
use crate::time::Timestamp;

#[derive(Clone, PartialEq, Message)]
#[prost(prost_path = "crate::prost_shim")]
pub struct Node {
    /// The node's id, which is also the CN of its certificate.
    #[prost(message, required, tag = "1")]
    pub id: NodeId,
    #[prost(message, required, tag = "2")]
    pub meta: Meta,
    #[prost(message, required, tag = "3")]
    pub spec: NodeSpec,
    #[prost(uint32, tag = "4")]
    pub index: u32,
    /// The node's Raft id, or 0 for a worker.
    #[prost(uint64, tag = "5")]
    pub raft_id: u64,
    /// `host:port` for Raft and node RPC. Empty for a worker.
    #[prost(string, tag = "6")]
    pub manager_address: String,
    /// The address at which other nodes and clients reach the node; never 0.0.0.0.
    #[prost(string, tag = "7")]
    pub address: String,
    /// The node's address on the underlay network, to which other nodes send overlay traffic.
    #[prost(string, tag = "8")]
    pub data_path_address: String,
    #[prost(message, optional, tag = "9")]
    pub description: Option<NodeDescription>,
    #[prost(message, required, tag = "10")]
    pub state: OpenEnum<NodeState>,
    #[prost(string, tag = "11")]
    pub message: String,
    /// The findings that the node reports about itself and its tasks. They cover every problem in the node's
    /// own `message`. Empty if the leader has written the message.
    #[prost(message, repeated, tag = "50")]
    pub findings: Vec<NodeFinding>,
    /// When the node was marked down. `None` while the node is not down.
    #[prost(int64, optional, tag = "12")]
    pub down_since: Option<Timestamp>,
    /// The SHA-256 of the trusted root certificates (in PEM form) that the node last received.
    #[prost(bytes = "vec", tag = "13")]
    pub trust_digest: Vec<u8>,
    /// The SHA-256 of the root certificate (in PEM form) that signed the node's certificate.
    #[prost(bytes = "vec", tag = "14")]
    pub issuer_digest: Vec<u8>,
    /// The highest feature level that the node's version of Skep supports.
    #[prost(uint32, tag = "15")]
    pub max_level: u32,
    /// The Raft index of the last change that a user made to the node. The version in a client's update is
    /// checked against this index. Changes that the swarm itself made later therefore cause no version
    /// conflict.
    #[prost(uint64, tag = "16")]
    pub user_version: u64,
    /// SHA-256 of the public key in the node's latest certificate.
    #[prost(bytes = "vec", tag = "17")]
    pub key: Vec<u8>,
    /// SHA-256 of the public key in the node's previous certificate. The node still uses the previous
    /// certificate if it never received the latest one.
    #[prost(bytes = "vec", tag = "18")]
    pub previous_key: Vec<u8>,
    /// Whether the node has announced that it is leaving the swarm permanently.
    #[prost(bool, tag = "19")]
    pub has_left: bool,
    /// How far the node's clock is ahead of the clocks of most other nodes, in seconds. Negative if the clock
    /// is behind, 0 if it is about right.
    #[prost(int64, tag = "20")]
    pub clock_ahead_s: i64,
    /// Whether the node has ever had a session with a leader. A node that never opens a session is removed
    /// after a while.
    #[prost(bool, tag = "21")]
    pub had_session: bool,
    /// The id of the [`crate::JoinToken`] that the node joined with. Empty for the worker or manager token.
    #[prost(message, required, tag = "22")]
    pub join_token: JoinTokenId,
    /// Whether overlay networking fails between this node and most of the nodes that it probes.
    #[prost(bool, tag = "23")]
    pub is_isolated: bool,
    /// Stores [`Outage::Prolonged`]. Read it with [`Self::outage`].
    #[prost(bool, tag = "45")]
    pub lacks_engine: bool,
    /// For a node imported from Docker Swarm, its role in that swarm. Cleared once the node's host has joined
    /// this swarm and opened a session.
    #[prost(message, optional, tag = "24")]
    pub imported_role: OptionalEnum<Role>,
    /// When a user last changed the node's availability to `drain`, if ever.
    #[prost(int64, optional, tag = "33")]
    pub drained_at: Option<Timestamp>,
    /// The Raft index at which the node last reported a new data path address or local address.
    #[prost(uint64, tag = "34")]
    pub addresses_since: u64,
    /// Says who else has the node's data path address or local address. Unless it is empty, no node uses
    /// these addresses for this node.
    #[prost(string, tag = "35")]
    pub address_conflict: String,
    /// The host name that the node reports, if another node has it. `description` keeps the earlier name.
    #[prost(string, tag = "36")]
    pub refused_hostname: String,
    /// Whether a WireGuard key in the node's last report was left out of `description`.
    #[prost(bool, tag = "37")]
    pub has_refused_key: bool,
    /// The tasks that stay on the node if it is down, because they run without its agent. Sorted.
    #[prost(message, repeated, tag = "51")]
    pub kept_tasks: Vec<TaskId>,
}

/// The extent to which a node cannot act on its containers, which may still run. Each stage includes the
/// earlier ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Outage {
    #[default]
    None,
    /// The Docker Engine does not respond, but may only be restarting. Updates spare the node's last tasks.
    Brief,
    /// The Engine is stopped, or is silent for longer than a restart takes. Nothing reads the containers'
    /// output, so a task that logs will block. New connections prefer other nodes.
    Confirmed,
    /// The Engine has not responded for a minute. Tasks without data move.
    Prolonged,
    /// The node is down, so not even its agent can stop a task.
    Total,
}

enum_accessors!(Node { state / set_state: NodeState });

impl Node {
    /// The label that names a node's site. Nodes at the same site reach each other at their local addresses.
    pub const SITE_LABEL: &str = "skep.network.site";

    pub fn outage(&self) -> Outage {
        match &self.description {
            _ if self.state() == NodeState::Down => Outage::Total,
            _ if self.lacks_engine => Outage::Prolonged,
            Some(description) if description.is_engine_down => Outage::Confirmed,
            Some(description) if description.is_engine_lost => Outage::Brief,
            _ => Outage::None,
        }
    }

    /// The data path address, or the advertised address if the node has reported none.
    pub fn underlay(&self) -> &str {
        if self.data_path_address.is_empty() {
            &self.address
        } else {
            &self.data_path_address
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Enumeration)]
#[repr(i32)]
pub enum NodeState {
    Unknown = 0,
    Down = 1,
    Ready = 2,
    Disconnected = 3,
}

impl StringEnum for NodeState {
    const NAME: &'static str = "node state";
    const VARIANTS: &'static [(Self, &'static str)] = &[
        (Self::Unknown, "unknown"),
        (Self::Down, "down"),
        (Self::Ready, "ready"),
        (Self::Disconnected, "disconnected"),
    ];
}

#[derive(Clone, PartialEq, Message)]
#[prost(prost_path = "crate::prost_shim")]
pub struct NodeDescription {
    #[prost(string, tag = "1")]
    pub hostname: String,
    #[prost(message, optional, tag = "2")]
    pub platform: Option<Platform>,
    #[prost(int64, tag = "3")]
    pub nano_cpus: i64,
    /// The node's memory in bytes.
    #[prost(int64, tag = "4")]
    pub memory: i64,
    #[prost(string, tag = "5")]
    pub engine_version: String,
    #[prost(btree_map = "string, string", tag = "6")]
    pub engine_labels: Labels,
    /// The Engine's plugins as `Type/Name` pairs, such as `Network/bridge`.
    #[prost(string, repeated, tag = "7")]
    pub plugins: Vec<String>,
    /// Whether this node receives packets that were sent with another node's source address. Published ports
    /// need that for direct server return (mode `dsr`).
    #[prost(message, required, tag = "8")]
    pub dsr: OpenEnum<Dsr>,
    /// A user-facing description of the `dsr` test's result. Empty until there is a result.
    #[prost(string, tag = "9")]
    pub dsr_text: String,
    /// The generic resources in the Engine's configuration.
    #[prost(message, repeated, tag = "10")]
    pub generic: Vec<GenericResource>,
    /// The largest IP packet, in bytes, that the node can receive through a tunnel without fragmentation. 0
    /// if unknown.
    #[prost(uint32, tag = "11")]
    pub mtu: u32,
    /// The public keys with which other nodes encrypt packets for this node.
    #[prost(message, repeated, tag = "12")]
    pub tunnel_keys: Vec<TunnelKey>,
    /// The networks that the node reaches without the swarm, in CIDR notation. Automatically chosen subnets
    /// avoid these networks.
    #[prost(string, repeated, tag = "13")]
    pub local_networks: Vec<String>,
    /// The state of the node's floating IPs at the cloud provider. Absent unless the node runs with
    /// `--floating-ip-hook`.
    #[prost(message, optional, tag = "14")]
    pub provider: Option<ProviderReport>,
    /// If the node is behind one-to-one NAT, the interface address to which its data path address is
    /// translated. Empty otherwise.
    #[prost(string, tag = "15")]
    pub local_address: String,
    /// The addresses of the node's uplinks, except its data path address and floating IPs. Managers use only
    /// the first [`Self::MAX_OTHER_ADDRESSES`] addresses.
    #[prost(message, repeated, tag = "16")]
    pub other_addresses: Vec<Address>,
    /// The version of Skep that the node's agent runs. Empty until the agent has reported it.
    #[prost(string, tag = "17")]
    pub agent_version: String,
    /// The fuller one of Docker's and Skep's disks, if it is nearly full.
    #[prost(message, optional, tag = "21")]
    pub full_disk: Option<FullDisk>,
    /// The settings that the node fails to enforce, if any. The node's message has the causes.
    #[prost(message, optional, tag = "22")]
    pub unenforced: Option<Unenforced>,
    /// The tasks whose containers a user has paused. At most [`Self::MAX_PAUSED_TASKS`].
    #[prost(string, repeated, tag = "23")]
    pub paused_tasks: Vec<String>,
    /// The services to which the node's gateway cannot connect, by name, each with the port that it tries. At
    /// most [`Self::MAX_UNREACHABLE_SERVICES`].
    #[prost(btree_map = "string, uint32", tag = "30")]
    pub unreachable_services: BTreeMap<String, u32>,
    /// The MAC addresses of other hosts that answer for the node's floating IPs, by the index of the address.
    #[prost(btree_map = "uint32, string", tag = "31")]
    pub address_conflicts: BTreeMap<u32, String>,
    /// Whether the fields that come from the Docker Engine are missing, because it has not responded since the
    /// agent started. Only a report has this flag. See [`Self::completed_with`].
    #[prost(bool, tag = "32")]
    pub is_partial: bool,
    /// Stores [`Outage::Confirmed`]. Read it with [`Node::outage`].
    #[prost(bool, tag = "46")]
    pub is_engine_down: bool,
    /// Stores [`Outage::Brief`]. Read it with [`Node::outage`].
    #[prost(bool, tag = "47")]
    pub is_engine_lost: bool,
    /// The running databases of tasks that write to a directory of the host. Empty below feature level 2.
    #[prost(message, repeated, tag = "75")]
    pub databases: Vec<DatabaseMount>,
    /// Absent below feature level 4, and until the node is assigned a spare copy.
    #[prost(message, optional, tag = "76")]
    pub spare_images: Option<crate::spare_image::SpareImages>,
}

enum_accessors!(NodeDescription { dsr / set_dsr: Dsr });

impl NodeDescription {
    /// The limit keeps the addresses of 1,000 nodes within one eBPF map.
    pub const MAX_OTHER_ADDRESSES: usize = 32;
    /// The limit keeps the description small.
    pub const MAX_PAUSED_TASKS: usize = 100;
    /// The limit keeps the description small.
    pub const MAX_UNREACHABLE_SERVICES: usize = 100;

    /// Returns the description to store. A partial one gets the Engine's fields from `stored`.
    #[must_use]
    pub fn completed_with(&self, stored: Option<&Self>) -> Self {
        if !self.is_partial {
            return self.clone();
        }
        let engine = stored.cloned().unwrap_or_default();
        Self {
            hostname: engine.hostname,
            platform: engine.platform,
            nano_cpus: engine.nano_cpus,
            memory: engine.memory,
            engine_version: engine.engine_version,
            engine_labels: engine.engine_labels,
            plugins: engine.plugins,
            generic: engine.generic,
            is_partial: false,
            ..self.clone()
        }
    }
}

/// The parts of the swarm's network configuration that do not work on a node.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Unenforced {
    /// Published TCP ports.
    #[prost(uint32, repeated, tag = "1")]
    pub tcp_ports: Vec<u32>,
    /// Published UDP ports.
    #[prost(uint32, repeated, tag = "2")]
    pub udp_ports: Vec<u32>,
    /// Whether every published port may be affected, whatever the lists say.
    #[prost(bool, tag = "3")]
    pub all_ports: bool,
    #[prost(bool, tag = "4")]
    pub encryption: bool,
    #[prost(bool, tag = "5")]
    pub policy: bool,
}

impl Unenforced {
    pub fn has_port(&self, port: &PortConfig) -> bool {
        let listed = match port.protocol() {
            Protocol::Tcp => self.tcp_ports.contains(&port.published_port),
            Protocol::Udp => self.udp_ports.contains(&port.published_port),
            Protocol::Sctp => false,
        };
        self.all_ports || listed
    }
}

/// A finding that a node reports. It has no advice, because users must not be told to paste a command that a
/// worker has chosen.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Message)]
pub struct NodeFinding {
    /// A [`crate::api::finding::FindingId`] as text.
    #[prost(string, tag = "1")]
    pub id: String,
    #[prost(string, tag = "2")]
    pub text: String,
    /// The name of the service that the finding concerns. Empty if it concerns the node.
    #[prost(string, tag = "3")]
    pub service: String,
}

/// A disk that is nearly full. Sizes are in bytes.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct FullDisk {
    /// A directory on the disk.
    #[prost(string, tag = "1")]
    pub dir: String,
    #[prost(uint64, tag = "2")]
    pub size: u64,
    #[prost(uint64, tag = "3")]
    pub available: u64,
}

/// A node's public WireGuard key. A node has two keys during a key rotation.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct TunnelKey {
    /// The key's slot, 0 or 1. Each key pair has its own WireGuard device, whose address and port are derived
    /// from the slot.
    #[prost(uint32, tag = "1")]
    pub slot: u32,
    /// The 32-byte public key.
    #[prost(bytes = "vec", tag = "2")]
    pub public_key: Vec<u8>,
}

/// Whether direct server return (DSR) works for a node, tested with probes that have another node's source
/// address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Enumeration)]
#[repr(i32)]
pub enum Dsr {
    Unknown = 0,
    Works = 1,
    /// The network drops packets that are sent with another node's source address.
    Dropped = 2,
}
