//! Applies the host's firewall, such as the rules in `DOCKER-USER`, to clients of the routing mesh. On hosts
//! without foreign rules (`foreign_rules.rs`), the packets bypass the firewall.
//!
//! 1. The uplink's eBPF program passes each SYN and each UDP datagram to the stack, with [`UNFILTERED_MARK`].
//! 2. [`script`] translates the packet's destination to [`ingress_address`]. The packet then passes FORWARD,
//!    and looks as it does in Swarm.
//! 3. [`accept_rule`] accepts it if `DOCKER-USER` has not refused it.
//! 4. [`script`] restores the destination, sends a copy to the data plane through the loopback, and drops the packet.
//!
//! The kernel stores a conntrack entry only after FORWARD, so netfilter keeps no state. A connection can
//! therefore still move to another node. In return, the rules see every packet as a new connection.
//!
//! If only ufw's rules apply (`ufw.rs`), the packets skip the steps 2 and 3.

use std::net::Ipv4Addr;

use ipnet::Ipv4Net;
use skep_ebpf_loader::{
    ADMITTED_MARK, ADMITTED_WITHOUT_DF, PublishedEntry, PublishedFlags, Tables, UNFILTERED_MARK,
};
use skep_host::core::iptables::{ListedChain, ListedRule};
use skep_model::GWBRIDGE;
use skep_model::api::advice::Advice;
use skep_model::api::finding::FindingId;

use crate::bridges::core::gwbridge::first_alias;
use crate::core::constants::MESH_ADDRESS;
use crate::core::netfilter::{
    DETOUR_ZONE, DNAT_DETOUR, FORWARD_DETOUR, FORWARD_LAST, LOOPBACK_INGRESS, POSTROUTING_LAST,
    PREROUTING_ADMIT, PREROUTING_FIRST,
};
use crate::core::nft_syntax::delete_table;
use crate::core::ports::{group_by_cause, protocol_name};
use crate::core::problems::{Affected, Problem};
use crate::firewall::core::input_filter::InputFilters;
use crate::firewall::core::iptables_rules::{self, MESH_COMMENT};
use crate::firewall::core::ruleset::placeholder_range;
use crate::links::core::interfaces::HOST_NAME;

/// The family and name of the nftables table. The family `inet` has no statement `dup`.
pub const TABLE: &str = "ip skep_user";
/// The chain of [`TABLE`] that exists while the packets pass FORWARD.
pub const DNAT_CHAIN: &str = "skep_dnat";
/// The table that takes the copies of admitted packets from the loopback.
const RETURN_TABLE: &str = "netdev skep_user";
/// The subnet that Docker usually gives `docker_gwbridge`.
const USUAL_GWBRIDGE: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(172, 18, 0, 1), 16);

/// The host's rules for published ports, and whether they can be applied.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DockerUser {
    /// Whether new IPv4 connections pass the firewall. See `detour.rs`.
    pub has_ipv4_rules: bool,
    /// Whether ufw may refuse IPv4 clients of the routing mesh.
    pub has_ufw_rules: bool,
    /// See [`has_rules`].
    pub has_ipv6_rules: bool,
    /// Whether Docker's nftables backend drops new connections to `docker_gwbridge`.
    pub is_bridge_filtered: bool,
    /// Whether the rules that the host had before its boot may still be missing (`io/boot.rs`).
    pub awaits_docker: bool,
    pub input: InputFilters,
}

impl DockerUser {
    /// Whether the tables of [`script`] must exist.
    pub fn needs_tables(self) -> bool {
        self.has_ipv4_rules || self.has_ufw_rules
    }

    /// Whether the mesh refuses new connections from outside, because the host's rules cannot decide on them.
    pub fn closes_mesh(self) -> bool {
        self.awaits_docker || self.is_bridge_filtered && self.has_ipv4_rules
    }

