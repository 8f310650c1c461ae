//! The records (*assignments*) that managers send to a node. They describe tasks, networks, services, other
//! nodes and floating IPs. `control/orchestrator/src/assign.rs` selects each node's assignments. A node first
//! gets the COMPLETE set, and then INCREMENTAL changes. This file also defines the modes of published ports
//! (`skep.ingress.mode`).

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;

use bytes::Bytes;
use prost::{Enumeration, Message};

mod encoded;
mod set;

pub use encoded::{EncodedAssignment, EncodedChanges};
pub use set::{Assignment, AssignmentChanges, Assignments, AssignmentsKind, AssignmentsMessage};

use super::object::*;
use super::spec::*;
use crate::address::Address;
use crate::cloud_provider::ProviderStatus;
use crate::container::Driver;
use crate::copy_on_write::Shared;
use crate::id::{AttachmentId, ClusterId, FloatingIpId};
use crate::json::{Labels, StringEnum};
use crate::manager_roster::ManagerId;
use crate::network::IpamConfig;
use crate::policy::{EGRESS_LABEL, WorkloadAssignment};
use crate::time::{Nanos, Timestamp};
use crate::{NetworkId, NodeId, SecretOrConfigId, ServiceId, TaskId};

/// The max size of a message between nodes, in bytes. The largest messages are Raft appends with many
/// entries, and a node's complete set of assignments.
pub const MAX_MESSAGE_SIZE: usize = 64 << 20;

/// Proof, signed by a manager, that a log entry was committed. Each node keeps the newest proof that it has
/// received (see `control/manager/src/ca/commit_proof.rs`).
#[derive(Clone, PartialEq, Eq, Message)]
pub struct CommitProof {
    /// Raft index of a committed entry.
    #[prost(uint64, tag = "1")]
    pub index: u64,
    #[prost(bytes = "vec", tag = "2")]
    pub signature: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
#[prost(prost_path = "crate::wire")]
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
    /// The SHA-256 of the currently trusted root certificates in PEM form. A node whose roots differ renews
    /// its certificate.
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
#[prost(prost_path = "crate::wire")]
pub struct PeerAssignment {
    #[prost(message, required, tag = "1")]
    pub node_id: NodeId,
    #[prost(uint32, tag = "2")]
    pub index: u32,
    #[prost(string, tag = "3")]
    pub underlay: String,
    #[prost(string, tag = "4")]
    pub hostname: String,
    /// Whether the node is ready. False while the managers consider it down; its tasks are then left out of
    /// all eBPF tables.
    #[prost(bool, tag = "5")]
    pub ready: bool,
    /// See [`NodeDescription::mtu`].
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
    /// See [`NodeDescription::local_address`].
    #[prost(message, optional, tag = "10")]
    pub local_address: Option<Address>,
    /// The node's label `skep.network.site`.
    #[prost(string, optional, tag = "11")]
    pub site: Option<String>,
    /// [`NodeDescription::other_addresses`], and the advertised address if it differs from `underlay`.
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

#[derive(Clone, PartialEq, Message)]
#[prost(prost_path = "crate::wire")]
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
    #[prost(enumeration = "IngressMode", tag = "7")]
    pub mode: i32,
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
#[prost(prost_path = "crate::wire")]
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
    /// A counter that is incremented whenever the owners or observers change.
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
    /// The address's state at the cloud provider, as reported by each owner that has an ingress hook. Keyed
    /// by node index. Empty if ARP alone moves the address.
    #[prost(btree_map = "uint32, message", tag = "9")]
    pub provider: BTreeMap<u32, ProviderStatus>,
}

#[derive(Clone, PartialEq, Eq, Message)]
#[prost(prost_path = "crate::wire")]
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
}

