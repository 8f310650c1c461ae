//! Defines the agent's input to the data plane, such as networks, endpoints and published ports, and the data
//! plane's reports. Also has the warnings for when a node's own processes cannot reach published ports. The
//! maps in the kernel have a different layout (`ebpf/common/src/tables.rs`).
//!
//! [`crate::Datapath::sync`] makes the kernel's maps equal to a [`Tables`] value. The order inside the
//! vectors does not change the result.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;
use std::sync::Arc;

use ipnet::{IpNet, Ipv4Net};
use skep_ebpf_common::{PortRange, PublishedFlags, RuleKey, Workload};

/// The settings that are fixed for the lifetime of a node's data plane.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DatapathConfig {
    /// A directory on a bpffs that belongs to this node alone. It is created if it is missing.
    pub pin_dir: PathBuf,
    /// The flow-based VXLAN device (`external nolearning`), in the caller's network namespace.
    pub vxlan_ifindex: u32,
    /// The VXLAN device for encrypted networks; 0 if there is none. Its socket is reachable only through the
    /// WireGuard device.
    pub tunnel_ifindex: u32,
    /// The interface index of `skep1`. This is the end of the node's own veth pair to which the program
    /// `from_host` is attached.
    pub host_ifindex: u32,
    /// The interface index of `skep0`. This is the end of the node's own veth pair that the node's network
    /// stack uses.
    pub host_peer_ifindex: u32,
    /// This node's index, as assigned by the managers.
    pub node_index: u32,
    /// The VNI of routing mesh packets on their first hop.
    pub mesh_vni: u32,
    /// The VNI of routing mesh packets that were already forwarded once.
    pub mesh_vni_forwarded: u32,
    /// The address of the node's DNS resolver. Containers can always reach its DNS port.
    pub resolver: Ipv4Addr,
    /// The link-local address to which the node's own connections to published ports are redirected.
    pub mesh_address: Ipv4Addr,
    /// The TCP port of the managers. Containers cannot reach it.
    pub control_port: u16,
    /// The UDP port of the probes between nodes. Containers cannot reach it.
    pub probe_port: u16,
    /// The UDP port of the VXLAN device. Containers cannot reach it.
    pub data_path_port: u16,
    /// The size of the table of established flows. The sizes of the other flow tables follow from it. If
    /// the table is already pinned, its size counts instead.
    pub max_flows: u32,
}

/// Everything the kernel's tables hold.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Tables {
    pub nodes: Vec<NodeEntry>,
    /// Maps the public address of each node behind NAT to the node's index. `nodes` may list that node's
    /// private address instead.
    pub node_aliases: BTreeMap<IpAddr, u32>,
    /// Further addresses at which nodes can be reached. Network policy treats these addresses like those in
    /// `nodes`, but packets from these addresses are not trusted.
    pub node_addresses: BTreeSet<IpAddr>,
    /// The subset of `node_addresses` that only a worker has reported. They may belong to other hosts.
    pub unconfirmed_addresses: BTreeSet<IpAddr>,
    pub uplinks: Vec<UplinkEntry>,
    /// The node's addresses other than loopback and those of its uplinks. Local sockets reach published ports
    /// at these, too.
    pub other_addresses: Vec<IpAddr>,
    pub networks: Vec<NetworkEntry>,
    pub endpoints: Vec<EndpointEntry>,
    pub services: Vec<ServiceEntry>,
    pub published: Vec<PublishedEntry>,
    /// The ports for IPv6 clients, with the tasks' IPv6 addresses.
    pub published_v6: Vec<PublishedEntry>,
    pub source_ports: Vec<SourcePortEntry>,
    pub floating_ips: Vec<FloatingIpEntry>,
    /// Whether the routing mesh uses the encrypted tunnel.
    pub mesh_encrypted: bool,
    /// Whether all packets between nodes go through the VXLAN device and the node's network stack.
    pub is_fast_path_off: bool,
    /// Whether packets may go without VXLAN where [`crate::DirectPaths`] permits it.
    pub has_direct_paths: bool,
    /// The TCP port of the node's metrics on the resolver's address. On that address, containers can reach
    /// only this port and DNS.
    pub metrics_port: Option<u16>,
    pub gwbridge: Option<GwbridgeEntry>,
    pub routers: Vec<RouterEntry>,
    pub policy: Policy,
}

