//! Translates the IPv4 packets that containers exchange with their host and with the outside, so that the
//! packets look the same to the host as in Swarm: they arrive on `docker_gwbridge` from an address in its
//! subnet, and leave through that bridge. Each endpoint has one such address, its alias, so the translation
//! needs no state.

use core::ops::RangeInclusive;

use aya_ebpf::bindings::BPF_F_INGRESS;
use aya_ebpf::helpers::bpf_redirect;
use skep_ebpf_common::{
    Address, CONFINED_BRIDGE_SOURCE, DropReason, GATEWAY_MAC, HostAliasValue, OwnAddressFlags, Redirect,
    TRACKED_MARK,
};
use skep_ebpf_programs::family::Ip;
use skep_ebpf_programs::headers::{ETHERTYPE_IPV4, FORM_LATER_FRAGMENT, Headers, TCP, UDP};
use skep_ebpf_programs::packet::{AccessError, Packet};
use skep_ebpf_programs::parse;
use skep_ebpf_programs::verdict::Verdict;

use crate::family::Family;
use crate::global_functions::global;
use crate::headers::translate;
use crate::maps::{HOST_ALIASES, LOCAL_ADDRESSES, OWN_ADDRESSES, ReadMap, control_port_be, host_ifindex};
use crate::policy;
use crate::scratch::Scratch;
use crate::skb::Skb;
use crate::transmit::{set_macs, to_local};

/// The ports of probes, metrics, WireGuard, volume transfers and volume leases.
const AGENT_PORTS: RangeInclusive<u16> = 7946..=7949;

global! {
    /// Passes a container's packet to the host's stack. Without an alias, the packet passes unchanged.
    pub fn to_host(skb, scratch) -> Verdict = translate_source
}

#[inline(always)]
fn translate_source<A: Family>(skb: &mut Skb, scratch: &mut Scratch<A>) -> Verdict {
    let Some(entry) = entry_of(scratch.packet.headers.source_be) else {
        return Verdict::PASS;
    };
    let destination_be = scratch.packet.headers.destination_be;
    // The firewall gives these addresses to clients on Docker's bridges. Replies to them must not arrive on
    // `docker_gwbridge`, because older Engines forward nothing between two bridges.
    let confined_be = u32::from_ne_bytes(CONFINED_BRIDGE_SOURCE);
    if destination_be == ip(entry.bridge_network_be) || destination_be == ip(confined_be) {
        return Verdict::PASS;
    }
    let is_gateway = destination_be == ip(entry.gateway_be);
    if (is_gateway || destination_be == ip(entry.bridge_address_be)) && is_agent_port(&scratch.packet.headers)
    {
        return Verdict::refuse(DropReason::ControlPort);
    }
    // An ICMP error about another address's packet would keep its source.
    if scratch.packet.headers.tuple.source_be != scratch.packet.headers.source_be {
        return Verdict::drop(DropReason::SpoofedAddress);
    }
    scratch.packet.to = scratch.packet.headers.tuple;
    scratch.packet.to.source_be = ip(entry.alias_be);
    if !rewrite(skb, scratch) {
        return Verdict::drop(DropReason::RewriteFailed);
    }
    // The firewall does not know the gateways. It recognizes their packets by the source MAC address.
    let source_mac = if is_gateway {
        GATEWAY_MAC
    } else {
        entry.alias_be.mac(0)
    };
    if set_macs(skb, entry.bridge_mac, source_mac).is_err() {
        return Verdict::drop(DropReason::RewriteFailed);
    }
    into_ingress(skb, entry.bridge_ifindex)
}

/// Lets the packet arrive on an interface of the host.
#[inline(always)]
fn into_ingress(skb: &mut Skb, ifindex: u32) -> Verdict {
    skb.record_redirect(Redirect::Plain, ifindex);
    // SAFETY: the helper takes only numbers. If the interface is gone, the kernel drops the packet.
    unsafe { bpf_redirect(ifindex, u64::from(BPF_F_INGRESS)) };
    Verdict::REDIRECTED
}

/// Passes a packet that leaves the bridge through Skep's port on to [`from_host`]. The packet must come from
/// the host itself, or have the firewall's [`TRACKED_MARK`]. So a flushed firewall does not open the
/// containers. The source address proves nothing, because a packet may be forged or masqueraded.
#[inline(always)]
pub fn to_port(skb: &mut Skb) -> Verdict {
    if !skb.is_from_this_host() && skb.mark() != TRACKED_MARK {
        return Verdict::drop(DropReason::OtherNetwork);
    }
    skb.set_mark(TRACKED_MARK);
    into_ingress(skb, host_ifindex())
}