#[derive(Clone, PartialEq, Message)]
#[prost(prost_path = "crate::wire")]
pub struct NetworkAssignment {
    #[prost(message, required, tag = "1")]
    pub network_id: NetworkId,
    #[prost(string, tag = "2")]
    pub name: String,
    #[prost(uint32, tag = "3")]
    pub vni: u32,
    #[prost(message, repeated, tag = "4")]
    pub ipam: Vec<IpamConfig>,
    #[prost(bool, tag = "5")]
    pub internal: bool,
    #[prost(bool, tag = "6")]
    pub attachable: bool,
    #[prost(bool, tag = "7")]
    pub ingress: bool,
    #[prost(btree_map = "string, string", tag = "8")]
    pub options: Labels,
    #[prost(btree_map = "string, string", tag = "9")]
    pub labels: Labels,
    /// Whether the network's traffic between nodes must go through WireGuard. It is never sent unencrypted.
    #[prost(bool, tag = "10")]
    pub encrypted: bool,
    #[prost(int64, tag = "11")]
    pub created_at: Timestamp,
    #[prost(btree_map = "string, string", tag = "12")]
    pub ipam_options: Labels,
    /// The driver of a node-local network. Empty for an overlay network.
    #[prost(string, tag = "13")]
    pub driver: String,
    /// The name of the node's configuration network (`--config-from`). Empty if there is none.
    #[prost(string, tag = "14")]
    pub config_from: String,
}

impl NetworkAssignment {
    pub fn new(network: &Network, encrypted: bool) -> NetworkAssignment {
        let spec = &network.spec;
        let is_node_local = spec.is_node_local();
        NetworkAssignment {
            network_id: network.id.clone(),
            name: spec.name.clone(),
            vni: network.vni,
            // The swarm allocates no subnets for a node-local network, so use those that the user requested.
            ipam: match is_node_local {
                true => spec.subnets().to_vec(),
                false => network.ipam.clone(),
            },
            internal: spec.internal,
            attachable: spec.attachable,
            ingress: spec.ingress,
            options: spec.options.clone(),
            labels: spec.labels.clone(),
            encrypted,
            created_at: network.meta.created_at,
            ipam_options: spec
                .ipam
                .as_ref()
                .map(|ipam| ipam.options.clone())
                .unwrap_or_default(),
            driver: match is_node_local {
                true => spec.driver.clone(),
                false => String::new(),
            },
            config_from: spec.config_from.network.clone(),
        }
    }

    /// See [`crate::NetworkSpec::is_node_local`].
    pub fn is_node_local(&self) -> bool {
        !self.driver.is_empty()
    }
}

#[derive(Clone, PartialEq, Message)]
#[prost(prost_path = "crate::wire")]
pub struct ServiceAssignment {
    #[prost(message, required, tag = "1")]
    pub service_id: ServiceId,
    #[prost(message, required, tag = "2")]
    pub network_id: NetworkId,
    #[prost(string, tag = "3")]
    pub name: String,
    /// The virtual IPs, one for each address family. Empty in dnsrr mode.
    #[prost(message, repeated, tag = "4")]
    pub vips: Vec<Address>,
    /// Aliases of the service on this network. An alias resolves like the service's name.
    #[prost(string, repeated, tag = "5")]
    pub aliases: Vec<String>,
    #[prost(message, optional, tag = "6")]
    pub workload: Option<WorkloadAssignment>,
}

#[derive(Clone, PartialEq, Message)]
#[prost(prost_path = "crate::wire")]
pub struct EndpointAssignment {
    /// The id of the task or attachment.
    #[prost(string, tag = "1")]
    pub id: String,
    #[prost(message, required, tag = "2")]
    pub network_id: NetworkId,
    /// The id of the task's service. Empty for an attachment.
    #[prost(message, required, tag = "3")]
    pub service_id: ServiceId,
    /// The endpoint's addresses, one for each address family.
    #[prost(message, repeated, tag = "4")]
    pub addresses: Vec<Address>,
    #[prost(uint32, tag = "5")]
    pub node_index: u32,
    /// Names of the container itself (container name, short id, host name, an attachment's aliases).
    #[prost(string, repeated, tag = "6")]
    pub names: Vec<String>,
    /// Whether the endpoint is draining: it stays reachable at its address, but is removed from virtual IPs
    /// and DNS.
    #[prost(bool, tag = "7")]
    pub draining: bool,
    /// Whether the task's names resolve in DNS even though `draining` is set. Used for a starting task, which
    /// may not be listening yet.
    #[prost(bool, tag = "8")]
    pub resolves_early: bool,
    /// The networks for which the container acts as a router (`skep.network.sources`).
    #[prost(message, repeated, tag = "9")]
    pub sources: Vec<Address>,
    /// The endpoint's owner, for network policy. `None` if the task's service was removed.
    #[prost(message, optional, tag = "10")]
    pub workload: Option<WorkloadAssignment>,
}

