//! Applies Docker's settings to host ports, so that a client which Swarm would refuse is refused.
//! `docs/reference/docker-settings.md` lists all settings.

use skep_ebpf_loader::Tables;
use skep_model::api::advice::Advice;
use skep_model::api::finding::FindingId;

use crate::bridges::core::gwbridge::Bridges;
use crate::core::constants::RESOLVER;
use crate::core::netfilter::INPUT_BEFORE_FILTER;
use crate::core::nft_syntax::family;
use crate::core::ports::{PortRecord, group_by_cause, protocol_name};
use crate::core::problems::Problem;

/// How the clients of one address family reach a host port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    /// The firewall forwards those that it can, and the proxy serves the others.
    Forwarded,
    /// Only through the proxy, so that `INPUT` decides.
    Proxied,
    Closed,
    /// In Swarm, the IPv6 rules in `DOCKER-USER` would decide. They cannot match in Skep, where containers have no
    /// IPv6 address on `docker_gwbridge`. So only the node itself is admitted.
    Unfilterable,
}

/// The IPv4 clients of host ports that the firewall forwards. Each value includes the earlier ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ForwardedClients {
    None,
    /// Other hosts, the node's processes, and confined containers, which count as outside clients.
    Outside,
    /// Containers on Docker's bridge networks.
    Bridges,
    /// Containers on overlay networks.
    All,
}

/// In Swarm, a node's containers reach its host ports through docker-proxy, so `INPUT` decides. Without that
/// proxy, Docker forwards them, and `enable_icc=false` on `docker_gwbridge` refuses those on overlay networks.
pub fn forwarded_clients(bridges: &Bridges, filters_input: bool) -> ForwardedClients {
    let dockerd = &bridges.dockerd;
    let needs_proxy = filters_input || dockerd.leaves_forwarding;
    match ipv4_access(bridges) {
        Access::Forwarded if dockerd.lacks_proxy && !bridges.has_icc => ForwardedClients::Bridges,
        Access::Forwarded if dockerd.lacks_proxy || !needs_proxy => ForwardedClients::All,
        Access::Forwarded if bridges.forwards_bridges => ForwardedClients::Bridges,
        Access::Forwarded => ForwardedClients::Outside,
        _ => ForwardedClients::None,
    }
}

fn ipv4_access(bridges: &Bridges) -> Access {
    access(
        bridges,
        bridges.ports.lacks_nat_v4,
        bridges.dockerd.lacks_iptables,
    )
}

fn access(bridges: &Bridges, lacks_nat: bool, needs_proxy: bool) -> Access {
    match needs_proxy {
        _ if lacks_nat || bridges.dockerd.is_incomplete => Access::Closed,
        true if bridges.dockerd.lacks_proxy => Access::Closed,
        true => Access::Proxied,
        false => Access::Forwarded,
    }
}

#[derive(Debug, Clone, Copy)]
pub struct Restrictions<'a> {
    pub bridges: &'a Bridges,
    /// Whether the IPv6 chain `DOCKER-USER` may refuse a packet.
    pub has_ipv6_rules: bool,
    pub tables: &'a Tables,
}

