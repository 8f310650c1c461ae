//! The nftables rules that redirect a container's DNS queries from Docker's resolver to Skep's DNS server.
//! `io/container_sockets.rs` applies them inside the container's network namespace.

use std::net::SocketAddrV4;

use skep_dns::CONTAINER_QUERY_MARK;
use skep_model::{Assignments, NetworkAttachment, TaskState, v4};

use crate::core::constants::DNS_PORT;
use crate::core::endpoint::ConnectedEndpoint;
use crate::core::netfilter::{OUTPUT_DNAT_FIRST, OUTPUT_RAW};
use crate::dns::core::container_table::DOCKER_RESOLVER;

/// The address on which Skep's DNS server listens inside each container. It avoids port 53, so that the
/// container can run a DNS server itself. The port is above `net.ipv4.ip_local_port_range`. It is fixed, so
/// that tracked flows stay valid when the agent restarts.
pub const LISTEN_ADDRESS: SocketAddrV4 = SocketAddrV4::new(DOCKER_RESOLVER, 61053);

/// The destination port of the datagram that an ICMP error quotes. It follows 8 bytes of ICMP, 20 bytes of
/// IP and the source port.
const QUOTED_PORT: &str = "@th,240,16";
/// The last two bytes of the ICMP header. They are zero in "port unreachable" (RFC 792).
const ICMP_UNUSED: &str = "@th,48,16";

/// How a container's queries get to [`LISTEN_ADDRESS`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Redirect {
    /// Destination NAT, which works with the container's own firewall. The kernel then tracks all of the
    /// container's connections.
    Nat,
    /// Each packet's port is rewritten, and nothing is tracked.
    Stateless,
}

impl Redirect {
    /// Chooses the redirect for the container with this endpoint. Standalone containers get NAT, because
    /// their capabilities are unknown.
    pub fn of(local: &ConnectedEndpoint, assignments: &Assignments) -> Self {
        let is_local = |attached: &NetworkAttachment| {
            attached.network_id == local.network_id && v4(&attached.addresses) == Some(local.address)
        };
        // Ended tasks are omitted, because their addresses may have been reassigned.
        let mut tasks = assignments.tasks.values();
        let task = tasks
            .find(|task| task.observed_state <= TaskState::Running && task.networks.iter().any(is_local));
        if task.is_some_and(|task| task.can_skip_conntrack()) {
            Self::Stateless
        } else {
            Self::Nat
        }
    }
}

/// Returns the script that redirects a container's DNS queries to [`LISTEN_ADDRESS`], because Docker's
/// resolver does not know the swarm's names. Skep's DNS server can still query Docker's resolver: it marks
/// its packets, and the rules skip marked packets.
pub fn dns_redirect_script(redirect: Redirect) -> String {
    let unmarked = format!("meta mark != {CONTAINER_QUERY_MARK:#x} ");
    let chains = match redirect {
        Redirect::Nat => nat_chain(&unmarked),
        Redirect::Stateless => stateless_chains(&unmarked),
    };
    format!(
        "{}table ip skep_resolver {{\n{chains}}}\n",
        dns_redirect_removal_script()
    )
}

fn nat_chain(condition: &str) -> String {
    format!(
        "\tchain skep_dns_redirect {{
\t\t# Before Docker's own rules.
\t\t{OUTPUT_DNAT_FIRST}
\t\tip daddr {DOCKER_RESOLVER} {condition}udp dport {DNS_PORT} dnat to {LISTEN_ADDRESS}
\t\tip daddr {DOCKER_RESOLVER} {condition}tcp dport {DNS_PORT} dnat to {LISTEN_ADDRESS}
\t}}
"
    )
}

/// The rules must precede NAT, because Docker writes its NAT rules again when it restarts. A hook on the
/// loopback device would cost other packets nothing, but would get the queries after Docker's rules.
fn stateless_chains(condition: &str) -> String {
    let port = LISTEN_ADDRESS.port();
    let rules = port_rewrite_rules(port, port, condition, "notrack accept");
    format!(
        "\tchain skep_dns_ports {{
{rules}\t}}
\tchain skep_dns_redirect {{
\t\t{OUTPUT_RAW}
\t\toif \"lo\" jump skep_dns_ports
\t}}
"
    )
}

/// Returns the rules that make a server on these ports of 127.0.0.11 appear on port 53, without conntrack.
/// Only queries that match `condition` are rewritten. Each rule ends with `action`.
pub fn port_rewrite_rules(udp: u16, tcp: u16, condition: &str, action: &str) -> String {
    let both_ways = |protocol: &str, port: u16| {
        format!(
            "\t\tip daddr {DOCKER_RESOLVER} {condition}{protocol} dport {DNS_PORT} \
             {protocol} dport set {port} {action}
\t\tip saddr {DOCKER_RESOLVER} {protocol} sport {port} {protocol} sport set {DNS_PORT} {action}
"
        )
    };
    // While the server is down, the ICMP error must quote port 53, or the client waits for its timeout. nft
    // updates no checksum for raw fields. Adding the difference to an unused field keeps the sum the same.
    let difference = udp.saturating_sub(DNS_PORT);
    let unreachable = format!(
        "\t\tip saddr {DOCKER_RESOLVER} icmp type destination-unreachable {QUOTED_PORT} {udp} \
         {QUOTED_PORT} set {DNS_PORT} {ICMP_UNUSED} set {difference} {action}\n"
    );
    [both_ways("udp", udp), both_ways("tcp", tcp), unreachable].concat()
}

/// The script that removes the redirection, so that DNS queries go to Docker's resolver again.
pub fn dns_redirect_removal_script() -> &'static str {
    "table ip skep_resolver\ndelete table ip skep_resolver\n"
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use skep_model::TaskAssignment;

    use super::*;

    #[test]
    fn only_ordinary_tasks_get_the_stateless_redirect() {
        let local = ConnectedEndpoint {
            network_id: "app".into(),
            vni: 1,
            address: Ipv4Addr::new(10, 0, 1, 5),
            address_v6: None,
            ifindex: 7,
            container: 1,
            namespace: "/n/a".into(),
            internal: false,
            alias_index: None,
            ports: Vec::new(),
        };
        let redirect = |edit: fn(&mut TaskAssignment)| {
            let mut task = TaskAssignment {
                id: "task".into(),
                networks: vec![NetworkAttachment {
                    network_id: "app".into(),
                    addresses: vec!["10.0.1.5/24".parse().unwrap()],
                    ..NetworkAttachment::default()
                }],
                ..TaskAssignment::default()
            };
            edit(&mut task);
            let mut assignments = Assignments::default();
            assignments.put(task);
            Redirect::of(&local, &assignments)
        };
        assert_eq!(redirect(|_| {}), Redirect::Stateless);
        let others: [fn(&mut TaskAssignment); 4] = [
            |task| task.spec.container.capability_add.push("CAP_NET_ADMIN".into()),
            |task| task.networks.push(NetworkAttachment::default()),
            |task| task.networks[0].network_id = "other".into(),
            |task| task.observed_state = TaskState::Failed.into(),
        ];
        assert_eq!(others.map(redirect), [Redirect::Nat; 4]);
    }
}
