//! The differences between IPv4 and IPv6 in table, route and neighbour lookups. See `src/family/` for
//! headers and ICMP errors.

use aya_ebpf::bindings::bpf_fib_lookup as FibLookup;
use skep_ebpf_common::{
    Address, DropReason, InterfaceValue, KEY_V6, NetworkValue, PUBLISHED_V6, SAMPLER_V4, SAMPLER_V6,
    endpoint_mac, is_mesh_address_v6, mac_with_tail,
};
use skep_ebpf_programs::family::Ip;
use skep_ebpf_programs::headers::Headers;
use skep_ebpf_programs::multicast::unsupported_reason;
use skep_ebpf_programs::neighbour::is_discovery;
use skep_ebpf_programs::verdict::Verdict;

use crate::maps::{INTERFACES, ReadMap, SCRATCH, SCRATCH_V6, is_host_placeholder};
use crate::scratch::Scratch;

pub trait Family: Ip + 'static {
    /// The bit that marks this address family in map keys: `KEY_V6` for IPv6, or 0 for IPv4.
    const KEY_BIT: u32;
    const IS_IPV6: bool = Self::KEY_BIT != 0;
    /// The bit that marks this address family in the keys of published ports: `PUBLISHED_V6` for IPv6, or 0
    /// for IPv4.
    const PUBLISHED: u16;
    /// The slot in `SAMPLERS` that holds this address family's sampling program.
    const SAMPLER: u32;
    /// The kernel's `AF_` constant (socket.h).
    const NUMBER: u8;
    /// The MTU that every link must support, in bytes.
    const MIN_MTU: u32;

    /// This CPU's scratch buffer. It still has the data of the previous packet.
    fn scratch_pointer() -> Option<*mut Scratch<Self>>;

    /// Borrows the whole scratch buffer. One program run at a time uses it, because bottom halves are off.
    ///
    /// # Safety
    /// This run must use no other reference into the buffer while the result lives.
    #[inline(always)]
    unsafe fn scratch<'a>() -> Option<&'a mut Scratch<Self>> {
        // SAFETY: the map's value outlives the run, and the caller guarantees exclusive access.
        Self::scratch_pointer().map(|scratch| unsafe { &mut *scratch })
    }

    /// The MAC address of the container with this address. `tail` is the endpoint's `mac_tail`.
    fn mac(self, tail: u32) -> [u8; 6];
    /// The expected last four bytes of the source MAC, for a packet with this source address.
    fn likely_tail(self, interface: &InterfaceValue) -> u32;
    /// Whether the address is in the network's subnet.
    fn is_inside(self, network: &NetworkValue) -> bool;
    /// Whether this is one of the addresses that stand for published ports in a node's own traffic: a mesh
    /// address or a placeholder.
    fn is_host_placeholder(self) -> bool;
    fn set_route(params: &mut FibLookup, source: Self, destination: Self);
    /// The drop reason for an interface that has no entry for this family.
    fn unknown(ifindex: u32) -> DropReason;
    /// Returns [`Verdict::NEIGHBOUR`] for neighbour discovery, a drop for unsupported packets, and
    /// [`Verdict::UNDECIDED`] otherwise.
    fn classify(headers: &Headers<Self>) -> Verdict;
}

impl Family for u32 {
    const KEY_BIT: u32 = 0;
    const PUBLISHED: u16 = 0;
    const SAMPLER: u32 = SAMPLER_V4;
    const NUMBER: u8 = 2;
    const MIN_MTU: u32 = 0;

    #[inline(always)]
    fn scratch_pointer() -> Option<*mut Scratch<Self>> {
        SCRATCH.get_ptr_mut(0)
    }

    #[inline(always)]
    fn mac(self, _tail: u32) -> [u8; 6] {
        endpoint_mac(self)
    }

    #[inline(always)]
    fn likely_tail(self, _interface: &InterfaceValue) -> u32 {
        self
    }

    #[inline(always)]
    fn is_inside(self, network: &NetworkValue) -> bool {
        (self ^ network.subnet.words_be[3]) & network.mask.words_be[3] == 0
    }

    #[inline(always)]
    fn is_host_placeholder(self) -> bool {
        is_host_placeholder(self)
    }

    #[inline(always)]
    fn set_route(params: &mut FibLookup, source: Self, destination: Self) {
        params.__bindgen_anon_3.ipv4_src = source;
        params.__bindgen_anon_4.ipv4_dst = destination;
    }

    #[inline(always)]
    fn unknown(_ifindex: u32) -> DropReason {
        DropReason::UnknownInterface
    }

    #[inline(always)]
    fn classify(_headers: &Headers<Self>) -> Verdict {
        Verdict::UNDECIDED
    }
}

impl Family for Address {
    const KEY_BIT: u32 = KEY_V6;
    const PUBLISHED: u16 = PUBLISHED_V6;
    const SAMPLER: u32 = SAMPLER_V6;
    const NUMBER: u8 = 10;
    const MIN_MTU: u32 = 1280;

    #[inline(always)]
    fn scratch_pointer() -> Option<*mut Scratch<Self>> {
        SCRATCH_V6.get_ptr_mut(0)
    }

    #[inline(always)]
    fn mac(self, tail: u32) -> [u8; 6] {
        mac_with_tail(tail)
    }

    #[inline(always)]
    fn likely_tail(self, interface: &InterfaceValue) -> u32 {
        interface.mac_tail
    }

    #[inline(always)]
    fn is_inside(self, network: &NetworkValue) -> bool {
        let own = self.words_be;
        let subnet = network.subnet.words_be;
        let mask = network.mask.words_be;
        let mut difference = 0;
        for word in 0..4 {
            difference |= (own[word] ^ subnet[word]) & mask[word];
        }
        difference == 0
    }

    #[inline(always)]
    fn is_host_placeholder(self) -> bool {
        is_mesh_address_v6(self)
    }

    #[inline(always)]
    fn set_route(params: &mut FibLookup, source: Self, destination: Self) {
        params.__bindgen_anon_3.ipv6_src = source.words_be;
        params.__bindgen_anon_4.ipv6_dst = destination.words_be;
    }

    /// Distinguishes IPv4-only interfaces from unknown ones, because containers send IPv6 packets even on
    /// IPv4-only networks.
    #[inline(always)]
    fn unknown(ifindex: u32) -> DropReason {
        if INTERFACES.read(ifindex).is_some() {
            DropReason::UnsupportedProtocol
        } else {
            DropReason::UnknownInterface
        }
    }

    /// Drops unsupported multicast before its source is checked. A listener report may have the source `::`
    /// (RFC 3810, 5.2.13), and must not count as spoofed.
    #[inline(always)]
    fn classify(headers: &Headers<Self>) -> Verdict {
        if is_discovery(headers) {
            Verdict::NEIGHBOUR
        } else if headers.destination_be.is_multicast()
            && let Some(reason) = unsupported_reason(headers)
        {
            Verdict::drop(reason)
        } else {
            Verdict::UNDECIDED
        }
    }
}