#[derive(Clone, PartialEq, Message)]
#[prost(prost_path = "crate::wire")]
pub struct TaskAssignment {
    #[prost(message, required, tag = "1")]
    pub id: TaskId,
    #[prost(message, required, tag = "2")]
    pub service_id: ServiceId,
    #[prost(message, required, tag = "3")]
    pub service: Shared<Annotations>,
    #[prost(uint64, tag = "4")]
    pub slot: u64,
    #[prost(message, required, tag = "5")]
    pub spec: Shared<TaskSpec>,
    #[prost(enumeration = "TaskState", tag = "6")]
    pub desired_state: i32,
    #[prost(message, repeated, tag = "7")]
    pub networks: Vec<NetworkAttachment>,
    #[prost(message, repeated, tag = "8")]
    pub ports: Vec<PortConfig>,
    /// The task's state as the managers know it. The node never reports an earlier state.
    #[prost(enumeration = "TaskState", tag = "9")]
    pub observed_state: i32,
    /// Whether the stop signal may be sent. Set once every reachable node has removed the task from its
    /// network tables.
    #[prost(bool, tag = "10")]
    pub released: bool,
    /// The node's host name, for templates.
    #[prost(string, tag = "11")]
    pub node_hostname: String,
    /// The max time to wait for the task's open connections before sending the stop signal. 0 if the service
    /// was removed.
    #[prost(int64, tag = "12")]
    pub drain: Nanos,
    /// Whether the task counts as running only once it listens on a port. See `runs_when_listening` in
    /// `control/orchestrator/src/update_settings.rs`.
    #[prost(bool, tag = "13")]
    pub runs_when_listening: bool,
    /// The node's generic resources that are assigned to the task.
    #[prost(message, repeated, tag = "14")]
    pub generic: Vec<GenericResource>,
    /// The swarm's default log driver, for a task whose spec names no driver.
    #[prost(message, optional, tag = "15")]
    pub default_log_driver: Option<Driver>,
    /// The client networks that may connect to the task's host-mode ports. If empty, all clients may connect.
    #[prost(message, repeated, tag = "16")]
    pub allowed: Vec<Address>,
    /// The service's current network policy. `None` if the service was removed.
    #[prost(message, optional, tag = "20")]
    pub workload: Option<WorkloadAssignment>,
}

#[derive(Clone, PartialEq, Message)]
#[prost(prost_path = "crate::wire")]
pub struct AttachmentAssignment {
    #[prost(message, required, tag = "1")]
    pub id: AttachmentId,
    #[prost(message, required, tag = "2")]
    pub network: NetworkAttachment,
    #[prost(string, tag = "3")]
    pub container_id: String,
    /// The container's links (`--link NAME:ALIAS`), as a map from ALIAS to NAME. Only this container resolves
    /// the aliases.
    #[prost(btree_map = "string, string", tag = "4")]
    pub links: BTreeMap<String, String>,
    /// See [`Attachment::stopped`].
    #[prost(bool, tag = "5")]
    pub stopped: bool,
}

