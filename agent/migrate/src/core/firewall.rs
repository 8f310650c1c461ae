//! Finds the services for which the user must say who may connect, with the option `--allow`.
//!
//! The connections that hosts forward to each other during a migration bypass `DOCKER-USER`. Only an allow
//! list protects a port then. Skep does not interpret the chain's rules, so it cannot derive that list.
//!
//! The option is also required for a service that loses IPv6 clients.

use std::collections::BTreeSet;
use std::net::Ipv6Addr;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use skep_host::core::iptables::GATEWAY_BRIDGE;
use skep_host::core::iptables::Listing;
use skep_migrate_common::allow_rule::AllowRule;
use skep_model::{IpamConfig, PublishMode, Service, allow_list, ingress_ipv6};
use skep_network::firewall::core::foreign_rules;
use skep_network::has_refusing_rules;
use skep_orchestrator::network::ingress_ipv6::is_enabled as accepts_ipv6;
use skep_orchestrator::state::{ClusterState, networks_of};

use super::swarmkit::{OldService, OldSwarm};

/// The firewall and routing configuration of one host, as raw command output.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostRules {
    /// The host's name, for the plan.
    pub host: String,
    /// The output of `iptables-save -t filter`, once for each variant of iptables that is in use.
    pub filters: Vec<String>,
    /// The output of `ip6tables-save -t filter`, if `docker_gwbridge` has IPv6.
    pub filter_v6: Option<String>,
    /// The output of `ip -6 -oneline route show table all`.
    pub routes_v6: String,
    /// The containers that keep Skep from replacing `docker_gwbridge`.
    pub bridge_containers: Vec<String>,
}

impl HostRules {
    /// The administrator's rules in `DOCKER-USER`.
    pub fn user_rules(&self) -> Vec<String> {
        let rules = self.filters.iter().map(String::as_str);
        rules.flat_map(foreign_rules::in_docker_user).collect()
    }

    /// Addresses on Docker's own bridges do not count, because no client dials them.
    fn has_global_ipv6(&self) -> bool {
        let is_global = |address: Ipv6Addr| !address.is_loopback() && !address.is_unicast_link_local();
        self.routes_v6
            .lines()
            .any(|route| match route.split_whitespace().collect::<Vec<_>>()[..] {
                ["local", address, "dev", device, ..] => {
                    !device.starts_with("docker") && address.parse().is_ok_and(is_global)
                }
                _ => false,
            })
    }

    /// From 29.8, Docker's proxy relays IPv6 clients to the routing mesh.
    fn serves_mesh_by_ipv6(&self, old: &OldSwarm) -> bool {
        self.has_global_ipv6() && self.has_engine(old, (29, 8))
    }

    /// Whether Docker forwards the IPv6 clients of host ports with their own address. From Engine 29 on, its rules
    /// for that may be in nftables.
    fn shows_ipv6_clients(&self, old: &OldSwarm) -> bool {
        let has_rules = |saved: &String| saved.lines().any(|line| line.starts_with(":DOCKER "));
        self.has_global_ipv6()
            && !gwbridge_subnets(&self.routes_v6).is_empty()
            && (self.filter_v6.iter().any(has_rules) || self.has_engine(old, (29, 0)))
    }

    fn has_engine(&self, old: &OldSwarm, oldest: (u32, u32)) -> bool {
        let mut nodes = old.nodes.iter().filter_map(|node| node.description.as_ref());
        nodes.any(|node| node.hostname == self.host && release(&node.engine_version) >= Some(oldest))
    }
}

/// The major and the minor number of an Engine's version.
fn release(version: &str) -> Option<(u32, u32)> {
    let mut numbers = version.split('.');
    Some((numbers.next()?.parse().ok()?, numbers.next()?.parse().ok()?))
}

pub fn gwbridge_subnets(routes: &str) -> Vec<IpNet> {
    let subnet = |route: &str| match route.split_whitespace().collect::<Vec<_>>()[..] {
        [subnet, "dev", GATEWAY_BRIDGE, ..] if !subnet.starts_with("fe80:") => subnet.parse::<IpNet>().ok(),
        _ => None,
    };
    routes
        .lines()
        .filter_map(subnet)
        .filter(|subnet| !subnet.addr().is_multicast())
        .collect()
}

/// The plan's lines about the hosts' firewalls.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Firewall {
    /// The administrator's rules in `DOCKER-USER`, grouped by host.
    pub rules: Vec<String>,
    /// The services that lose IPv6 clients, and the remedy.
    pub ipv6_losses: Vec<String>,
    /// The allow lists that the options set.
    pub allow_lists: Vec<String>,
    /// The services that need `--allow`. The migration must not start while there are any.
    pub unresolved: Vec<String>,
}

