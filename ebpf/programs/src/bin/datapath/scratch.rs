//! Scratch data about the current packet. The data is kept in a map, because it does not fit on an eBPF
//! program's stack.
//!
//! A function takes only the parts that it needs. The whole [`Scratch`] goes to the main steps of a program,
//! and to each function that calls a global function (`global_functions.rs`). A global function may write any
//! part, so no reference to a part may be alive during its call.

use aya_ebpf::helpers::bpf_ktime_get_coarse_ns;
use aya_ebpf::maps::lpm_trie::Key;
use skep_ebpf_common::rendezvous_hash::Ranking;
use skep_ebpf_common::{
    Announcement, DirectPathValue, EgressKey, FlowFlags, FlowKey, FlowValue, FragmentKey, NetworkFlags,
    OuterFlags, PolicyFlags, PublishedValue, QueryKey, Row, RuleKey, Sample, ViolationKey, Workload,
};
use skep_ebpf_programs::flood_detection::LocalHandshakes;
use skep_ebpf_programs::flow_history::RecentKinds;
use skep_ebpf_programs::flow_sampler::Sampler;
use skep_ebpf_programs::headers::{Headers, Tuple};
use skep_ebpf_programs::mesh::State;
use skep_ebpf_programs::mesh::flow_search::Budget;
use skep_ebpf_programs::packet::L3;

use crate::next_hop::NextHops;

/// The value of [`Selection::checked_port`] if no client port is available.
pub const NO_PORT: u32 = u32::MAX;

/// The max number of bytes that an ICMP error quotes: an IPv6 header, a fragment header and 8 bytes of the
/// transport header.
pub const QUOTED_FRAGMENT: usize = 56;

/// All scratch data. `packet` comes first, so that passing it to a function costs no instruction. The parts
/// with addresses are aligned to 8 bytes, so that an address is copied in two words instead of four.
#[repr(C)]
pub struct Scratch<A> {
    pub packet: PacketScratch<A>,
    pub network: NetworkScratch<A>,
    pub sender: SenderScratch<A>,
    pub reply: ReplyScratch<A>,
    pub port: PortScratch,
    pub mesh: MeshScratch,
    pub selection: Selection,
    pub policy: PolicyScratch<A>,
    pub multicast: MulticastScratch,
    /// The packet sampler's state (`flow_monitor.rs`). It is kept here because a separate map would cost a
    /// helper call on older kernels.
    pub sampler: Sampler,
    pub history: HistoryScratch,
    /// It persists between packets. Only `flood_protection.rs` uses it, through its own lookup.
    pub handshakes: LocalHandshakes,
}

/// The packet's headers, and its entries in the tables of `flows.rs`.
#[repr(C, align(8))]
pub struct PacketScratch<A> {
    pub headers: Headers<A>,
    /// The packet's addresses and ports after translation.
    pub to: Tuple<A>,
    pub key: FlowKey,
    pub value: FlowValue,
    pub fragment: FragmentKey,
    /// The current time in seconds. It is valid only after [`Self::read_clock`].
    pub now_s: u32,
    /// The VIP in the key of the flow that the packet opens if network policy allows it, or zero. `vip.rs`
    /// creates that flow.
    pub new_flow_vip_be: A,
}

impl<A> PacketScratch<A> {
    /// Sets `now_s`. Only code that handles flows calls this, so other packets avoid the cost.
    #[inline(always)]
    pub fn read_clock(&mut self) {
        // SAFETY: helper without arguments; a coarse clock is enough for seconds.
        self.now_s = (unsafe { bpf_ktime_get_coarse_ns() } / 1_000_000_000) as u32;
    }
}

/// The packet's network.
#[repr(C, align(8))]
pub struct NetworkScratch<A> {
    pub vni: u32,
    /// Nonzero if the network is encrypted or, for a packet from another node, if it came through the
    /// encrypted tunnel.
    pub encrypted: u32,
    /// The network's MTU, or the path MTU to the packet's next node if that is lower.
    pub mtu: u32,
    /// For a container's packet: the network's flags, its gateway, and whether the destination is in its
    /// subnet.
    pub flags: NetworkFlags,
    pub gateway_be: A,
    pub inside: u32,
}

/// The container that sent the packet. For a packet from another node, only `vip_be` is set.
#[repr(C, align(8))]
pub struct SenderScratch<A> {
    /// The VIP of the sender's service.
    pub vip_be: A,
    /// The container's address in the ingress network, if it has one.
    pub ingress_be: A,
    pub ingress_network: u32,
    pub container: u32,
    /// The flags of the packet's source address.
    pub policy: PolicyFlags,
}

/// How a response gets back to the packet's sender.
#[derive(Clone, Copy, PartialEq, Eq)]
#[repr(u32)]
pub enum ReturnPath {
    /// The value in a new map, and after the packet was sampled.
    Unknown = 0,
    /// Into the peer of the receiving veth.
    Peer,
    /// Out of the receiving interface.
    Plain,
    /// Through the routing mesh.
    Mesh,
}

/// What `reject.rs` needs to respond to the packet.
#[repr(C, align(8))]
pub struct ReplyScratch<A> {
    /// The part of a refused packet that the ICMP error quotes.
    pub quoted: [u8; QUOTED_FRAGMENT],
    /// The source address of a "packet too big" error.
    pub icmp_source_be: A,
    pub return_path: ReturnPath,
}

