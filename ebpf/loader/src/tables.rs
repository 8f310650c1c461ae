//! Defines the agent's input to the data plane, such as networks, endpoints and published ports, and the data plane's reports. Also
//! has the warnings for when a node's own processes cannot reach published ports. The maps in the kernel have a different layout
//! (`ebpf/common/src/tables.rs`).
//!
//! [`crate::Datapath::sync`] makes the kernel's maps equal to a [`Tables`] value. The order inside the vectors does not change the
//! result.

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;
use std::sync::Arc;

use ipnet::{IpNet, Ipv4Net};

/// What stays the same for the life of a node's data plane.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DatapathConfig {
    /// Directory on a bpffs that belongs to this node alone; made if it is missing.
    pub pin_dir: PathBuf,
    /// The flow-based VXLAN device (`external nolearning`), in the caller's network namespace.
    pub vxlan_ifindex: u32,
    /// The same for packets of encrypted networks: its socket is where nothing but the WireGuard device is. 0: there is none.
    pub tunnel_ifindex: u32,
    /// `skep1`: the end of the node's own veth pair that carries `from_host`.
    pub host_ifindex: u32,
    /// `skep0`: the end the node's stack sends to and receives from.
    pub host_peer_ifindex: u32,
    /// This node's committed index.
    pub node_index: u32,
    /// VNI of mesh packets on their first hop.
    pub mesh_vni: u32,
    /// VNI of mesh packets that were forwarded once already.
    pub mesh_vni_forwarded: u32,
    /// Address of the node's DNS resolver; its DNS is always reachable from containers.
    pub resolver: Ipv4Addr,
    /// Link-local address that stands for "a published port of this node" in the node's own traffic.
    pub mesh_address: Ipv4Addr,
    /// TCP port of the managers, out of containers' reach.
    pub control_port: u16,
    /// UDP port of the probes between nodes, out of containers' reach.
    pub probe_port: u16,
    /// UDP port of the VXLAN device, out of containers' reach.
    pub data_path_port: u16,
    /// Size of the table of established flows (half-open ones have a table of their own of an eighth of this).
    pub max_flows: u32,
}

/// Everything the kernel's tables hold.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Tables {
    pub nodes: Vec<NodeEntry>,
    /// The public addresses of nodes behind NAT, with their indexes. `nodes` may have the local addresses instead.
    pub node_aliases: BTreeMap<IpAddr, u32>,
    pub uplinks: Vec<UplinkEntry>,
    /// Addresses of this node beside those of its uplinks and the loopback: its own sockets find published ports there too.
    pub other_addresses: Vec<IpAddr>,
    pub networks: Vec<NetworkEntry>,
    pub endpoints: Vec<EndpointEntry>,
    pub services: Vec<ServiceEntry>,
    pub published: Vec<PublishedEntry>,
    /// The same ports for IPv6 clients, where tasks have IPv6 addresses: with these, and without an ingress address.
    pub published_v6: Vec<PublishedEntry>,
    pub ingress: Vec<IngressEntry>,
    /// Packets of published ports go through the tunnel.
    pub mesh_encrypted: bool,
    /// TCP port of the node's metrics on the resolver's address. Containers reach nothing else there but DNS.
    pub metrics_port: Option<u16>,
    pub gwbridge: Option<GwbridgeEntry>,
    pub routers: Vec<RouterEntry>,
}

/// The bridge on which the host receives the packets of its containers, usually `docker_gwbridge`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GwbridgeEntry {
    pub ifindex: u32,
    pub mac: [u8; 6],
    /// The host's address on the bridge, with the prefix length of the subnet.
    pub address: Ipv4Net,
    /// Maps the address of a local endpoint to its alias in the bridge's subnet.
    pub aliases: BTreeMap<Ipv4Addr, Ipv4Addr>,
}

/// An endpoint that routes for other networks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RouterEntry {
    pub vni: u32,
    pub address: Ipv4Addr,
    /// At most [`skep_ebpf_common::MAX_ROUTED_NETWORKS`].
    pub networks: Vec<Ipv4Net>,
}

/// An address of the swarm on which published ports answer on whatever node its packets reach.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct IngressEntry {
    pub address: IpAddr,
    /// Interface of this node that carries it: ARP for it is answered there while this node holds it. 0: none, this node cannot hold it.
    pub ifindex: u32,
    /// Only ports that name the address answer on it.
    pub dedicated: bool,
}

/// A node of the swarm, this one included.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeEntry {
    pub index: u32,
    /// Outer address of its VXLAN packets.
    pub underlay: IpAddr,
    /// Largest IP packet, in bytes, that fits through the tunnel to it.
    pub mtu: u32,
    /// The same for packets that are encrypted on the way.
    pub encrypted_mtu: u32,
    /// Its addresses inside the tunnel, see [`crate::TUNNEL_ADDRESSES`]: packets come from any and go to the last.
    pub tunnel: Vec<Ipv4Addr>,
}

/// An interface through which outside clients reach this node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct UplinkEntry {
    pub ifindex: u32,
    /// The node's own addresses on which published ports answer.
    pub addresses: Vec<IpAddr>,
    pub kind: UplinkKind,
    pub has_default_route: bool,
    /// The interface has neither the data path address nor a default route, so other nodes are not expected on it.
    pub is_secondary: bool,
}

