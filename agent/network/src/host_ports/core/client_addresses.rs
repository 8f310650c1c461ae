//! Keeps outside IPv6 clients from the proxy if `docker_gwbridge` has IPv6. Swarm then shows them to the container
//! with their own address. The proxy would give them a private one, which a mail server, for example, trusts.
//!
//! As in Swarm, the firewall forwards outside IPv6 clients past `INPUT`, whether or not the container listens for IPv6.
//! If the container has no IPv6 address, the firewall refuses them.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv6Addr};

use skep_ebpf_loader::Tables;
use skep_model::api::advice::Advice;
use skep_model::api::finding::FindingId;

use crate::core::endpoint::Endpoints;
use crate::core::interface_names::InterfaceNames;
use crate::core::netfilter::INPUT_BEFORE_FILTER;
use crate::core::ports::{Port, PortRecord, group_by_cause, protocol_name};
use crate::core::problems::Problem;
use crate::host_ports::core::docker_settings::{Access, Restrictions};
use crate::host_ports::core::ipv6::{Ipv6Forward, external_records, routed_addresses};
use crate::links::core::interfaces::ENDPOINT_GROUP;

/// The host ports at which Swarm shows the addresses of IPv6 clients.
pub struct DirectPorts<'a> {
    /// Each port, with an IPv6 address of its container.
    ports: Vec<(PortRecord, Option<Ipv6Addr>)>,
    /// Whether these are all such ports. They are unknown until the Engine has responded.
    is_known: bool,
    tables: &'a Tables,
}

impl<'a> DirectPorts<'a> {
    /// `routed` has the addresses to which the host forwards.
    pub fn new(restrictions: &Restrictions<'a>, locals: &Endpoints, routed: &BTreeSet<Ipv6Addr>) -> Self {
        let bridges = restrictions.bridges;
        let is_direct = match bridges.ports.has_ipv6 && !bridges.dockerd.lacks_ip6tables {
            true => bridges.enables_ip6tables,
            false => Some(false),
        };
        let mut ports = Vec::new();
        for local in locals
            .values()
            .filter(|local| is_direct == Some(true) && !local.ports.is_empty())
        {
            let address = routed_addresses(local, locals, routed).first().copied();
            let open =
                external_records(local).filter(|record| restrictions.access(record) >= Access::Proxied);
            ports.extend(open.map(|record| (record, address)));
        }
        Self {
            ports,
            is_known: is_direct.is_some(),
            tables: restrictions.tables,
        }
    }

    /// Returns the ports at which outside clients can arrive, or `None` if that is not known yet.
    pub fn reachable(&self) -> Option<BTreeSet<Port>> {
        let ports = self.ports.iter().filter(|_| self.has_outside_clients());
        self.is_known
            .then(|| ports.map(|(record, _)| record.port()).collect())
    }

    /// Leaves these ports to the proxy.
    pub fn exclude(&mut self, spared: &BTreeSet<Port>) {
        self.ports.retain(|(record, _)| !spared.contains(&record.port()));
    }

    /// Adds the ports whose container has an address to `forwards`. `servers` are all forwards of `ipv6.rs`. They
    /// take precedence, because they have the address from which the container replies.
    pub fn forward(&self, servers: &[Ipv6Forward], forwards: &mut Vec<Ipv6Forward>) {
        let forwarded = BTreeSet::from_iter(forwards.iter().map(|forward| forward.record));
        let missing = self
            .ports
            .iter()
            .filter(|(record, _)| !forwarded.contains(record));
        forwards.extend(missing.filter_map(|&(record, address)| {
            let server = servers.iter().find(|server| server.record == record);
            let target = server.map(|server| server.target).or(address)?;
            Some(Ipv6Forward { record, target })
        }));
    }