/// The gateway's own service, whose labels are the gateway's settings.
#[derive(Clone, PartialEq, Eq, Message)]
#[prost(prost_path = "crate::wire")]
pub struct GatewayAssignment {
    #[prost(message, required, tag = "1")]
    pub service_id: ServiceId,
    #[prost(btree_map = "string, string", tag = "2")]
    pub labels: Labels,
    /// What each host name in the gateway's labels resolves to. See [`ExposedServiceAssignment::hosts`].
    #[prost(btree_map = "string, message", tag = "3")]
    pub hosts: BTreeMap<String, HostResolution>,
}

/// A service with labels for the gateway.
#[derive(Clone, PartialEq, Eq, Message)]
#[prost(prost_path = "crate::wire")]
pub struct ExposedServiceAssignment {
    #[prost(message, required, tag = "1")]
    pub service_id: ServiceId,
    #[prost(string, tag = "2")]
    pub name: String,
    /// The service's labels that the gateway reads.
    #[prost(btree_map = "string, string", tag = "3")]
    pub labels: Labels,
    /// The network on which the gateway reaches the service's tasks. Empty if the service has no route or no
    /// overlay network.
    #[prost(message, required, tag = "4")]
    pub network_id: NetworkId,
    /// The name of the service's stack. Empty if the service is not part of a stack.
    #[prost(string, tag = "5")]
    pub stack: String,
    /// What each host name in the labels resolves to, keyed by the lower-case name. Names outside the swarm
    /// are omitted.
    #[prost(btree_map = "string, message", tag = "6")]
    pub hosts: BTreeMap<String, HostResolution>,
    /// How to reach the tasks, if the service is on the network `host`.
    #[prost(message, optional, tag = "7")]
    pub on_host: Option<HostNetworkBackends>,
    /// The middleware names in `labels` that the gateway must not look up in other stacks.
    #[prost(string, repeated, tag = "8")]
    pub bound_middlewares: Vec<String>,
    /// The load balancer names in `labels` that the gateway must not look up in other stacks.
    #[prost(string, repeated, tag = "9")]
    pub bound_load_balancers: Vec<String>,
}

/// The services or containers that a host name in a label resolves to.
#[derive(Clone, PartialEq, Eq, Message)]
#[prost(prost_path = "crate::wire")]
pub struct HostResolution {
    /// The network on which the gateway reaches the services or containers with this name.
    #[prost(message, required, tag = "1")]
    pub network_id: NetworkId,
    /// The ids of the services or attachments with this name.
    #[prost(string, repeated, tag = "2")]
    pub ids: Vec<String>,
    /// The names of the services or containers in `ids`, for display.
    #[prost(string, tag = "3")]
    pub display_names: String,
    /// A user-facing explanation of why the name cannot be used. Empty if it can be used.
    #[prost(string, tag = "4")]
    pub error: String,
}

/// How the gateway reaches a service on the network `host`.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct HostNetworkBackends {
    /// The tasks that accept new requests.
    #[prost(message, repeated, tag = "1")]
    pub tasks: Vec<HostTask>,
    /// A user-facing explanation of why the gateway must not send requests to the tasks. Empty if it may send
    /// them.
    #[prost(string, tag = "2")]
    pub error: String,
}

#[derive(Clone, PartialEq, Eq, Message)]
#[prost(prost_path = "crate::wire")]
pub struct HostTask {
    #[prost(message, required, tag = "1")]
    pub task_id: TaskId,
    #[prost(uint32, tag = "2")]
    pub node_index: u32,
    /// The address of the task's node.
    #[prost(message, required, tag = "3")]
    pub address: Address,
}

/// A certificate with its key. Like secrets, it is never written to disk on a node.
#[derive(Clone, PartialEq, Eq, Message)]
#[prost(skip_debug)]
#[prost(prost_path = "crate::wire")]
pub struct CertificateAssignment {
    #[prost(message, required, tag = "1")]
    pub id: SecretOrConfigId,
    #[prost(string, tag = "2")]
    pub name: String,
    /// The certificate chain and the private key.
    #[prost(bytes = "bytes", tag = "3")]
    pub pem: Bytes,
}

