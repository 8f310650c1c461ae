//! Declares the eBPF maps (networks, endpoints, nodes, published ports, flows) and their capacities. Also declares the constants that
//! the loader sets. See `ebpf/common/src/tables.rs` for the layout of the entries.

use aya_ebpf::Global;
use aya_ebpf::bindings::BPF_F_NO_PREALLOC;
use aya_ebpf::macros::map;
use aya_ebpf::maps::{Array, HashMap, LpmTrie, LruHashMap, PerCpuArray, ProgramArray, Queue, RingBuf};
use skep_ebpf_common::*;
use skep_ebpf_programs::flood::{Handshakes, Heard, Known, Opened};

use crate::work::Work;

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
/// This node's own outer address; 0: not in the tables yet.
#[map]
pub static OWN_UNDERLAY: Array<u32> = Array::pinned(1, 0);
/// The TCP port on which containers may read the node's metrics, in network order; 0: none.
#[map]
pub static METRICS_PORT: Array<u32> = Array::pinned(1, 0);
/// Outer source address to node index.
#[map]
pub static PEERS: HashMap<Address, u32> = HashMap::pinned(16_384, BPF_F_NO_PREALLOC);
/// Nodes that are gone. Written from the probes' thread.
#[map]
pub static MARKS: HashMap<u32, u32> = HashMap::pinned(16_384, BPF_F_NO_PREALLOC);
#[map]
pub static HOLDERS: HashMap<Address, HolderValue> = HashMap::pinned(1024, BPF_F_NO_PREALLOC);
/// Addresses of this node and of the swarm.
#[map]
pub static OWN_ADDRESSES: HashMap<Address, OwnAddressValue> = HashMap::pinned(4096, BPF_F_NO_PREALLOC);
#[map]
pub static UPLINKS: HashMap<u32, UplinkValue> = HashMap::pinned(4096, BPF_F_NO_PREALLOC);
#[map]
pub static LOCAL_ADDRESSES: HashMap<Address, LocalAddressValue> = HashMap::pinned(4096, BPF_F_NO_PREALLOC);
#[map]
pub static PUBLISHED: HashMap<PublishedKey, PublishedValue> =
    HashMap::pinned(MAX_PUBLISHED, BPF_F_NO_PREALLOC);
