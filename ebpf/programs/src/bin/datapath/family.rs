//! The differences between IPv4 and IPv6 in table, route and neighbour look-ups. For example, containers reach the outside only over
//! IPv4. See `src/family/` for headers and ICMP errors.

use aya_ebpf::bindings::bpf_fib_lookup as FibLookup;
use skep_ebpf_common::{
    Address, DropReason, InterfaceValue, NetworkValue, PUBLISHED_V6, SIDE_V6, WATCH_V4, WATCH_V6,
    endpoint_mac, mac_with_tail,
};
use skep_ebpf_programs::family::Ip;
use skep_ebpf_programs::headers::Headers;
use skep_ebpf_programs::neighbour::is_discovery;

use crate::maps::{INTERFACES, WORK, WORK_V6, is_of_host};
use crate::verdict::{Code, UNDECIDED, drop};
use crate::work::Work;

/// The packet is ARP or neighbour discovery, which `arp.rs` and `neighbour.rs` answer.
pub const NEIGHBOUR: Code = 3;

pub trait Family: Ip + 'static {
    /// `SIDE_V6`, or nothing.
    const SIDE: u32;
    /// `PUBLISHED_V6`, or nothing.
    const PUBLISHED: u16;
    /// Its place in `WATCH`.
    const WATCH: u32;
    /// What the kernel calls the family (socket.h).
    const NUMBER: u8;
    /// Every link takes packets of this size, in bytes, or has to cut them by itself.
    const SMALLEST_MTU: u32;

    /// This CPU's room. Its contents are left over from the packet before.
    fn work() -> Option<&'static mut Work<Self>>;
    /// MAC address of the container that has this address; `tail` as the tables have it.
    fn mac(self, tail: u32) -> [u8; 6];
    /// The likeliest end of a container's MAC address when it sends with this address.
    fn likely_tail(self, interface: &InterfaceValue) -> u32;
    /// Is it in the network's subnet?
    fn is_inside(self, network: &NetworkValue) -> bool;
    /// Is it one that stands for an address of the node in its own traffic?
    fn is_of_host(self) -> bool;
    fn set_route(question: &mut FibLookup, source: Self, destination: Self);
    /// Why an interface without a record of this family says nothing.
    fn unknown(ifindex: u32) -> DropReason;
    /// What a packet is that no service or task is asked by: [`NEIGHBOUR`], [`UNDECIDED`], or dropped.
    fn sort(headers: &Headers<Self>) -> Code;
}

impl Family for u32 {
    const SIDE: u32 = 0;
    const PUBLISHED: u16 = 0;
    const WATCH: u32 = WATCH_V4;
    const NUMBER: u8 = 2;
    const SMALLEST_MTU: u32 = 0;

    #[inline(always)]
    fn work() -> Option<&'static mut Work<Self>> {
        // SAFETY: one program run at a time uses the value, because bottom halves are off.
        WORK.get_ptr_mut(0).map(|work| unsafe { &mut *work })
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
    fn is_of_host(self) -> bool {
        is_of_host(self)
    }

    #[inline(always)]
    fn set_route(question: &mut FibLookup, source: Self, destination: Self) {
        question.__bindgen_anon_3.ipv4_src = source;
        question.__bindgen_anon_4.ipv4_dst = destination;
    }

    #[inline(always)]
    fn unknown(_ifindex: u32) -> DropReason {
        DropReason::UnknownInterface
    }

    #[inline(always)]
    fn sort(_headers: &Headers<Self>) -> Code {
        UNDECIDED
    }
}

impl Family for Address {
    const SIDE: u32 = SIDE_V6;
    const PUBLISHED: u16 = PUBLISHED_V6;
    const WATCH: u32 = WATCH_V6;
    const NUMBER: u8 = 10;
    const SMALLEST_MTU: u32 = 1280;

    #[inline(always)]
    fn work() -> Option<&'static mut Work<Self>> {
        // SAFETY: one program run at a time uses the value, because bottom halves are off.
        WORK_V6.get_ptr_mut(0).map(|work| unsafe { &mut *work })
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
        let (own, subnet, mask) = (self.words_be, network.subnet.words_be, network.mask.words_be);
        let mut difference = 0;
        for word in 0..4 {
            difference |= (own[word] ^ subnet[word]) & mask[word];
        }
        difference == 0
    }

    /// Its sockets speak IPv4 to published ports, whatever they dial.
    #[inline(always)]
    fn is_of_host(self) -> bool {
        false
    }

    #[inline(always)]
    fn set_route(question: &mut FibLookup, source: Self, destination: Self) {
        question.__bindgen_anon_3.ipv6_src = source.words_be;
        question.__bindgen_anon_4.ipv6_dst = destination.words_be;
    }

    /// Most networks have IPv4 only, and containers try all the same.
    #[inline(always)]
    fn unknown(ifindex: u32) -> DropReason {
        // SAFETY: only its presence matters.
        if unsafe { INTERFACES.get(ifindex) }.is_some() {
            DropReason::UnsupportedProtocol
        } else {
            DropReason::UnknownInterface
        }
    }

    /// Beside neighbour discovery, containers report to multicast routers, which there are none of.
    #[inline(always)]
    fn sort(headers: &Headers<Self>) -> Code {
        if is_discovery(headers) {
            NEIGHBOUR
        } else if headers.destination_be.is_of_many() {
            drop(DropReason::UnsupportedProtocol)
        } else {
            UNDECIDED
        }
    }
}
