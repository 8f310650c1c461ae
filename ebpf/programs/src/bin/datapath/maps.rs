//! Declares the eBPF maps (networks, endpoints, nodes, published ports, flows) and their capacities. Also
//! declares the constants that the loader sets. See `ebpf/common/src/tables.rs` for the layout of the
//! entries.

use aya_ebpf::Global;
use aya_ebpf::bindings::BPF_F_NO_PREALLOC;
use aya_ebpf::macros::map;
use aya_ebpf::maps::{Array, HashMap, LpmTrie, LruHashMap, PerCpuArray, ProgramArray, Queue, RingBuf};
use skep_ebpf_common::*;
use skep_ebpf_programs::flood_detection::{Handshakes, RecentSyns, UdpQuota, VerifiedClient};

use crate::scratch::Scratch;

#[map]
pub static INTERFACES: HashMap<u32, InterfaceValue> = HashMap::pinned(16_384, BPF_F_NO_PREALLOC);
#[map]
pub static SOURCES: HashMap<SourceKey, SourceValue> = HashMap::pinned(16_384, BPF_F_NO_PREALLOC);
#[map]
pub static HOST_ALIASES: HashMap<u32, HostAliasValue> = HashMap::pinned(16_384, BPF_F_NO_PREALLOC);
#[map]
pub static ROUTERS: HashMap<EndpointKey, RouterValue> = HashMap::pinned(16_384, BPF_F_NO_PREALLOC);
#[map]
pub static NETWORKS: HashMap<u32, NetworkValue> = HashMap::pinned(16_384, BPF_F_NO_PREALLOC);
#[map]
pub static ENDPOINTS: HashMap<EndpointKey, EndpointValue> = HashMap::pinned(262_144, BPF_F_NO_PREALLOC);
#[map]
pub static BACKENDS: HashMap<BackendKey, BackendValue> = HashMap::pinned(262_144, BPF_F_NO_PREALLOC);
#[map]
pub static NODES: HashMap<u32, NodeValue> = HashMap::pinned(16_384, BPF_F_NO_PREALLOC);
/// This node's underlay address, or 0 if it is not set yet.
#[map]
pub static OWN_UNDERLAY: Array<u32> = Array::pinned(1, 0);
/// The TCP port on which containers may read the node's metrics, in network order, or 0 if there is none.
#[map]
pub static METRICS_PORT: Array<u32> = Array::pinned(1, 0);
/// Maps the outer source address of a VXLAN packet to the index of the sending node.
#[map]
pub static PEERS: HashMap<Address, u32> = HashMap::pinned(16_384, BPF_F_NO_PREALLOC);
/// The set of all nodes' known addresses. The value is unused. Unlike [`PEERS`], it grants no trust.
#[map]
pub static NODE_ADDRESSES: HashMap<Address, u32> = HashMap::pinned(65_536, BPF_F_NO_PREALLOC);
/// The liveness mark of each node that is dead, runs without its agent (*silent*), or has just recovered. The
/// probe thread writes this map.
#[map]
pub static MARKS: HashMap<u32, u32> = HashMap::pinned(16_384, BPF_F_NO_PREALLOC);
#[map]
pub static HOLDERS: HashMap<Address, HolderValue> = HashMap::pinned(1024, BPF_F_NO_PREALLOC);
/// This node's own addresses, and the swarm's floating IPs.
#[map]
pub static OWN_ADDRESSES: HashMap<Address, OwnAddressValue> = HashMap::pinned(4096, BPF_F_NO_PREALLOC);
#[map]
pub static UPLINKS: HashMap<u32, UplinkValue> = HashMap::pinned(4096, BPF_F_NO_PREALLOC);
#[map]
pub static LOCAL_ADDRESSES: HashMap<Address, LocalAddressValue> = HashMap::pinned(4096, BPF_F_NO_PREALLOC);
#[map]
pub static PUBLISHED: HashMap<PublishedKey, PublishedValue> =
    HashMap::pinned(MAX_PUBLISHED, BPF_F_NO_PREALLOC);