/// Memory comes with each entry. Room for all that the managers accept (`swarm/src/core/allow.rs`), twice: new sets are written
/// beside the old ones.
#[map]
pub static ALLOWED: LpmTrie<AllowedKey, u32> = LpmTrie::pinned(131_072, 0);
#[map]
pub static ROWS: Array<Row> = Array::pinned(MAX_ROWS, 0);
#[map]
pub static TASKS: Array<TaskValue> = Array::pinned(MAX_TASKS, 0);
/// Established flows. Only user space evicts them. Most nodes have few of them: memory comes with each.
#[map]
pub static FLOWS: HashMap<FlowKey, FlowValue> = HashMap::pinned(131_072, BPF_F_NO_PREALLOC);
/// Routes to displaced flows. User space removes the expired ones.
#[map]
pub static ROUTES: HashMap<RouteKey, RouteValue> = HashMap::pinned(262_144, BPF_F_NO_PREALLOC);
/// The other flows: see [`state::HalfOpen`].
#[map]
pub static HALF_OPEN: LruHashMap<FlowKey, FlowValue> = LruHashMap::pinned(16_384, 0);
#[map]
pub static HALF_OPEN_UDP: LruHashMap<FlowKey, FlowValue> = LruHashMap::pinned(8_192, 0);
/// The half-open UDP flows that senders open beyond their share of `HALF_OPEN_UDP`: see [`Opened`].
#[map]
pub static HALF_OPEN_BUSY: LruHashMap<FlowKey, FlowValue> = LruHashMap::pinned(8_192, 0);
#[map]
pub static HALF_OPEN_VIP: LruHashMap<FlowKey, FlowValue> = LruHashMap::pinned(8_192, 0);
#[map]
pub static FRAGMENTS: LruHashMap<FragmentKey, FragmentValue> = LruHashMap::pinned(8_192, 0);
/// The hashes of TCP connections that the firewall passes on to other hosts: see `passed`.
#[map]
pub static PASSED_FLOWS: LruHashMap<u32, u32> = LruHashMap::with_max_entries(8_192, 0);
/// Tables of another layout while its flows move to these: see `flows::find`. Else they are empty, and nobody looks.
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
/// 1: the programs of this layout work; while flows move and it is 0, those before them do.
#[map]
pub static GATE: Array<u32> = Array::pinned(1, 0);
/// When a stream of the tunnel sent something big last, in ms: see `shortcut`.
#[map]
pub static BULK: Array<u32> = Array::with_max_entries(BULK_SLOTS, 0);
/// Datagrams with another node's source address: see [`FOREIGN_MAGIC`].
#[map]
pub static FOREIGN: Queue<[u8; FOREIGN_LENGTH]> = Queue::pinned(2048, 0);
/// Second in which the table of established flows had no room last. User space then makes room.
#[map]
pub static PRESSURE: Array<u32> = Array::pinned(1, 0);
/// 1: no flow was ever given a port in place of its client's, so there is nothing to look for under such ports.
#[map]
pub static OWN_PORTS: Array<u32> = Array::pinned(1, 0);
#[map]
pub static HANDSHAKES: Array<Handshakes> = Array::with_max_entries(1, 0);
/// SYNs of a flood.
#[map]
pub static HEARD: Array<Heard> = Array::with_max_entries(HEARD_GROUPS, 0);
/// Clients from outside that lately finished a handshake.
#[map]
pub static KNOWN: Array<Known> = Array::with_max_entries(HEARD_GROUPS, 0);
/// How many UDP flows each group of senders has opened in this second.
#[map]
pub static OPENED: Array<Opened> = Array::with_max_entries(SENDER_GROUPS, 0);
#[map]
pub static DROPS: PerCpuArray<u64> = PerCpuArray::pinned(DROP_SLOTS, 0);
#[map]
pub static COUNTERS: PerCpuArray<u64> = PerCpuArray::pinned(COUNTER_SLOTS, 0);
/// Room for what does not fit on 512 bytes of stack. A program is never preempted by another one on its CPU.
#[map]
pub static WORK: PerCpuArray<Work<u32>> = PerCpuArray::with_max_entries(1, 0);
#[map]
pub static WORK_V6: PerCpuArray<Work<Address>> = PerCpuArray::with_max_entries(1, 0);

/// Those that others go on in. IPv6 has programs of its own, with a whole stack for the longer addresses, and costs IPv4 nothing.
#[map]
pub static PROGRAMS: ProgramArray = ProgramArray::pinned(4, 0);

/// See `watch`. The kernel clears it when the agent ends.
#[map]
pub static WATCH: ProgramArray = ProgramArray::with_max_entries(2, 0);
/// The piece of time by which packets are chosen: see `src/pace.rs`.
#[map]
pub static PIECE: Array<u32> = Array::with_max_entries(1, 0);
/// The loader says how large it is.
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
/// Flows move here from another layout.
#[unsafe(no_mangle)]
static MOVING: Global<u32> = Global::new(0);
/// Programs of another layout are behind these: they work until `GATE` opens.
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
/// Does the node's own traffic, or its replies, carry this address in place of one of the node's or the swarm's?
#[inline(always)]
pub fn is_of_host(address_be: u32) -> bool {
    address_be == mesh_address_be() || is_stand_in(address_be)
}

constant!(host_mac, HOST_MAC, [u8; 6]);

/// Do the probes miss this node?
#[inline(always)]
pub fn is_marked(node: u32) -> bool {
    matches!(mark(node), MARK_GONE | MARK_SILENT)
}

/// Its value of `MARKS`; 0: none.
#[inline(always)]
pub fn mark(node: u32) -> u32 {
    // SAFETY: a plain number.
    unsafe { MARKS.get(node) }.copied().unwrap_or(0)
}

/// Is it gone, with all that it had? If its agent alone is away, it goes on with its flows.
#[inline(always)]
pub fn is_gone(node: u32) -> bool {
    mark(node) == MARK_GONE
}
