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

/// How the clients of one address family reach a host port. From `Proxied` on, the proxy serves the clients that the
/// firewall does not forward, and `INPUT` decides about them. Each value forwards more than the one before.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Access {
    Closed,
    /// In Swarm, the IPv6 rules in `DOCKER-USER` would decide. They cannot match in Skep, where containers have no
    /// IPv6 address on `docker_gwbridge`. So only the node itself is admitted.
    Unfilterable,
    Proxied,
    /// Forwards other hosts, the node's processes, and confined containers, which count as outside clients.
    Outside,
    /// Also forwards containers on Docker's bridge networks.
    Bridges,
    /// Also forwards containers on overlay networks.
    All,
}

impl Access {
    /// In Swarm, a node's containers reach its host ports through docker-proxy, so `INPUT` decides. Without that
    /// proxy, Docker forwards them, and `enable_icc=false` on `docker_gwbridge` refuses those on overlay networks.
    pub fn ipv4(bridges: &Bridges, filters_input: bool) -> Self {
        let Bridges { ports, dockerd, .. } = bridges;
        match (dockerd.lacks_iptables, dockerd.lacks_proxy) {
            _ if ports.lacks_nat_v4 || dockerd.is_incomplete => Self::Closed,
            (true, true) => Self::Closed,
            (true, false) => Self::Proxied,
            (false, true) if bridges.has_icc => Self::All,
            (false, true) => Self::Bridges,
            (false, false) if !filters_input && !dockerd.leaves_forwarding => Self::All,
            (false, false) if bridges.forwards_bridges => Self::Bridges,
            (false, false) => Self::Outside,
        }
    }

    /// `has_rules` is whether `DOCKER-USER` would have to decide about the port.
    fn ipv6(bridges: &Bridges, filters_input: bool, has_rules: bool) -> Self {
        let Bridges { ports, dockerd, .. } = bridges;
        match (!ports.has_ipv6 || dockerd.lacks_ip6tables, dockerd.lacks_proxy) {
            _ if ports.lacks_nat_v6 || dockerd.is_incomplete => Self::Closed,
            (true, true) => Self::Closed,
            (false, _) if has_rules => Self::Unfilterable,
            _ if filters_input => Self::Proxied,
            _ => Self::All,
        }
    }

    pub fn is_forwarded(self) -> bool {
        self > Self::Proxied
    }
}

#[derive(Debug, Clone, Copy)]
pub struct Restrictions<'a> {
    pub bridges: &'a Bridges,
    /// Whether the IPv6 chain `DOCKER-USER` may refuse a packet.
    pub has_ipv6_rules: bool,
    /// Whether the host filters its input, for IPv4 and for IPv6.
    pub filters_input: [bool; 2],
    pub tables: &'a Tables,
}

impl Restrictions<'_> {
    pub fn access(&self, record: &PortRecord) -> Access {
        if record.host_ip.is_ipv4() {
            return Access::ipv4(self.bridges, self.filters_input[0]);
        }
        let has_rules = self.has_ipv6_rules && !self.is_restricted(record);
        Access::ipv6(self.bridges, self.filters_input[1], has_rules)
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
                Access::Closed => "",
                Access::Unfilterable => NOT_LOCAL,
                _ if record.host_ip.is_ipv4() && self.bridges.dockerd.lacks_proxy => NOT_LOCAL,
                _ => return None,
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
        for (forwards_bridges, expected) in [(false, Access::Outside), (true, Access::Bridges)] {
            let bridges = Bridges {
                forwards_bridges,
                ..Bridges::default()
            };
            assert_eq!(Access::ipv4(&bridges, true), expected);
            assert_eq!(Access::ipv4(&bridges, false), Access::All);
        }
    }

    #[test]
    fn a_damaged_file_closes_host_ports_only_while_no_settings_are_known() {
        let mut bridges = Bridges::default();
        let mut follow = |pid, json| {
            bridges.follow_dockerd((pid, 1), Settings::parse(&CommandLine::default(), json));
            (Access::ipv4(&bridges, false), bridges.dockerd_id.0)
        };
        assert_eq!(follow(1, "{"), (Access::Closed, 0));
        assert_eq!(follow(1, r#"{"iptables": false}"#), (Access::Proxied, 1));
        assert_eq!(follow(2, "{"), (Access::Proxied, 1));
        assert_eq!(follow(3, ""), (Access::All, 3));
        assert_eq!(follow(4, "{"), (Access::All, 3));
    }
}