/// The client networks that may connect to restricted published ports, as numbered sets. Entries are
/// allocated on demand. The capacity is twice the number of entries that the managers allow
/// (`control/orchestrator/src/network/allow_list.rs`), because new sets are written before the old ones are
/// removed.
#[map]
pub static ALLOWED: LpmTrie<AllowedKey, u32> = LpmTrie::pinned(131_072, 0);
/// The banned client networks. The capacity is over twice the managers' limit
/// (`control/orchestrator/src/network/deny_list.rs`), because new bans are written before old ones are
/// removed.
#[map]
pub static DENIED: LpmTrie<AllowedKey, u32> = LpmTrie::pinned(524_288, 0);
/// The clients that `DENIED` does not apply to: nodes and trusted proxies.
#[map]
pub static DENY_EXEMPT: LpmTrie<AllowedKey, u32> = LpmTrie::pinned(131_072, 0);
#[map]
pub static WORKLOADS: HashMap<EndpointKey, Workload> = HashMap::pinned(131_072, BPF_F_NO_PREALLOC);
/// The rules of network policy. The capacity is four times the managers' limit on rules
/// (`control/orchestrator/src/network/policy.rs`): a rule has up to two entries, and new entries are written
/// before the old ones are removed.
#[map]
pub static RULES: HashMap<RuleKey, Ports> = HashMap::pinned(65_536, BPF_F_NO_PREALLOC);
#[map]
pub static EGRESS_NETWORKS: LpmTrie<EgressKey, Ports> = LpmTrie::pinned(65_536, 0);
/// The addresses that DNS names in egress rules have resolved to. The node's DNS server writes this map.
#[map]
pub static RESOLVED: HashMap<EgressKey, ResolvedValue> = HashMap::pinned(65_536, BPF_F_NO_PREALLOC);
/// The published ports with an allow list, and the `POLICY_` bits of the containers that must not use them.
#[map]
pub static RESTRICTED_PORTS: HashMap<PublishedKey, u32> = HashMap::pinned(65_536, BPF_F_NO_PREALLOC);
/// A counter that user space increments after each change of the policy. Flows are then evaluated again.
#[map]
pub static POLICY_GENERATION: Array<u32> = Array::pinned(1, 0);
#[map]
pub static VIOLATIONS: LruHashMap<ViolationKey, u64> = LruHashMap::pinned(2048, 0);
#[map]
pub static ROWS: Array<Row> = Array::pinned(MAX_ROWS, 0);
#[map]
pub static TASKS: Array<TaskValue> = Array::pinned(MAX_TASKS, 0);
/// Established flows. Only user space evicts them. Entries are allocated on demand, because most nodes have
/// few flows.
#[map]
pub static FLOWS: HashMap<FlowKey, FlowValue> = HashMap::pinned(131_072, BPF_F_NO_PREALLOC);
/// Routes to flows that are not on the node that their hash selects. User space removes expired routes.
#[map]
pub static ROUTES: HashMap<RouteKey, RouteValue> = HashMap::pinned(262_144, BPF_F_NO_PREALLOC);
/// Flows that are not established. See [`flow_state::HalfOpen`].
#[map]
pub static HALF_OPEN: LruHashMap<FlowKey, FlowValue> = LruHashMap::pinned(16_384, 0);
#[map]
pub static HALF_OPEN_UDP: LruHashMap<FlowKey, FlowValue> = LruHashMap::pinned(8_192, 0);
/// The half-open UDP flows that exceed their sender's quota in `HALF_OPEN_UDP`. See [`UdpQuota`].
#[map]
pub static HALF_OPEN_BUSY: LruHashMap<FlowKey, FlowValue> = LruHashMap::pinned(8_192, 0);
#[map]
pub static HALF_OPEN_VIP: LruHashMap<FlowKey, FlowValue> = LruHashMap::pinned(8_192, 0);
#[map]
pub static FRAGMENTS: LruHashMap<FragmentKey, FragmentValue> = LruHashMap::pinned(8_192, 0);
/// The hashes of TCP connections that the firewall forwards to other hosts. See `migration_passthrough.rs`.
#[map]
pub static PASSED_FLOWS: LruHashMap<u32, u32> = LruHashMap::with_max_entries(8_192, 0);
/// The previous layout's tables during an upgrade (see `flows::find`). At other times, these maps are empty
/// and unused.
#[map]
pub static FLOWS_BEFORE: HashMap<FlowKey, FlowValue> = HashMap::with_max_entries(1, 0);
#[map]
pub static HALF_OPEN_BEFORE: HashMap<FlowKey, FlowValue> = HashMap::with_max_entries(1, 0);
#[map]
pub static UDP_BEFORE: HashMap<FlowKey, FlowValue> = HashMap::with_max_entries(1, 0);
#[map]
pub static VIP_BEFORE: HashMap<FlowKey, FlowValue> = HashMap::with_max_entries(1, 0);
#[map]
pub static FRAGMENTS_BEFORE: HashMap<FragmentKey, FragmentValue> = HashMap::with_max_entries(1, 0);
/// The switch that activates these programs. During an upgrade it is 0, and the previous layout's programs
/// handle the packets. It is 1 once these programs take over.
#[map]
pub static GATE: Array<u32> = Array::pinned(1, 0);
/// The time of each VXLAN stream's last large packet, in ms. See `fast_path`.
#[map]
pub static BULK: Array<u32> = Array::with_max_entries(BULK_SLOTS, 0);
/// The queue of received test datagrams that were sent with another node's source address. See
/// [`FOREIGN_MAGIC`].
#[map]
pub static FOREIGN: Queue<[u8; FOREIGN_LENGTH]> = Queue::pinned(2048, 0);
/// The time of the last failed insert into `FLOWS`, in seconds. It signals user space to evict flows.
#[map]
pub static PRESSURE: Array<u32> = Array::pinned(1, 0);
/// The value is 1 until the first flow needs a substitute (SNAT) client port. While it is 1, lookups try only
/// the client's real port.
#[map]
pub static OWN_PORTS: Array<u32> = Array::pinned(1, 0);
#[map]
pub static HANDSHAKES: Array<Handshakes> = Array::with_max_entries(1, 0);
/// The recent SYNs during a flood.
#[map]
pub static RECENT_SYNS: Array<RecentSyns> = Array::with_max_entries(SYN_BUCKETS, 0);
/// Outside clients that recently completed a handshake.
#[map]
pub static KNOWN: Array<VerifiedClient> = Array::with_max_entries(SYN_BUCKETS, 0);
/// The number of UDP flows that were opened in the current second, for each hash bucket of sender addresses.
#[map]
pub static OPENED: Array<UdpQuota> = Array::with_max_entries(SENDER_BUCKETS, 0);
#[map]
pub static DROPS: PerCpuArray<u64> = PerCpuArray::pinned(DROP_SLOTS, 0);
#[map]
pub static COUNTERS: PerCpuArray<u64> = PerCpuArray::pinned(COUNTER_SLOTS, 0);
/// Scratch space for data that does not fit on the 512-byte stack. The programs never preempt each other on
/// one CPU.
#[map]
pub static WORK: PerCpuArray<Scratch<u32>> = PerCpuArray::with_max_entries(1, 0);
#[map]
pub static WORK_V6: PerCpuArray<Scratch<Address>> = PerCpuArray::with_max_entries(1, 0);