impl Tables {
    pub(crate) fn needs_ipv6(&self) -> bool {
        !self.published_v6.is_empty()
            || self.nodes.iter().any(|node| node.underlay.is_ipv6())
            || self.floating_ips.iter().any(|entry| entry.address.is_ipv6())
            || self.networks.iter().any(|entry| entry.subnet.addr().is_ipv6())
    }
}

/// The ports that a rule allows. There are at most [`skep_ebpf_common::MAX_PORT_RANGES`] ranges, unless one
/// is [`PortRange::ALL`].
pub type PortSet = BTreeSet<PortRange>;

/// Network policy. Services, stacks and DNS patterns appear as identities: see `ebpf/common/src/policy.rs`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Policy {
    /// The owners of endpoints, by VNI and address. If any endpoint of a network has rules, all its endpoints
    /// must be listed.
    pub workloads: BTreeMap<(u32, IpAddr), Workload>,
    /// The endpoints whose owner is unknown, because their service was removed. They keep their existing
    /// entry in the map `WORKLOADS`.
    pub unknown: BTreeSet<(u32, IpAddr)>,
    pub rules: BTreeMap<RuleKey, PortSet>,
    /// The networks in egress rules, by [`Workload::egress_subject`].
    pub egress_networks: BTreeMap<(u64, IpNet), PortSet>,
    /// The networks that egress rules exclude, by the same subject. Only those entries of
    /// `egress_networks` that lie within such a network apply to it.
    pub egress_exclusions: BTreeSet<(u64, IpNet)>,
    pub restricted_ports: Vec<RestrictedPort>,
    /// The host-mode ports of all nodes. They are closed to [`crate::WorkloadFlags::CONFINED`] containers
    /// over IPv6.
    pub host_ports: BTreeSet<(Protocol, u16)>,
}

/// A published port with an allow list. It is closed to [`crate::WorkloadFlags::CONFINED`] containers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RestrictedPort {
    pub protocol: Protocol,
    pub port: u16,
    /// See [`PublishedEntry::floating_ip`].
    pub floating_ip: Option<IpAddr>,
    /// Whether the port is closed to all other containers, too.
    pub is_protected: bool,
    /// Whether `is_protected` would be true if the rules in audit mode were enforced.
    pub audits_protection: bool,
}

/// The bridge on which the host receives the packets of its containers, usually `docker_gwbridge`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GwbridgeEntry {
    pub ifindex: u32,
    /// Skep's port on the bridge, through which the packets to aliases leave.
    pub port_ifindex: u32,
    pub mac: [u8; 6],
    /// The host's address on the bridge, with the prefix length of the subnet.
    pub address: Ipv4Net,
    /// Maps the address of each local endpoint to its alias: the address in the bridge's subnet under which
    /// the host sees it.
    pub aliases: BTreeMap<Ipv4Addr, Ipv4Addr>,
}

impl GwbridgeEntry {
    /// The alias of the local endpoint with this address. IPv6 addresses have none.
    pub fn alias(&self, address: IpAddr) -> Option<Ipv4Addr> {
        match address {
            IpAddr::V4(address) => self.aliases.get(&address).copied(),
            IpAddr::V6(_) => None,
        }
    }
}

/// An endpoint whose container acts as a router for other networks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RouterEntry {
    pub vni: u32,
    pub address: Ipv4Addr,
    /// The routed networks. There are at most [`skep_ebpf_common::MAX_ROUTED_NETWORKS`].
    pub networks: Vec<Ipv4Net>,
}

/// A floating IP. Any node that receives its packets serves the published ports.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FloatingIpEntry {
    pub address: IpAddr,
    /// The interface on which this node responds to ARP for the floating IP while it holds the lease. 0 if
    /// the node cannot hold the address.
    pub ifindex: u32,
    /// Whether the address serves only the ports that are published on it explicitly.
    pub dedicated: bool,
}

