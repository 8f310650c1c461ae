//! Scratch data about the current packet. The data is kept in a map, because it does not fit on an eBPF
//! program's stack.

use aya_ebpf::bindings::bpf_fib_lookup as FibLookup;
use aya_ebpf::helpers::bpf_ktime_get_coarse_ns;
use aya_ebpf::maps::lpm_trie::Key;
use skep_ebpf_common::rendezvous_hash::Ranking;
use skep_ebpf_common::{
    Announcement, EgressKey, FlowKey, FlowValue, FragmentKey, PublishedValue, Row, RuleKey, Workload,
};
use skep_ebpf_programs::flow_sampler::Sampler;
use skep_ebpf_programs::headers::{Headers, Tuple};
use skep_ebpf_programs::mesh::State;
use skep_ebpf_programs::mesh::flow_search::Budget;
use skep_ebpf_programs::packet::L3;

/// The values of `Scratch::return_path`, which says how a response gets back to the packet's sender.
pub const RETURN_PEER: u32 = 1;
pub const RETURN_PLAIN: u32 = 2;
pub const RETURN_MESH: u32 = 3;

/// The value of `Scratch::port` if no client port is available.
pub const NO_PORT: u32 = u32::MAX;

/// The max number of bytes that an ICMP error quotes: an IPv6 header, a fragment header and 8 bytes of the
/// transport header.
pub const QUOTED_FRAGMENT: usize = 56;

#[repr(C)]
pub struct Scratch<A> {
    pub headers: Headers<A>,
    /// The packet's addresses and ports after translation.
    pub to: Tuple<A>,
    pub key: FlowKey,
    pub value: FlowValue,
    pub fragment: FragmentKey,
    pub published: PublishedValue,
    pub row: Row,
    /// Results of the loops in `backend_row.rs` and `flow_lookup.rs`.
    pub ranking: Ranking,
    pub eviction: u32,
    pub found: u32,
    /// The flow announcement that is being stored. During a route lookup, it holds the key of the packet's
    /// flow instead.
    pub route: Announcement,
    pub network: u32,
    /// Nonzero if the network is encrypted or, for a packet from another node, if it came through the
    /// encrypted tunnel.
    pub encrypted: u32,
    pub mtu: u32,
    /// For a container's packet: the network's `NETWORK_` bits, its gateway, and whether the destination is
    /// in its subnet.
    pub network_flags: u32,
    pub gateway_be: A,
    pub inside: u32,
    pub container: u32,
    /// The current time in seconds. It is valid only after [`read_clock`].
    pub now_s: u32,
    /// How a response gets back to the sender: one of the `RETURN_` values.
    pub return_path: u32,
    /// The source address of a "packet too big" error.
    pub icmp_source_be: A,
    /// The VIP of the sender's service.
    pub source_vip_be: A,
    /// The sending container's address in the ingress network, if it has one.
    pub ingress_be: A,
    pub ingress_network: u32,
    /// For a mesh packet: the entry node and the `ORIGIN_` value.
    pub entry: u32,
    pub origin: u32,
    /// The `FLOW_` flags to store if the packet opens a new flow.
    pub flags: u32,
    /// Nonzero if the client dialed a dedicated floating IP.
    pub dedicated: u32,
    /// Lower half of the flow's hash.
    pub hash: u32,
    pub mesh: State,
    /// The rate limit of flow searches. It persists between packets.
    pub budget: Budget,
    /// The client port that the flow has at the task that was last checked, in network order. If that task
    /// does not have the flow, this is a client port that a new flow can use there, or [`NO_PORT`].
    pub port: u32,
    /// The index of the selected task, and the value of `port` for that task.
    pub task: u32,
    pub task_port: u32,
    /// The part of a refused packet that the ICMP error quotes.
    pub quoted: [u8; QUOTED_FRAGMENT],
    /// The packet sampler's state (`flow_monitor.rs`). It is kept here because a separate map would cost a
    /// helper call on older kernels.
    pub sampler: Sampler,
    pub policy: PolicyScratch<A>,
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
    /// The identity of the DNS pattern that allows the connection, or 0.
    pub pattern: u64,
    /// The key of `RESOLVED` and `EGRESS_NETWORKS`: the client's service and the destination address.
    pub destination: EgressKey,
    pub prefix: Key<EgressKey>,
    pub path: Path<A>,
    /// The `POLICY_` bits of the sending container's address.
    pub flags: u32,
    pub generation: u32,
    /// The packet's direction relative to `Scratch::key`: 0 or `FLOW_REVERSED`.
    pub direction: u32,
    /// 1 if the packet must get `REPLY_ONLY_MARK`.
    pub is_reply_only: u32,
    /// The drop reason that a rule in audit mode would have caused, or 0. `flow_monitor.rs` reports it.
    pub audited: u32,
}

/// The bytes that encapsulation adds: the outer IP, UDP and VXLAN headers, and the inner Ethernet header.
pub const ENCAP_LEN: usize = 20 + 8 + 8 + 14;

/// Scratch space for the route lookup and the outer headers. Header bytes that are always zero are never
/// written.
#[repr(C)]
pub struct EncapBuffer {
    pub fib: FibLookup,
    pub head: [u8; L3 + ENCAP_LEN],
}

/// Sets `now_s`. Only code that handles flows calls this, so other packets avoid the cost.
#[inline(always)]
pub fn read_clock<A>(scratch: &mut Scratch<A>) {
    // SAFETY: helper without arguments; a coarse clock is enough for seconds.
    scratch.now_s = (unsafe { bpf_ktime_get_coarse_ns() } / 1_000_000_000) as u32;
}