/// The tail call targets. IPv6 has separate programs, so that it gets a full stack for its longer addresses
/// and does not slow IPv4.
#[map]
pub static PROGRAMS: ProgramArray = ProgramArray::pinned(4, 0);

/// The sampling programs of `flow_monitor.rs`. The kernel clears this map when the agent exits.
#[map]
pub static WATCH: ProgramArray = ProgramArray::with_max_entries(2, 0);
/// The number of the current sampling window. See `src/flow_sampler.rs`.
#[map]
pub static SAMPLE_WINDOW: Array<u32> = Array::with_max_entries(1, 0);
/// The packet samples for `skep flows`. The loader sets the size.
#[map]
pub static SAMPLES: RingBuf = RingBuf::with_byte_size(1 << 16, 0);

#[unsafe(no_mangle)]
static NODE: Global<u32> = Global::new(0);
#[unsafe(no_mangle)]
static VXLAN_IFINDEX: Global<u32> = Global::new(0);
#[unsafe(no_mangle)]
static TUNNEL_IFINDEX: Global<u32> = Global::new(0);
#[unsafe(no_mangle)]
static HOST_IFINDEX: Global<u32> = Global::new(0);
#[unsafe(no_mangle)]
static MESH_VNI: Global<u32> = Global::new(0);
#[unsafe(no_mangle)]
static MESH_VNI_FORWARDED: Global<u32> = Global::new(0);
#[unsafe(no_mangle)]
static RESOLVER_BE: Global<u32> = Global::new(0);
#[unsafe(no_mangle)]
static MESH_ADDRESS_BE: Global<u32> = Global::new(0);
#[unsafe(no_mangle)]
static CONTROL_PORT_BE: Global<u16> = Global::new(0);
#[unsafe(no_mangle)]
static PROBE_PORT_BE: Global<u16> = Global::new(0);
#[unsafe(no_mangle)]
static DATA_PORT_BE: Global<u16> = Global::new(0);
/// 1 while flows are migrated from another layout.
#[unsafe(no_mangle)]
static MOVING: Global<u32> = Global::new(0);
/// 1 during an upgrade, when the previous layout's programs are attached after these programs. The old
/// programs handle the packets until `GATE` is set to 1.
#[unsafe(no_mangle)]
static GATED: Global<u32> = Global::new(0);
/// Size of `HALF_OPEN`.
#[unsafe(no_mangle)]
static HALF_OPEN_FLOWS: Global<u32> = Global::new(0);
#[unsafe(no_mangle)]
static HOST_MAC: Global<[u8; 6]> = Global::new([0; 6]);