    /// Says why ports are closed. `residents` are the containers on `docker_gwbridge`.
    pub fn problem(self, residents: &[String]) -> Option<Problem> {
        const CLOSED: &str = "the routing mesh refuses outside clients, and this node takes no floating IP";
        let problem = if self.awaits_docker {
            Problem::new(
                format!("{CLOSED} until Docker has started, which may add the host's firewall rules"),
                Advice::new("see why Docker has not started", "systemctl status docker"),
            )
        } else if self.closes_mesh() || self.is_bridge_filtered && !residents.is_empty() {
            let mut text = format!("Docker's nftables backend filters {GWBRIDGE}, so host ports are closed");
            if self.closes_mesh() {
                text += &format!(", {CLOSED}");
            }
            // Other nodes show only the text.
            let remedy = if residents.is_empty() {
                "the agent replaces the network, unless it is internal or routed. See its options"
            } else {
                text += &format!(
                    ". These containers keep the agent from replacing it: {}",
                    residents.join(", ")
                );
                "disconnect them from the network. See their addresses"
            };
            Problem::new(
                text,
                Advice::new(remedy, format!("docker network inspect {GWBRIDGE}")),
            )
        } else {
            return None;
        };
        Some(problem.affecting(self.closes_mesh().then_some(Affected::AllPorts)))
    }
}

/// Whether the IPv6 chain `DOCKER-USER` has a rule that may refuse a packet. Other rules do not
/// count, because IPv6 rules close ports (see [`restrict_ports`]).
pub fn has_rules(rules: &[ListedRule]) -> bool {
    rules
        .iter()
        .any(|rule| !matches!(rule.target(), "RETURN" | "ACCEPT"))
}

/// Subjects the routing mesh's ports in `tables` to the host's rules. IPv6 clients cannot be filtered. So if
/// there are IPv6 rules, the ports without an allow list are closed to them. Returns a warning for those.
pub fn restrict_ports(tables: &mut Tables, rules: DockerUser) -> Vec<Problem> {
    let is_in_mesh = |entry: &PublishedEntry| !entry.flags.contains(PublishedFlags::HOST);
    if rules.has_ipv4_rules {
        for entry in tables.published.iter_mut().filter(|entry| is_in_mesh(entry)) {
            entry.flags |= PublishedFlags::DOCKER_USER;
        }
    }
    if rules.closes_mesh() {
        for entry in tables.published_v6.iter_mut().filter(|entry| is_in_mesh(entry)) {
            entry.flags |= PublishedFlags::DOCKER_USER;
        }
    }
    if !rules.has_ipv6_rules {
        return Vec::new();
    }
    // The entries stay, because this node's tasks still serve the clients of other nodes.
    let mut closed = Vec::new();
    for entry in &mut tables.published_v6 {
        if is_in_mesh(entry) && entry.allowed.is_empty() {
            entry.flags |= PublishedFlags::DOCKER_USER;
            closed.push((entry.published_port, protocol_name(entry.protocol)));
        }
    }
    let warnings = group_by_cause(closed).map(|(ports, protocol)| {
        Problem::warning(
            FindingId::DockerUser,
            format!("port {ports}/{protocol} refuses IPv6 clients, because the routing mesh cannot apply this host's IPv6 rules in DOCKER-USER"),
            Advice::new(
                "say who may connect, in the label skep.ingress.allow of the port's service. Find it",
                "docker service ls",
            ),
        )
    });
    warnings.collect()
}

/// Returns the destination that the rules see, given the host's address on `docker_gwbridge`. It is the
/// subnet's second address, which Swarm's `ingress_sbox` has. A container may have that address too, because
/// the packets never leave through the bridge.
pub fn ingress_address(gwbridge: Option<Ipv4Net>) -> Ipv4Addr {
    let bridge = gwbridge.unwrap_or(USUAL_GWBRIDGE);
    let second = Ipv4Addr::from_bits(bridge.network().to_bits().saturating_add(2));
    // The host's own address and the aliases are not routed to the bridge.
    match second != bridge.addr() && second < first_alias(bridge) {
        true => second,
        false => bridge.network(),
    }
}