/// Says where an uplink's program is attached, and which headers it finds there.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum UplinkKind {
    #[default]
    Ethernet,
    /// Packets have no link-layer header.
    RawIp,
    /// `ports` are interface indexes.
    Bridge { mac: [u8; 6], ports: Vec<u32> },
    /// The interface gets no program. Its clients reach published ports through the firewall.
    Unattached,
}

/// An overlay network (or the ingress network).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NetworkEntry {
    /// 4096 and above, below 2^24.
    pub vni: u32,
    pub subnet: IpNet,
    /// It has others beside `subnet`: whoever has an address in the network is inside.
    pub more_subnets: bool,
    pub gateway: IpAddr,
    /// Largest IP packet, in bytes, that containers of this network may send to another node.
    pub mtu: u32,
    /// No way to the outside; the resolver stays reachable.
    pub internal: bool,
    /// The network that mesh flows are translated into.
    pub ingress: bool,
    /// Packets between nodes go through the tunnel only.
    pub encrypted: bool,
}

/// An address of a task or container in one network, on any node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EndpointEntry {
    pub vni: u32,
    pub address: IpAddr,
    /// Index of the node it lives on.
    pub node: u32,
    /// Set for endpoints of this node.
    pub local: Option<LocalEndpoint>,
}

/// Where a local endpoint is plugged in.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LocalEndpoint {
    /// Host side of its veth.
    pub ifindex: u32,
    /// Shared by all endpoints of one container, and by no other's; not 0.
    pub container: u32,
}

/// A service's virtual address in one network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServiceEntry {
    pub vni: u32,
    pub vip: IpAddr,
    /// Addresses of its running tasks in that network. Empty: clients are refused at once.
    pub backends: Vec<IpAddr>,
}

/// A port published on every node. A service may have thousands: they stand side by side in [`Tables`] and share their lists.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PublishedEntry {
    pub protocol: Protocol,
    pub published_port: u16,
    pub target_port: u16,
    /// Same on every node: from the service's record.
    pub seed: u64,
    /// Base-2 logarithm of the number of rows; 4 to 14.
    pub rows_log2: u8,
    /// Version of the row algorithm: [`crate::rows::ALGORITHM`] is the only one yet.
    pub algorithm: u32,
    /// VNI of the ingress network the tasks' addresses belong to.
    pub ingress_vni: u32,
    /// Bits of [`crate::published`].
    pub flags: u32,
    /// The (dedicated) ingress address it answers on; `None`: own addresses and all ingress addresses that are not dedicated.
    pub ingress_address: Option<IpAddr>,
    /// Networks of the clients that may connect from outside; empty: everybody may.
    pub allowed: Arc<[IpNet]>,
    /// Empty: clients are refused at once.
    pub tasks: Arc<[PublishedTask]>,
}

/// A task behind a published port.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PublishedTask {
    /// 64-bit hash of the task's id, the same on every node.
    pub task_hash: u64,
    /// Its address in the ingress network.
    pub address: IpAddr,
    /// Index of the node it runs on.
    pub node: u32,
    /// It keeps the flows it has and gets no new ones.
    pub draining: bool,
}

/// Transport protocol of a published port.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Protocol {
    Tcp,
    Udp,
}

impl Protocol {
    /// IANA protocol number.
    pub const fn number(self) -> u8 {
        match self {
            Protocol::Tcp => 6,
            Protocol::Udp => 17,
        }
    }
}

/// What one [`crate::Datapath::sync`] changed.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SyncReport {
    /// Map entries written because they were missing or different.
    pub written: usize,
    /// Map entries removed.
    pub removed: usize,
    /// Whether the tasks or the affinity of a published port changed, which may have displaced flows.
    pub rows_changed: bool,
    /// Interfaces a program was attached to.
    pub attached: Vec<u32>,
    /// Interfaces a program was detached from.
    pub detached: Vec<u32>,
    /// Interfaces that could not be attached (typically: the veth is gone already), with the reason. Try again with the next sync.
    pub failed: Vec<(u32, String)>,
    /// Published ports that are not as they should be, with the reason.
    pub refused: Vec<(u16, String)>,
    /// What the node's own sockets do without, because programs on them could not be attached. Try again with the next sync.
    pub sockets: Vec<SocketProblem>,
}

/// Programs on the node's own sockets that are not at work.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SocketProblem {
    /// The loopback and own addresses do not lead to published ports.
    NotDialed(String),
    /// Nothing keeps other processes from published ports while the agent is away.
    NotGuarded(String),
}

impl fmt::Display for SocketProblem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            SocketProblem::NotDialed(reason) => write!(
                f,
                "published ports do not answer this node's own processes, neither on the loopback nor on its addresses: {reason}"
            ),
            SocketProblem::NotGuarded(reason) => write!(
                f,
                "only the agent's sockets keep other processes from published ports: {reason}"
            ),
        }
    }
}

/// Packets by verdict, summed over all programs. `received` = `passed` + `redirected` + `dropped`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Counters {
    pub received: u64,
    pub passed: u64,
    pub redirected: u64,
    pub dropped: u64,
}

/// How full the flow tables are.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct FlowUsage {
    pub established: TableUsage,
    pub half_open: TableUsage,
}

/// How full a table is.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct TableUsage {
    pub used: u64,
    pub limit: u32,
    /// Kernel memory it has, full or empty.
    pub bytes: u64,
}

/// What one [`crate::FlowTables::collect`] found.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct FlowReport {
    pub established: u64,
    /// Room for established flows.
    pub limit: u32,
    pub half_open: u64,
    pub expired: u64,
    /// Established flows that gave way, because the table was full.
    pub evicted: u64,
}