/// Whether a frame on Skep's port was routed to an alias. The bridge also floods other frames to that port.
#[inline(always)]
pub fn is_for_alias(skb: &Skb) -> bool {
    skb.ethertype() == ETHERTYPE_IPV4
        && parse::ethernet(skb).is_some_and(|ethernet| ethernet.destination == GATEWAY_MAC)
}

/// Delivers a packet that [`to_port`] has admitted to the container with that alias.
#[inline(always)]
pub fn from_host(skb: &mut Skb, scratch: &mut Scratch<u32>) -> Verdict {
    let destination_be = scratch.packet.headers.destination_be;
    let Some(entry) = entry_of(destination_be) else {
        return Verdict::drop(DropReason::HostToOverlay);
    };
    if entry.alias_be != destination_be || skb.mark() != TRACKED_MARK {
        return Verdict::drop(DropReason::OtherNetwork);
    }
    skb.set_mark(0);
    // Policy tracks only the host's own connections. Conntrack confirms the replies to all other clients. In
    // an ICMP error, `tuple` has the connection's peer.
    if entry.has_egress_rules != 0 && is_host(entry, scratch.packet.headers.tuple.source_be) {
        let verdict = policy::from_host(scratch, entry);
        if verdict != Verdict::UNDECIDED {
            return verdict;
        }
    }
    scratch.packet.to = scratch.packet.headers.tuple;
    scratch.packet.to.destination_be = entry.address_be;
    if !rewrite(skb, scratch) || restore_quoted_source(skb, &scratch.packet.headers, entry).is_err() {
        return Verdict::drop(DropReason::RewriteFailed);
    }
    to_local(skb, entry.address_be.mac(0), entry.ifindex)
}

/// Translates the source of the packet that an ICMP error quotes, if that packet has no ports, such as a
/// ping. [`translate`] handles only quoted TCP and UDP, whose errors have that protocol in `headers`.
#[inline(always)]
fn restore_quoted_source(
    skb: &mut Skb,
    headers: &Headers<u32>,
    entry: &HostAliasValue,
) -> Result<(), AccessError> {
    if headers.protocol != u32::ICMP
        || headers.form == FORM_LATER_FRAGMENT
        || !u32::is_error(headers.icmp_type)
    {
        return Ok(());
    }
    let checksum = usize::from(headers.l4) + 2;
    let quoted = usize::from(headers.l4) + 8;
    if u32::from_ne_bytes(skb.load(quoted + u32::SOURCE)?) != entry.alias_be {
        return Ok(());
    }
    u32::replace_quoted(
        skb,
        checksum,
        quoted,
        u32::SOURCE,
        &entry.alias_be,
        &entry.address_be,
    )
}

#[inline(always)]
fn rewrite<A: Family>(skb: &mut Skb, scratch: &mut Scratch<A>) -> bool {
    let is_done = translate(skb, scratch) == 0;
    // Clear the translated destination. `flow_monitor.rs` would otherwise report it as the task behind a VIP
    // or a published port.
    scratch.packet.to.destination_be = A::default();
    is_done
}

#[inline(always)]
fn entry_of<A: Family>(address_be: A) -> Option<&'static HostAliasValue> {
    HOST_ALIASES.read(address_be.address().to_v4()?)
}

/// Whether the address belongs to the host. Floating IPs do not count, because they move to other nodes while
/// connections are open.
#[inline(always)]
fn is_host<A: Family>(entry: &HostAliasValue, address_be: A) -> bool {
    let address = address_be.address();
    address_be == ip(entry.gateway_be)
        || LOCAL_ADDRESSES.read(address).is_some()
            && OWN_ADDRESSES
                .read(address)
                .is_none_or(|own| !own.flags.contains(OwnAddressFlags::FLOATING_IP))
}

#[inline(always)]
fn is_agent_port<A: Family>(headers: &Headers<A>) -> bool {
    let port_be = headers.tuple.destination_port_be;
    matches!(headers.protocol, TCP | UDP)
        && (port_be == control_port_be() || AGENT_PORTS.contains(&u16::from_be(port_be)))
}

#[inline(always)]
fn ip<A: Family>(address_be: u32) -> A {
    A::of(&Address::v4(address_be))
}