/// Leaves out the key, because debug output ends up in logs.
impl fmt::Debug for CertificateAssignment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "CertificateAssignment({}, {} bytes)",
            self.name,
            self.pem.len()
        )
    }
}

/// The gateway's response to an ACME challenge for a domain.
#[derive(Clone, PartialEq, Eq, Message)]
#[prost(prost_path = "crate::wire")]
pub struct ChallengeAssignment {
    #[prost(message, required, tag = "1")]
    pub id: SecretOrConfigId,
    #[prost(string, tag = "2")]
    pub domain: String,
    #[prost(string, tag = "3")]
    pub authorization: String,
}

/// A DNS zone that every node serves.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct ZoneAssignment {
    /// The zone's name in lower case, without a trailing dot.
    #[prost(string, tag = "1")]
    pub name: String,
}

/// What a node needs to serve a service's records in the DNS zones, in addition to the service's
/// [`PublishedServiceAssignment`].
#[derive(Clone, PartialEq, Message)]
#[prost(prost_path = "crate::wire")]
pub struct ServiceDnsAssignment {
    #[prost(message, required, tag = "1")]
    pub service_id: ServiceId,
    /// The service's names in each zone.
    #[prost(string, repeated, tag = "2")]
    pub names: Vec<String>,
    /// The ports that are published in host mode. Only nodes with a task serve these ports.
    #[prost(message, repeated, tag = "3")]
    pub host_ports: Vec<PortConfig>,
    /// Indexes of the nodes that run a task of the service.
    #[prost(uint32, repeated, tag = "4")]
    pub nodes: Vec<u32>,
    #[prost(bool, tag = "5")]
    pub is_gateway: bool,
    /// The labels that decide which hosts the gateway serves: a service's routes, or the gateway's settings.
    #[prost(btree_map = "string, string", tag = "6")]
    pub labels: Labels,
}

/// A task that has ended and is still in the swarm's history. The node keeps the task's container and log.
#[derive(Clone, PartialEq, Eq, Message)]
#[prost(prost_path = "crate::wire")]
pub struct EndedTaskAssignment {
    #[prost(message, required, tag = "1")]
    pub task_id: TaskId,
}

impl TaskAssignment {
    /// Whether the task is on a network whose addresses the node's Engine allocates.
    pub fn has_node_local_network(&self) -> bool {
        self.networks.iter().any(|network| network.addresses.is_empty())
    }

    /// Whether the task needs Docker's DNS resolver, because it has custom name servers or is on a network
    /// whose names only Docker can resolve.
    pub fn needs_docker_resolver(&self) -> bool {
        let dns = self.spec.container.dns.as_ref();
        dns.is_some_and(|dns| !dns.nameservers.is_empty()) || self.has_node_local_network()
    }

    /// Whether the task's DNS queries must follow the container's own routes, because it may run a VPN. False
    /// if the service had egress rules when the task was created.
    pub fn routes_own_dns(&self) -> bool {
        self.spec.container.has_net_admin() && !self.service.labels.contains_key(EGRESS_LABEL)
    }

    pub fn network_ids(&self) -> BTreeSet<NetworkId> {
        let networks = self.networks.iter();
        networks.map(|network| network.network_id.clone()).collect()
    }

    /// Whether the task should stop. False for the desired state COMPLETE, because that is the desired state
    /// of a running job task.
    pub fn should_stop(&self) -> bool {
        self.desired_state > TaskState::Complete as i32
    }

    /// The task's slot, or the node's id for a task without a slot (swarmkit template/context.go,
    /// api/naming/naming.go).
    pub fn slot_or_node_id(&self, node_id: &NodeId) -> String {
        match self.slot {
            0 => node_id.to_string(),
            slot => slot.to_string(),
        }
    }

    /// The name that Swarm gives to the task's container.
    pub fn name(&self, node_id: &NodeId) -> String {
        format!(
            "{}.{}.{}",
            self.service.name,
            self.slot_or_node_id(node_id),
            self.id
        )
    }
}
