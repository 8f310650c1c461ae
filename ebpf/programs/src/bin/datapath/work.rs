//! Scratch data about the current packet. The data is kept in a map, because it does not fit on an eBPF program's stack.

use aya_ebpf::helpers::bpf_ktime_get_coarse_ns;
use skep_ebpf_common::ranking::Ranking;
use skep_ebpf_common::{Announcement, FlowKey, FlowValue, FragmentKey, PublishedValue, Row};
use skep_ebpf_programs::headers::{Headers, Tuple};
use skep_ebpf_programs::mesh::State;
use skep_ebpf_programs::mesh::search::Budget;
use skep_ebpf_programs::pace::Pace;

/// How an answer gets back to where the packet came from.
pub const BACK_PEER: u32 = 1;
pub const BACK_PLAIN: u32 = 2;
pub const BACK_MESH: u32 = 3;

/// No client port at all.
pub const NO_PORT: u32 = u32::MAX;

/// The most that an ICMP error quotes, in bytes: an IPv6 header, a fragment header and 8 bytes of transport.
pub const QUOTED_FRAGMENT: usize = 56;

#[repr(C)]
pub struct Work<A> {
    pub headers: Headers<A>,
    /// What the packet shall become.
    pub to: Tuple<A>,
    pub key: FlowKey,
    pub value: FlowValue,
    pub fragment: FragmentKey,
    pub published: PublishedValue,
    pub row: Row,
    /// Results of the loops in `row.rs` and `seek.rs`.
    pub ranking: Ranking,
    pub eviction: u32,
    pub found: u32,
    /// The announcement that is being stored, or the key of the packet's route.
    pub route: Announcement,
    pub network: u32,
    /// Not 0: packets of the network go through the tunnel, or (of a packet from another node) this one came through it.
    pub encrypted: u32,
    pub mtu: u32,
    /// Of a packet from a container: `NETWORK_` bits and gateway of its network, and whether it stays in there.
    pub network_flags: u32,
    pub gateway_be: A,
    pub inside: u32,
    pub container: u32,
    /// See [`read_clock`].
    pub now_s: u32,
    /// One of the `BACK_` values.
    pub back: u32,
    /// Who tells the sender of a packet that is too big.
    pub teller_be: A,
    /// The sending endpoint's service.
    pub source_vip_be: A,
    /// The sending container's address in the network of mesh flows, if it has one.
    pub ingress_be: A,
    pub ingress_network: u32,
    /// Mesh: node the client came in through, and how it came.
    pub entry: u32,
    pub origin: u32,
    /// `FLOW_` bits of a flow that the packet would open.
    pub flags: u32,
    /// Not 0: only ports that name the dialed address answer on it.
    pub dedicated: u32,
    /// Lower half of the flow's hash.
    pub hash: u32,
    pub mesh: State,
    /// Persists between packets.
    pub budget: Budget,
    /// The client port (network order) under which one task has the flow or could begin it; [`NO_PORT`]: none.
    pub port: u32,
    /// The index of the selected task, and the value of `port` for that task.
    pub task: u32,
    pub task_port: u32,
    /// The beginning of a packet that is refused.
    pub quoted: [u8; QUOTED_FRAGMENT],
    /// Of `watch`. Here, so that it needs no map of its own: to find a place in another one is a call on older kernels.
    pub pace: Pace,
}

/// Sets `now_s`: whoever comes to a flow needs it, and no other packet pays for it.
#[inline(always)]
pub fn read_clock<A>(work: &mut Work<A>) {
    // SAFETY: helper without arguments; a coarse clock is enough for seconds.
    work.now_s = (unsafe { bpf_ktime_get_coarse_ns() } / 1_000_000_000) as u32;
}