/// The packet's published port, and its ranked tasks (`backend_row.rs`).
#[repr(C)]
pub struct PortScratch {
    /// Nonzero if the client dialed a dedicated floating IP.
    pub dedicated: u32,
    /// Lower half of the flow's hash.
    pub hash: u32,
    pub published: PublishedValue,
    pub row: Row,
    /// Results of the loops in `backend_row.rs`.
    pub ranking: Ranking,
    pub eviction: u32,
}

/// The packet's way through the routing mesh.
#[repr(C)]
pub struct MeshScratch {
    /// The flow announcement that is being stored. During a route lookup, it holds the key of the packet's
    /// flow instead.
    pub route: Announcement,
    pub state: State,
    /// The entry node and the `ORIGIN_` value.
    pub entry: u32,
    pub origin: u32,
    /// The [`FlowFlags`] to store if the packet opens a new flow.
    flow_flags: u32,
    /// The flags of an IPv4 packet from another node.
    pub outer_flags: OuterFlags,
    /// The rate limit of flow searches. It persists between packets.
    pub budget: Budget,
}

impl MeshScratch {
    #[inline(always)]
    pub fn flow_flags(&self) -> FlowFlags {
        FlowFlags::from_bits_retain(self.flow_flags as u8)
    }

    /// Records whether the client dialed a floating IP.
    #[inline(always)]
    pub fn set_floating_ip(&mut self, is_floating_ip: bool) {
        let flag = u32::from(FlowFlags::FLOATING_IP.bits());
        self.flow_flags = if is_floating_ip { flag } else { 0 };
    }
}

/// The local task that `flow_lookup.rs` has selected for the packet.
#[repr(C)]
pub struct Selection {
    /// The client port that the flow has at the task that was last checked, in network order. If that task
    /// does not have the flow, this is a client port that a new flow can use there, or [`NO_PORT`].
    /// `port_collisions.rs` keeps its free port here, too.
    pub checked_port: u32,
    /// The index of the selected task, and the value of `checked_port` for that task.
    pub task: u32,
    pub task_port: u32,
    /// The result of the loop over all local tasks.
    pub found: u32,
}

/// The ends of a packet, for network policy. Virtual IPs are already replaced by the task's address.
#[repr(C)]
pub struct Path<A> {
    pub source_be: A,
    pub destination_be: A,
    /// The endpoints that send and receive the packet, or zero for an end outside the network. They differ
    /// from the source and the destination if a container acts as a router.
    pub sender_be: A,
    pub receiver_be: A,
}

/// The scratch data of `policy.rs` and `policy_rules.rs`.
#[repr(C)]
pub struct PolicyScratch<A> {
    pub client: Workload,
    pub server: Workload,
    pub rule: RuleKey,
    pub violation: ViolationKey,
    /// The identity of the DNS pattern that allows the connection, or 0.
    pub pattern: u64,
    /// The key of `RESOLVED` and `EGRESS_NETWORKS`: the client's service and the destination address.
    pub destination: EgressKey,
    pub prefix: Key<EgressKey>,
    pub path: Path<A>,
    pub generation: u32,
    /// The packet's direction relative to [`PacketScratch::key`]: 0 or the bit of [`FlowFlags::REVERSED`].
    pub direction: u32,
    /// 1 if the packet must get `REPLY_ONLY_MARK`.
    pub is_reply_only: u32,
    /// The drop reason that a rule in audit mode would have caused, or 0. `flow_monitor.rs` reports it.
    pub audited: u8,
    /// The value of `Sample::role`.
    pub role: u8,
}

/// The scratch data of `multicast.rs` and `multicast_replies.rs`.
#[repr(C)]
pub struct MulticastScratch {
    /// The key of `MULTICAST_QUERIES`. Its padding is never written, and so stays zero.
    pub query: QueryKey,
    /// The interface of the last receiver that was found, or 0. That receiver has no copy yet.
    pub pending: u32,
}

/// The interface that the history shows for packets of outside clients.
pub const FROM_OUTSIDE: u32 = 0;

/// The scratch data of `history.rs`.
#[repr(C, align(8))]
pub struct HistoryScratch {
    /// The key of `HISTORY`. The fields that a kind lacks are never written, and so stay zero.
    pub kind: Sample,
    /// 1 if the current packet is to be recorded. It is 0 between packets.
    pub is_selected: u32,
    pub recent: RecentKinds,
}

impl HistoryScratch {
    /// Selects the current packet. `ifindex` is its container's interface, or [`FROM_OUTSIDE`].
    #[inline(always)]
    pub fn select(&mut self, ifindex: u32, network: u32) {
        self.kind.ifindex = ifindex;
        self.kind.network = network;
        self.is_selected = 1;
    }
}

/// The bytes that encapsulation adds: the outer IP, UDP and VXLAN headers, and the inner Ethernet header.
pub const ENCAP_LEN: usize = 20 + 8 + 8 + 14;

/// Scratch space for the route lookup and the outer headers. Header bytes that are always zero are never
/// written.
#[repr(C)]
pub struct EncapBuffer {
    pub head: [u8; L3 + ENCAP_LEN],
    pub next_hops: NextHops,
    /// The number of packets that this CPU has encapsulated. It persists between packets.
    pub sent: u16,
    /// A new entry for `DIRECT_PATHS`. Only its field `used` is written.
    pub new_path: DirectPathValue,
}