/// Checks the `--allow` options against the rules of `hosts`. If any host has rules, each service with
/// published ports needs an allow list: from an option, or from its own label.
pub fn check(old: &OldSwarm, hosts: &[HostRules], allowed: &[AllowRule]) -> Firewall {
    let mut firewall = Firewall::default();
    for host in hosts {
        let rules = host.user_rules();
        if !rules.is_empty() {
            firewall.rules.push(format!("on {}:", host.host));
            firewall
                .rules
                .extend(rules.iter().map(|rule| format!("  {rule}")));
        }
    }
    for rule in allowed {
        let subject = rule.service.as_deref().unwrap_or("the default for all services");
        let line = format!("{subject}: {}={}", allow_list::LABEL, rule.networks);
        firewall.allow_lists.push(line);
    }
    let mut unresolved = BTreeSet::new();
    for service in old.services.iter().filter(|service| !service.ports.is_empty()) {
        let losses = ipv6_losses(old, hosts, service, allowed);
        let applies = |rule: &AllowRule| {
            rule.service
                .as_ref()
                .is_none_or(|name| *name == service.spec.name)
        };
        let label = service.spec.labels.get(allow_list::LABEL);
        let has_label = label.is_some_and(|label| allow_list::parse(label).is_ok());
        let is_exposed = !firewall.rules.is_empty() && !has_label;
        if (is_exposed || !losses.is_empty()) && !allowed.iter().any(applies) {
            unresolved.insert(format!(
                "{0}: pass --allow {0}=NETWORKS, or --allow {0}=all",
                service.spec.name
            ));
        }
        firewall.ipv6_losses.extend(losses);
    }
    firewall.ipv6_losses.sort();
    firewall.unresolved.extend(unresolved);
    firewall
}

fn ipv6_losses(
    old: &OldSwarm,
    hosts: &[HostRules],
    service: &OldService,
    allowed: &[AllowRule],
) -> Vec<String> {
    let name = &service.spec.name;
    let publishes = |mode: PublishMode| service.ports.iter().any(|port| port.publish_mode() == mode);
    let in_mesh = publishes(PublishMode::Ingress);
    let mut overlays = old
        .networks
        .iter()
        .filter(|network| !network.spec.is_node_local());
    let attachments = networks_of(&service.spec);
    let on_overlay =
        in_mesh || overlays.any(|network| attachments.iter().any(|own| own.target == network.id));
    let mut losses = Vec::new();
    let serving = host_names(hosts, |host| host.serves_mesh_by_ipv6(old));
    if in_mesh && !serving.is_empty() && !service.spec.labels.contains_key(ingress_ipv6::LABEL) {
        losses.push(format!(
            "{name}: Swarm's routing mesh serves IPv6 clients on {serving}. To serve them in Skep, make the \
             tasks listen on [::], and give the service the label {}=true",
            ingress_ipv6::LABEL
        ));
    }
    let filtering = host_names(hosts, |host| {
        host.filter_v6
            .as_deref()
            .is_some_and(|saved| has_refusing_rules(Listing::parse(saved).rules("filter", "DOCKER-USER")))
    });
    if publishes(PublishMode::Host) && on_overlay && !filtering.is_empty() && !is_restricted(service, allowed)
    {
        losses.push(format!(
            "{name}: its host ports will be closed to IPv6 clients on {filtering}, because Skep cannot apply \
             the IPv6 rules in DOCKER-USER. To serve them, list their networks in --allow; `all` is not enough"));
    }
    losses
}

/// Returns a note for each service whose host ports will refuse IPv6 clients, because its tasks have no IPv6
/// address (`agent/network/src/host_ports/core/client_addresses.rs`). `state` is the translation of `old`.
pub fn closed_host_ports(old: &OldSwarm, state: &ClusterState, hosts: &[HostRules]) -> Vec<String> {
    let showing = host_names(hosts, |host| host.shows_ipv6_clients(old));
    let is_closed = |service: &Service| {
        let publishes = |mode: PublishMode| service.ports.iter().any(|port| port.publish_mode() == mode);
        let networks = networks_of(&service.spec)
            .iter()
            .filter_map(|own| state.networks.get(&own.target));
        let networks = Vec::from_iter(networks.filter(|network| !network.spec.internal));
        let in_mesh = publishes(PublishMode::Ingress);
        // Docker itself publishes the ports of a task on a node-local network.
        let is_skeps =
            (in_mesh || !networks.is_empty()) && !networks.iter().any(|network| network.spec.is_node_local());
        let has_ipv6 = networks
            .iter()
            .any(|network| network.ipam.iter().any(IpamConfig::is_ipv6))
            || in_mesh && accepts_ipv6(state, service);
        publishes(PublishMode::Host) && is_skeps && !has_ipv6
    };
    let services = state
        .services
        .values()
        .filter(|service| !showing.is_empty() && is_closed(service));
    let notes = services.map(|service| {
        format!(
            "service {}: its host ports will refuse IPv6 clients on {showing}, because its tasks get no IPv6 \
             address on {GATEWAY_BRIDGE}. To serve them, add the service to an overlay network that has IPv6",
            service.spec.name
        )
    });
    notes.collect()
}

fn host_names(hosts: &[HostRules], matches: impl Fn(&HostRules) -> bool) -> String {
    let names = hosts
        .iter()
        .filter(|host| matches(host))
        .map(|host| host.host.as_str());
    names.collect::<Vec<_>>().join(", ")
}