impl Restrictions<'_> {
    pub fn access(&self, record: &PortRecord) -> Access {
        if record.host_ip.is_ipv4() {
            return ipv4_access(self.bridges);
        }
        let Bridges { ports, dockerd, .. } = self.bridges;
        match access(
            self.bridges,
            ports.lacks_nat_v6,
            !ports.has_ipv6 || dockerd.lacks_ip6tables,
        ) {
            // `ipv6.rs` forwards clients only while the host filters no IPv6 input.
            Access::Proxied => Access::Forwarded,
            Access::Forwarded if self.has_ipv6_rules && !self.is_restricted(record) => Access::Unfilterable,
            other => other,
        }
    }

    /// Whether the port's owner has said who may connect.
    fn is_restricted(&self, record: &PortRecord) -> bool {
        let mut listed = self
            .tables
            .published_v6
            .iter()
            .filter(|entry| !entry.allowed.is_empty());
        record.host_ip.is_loopback()
            || listed.any(|entry| {
                (entry.protocol, entry.published_port) == (record.port().protocol, record.host_port)
            })
    }

    /// Returns the nft chain that rejects the clients of closed host ports; empty if no port is closed. The
    /// proxy's sockets stay bound, because the settings can change while a container runs.
    pub fn chain(&self, records: &[PortRecord]) -> String {
        const NOT_LOCAL: &str = "iifname != \"lo\" ";
        let rule = |record: &PortRecord| {
            let clients = match self.access(record) {
                Access::Forwarded if record.host_ip.is_ipv4() && self.bridges.dockerd.lacks_proxy => {
                    NOT_LOCAL
                }
                Access::Forwarded | Access::Proxied => return None,
                Access::Closed => "",
                Access::Unfilterable => NOT_LOCAL,
            };
            let destination = match record.host_ip {
                address if !address.is_unspecified() => format!("{} daddr {address}", family(address)),
                address if address.is_ipv4() => format!("ip daddr != {RESOLVER}"),
                _ => "meta nfproto ipv6".to_string(),
            };
            let (protocol, port) = (protocol_name(record.port().protocol), record.host_port);
            Some(format!(
                "\t\t{clients}{destination} {protocol} dport {port} counter reject\n"
            ))
        };
        let rules: String = records.iter().filter_map(rule).collect();
        if rules.is_empty() {
            return rules;
        }
        format!(
            "\tchain skep_closed_host_ports {{
\t\t{INPUT_BEFORE_FILTER}
\t\tct state established,related accept
{rules}\t}}
"
        )
    }

    /// Warns of the ports that refuse more clients than in Swarm.
    pub fn problems(&self, records: &[PortRecord]) -> Vec<Problem> {
        if self.bridges.dockerd.is_incomplete && !records.is_empty() {
            return vec![Problem::warning(
                FindingId::DockerSettings,
                "this node's host ports are closed, because Docker's daemon.json is not valid JSON, and its settings may restrict them".to_string(),
                Advice::new(
                    "correct the file, or Docker will not start again. Show the error",
                    "python3 -m json.tool /etc/docker/daemon.json",
                ),
            )];
        }
        let closed = records
            .iter()
            .filter(|record| self.access(record) == Access::Unfilterable);
        let closed = closed.map(|record| (record.host_port, protocol_name(record.port().protocol)));
        let warnings = group_by_cause(closed).map(|(ports, protocol)| {
            Problem::warning(
                FindingId::DockerUser,
                format!("host port {ports}/{protocol} refuses IPv6 clients, because this host's IPv6 rules in DOCKER-USER cannot be applied to it"),
                Advice::new(
                    "say who may connect, in the label skep.ingress.allow of the port's service. Neither these rules nor those in INPUT then apply. List the rules",
                    "ip6tables -S DOCKER-USER",
                ),
            )
        });
        warnings.collect()
    }
}

#[cfg(test)]
mod tests {
    use skep_host::core::dockerd::{CommandLine, Settings};

    use super::*;

    /// The oracle compares the other cases with Swarm, but has no Engine 29.
    #[test]
    fn engine_29_forwards_bridge_networks_past_input() {
        for (forwards_bridges, expected) in [
            (false, ForwardedClients::Outside),
            (true, ForwardedClients::Bridges),
        ] {
            let bridges = Bridges {
                forwards_bridges,
                ..Bridges::default()
            };
            assert_eq!(forwarded_clients(&bridges, true), expected);
            assert_eq!(forwarded_clients(&bridges, false), ForwardedClients::All);
        }
    }

    #[test]
    fn a_damaged_file_closes_host_ports_only_while_no_settings_are_known() {
        let mut bridges = Bridges::default();
        let mut follow = |pid, json| {
            bridges.follow_dockerd((pid, 1), Settings::parse(&CommandLine::default(), json));
            (ipv4_access(&bridges), bridges.dockerd_id.0)
        };
        assert_eq!(follow(1, "{"), (Access::Closed, 0));
        assert_eq!(follow(1, r#"{"iptables": false}"#), (Access::Proxied, 1));
        assert_eq!(follow(2, "{"), (Access::Proxied, 1));
        assert_eq!(follow(3, ""), (Access::Forwarded, 3));
        assert_eq!(follow(4, "{"), (Access::Forwarded, 3));
    }
}
