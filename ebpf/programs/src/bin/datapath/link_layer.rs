//! Hides the differences between uplinks: Ethernet, bridges, VLAN trunks, and devices without a link-layer
//! header.
//!
//! IP packets for a bridge are handled on its ports. With `bridge-nf-call-iptables`, the kernel translates
//! their addresses before they reach the bridge's own ingress hook (net/bridge/br_netfilter_hooks.c). The same
//! holds for a macvlan above the bridge. ARP and neighbour solicitations are handled on the bridge, because
//! they must still reach the other ports.

use aya_ebpf::bindings::__sk_buff;
use skep_ebpf_common::{UplinkFlags, mac_key, macvlan_key};
use skep_ebpf_programs::headers::ETHERTYPE_ARP;
use skep_ebpf_programs::packet::Packet;

use crate::maps::{ReadMap, UPLINKS};
use crate::neighbour::is_solicitation;
use crate::skb::Skb;

/// The value that [`normalize`] returns if the program must pass the packet on without handling it.
pub const IGNORE: u32 = u32::MAX;

/// Makes the packet look like a frame from a plain Ethernet interface. Returns the bits of the interface's
/// [`UplinkFlags`], or [`IGNORE`]. This is a global function: see `global_functions.rs`.
#[unsafe(export_name = "link_layer_normalize")]
#[inline(never)]
pub extern "C" fn normalize(context: *mut __sk_buff) -> u32 {
    let skb = &mut Skb::new(context);
    // Ignore tagged frames here. The program on the VLAN's own interface handles them.
    if skb.vlan_id() != 0 {
        return IGNORE;
    }
    let Some(uplink) = UPLINKS.read(skb.ifindex()) else {
        return 0;
    };
    let bridged = UplinkFlags::BRIDGE | UplinkFlags::BRIDGE_PORT;
    let is_bridged = uplink.flags.intersects(bridged);
    let is_discovery =
        skb.ethertype() == ETHERTYPE_ARP || (is_bridged && skb.is_ipv6() && is_solicitation(skb));
    if uplink.flags.contains(UplinkFlags::BRIDGE) && !is_discovery {
        return IGNORE;
    }
    if uplink.flags.contains(UplinkFlags::BRIDGE_PORT) {
        if is_discovery
            || !skb
                .load::<6>(0)
                .is_ok_and(|mac| mac_key(mac) == mac_key(uplink.bridge_mac) || is_macvlan(mac))
        {
            return IGNORE;
        }
        skb.set_for_this_host();
    }
    if uplink.flags.contains(UplinkFlags::RAW_IP) && skb.push_ethernet().is_err() {
        return IGNORE;
    }
    u32::from(uplink.flags.bits())
}

#[inline(always)]
fn is_macvlan(mac: [u8; 6]) -> bool {
    UPLINKS
        .read(macvlan_key(mac))
        .is_some_and(|entry| mac_key(entry.bridge_mac) == mac_key(mac))
}

#[inline(always)]
pub fn is_secondary(ifindex: u32) -> bool {
    UPLINKS
        .read(ifindex)
        .is_some_and(|uplink| uplink.flags.contains(UplinkFlags::SECONDARY))
}

/// Chooses the interface for a reply. `owner` is the interface with the dialed address. `routed` is the
/// interface of the route to the client, or 0 if there is no route.
///
/// `routed` is preferred, because a client that connects through a VPN interface may dial the address of
/// another interface. But if both interfaces have a default route, the reply leaves through `owner`, because
/// ISPs drop packets with another ISP's source address.
#[inline(never)]
pub fn reply_interface(owner: u32, routed: u32) -> u32 {
    match (UPLINKS.read(owner), UPLINKS.read(routed)) {
        (Some(one), Some(other)) if !(one.flags & other.flags).contains(UplinkFlags::DEFAULT_ROUTE) => routed,
        _ => owner,
    }
}