/// A node of the swarm, this one included.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeEntry {
    pub index: u32,
    /// The outer address of the node's VXLAN packets.
    pub underlay: IpAddr,
    /// The overlay's path MTU to the node, in bytes.
    pub mtu: u32,
    /// The path MTU for encrypted packets.
    pub encrypted_mtu: u32,
    /// The node's addresses inside the encrypted tunnel (see [`crate::TUNNEL_ADDRESSES`]). Packets are
    /// accepted from any of these addresses, and are sent to the last address in the list.
    pub tunnel: Vec<Ipv4Addr>,
}

/// An interface through which outside clients reach this node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct UplinkEntry {
    pub ifindex: u32,
    /// The node's own addresses on which published ports are served.
    pub addresses: Vec<IpAddr>,
    pub kind: UplinkKind,
    pub has_default_route: bool,
    /// Whether the interface has neither the data path address nor a default route. Packets from other nodes
    /// are not expected on such an interface.
    pub is_secondary: bool,
}

/// Says where an uplink's program is attached, and which headers it finds there.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum UplinkKind {
    #[default]
    Ethernet,
    /// Packets have no link-layer header.
    RawIp,
    /// The interface is a bridge. `ports` are the interface indexes of its ports. `macvlans` are the MAC
    /// addresses of the uplinks above it.
    Bridge {
        mac: [u8; 6],
        ports: Vec<u32>,
        macvlans: Vec<[u8; 6]>,
    },
    /// The interface gets no program. Its clients reach published ports through the firewall.
    Unattached,
}

/// An overlay network (or the ingress network).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NetworkEntry {
    /// The network's VNI. It is below 2^24, and none of the routing mesh's.
    pub vni: u32,
    pub subnet: IpNet,
    /// The network's other subnets of this address family. If there are any, every address that has an
    /// endpoint in the network counts as inside it.
    pub more_subnets: Vec<IpNet>,
    pub gateway: IpAddr,
    /// Largest IP packet, in bytes, that containers of this network may send to another node.
    pub mtu: u32,
    /// Whether external traffic is blocked. The resolver stays reachable.
    pub internal: bool,
    /// Whether this is the ingress network. The routing mesh delivers connections to the tasks' addresses in
    /// that network.
    pub ingress: bool,
    /// Whether packets between nodes must go through the encrypted tunnel.
    pub encrypted: bool,
}

/// An address of a task or container in one network, on any node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EndpointEntry {
    pub vni: u32,
    pub address: IpAddr,
    /// The index of the endpoint's node.
    pub node: u32,
    /// The local interface and container. Set only for endpoints on this node.
    pub local: Option<LocalEndpoint>,
}

/// The interface and container of a local endpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LocalEndpoint {
    /// The host side of the endpoint's veth.
    pub ifindex: u32,
    /// A unique, nonzero number for the container. All its endpoints share it.
    pub container: u32,
    /// Whether the container is known to lack `NET_ADMIN`, so that it cannot forward a packet that is
    /// addressed to it. Only such a container gets large packets by the fast path
    /// (`ebpf/programs/src/bin/datapath/fast_path.rs`).
    pub is_leaf: bool,
}

/// A service's virtual address in one network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServiceEntry {
    pub vni: u32,
    pub vip: IpAddr,
    /// The addresses of the service's running tasks in that network. If the list is empty, clients are
    /// refused at once.
    pub backends: Vec<IpAddr>,
    /// Whether only the backends on this node get new connections, as long as there are any.
    pub prefers_local: bool,
}