/// Returns the script for `nft -f` that removes the tables.
pub fn removal_script() -> String {
    delete_table(TABLE) + &delete_table(RETURN_TABLE)
}

/// Returns the script for `nft -f` that replaces the tables, or removes them if the host has no IPv4 rules.
/// `host` is the interface index of `skep0`.
pub fn script(tables: &Tables, rules: DockerUser, host: u32) -> String {
    let removal = removal_script();
    if !rules.needs_tables() {
        return removal;
    }
    let without_df = ADMITTED_MARK | ADMITTED_WITHOUT_DF;
    let return_path = return_path(host);
    let verdict = match rules.closes_mesh() {
        true => "counter drop".to_string(),
        false => format!("ct zone set {DETOUR_ZONE} meta mark set 0"),
    };
    // The rules test the zone of the reply direction, because a migration's zones have only the other one.
    let admit = format!("ct reply zone {DETOUR_ZONE} goto skep_admit");
    let path = match rules.has_ipv4_rules {
        true => forward_path(tables, &admit),
        false => format!("\tchain skep_after_access {{\n\t\t{PREROUTING_ADMIT}\n\t\t{admit}\n\t}}\n"),
    };
    format!(
        "{removal}table {TABLE} {{
\tchain skep_zone {{
\t\t{PREROUTING_FIRST}
\t\tmeta mark {UNFILTERED_MARK:#x} {verdict}
\t}}
\tchain skep_admit {{
\t\tmeta mark set {ADMITTED_MARK:#x} meta priority set {ADMITTED_MARK:#x}
\t\tip frag-off & 0x4000 == 0 meta mark set {without_df:#x} meta priority set {without_df:#x}
\t\tip daddr set ct original ip daddr dup to 127.0.0.1
\t\tdrop
\t}}
{path}}}
{return_path}"
    )
}

/// Returns the chains that lead a packet through FORWARD, and then to the rule `admit`.
///
/// Containers and some other clients reach the mesh through the firewall, at link-local addresses. The chains
/// replace these addresses with [`ingress_address`] while a packet passes FORWARD.
fn forward_path(tables: &Tables, admit: &str) -> String {
    let address = ingress_address(tables.gwbridge.as_ref().map(|bridge| bridge.address));
    let link_local = format!("{{ {MESH_ADDRESS}, {} }}", placeholder_range());
    format!(
        "\tchain {DNAT_CHAIN} {{
\t\t{DNAT_DETOUR}
\t\tct reply zone {DETOUR_ZONE} dnat to {address}
\t}}
\tchain skep_before_filter {{
\t\t{FORWARD_DETOUR}
\t\toifname \"{HOST_NAME}\" ip daddr {link_local} ct status dnat ip daddr set {address}
\t\tiifname \"{HOST_NAME}\" ip saddr {link_local} ct status dnat ip saddr set {address}
\t}}
\tchain skep_after_filter {{
\t\t{FORWARD_LAST}
\t\t{admit}
\t\toifname \"{HOST_NAME}\" ip daddr {address} ip daddr set ct reply ip saddr
\t\tiifname \"{HOST_NAME}\" ip saddr {address} ip saddr set ct reply ip saddr
\t}}
"
    )
}

