//! Declares where Skep's base chains run, and the conntrack zones and labels that they use. The marks are in
//! `ebpf/common/src/marks.rs`, and a migration's connection marks in `port_forwarding/core/host.rs`.
//!
//! The priorities of other programs are usually those of iptables: -300 for `raw`, -200 for conntrack, -150
//! for `mangle`, -100 for DNAT, 0 for `filter`, and 100 for SNAT. The order of chains with the same priority
//! is undefined.

use std::fmt;

/// The conntrack zone of the mesh's packets that pass the firewall ("su"). It is always empty, so an old entry
/// with the same addresses and ports cannot prevent their translation. It also identifies the packets.
pub const DETOUR_ZONE: u16 = 0x7375;
/// The conntrack zone of a task's datagrams that must leave from a published port ("sp"). The kernel
/// translates only a flow's first packet, but a task can gain or lose the port later. With their own zone,
/// these datagrams are a separate flow.
pub const SOURCE_PORT_ZONE: u16 = 0x7370;
/// The conntrack label of a confined container's connections to a node or a floating IP. Unlike a mark, a
/// label cannot be removed by any rule.
pub const CONFINED_LABEL: u8 = 115;

/// Matches the packets of a confined container to a node or a floating IP. A container is *confined* if it is
/// on an isolated network or has egress rules.
pub fn is_confined() -> String {
    format!("ct label {CONFINED_LABEL} ct direction original")
}

/// The place of a base chain. It displays as the chain's first line in an nft script.
#[derive(Debug, Clone, Copy)]
pub struct Hook {
    kind: &'static str,
    hook: &'static str,
    priority: i32,
}

impl fmt::Display for Hook {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { kind, hook, priority } = self;
        write!(
            formatter,
            "type {kind} hook {hook} priority {priority}; policy accept;"
        )
    }
}

/// A priority after all chains of other programs, but before conntrack stores a connection.
const LAST: i32 = 2_000_000_000;

/// Declares the places at each hook. The compiler checks that they are listed in the order in which they run.
macro_rules! hooks {
    ($($hook:literal { $($(#[$doc:meta])* $name:ident: $kind:ident $priority:expr;)* })*) => {$(
        $($(#[$doc])* pub const $name: Hook = Hook { kind: stringify!($kind), hook: $hook, priority: $priority };)*
        const _: () = assert!(is_ascending(&[$($name),*]));
    )*};
}

const fn is_ascending(hooks: &[Hook]) -> bool {
    match hooks {
        [first, rest @ ..] if !rest.is_empty() => first.priority <= rest[0].priority && is_ascending(rest),
        _ => true,
    }
}

hooks! {
    "ingress device \"lo\"" {
        /// Takes packets from the loopback, in the family `netdev`.
        LOOPBACK_INGRESS: filter -1000;
    }
    "prerouting" {
        /// After the reassembly of fragments, and before any rule that can overwrite a mark. In the family
        /// `bridge`, before br_netfilter calls the chains of the other families.
        PREROUTING_FIRST: filter -390;
        PREROUTING_RAW: filter -300;
        PREROUTING_AFTER_CONNTRACK: filter -199;
        /// Allow lists, bans and ufw's rules, which see the address that the client has dialed.
        PREROUTING_ACCESS: filter -150;
        /// Returns the mesh's packets to the data plane, if only ufw's rules apply to them.
        PREROUTING_ADMIT: filter -149;
        DNAT_MIGRATION: nat -110;
        /// After a migration has marked the connections that another host has checked.
        DNAT_DETOUR: nat -105;
        DNAT_HAIRPIN: nat -103;
        DNAT_GATEWAY: nat -102;
        DNAT_PORTS: nat -100;
        PREROUTING_AFTER_DNAT: filter -99;
        PREROUTING_MIGRATION_REPLIES: filter -90;
        PREROUTING_MIGRATION_LOOPBACK: filter -89;
    }
    "input" {
        /// Allow lists and bans, for connections that were redirected to a port of the host.
        INPUT_ACCESS: filter -150;
        INPUT_BEFORE_FILTER: filter -1;
        /// After the kernel has reversed a source translation.
        INPUT_AFTER_NAT: filter 110;
    }
    "forward" {
        /// Gives the mesh's packets the addresses that they have in Swarm.
        FORWARD_DETOUR: filter -10;
        FORWARD_BEFORE_FILTER: filter -1;
        FORWARD_FILTER: filter 0;
        FORWARD_LAST: filter LAST;
    }
    "output" {
        OUTPUT_RAW: filter -300;
        OUTPUT_MANGLE: filter -150;
        /// The kernel routes a packet again if this chain changes its mark.
        OUTPUT_REROUTE: route -150;
        /// Before the kernel runs all NAT chains, and routes the packet again.
        OUTPUT_BEFORE_DNAT: filter -110;
        /// Before the rules of Docker.
        OUTPUT_DNAT_FIRST: nat -110;
        OUTPUT_DNAT_HAIRPIN: nat -103;
        OUTPUT_DNAT_PORTS: nat -100;
        /// After the rules of Docker and of a migration.
        OUTPUT_DNAT_CONNECTED_UDP: nat -99;
        OUTPUT_FILTER: filter 0;
    }
    "postrouting" {
        SNAT_MIGRATION: nat 90;
        /// Before the rules that would give a confined container the address of a node.
        SNAT_CONFINED: nat 97;
        /// For packets to containers and to the mesh, before Docker masquerades the subnets of its bridges.
        SNAT_INBOUND: nat 98;
        SNAT_SOURCE_PORTS: nat 99;
        /// The kernel runs all NAT chains at the priority 100, so this chain follows them all.
        POSTROUTING_AFTER_SNAT: filter 101;
        POSTROUTING_MIGRATION: filter 110;
        /// After the administrator's SNAT rules, because the first translation wins.
        SNAT_MASQUERADE: nat 200;
        POSTROUTING_LAST: filter LAST;
    }
}