/// A port that is published on every node. A service may have thousands of ports. They share one task list
/// only if their entries are adjacent in [`Tables`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PublishedEntry {
    pub protocol: Protocol,
    pub published_port: u16,
    pub target_port: u16,
    /// The hash seed from the service's record. It is the same on every node.
    pub seed: u64,
    /// Base-2 logarithm of the number of rows; 4 to 14.
    pub rows_log2: u8,
    /// The version of the row algorithm. [`crate::backend_rows::ALGORITHM`] is the only version so far.
    pub algorithm: u32,
    /// VNI of the ingress network the tasks' addresses belong to.
    pub ingress_vni: u32,
    pub flags: PublishedFlags,
    /// The dedicated floating IP on which the port is published. If `None`, the port is published on the
    /// node's addresses and on all floating IPs that are not dedicated.
    pub floating_ip: Option<IpAddr>,
    /// The networks of the clients that may connect from outside. If the list is empty, everybody may
    /// connect.
    pub allowed: Arc<[IpNet]>,
    /// The tasks behind the port. If the list is empty, clients are refused at once.
    pub tasks: Arc<[PublishedTask]>,
}

/// The published UDP ports from which the local tasks of one service send their own datagrams.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SourcePortEntry {
    /// A number that identifies the service.
    pub service: u64,
    /// The tasks' containers ([`LocalEndpoint::container`]), including those that do not serve yet.
    pub containers: BTreeSet<u32>,
    /// Maps each target port to its published port.
    pub ports: BTreeMap<u16, u16>,
}

impl SourcePortEntry {
    /// Whether the endpoint belongs to one of the tasks.
    pub fn has_endpoint(&self, endpoint: &EndpointEntry) -> bool {
        endpoint
            .local
            .is_some_and(|local| self.containers.contains(&local.container))
    }
}

/// A task behind a published port.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PublishedTask {
    /// 64-bit hash of the task's id, the same on every node.
    pub task_hash: u64,
    /// The task's address in the ingress network.
    pub address: IpAddr,
    /// The index of the task's node.
    pub node: u32,
    /// A draining task keeps its flows, but gets no new ones.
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
    /// The number of map entries that were written because they were missing or different.
    pub written: usize,
    /// The number of map entries that were removed.
    pub removed: usize,
    /// Whether the tasks or the affinity of a published port changed. If so, the hash of an open flow may now
    /// select another task.
    pub rows_changed: bool,
    /// Interfaces a program was attached to.
    pub attached: Vec<u32>,
    /// Interfaces a program was detached from.
    pub detached: Vec<u32>,
    /// The interfaces to which a program could not be attached, with the reason. Typically, the veth is
    /// already gone. The next sync retries.
    pub failed: Vec<(u32, String)>,
    /// Ports that could not be published as requested, with the reason.
    pub refused: Vec<(u16, String)>,
    /// Socket programs that could not be attached. The next sync retries.
    pub sockets: Vec<SocketProblem>,
}

/// What does not work because a group of socket programs could not be attached.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SocketProblem {
    /// Local processes cannot reach published ports on loopback or on the node's addresses.
    NoLocalAccess(String),
    /// Other processes can bind published ports while the agent is down.
    NoBindGuard(String),
}

impl fmt::Display for SocketProblem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            SocketProblem::NoLocalAccess(reason) => write!(
                f,
                "published ports are unreachable from this node's own processes, both on the loopback and on its addresses: {reason}"
            ),
            SocketProblem::NoBindGuard(reason) => write!(
                f,
                "only the agent's sockets keep other processes from published ports: {reason}"
            ),
        }
    }
}

/// The number of packets for each verdict, summed over all programs. `received` = `passed` + `redirected` +
/// `dropped`.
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
    /// The flows to published ports that wait for the end of a handshake, or for a first response.
    pub waiting_mesh: TableUsage,
    /// The waiting flows of containers.
    pub waiting_vip: TableUsage,
    /// Closed connections, answered UDP flows, and the waiting flows that did not fit into their table.
    pub finished: TableUsage,
}

/// How full a table is.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct TableUsage {
    pub used: u64,
    pub limit: u32,
    /// The table's kernel memory.
    pub bytes: u64,
    /// The number of new flows that found the table full. Only the tables of waiting flows count them.
    pub overflows: Option<u64>,
}

/// What one [`crate::FlowTables::collect`] found.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct FlowReport {
    pub established: u64,
    /// The capacity of the established table.
    pub limit: u32,
    /// The number of waiting and finished flows.
    pub others: u64,
    pub expired: u64,
    /// The number of established flows that were evicted because the table was full.
    pub evicted: u64,
}