/// Returns the rules that lead the copy of an admitted packet to the data plane.
///
/// The copy must pass the hook `output`, which Swarm's packets never do. It therefore goes to the loopback,
/// which even strict firewalls leave open. The administrator's rules may change the copy's mark or its
/// priority, so both identify it.
///
/// `numgen` always yields `host`. nft would list a plain index as a name (see `core/interface_names.rs`).
fn return_path(host: u32) -> String {
    let [with_df, without_df] = [ADMITTED_MARK, ADMITTED_MARK | ADMITTED_WITHOUT_DF];
    let admitted = format!("{{ {with_df:#x}, {without_df:#x} }}");
    format!(
        "table {TABLE} {{
\tchain skep_copy {{
\t\t{POSTROUTING_LAST}
\t\t# After a change of its mark, the kernel routes the copy again. It must not leave the host.
\t\toifname != \"lo\" meta priority {admitted} counter drop
\t}}
}}
table {RETURN_TABLE} {{
\tchain skep_return {{
\t\t{LOOPBACK_INGRESS}
\t\tmeta priority {with_df:#x} meta mark set {with_df:#x}
\t\tmeta priority {without_df:#x} meta mark set {without_df:#x}
\t\tmeta mark {admitted} fwd to numgen random mod 1 offset {host}
\t}}
}}
"
    )
}

/// The `iptables` arguments of the rule that accepts the packets to [`ingress_address`]. Like Swarm's jump to
/// `DOCKER-INGRESS`, it directly follows the jump to `DOCKER-USER`. Since version 28, Docker's later rules
/// drop all packets to `docker_gwbridge` that are not for a port of Docker's.
pub fn accept_rule(address: Ipv4Addr) -> Vec<String> {
    let matches = format!("-d {address}/32 ! -o {HOST_NAME} -m conntrack --ctstate DNAT");
    iptables_rules::accept_rule(&matches, MESH_COMMENT)
}

/// The `iptables` arguments of the rule that stands in for Docker's jump to `DOCKER-USER`. That jump is
/// missing after a boot until dockerd runs, and after FORWARD was flushed.
pub fn jump_rule(address: Ipv4Addr) -> Vec<String> {
    let rule = format!(
        "-d {address}/32 -m conntrack --ctstate DNAT -m comment --comment {MESH_COMMENT} -j DOCKER-USER"
    );
    rule.split(' ').map(str::to_string).collect()
}

/// A change to [`accept_rule`] and [`jump_rule`] in FORWARD. In the given order, no step leaves the accept
/// rule without its jump.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct AcceptChange {
    /// The arguments of the rules to delete first.
    pub stale: Vec<Vec<String>>,
    /// The rules to insert, each with its rule number, which counts from 1.
    pub missing: Vec<(usize, Vec<String>)>,
}

/// Plans [`accept_rule`] and [`jump_rule`], given the chain FORWARD and whether the chain
/// `DOCKER-USER` exists. Without an `address`, removes the rules.
///
/// Without that chain, as with Docker's nftables backend, the accept rule overrides only the host's default.
pub fn plan_accept(forward: &ListedChain, has_chain: bool, address: Option<Ipv4Addr>) -> AcceptChange {
    let (own, others): (Vec<_>, Vec<_>) = forward
        .rules
        .iter()
        .cloned()
        .partition(|rule| rule.has_comment(MESH_COMMENT));
    let jump = others.iter().rposition(|rule| rule.target() == "DOCKER-USER");
    let is_open = others.is_empty() && !forward.has_drop_policy();
    let (position, desired) = match (address, jump) {
        (Some(address), Some(jump)) => (jump + 1, vec![accept_rule(address)]),
        (Some(address), None) if has_chain => (0, vec![jump_rule(address), accept_rule(address)]),
        (Some(address), None) if !is_open => {
            let is_last =
                |rule: &ListedRule| iptables_rules::is_own_rule(rule) || iptables_rules::is_default(rule);
            let position = others.iter().position(is_last).unwrap_or(others.len());
            (position, vec![accept_rule(address)])
        }
        _ => (0, Vec::new()),
    };
    if own.iter().map(|rule| &rule.0).eq(&desired) && forward.rules[position..].starts_with(&own) {
        return AcceptChange::default();
    }
    AcceptChange {
        stale: own.into_iter().rev().map(|rule| rule.0).collect(),
        missing: (position + 1..).zip(desired).collect(),
    }
}

#[cfg(test)]
mod tests;