/// Whether the service will have an allow list other than `all`.
fn is_restricted(service: &OldService, allowed: &[AllowRule]) -> bool {
    let option = |name: Option<&str>| {
        let rule = allowed.iter().rfind(|rule| rule.service.as_deref() == name);
        rule.map(|rule| &rule.networks)
    };
    let label = service.spec.labels.get(allow_list::LABEL);
    let list = option(Some(service.spec.name.as_str()))
        .or(label)
        .or(option(None));
    list.is_some_and(|list| allow_list::parse(list).is_ok_and(|networks| !networks.is_empty()))
}

#[cfg(test)]
mod tests {
    use skep_model::{Network, Node, NodeDescription, PortConfig};

    use super::*;

    /// A stand-in, because no package of Engine 29.8 was available.
    fn swarm(version: &str, mode: PublishMode) -> OldSwarm {
        let mut service = OldService::default();
        service.spec.task.networks.push(Default::default());
        service.ports.push(PortConfig {
            publish_mode: mode.into(),
            ..PortConfig::default()
        });
        let description = NodeDescription {
            hostname: "one".into(),
            engine_version: version.into(),
            ..NodeDescription::default()
        };
        OldSwarm {
            nodes: vec![Node {
                description: Some(description),
                ..Node::default()
            }],
            networks: vec![Network::default()],
            services: vec![service],
            ..OldSwarm::default()
        }
    }

    /// Returns the numbers of losses and of unresolved services.
    fn counts(old: &OldSwarm, address: &str, target: &str, allow: Option<&str>) -> (usize, usize) {
        let host = HostRules {
            host: "one".into(),
            routes_v6: format!("local {address} dev eth0 table local proto kernel"),
            filter_v6: Some(format!("-A DOCKER-USER -j {target}")),
            ..HostRules::default()
        };
        let allowed: Vec<AllowRule> = allow.iter().map(|text| text.parse().unwrap()).collect();
        let firewall = check(old, &[host], &allowed);
        (firewall.ipv6_losses.len(), firewall.unresolved.len())
    }

    #[test]
    fn ipv6_clients_of_the_mesh_need_consent() {
        for (version, address, allow, expected) in [
            ("29.7.1", "2001:db8::1", None, (0, 0)),
            ("29.8.0", "fe80::1", None, (0, 0)),
            ("29.8.0", "2001:db8::1", None, (1, 1)),
            ("29.10.1", "2001:db8::1", Some("all"), (1, 0)),
        ] {
            let old = swarm(version, PublishMode::Ingress);
            assert_eq!(
                counts(&old, address, "RETURN", allow),
                expected,
                "{version} {address}"
            );
        }
    }

    #[test]
    fn host_ports_of_tasks_without_ipv6_close_only_where_swarm_shows_the_clients() {
        const BRIDGE: &str = "fd00:18::/64 dev docker_gwbridge proto kernel\n";
        const ADDRESS: &str = "local 2001:db8::1 dev eth0 table local proto kernel\n";
        let count = |routes: &[&str], chain: &str, mode, subnet: &str| {
            let old = swarm("28.5.2", mode);
            let mut network = Network::default();
            network.ipam.push(IpamConfig {
                subnet: subnet.into(),
                ..IpamConfig::default()
            });
            let service = Service {
                spec: old.services[0].spec.clone(),
                ports: old.services[0].ports.clone(),
                ..Service::default()
            };
            let mut state = ClusterState::default();
            state.networks.insert(network.id.clone(), network.into());
            state.services.insert(service.id.clone(), service.into());
            let host = HostRules {
                host: "one".into(),
                routes_v6: routes.concat(),
                filter_v6: Some(format!("*filter\n:{chain} - [0:0]")),
                ..HostRules::default()
            };
            closed_host_ports(&old, &state, &[host]).len()
        };
        let (both, host, ipv4) = ([BRIDGE, ADDRESS], PublishMode::Host, "10.0.1.0/24");
        assert_eq!(count(&both, "DOCKER", host, ipv4), 1);
        assert_eq!(count(&both, "DOCKER", host, "fd00:1::/64"), 0);
        assert_eq!(count(&both, "DOCKER", PublishMode::Ingress, ipv4), 0);
        assert_eq!(count(&both, "DOCKER-USER", host, ipv4), 0);
        assert_eq!(count(&[BRIDGE], "DOCKER", host, ipv4), 0);
        assert_eq!(count(&[ADDRESS], "DOCKER", host, ipv4), 0);
    }

    #[test]
    fn ipv6_rules_close_host_ports_on_overlays() {
        let mut old = swarm("28.5.2", PublishMode::Host);
        assert_eq!(counts(&old, "::1", "RETURN", None), (0, 0));
        assert_eq!(counts(&old, "::1", "DROP", None), (1, 1));
        assert_eq!(counts(&old, "::1", "DROP", Some("all")), (1, 0));
        assert_eq!(counts(&old, "::1", "DROP", Some("fd00::/8")), (0, 0));
        old.services[0].spec.task.networks.clear();
        assert_eq!(counts(&old, "::1", "DROP", None), (0, 0));
    }
}