    /// Returns the nft chain that rejects the clients which the firewall has not forwarded; empty if there are no
    /// ports. It admits those that see docker-proxy in Swarm: the node, its containers, link-local clients, and
    /// those of a `REDIRECT` rule.
    pub fn chain(&self, names: &InterfaceNames) -> String {
        if self.ports.is_empty() {
            return String::new();
        }
        let not_uplink = names.other_input(self.tables.uplinks.iter().map(|uplink| uplink.ifindex));
        let rules = String::from_iter(self.ports.iter().map(|(record, _)| {
            let destination = match record.host_ip.is_unspecified() {
                true => String::new(),
                false => format!("ip6 daddr {} ", record.host_ip),
            };
            let protocol = protocol_name(record.port().protocol);
            format!(
                "\t\t{destination}{protocol} dport {} counter reject\n",
                record.host_port
            )
        }));
        format!(
            "\tchain skep_direct_host_ports {{
\t\t{INPUT_BEFORE_FILTER}
\t\tmeta nfproto != ipv6 accept
\t\tiifname \"lo\" accept
\t\tiifgroup {ENDPOINT_GROUP} accept
\t\tmeta iifkind \"bridge\" {not_uplink} accept
\t\tip6 saddr fe80::/10 accept
\t\tct status dnat accept
{rules}\t}}
"
        )
    }

    /// Warns of the ports that refuse clients which Swarm serves.
    pub fn problems(&self) -> Vec<Problem> {
        let refused = self
            .ports
            .iter()
            .filter(|(_, address)| address.is_none() && self.has_outside_clients());
        let refused = refused.map(|(record, _)| (record.host_port, protocol_name(record.port().protocol)));
        let warnings = group_by_cause(refused).map(|(ports, protocol)| {
            Problem::warning(
                FindingId::DockerSettings,
                format!("host port {ports}/{protocol} refuses IPv6 clients, because its container has no IPv6 address, and would see them with a private IPv4 address"),
                Advice::new(
                    "add the container to an overlay network that has IPv6. Create one on a manager",
                    "docker network create --driver overlay --attachable --ipv6 ipv6",
                ),
            )
        });
        warnings.collect()
    }

    fn has_outside_clients(&self) -> bool {
        let mut addresses = self.tables.uplinks.iter().flat_map(|uplink| &uplink.addresses);
        addresses.any(IpAddr::is_ipv6)
    }
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use skep_ebpf_loader::{Protocol, UplinkEntry, UplinkKind};

    use super::*;
    use crate::bridges::core::gwbridge::Bridges;
    use crate::core::endpoint::ConnectedEndpoint;

    const RECORD: PortRecord = PortRecord {
        protocol: Protocol::Tcp.number(),
        host_ip: IpAddr::V6(Ipv6Addr::UNSPECIFIED),
        host_port: 25,
        container_port: 25,
    };

    fn host(address: &str) -> Tables {
        let uplink = UplinkEntry {
            ifindex: 2,
            addresses: vec![address.parse().unwrap()],
            kind: UplinkKind::Ethernet,
            has_default_route: true,
            is_secondary: false,
        };
        Tables {
            uplinks: vec![uplink],
            ..Tables::default()
        }
    }

    /// The ports of a node whose only container has no IPv6 address.
    fn ports<'a>(bridges: &'a Bridges, tables: &'a Tables) -> DirectPorts<'a> {
        let local = ConnectedEndpoint {
            network_id: "net".into(),
            vni: 4097,
            address: [10, 0, 1, 10].into(),
            address_v6: None,
            ifindex: 9,
            container: 1,
            namespace: PathBuf::new(),
            internal: false,
            alias_index: None,
            ports: vec![RECORD],
        };
        let restrictions = Restrictions {
            bridges,
            has_ipv6_rules: false,
            filters_input: [false; 2],
            tables,
        };
        DirectPorts::new(
            &restrictions,
            &Endpoints::from([("id".to_string(), local)]),
            &BTreeSet::new(),
        )
    }

    #[test]
    fn an_upgraded_node_waits_for_the_engine_and_can_spare_its_ports() {
        let tables = host("2001:db8::1");
        let mut bridges = Bridges::default();
        assert_eq!(ports(&bridges, &tables).reachable(), Some(BTreeSet::new()));
        bridges.ports.has_ipv6 = true;
        assert_eq!(ports(&bridges, &tables).reachable(), None);
        bridges.enables_ip6tables = Some(true);
        let mut direct = ports(&bridges, &tables);
        let reachable = BTreeSet::from([RECORD.port()]);
        assert_eq!(direct.reachable().as_ref(), Some(&reachable));
        assert_eq!(direct.problems().len(), 1);
        direct.exclude(&reachable);
        assert!(direct.problems().is_empty() && direct.chain(&InterfaceNames::default()).is_empty());
    }

    #[test]
    fn a_host_without_ipv6_reports_nothing() {
        let tables = host("192.0.2.1");
        let mut bridges = Bridges {
            enables_ip6tables: Some(true),
            ..Bridges::default()
        };
        bridges.ports.has_ipv6 = true;
        let direct = ports(&bridges, &tables);
        assert!(direct.problems().is_empty());
        assert_eq!(direct.reachable(), Some(BTreeSet::new()));
    }
}
