//! The nftables rules inside a container's network namespace. They redirect DNS queries from Docker's resolver to the node's DNS, and
//! exempt connections from connection tracking. `network/io/sandbox.rs` and `reconciler/work.rs` apply the rules.

use std::net::Ipv4Addr;

use skep_dns::INSIDE_MARK;

use crate::core::names::DOCKER_RESOLVER;

/// A query gets one of these source ports when it is redirected to the node's DNS. An answer can be recognised by its port, because
/// the kernel never picks these ports for other sockets (net.ipv4.ip_local_port_range ends at 60999).
const LED_PORTS: &str = "61000-65535";

/// Returns the script that redirects a container's DNS queries to the node's DNS at `resolver`. Docker's resolver does not know the
/// swarm's names. The node's DNS can still query Docker's resolver, because it marks its own packets and the rules do not redirect
/// marked packets.
///
/// The queries have a loopback source address, so the namespace needs `route_localnet`. The first chain keeps other hosts from using
/// that setting to reach the container's loopback.
pub fn names_table(resolver: Ipv4Addr) -> String {
    let ask = |protocol: &str| {
        format!(
            "ip daddr {DOCKER_RESOLVER} meta mark != {INSIDE_MARK:#x} {protocol} dport 53 dnat to {resolver}"
        )
    };
    format!(
        "{}table ip skep_names {{
\tchain skep_foreign {{
\t\ttype filter hook prerouting priority raw; policy accept;
\t\tiifname != \"lo\" ip daddr 127.0.0.0/8 drop
\t}}
\tchain skep_ask {{
\t\t# Before Docker's own rules.
\t\ttype nat hook output priority -110; policy accept;
\t\t{}
\t\t{}
\t}}
\tchain skep_leave {{
\t\ttype nat hook postrouting priority 90; policy accept;
\t\tip saddr 127.0.0.0/8 ip daddr {resolver} meta l4proto {{ tcp, udp }} masquerade to :{LED_PORTS}
\t}}
}}
",
        no_names_table(),
        ask("udp"),
        ask("tcp"),
    )
}

/// The script that removes the redirection, so that Docker's resolver answers again.
pub fn no_names_table() -> &'static str {
    "table ip skep_names\ndelete table ip skep_names\n"
}

/// Returns the script that turns off connection tracking in a container. Tracking is one of the costliest steps on a packet's path,
/// and a full table (nf_conntrack_max) would end connections. Queries to Docker's resolver stay tracked, because they need NAT, either
/// on the loopback or on their way to the node's DNS.
pub fn untracked(resolver: Ipv4Addr) -> String {
    let led = |protocol: &str| format!("ip saddr {resolver} {protocol} dport {LED_PORTS} accept");
    format!(
        "table inet skep
delete table inet skep
table inet skep {{
\tchain skep_in {{
\t\ttype filter hook prerouting priority raw; policy accept;
\t\tiifname \"lo\" accept
\t\t{}
\t\t{}
\t\tnotrack
\t}}
\tchain skep_out {{
\t\ttype filter hook output priority raw; policy accept;
\t\toifname != \"lo\" notrack
\t}}
}}
",
        led("udp"),
        led("tcp"),
    )
}