macro_rules! constant {
    ($function:ident, $name:ident, $type:ty) => {
        #[inline(always)]
        pub fn $function() -> $type {
            $name.load()
        }
    };
}

constant!(node, NODE, u32);
constant!(vxlan_ifindex, VXLAN_IFINDEX, u32);
constant!(tunnel_ifindex, TUNNEL_IFINDEX, u32);
constant!(host_ifindex, HOST_IFINDEX, u32);
constant!(mesh_vni, MESH_VNI, u32);
constant!(mesh_vni_forwarded, MESH_VNI_FORWARDED, u32);
constant!(resolver_be, RESOLVER_BE, u32);
constant!(mesh_address_be, MESH_ADDRESS_BE, u32);
constant!(control_port_be, CONTROL_PORT_BE, u16);
constant!(probe_port_be, PROBE_PORT_BE, u16);
constant!(data_port_be, DATA_PORT_BE, u16);
constant!(moving, MOVING, u32);
constant!(gated, GATED, u32);
constant!(half_open_flows, HALF_OPEN_FLOWS, u32);
constant!(host_mac, HOST_MAC, [u8; 6]);

/// Whether this is one of the link-local addresses that stand for published ports in a node's own traffic:
/// the mesh address or a placeholder.
#[inline(always)]
pub fn is_host_placeholder(address_be: u32) -> bool {
    address_be == mesh_address_be() || is_placeholder(address_be)
}

/// Whether the node is marked as dead, or as running without its agent.
#[inline(always)]
pub fn is_marked(node: u32) -> bool {
    matches!(mark(node), MARK_GONE | MARK_SILENT)
}

/// The node's value in `MARKS`, or 0.
#[inline(always)]
pub fn mark(node: u32) -> u32 {
    // SAFETY: a plain number.
    unsafe { MARKS.get(node) }.copied().unwrap_or(0)
}

/// Whether the node is dead. If only its agent is down, a node keeps its flows.
#[inline(always)]
pub fn is_gone(node: u32) -> bool {
    mark(node) == MARK_GONE
}
