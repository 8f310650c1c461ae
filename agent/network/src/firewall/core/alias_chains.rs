//! Firewall rules for the containers' aliases on `docker_gwbridge` (`bridges/core/gwbridge.rs`). A
//! container's IPv4 packets arrive on that bridge from its alias. Packets to an alias leave through the
//! bridge, and the data plane takes them at Skep's port.

use std::net::Ipv4Addr;

use skep_ebpf_loader::{GwbridgeEntry, TRACKED_MARK};

use crate::bridges::core::gwbridge::first_alias;
use crate::core::interface_names::InterfaceNames;
use crate::core::netfilter::{
    DNAT_GATEWAY, INPUT_AFTER_NAT, OUTPUT_BEFORE_DNAT, POSTROUTING_LAST, PREROUTING_AFTER_DNAT, SNAT_INBOUND,
};
use crate::core::nft_syntax::for_gateway;
use crate::links::core::interfaces::ENDPOINT_GROUP;

fn alias_range(bridge: &GwbridgeEntry) -> String {
    format!("{}-{}", first_alias(bridge.address), bridge.address.broadcast())
}

/// Matches the packets that come from an alias.
pub fn from_aliases(bridge: &GwbridgeEntry, names: &InterfaceNames) -> String {
    format!(
        "{} ip saddr {}",
        names.input([bridge.ifindex]),
        alias_range(bridge)
    )
}

/// Returns the chains. `ports` are the DNAT rules for the published ports at a container's gateway.
///
/// - The host and its containers connect to an alias from the bridge's address, or from the address `node`.
///   Outside clients keep their address.
/// - Replies and connections to published ports get [`TRACKED_MARK`]. The data plane drops all other packets
///   to an alias, unless the host itself sends them.
pub fn chains(bridge: &GwbridgeEntry, node: Ipv4Addr, ports: &str, names: &InterfaceNames) -> String {
    let (from_bridge, to_bridge) = (names.input([bridge.ifindex]), names.output([bridge.ifindex]));
    let address = bridge.address.addr();
    let range = alias_range(bridge);
    let from_aliases = from_aliases(bridge, names);
    let to_aliases = format!("{to_bridge} ip daddr {range}");
    let for_gateway = for_gateway();
    // The kernel routes no packet with an address in 127.0.0.0/8 through the bridge. So a client on the
    // loopback has the bridge's address while its packets are routed. The alternative, `route_localnet`, would
    // expose the loopback to the bridge whenever the firewall is flushed.
    let loopback_reply =
        format!("{from_bridge} meta nfproto ipv4 ct direction reply ct original ip saddr 127.0.0.0/8");
    format!(
        "\tchain skep_gateway {{
{ports}\t\tmeta nfproto ipv4 dnat ip to {address}
\t}}
\tchain skep_from_aliases {{
\t\t{DNAT_GATEWAY}
\t\t# A forged packet from the bridge must not reach a port on the loopback.
\t\tip daddr 127.0.0.0/8 accept
\t\t{from_aliases} {for_gateway} fib daddr type != local goto skep_gateway
\t}}
\tchain skep_to_aliases {{
\t\t{SNAT_INBOUND}
\t\t{to_aliases} ip saddr != {node} fib saddr type local snat ip to {address}
\t\t{to_aliases} {from_aliases} snat ip to {address}
\t\t{to_aliases} iifgroup {ENDPOINT_GROUP} snat ip to {address}
\t\t{to_aliases} snat ip to ip saddr
\t}}
\tchain skep_tracked {{
\t\t{POSTROUTING_LAST}
\t\t{to_aliases} ct state established,related meta mark set {TRACKED_MARK:#x} accept
\t\t{to_aliases} ct status dnat meta mark set {TRACKED_MARK:#x}
\t}}
\tchain skep_loopback_source {{
\t\t# A connection's first packet does not match yet.
\t\t{OUTPUT_BEFORE_DNAT}
\t\tip saddr 127.0.0.0/8 ct direction original ct reply ip saddr {range} ip saddr set {address}
\t}}
\tchain skep_loopback_routed {{
\t\t{PREROUTING_AFTER_DNAT}
\t\t{loopback_reply} ip daddr set {address}
\t}}
\tchain skep_loopback_restored {{
\t\t{INPUT_AFTER_NAT}
\t\t{loopback_reply} ip daddr set ct original ip saddr
\t}}
"
    )
}

/// Wraps `rules`, which translate the host's own connections to aliases, so that they work for clients on the
/// loopback. Like `skep_loopback_source`, this changes the source. It changes it back if no rule matches.
pub fn with_loopback_clients(bridge: Option<&GwbridgeEntry>, rules: &str) -> String {
    let Some(bridge) = bridge.filter(|_| !rules.is_empty()) else {
        return rules.to_string();
    };
    let address = bridge.address.addr();
    format!(
        "\t\tip saddr 127.0.0.0/8 ip saddr set {address}
{rules}\t\tmeta nfproto ipv4 ct original ip saddr 127.0.0.0/8 ip saddr set ct original ip saddr
"
    )
}

/// Returns the rule that closes the bridge, except for published ports. It also protects the containers of
/// other drivers there, because Docker's own rules do not (`agent/docker/src/engine/gwbridge.rs`).
pub fn forward_rule(bridge: &GwbridgeEntry, names: &InterfaceNames) -> String {
    let to_bridge = names.output([bridge.ifindex]);
    format!("\t\t{to_bridge} meta nfproto ipv4 ct state new ct status & dnat == 0 counter drop\n")
}

/// Returns the SNAT rule for connections from containers on Docker's bridges to `docker run -p` ports.
/// Without it, Engine 28 would drop the replies: it drops all packets that are addressed to a bridge
/// container and arrive on another interface.
///
/// The new source is the network address of `docker_gwbridge`, which no container has. The data plane does
/// not translate the replies to that address. They would otherwise arrive on `docker_gwbridge`, and older
/// Engines forward nothing between two bridges.
pub fn bridge_client_rule(bridge: &GwbridgeEntry, from_bridges: &str) -> String {
    let source = bridge.address.network();
    format!("\t\toifgroup {ENDPOINT_GROUP} {from_bridges} snat ip to {source}\n")
}
