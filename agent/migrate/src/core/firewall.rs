//! Translates the rules in the iptables chain `DOCKER-USER` into values of `skep.ingress.allow`, and parses
//! the option `--allow`.
//!
//! Traffic to Skep's published ports bypasses that chain, so a migration would open any port that the chain
//! blocks. [`rule`] parses single rules, and [`host`] evaluates the rules of one host. This file combines the
//! results for all ports and hosts. If one allow list cannot express the rules, the user must decide with
//! `--allow`.

pub mod host;
pub mod rule;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use skep_host::core::iptables::{DEFAULT_BRIDGE, GATEWAY_BRIDGE};
use skep_migrate_common::allow_rule::AllowRule;
use skep_model::{NetworkId, PortConfig, Protocol, PublishMode, StringEnum, allow_list};
use skep_network::access::core::address_set::{AddressSet, NOBODY};
use skep_orchestrator::state::{networks_of, uses_ingress};

use self::host::{Filter, Port};
pub use self::host::{HostRules, Listings};
use super::swarmkit::{OldService, OldSwarm};

/// The result of translating the rules of all hosts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Firewall {
    /// The allow lists to set as labels, including those from `--allow`. A later entry overrides an earlier
    /// one.
    pub allowed: Vec<AllowRule>,
    /// The rules in `DOCKER-USER`, grouped by host. Empty if no rule can block a packet.
    pub rules: Vec<String>,
    /// The plan's lines about each service whose rules cannot be translated. The migration must not start
    /// while there are any.
    pub unresolved: Vec<String>,
}

/// Whether a rule in the host's chain `DOCKER-USER` can block a packet.
pub fn has_rules(host: &HostRules) -> bool {
    !Host::read(host).lines().is_empty()
}

/// Combines the firewall rules of `hosts` with the user's `--allow` options. No service becomes more open
/// than it was on any host, unless an option says so. An option without a service name replaces all
/// translated rules.
///
/// The swarm's default allow list admits only the clients that every service admits. This matters because a
/// recreated service loses its label, and falls back to the default.
pub fn combine(old: &OldSwarm, hosts: &[HostRules], overrides: &[AllowRule]) -> Firewall {
    let hosts: Vec<Host<'_>> = hosts.iter().map(Host::read).collect();
    let mut firewall = Firewall {
        rules: hosts.iter().flat_map(Host::lines).collect(),
        ..Firewall::default()
    };
    let user_rule = |service: Option<&str>| {
        overrides
            .iter()
            .rfind(|user_rule| user_rule.service.as_deref() == service)
    };
    if !firewall.rules.is_empty() && user_rule(None).is_none() {
        let new_port = Port {
            protocol: "tcp",
            published: None,
            target: None,
            bridge: Some(GATEWAY_BRIDGE),
        };
        let mut default = Verdict::evaluate(&hosts, &[(String::new(), new_port)]).clients;
        let mut services = Vec::from_iter(old.services.iter().filter(|service| !service.ports.is_empty()));
        services.sort_by_key(|service| &service.spec.name);
        for service in services {
            let name = &service.spec.name;
            let existing_label = service.spec.labels.get(allow_list::LABEL);
            let clients = match user_rule(Some(name.as_str())) {
                Some(user_rule) => {
                    AddressSet::from_allow_list(&allow_list::parse(&user_rule.networks).unwrap_or_default())
                }
                // The service already has a valid label from its stack file.
                None if existing_label.is_some_and(|label| allow_list::parse(label).is_ok()) => continue,
                None => firewall.translate(old, &hosts, service),
            };
            default = default.intersection(&clients);
        }
        if default != AddressSet::all() {
            firewall.allow(None, &default);
        } else if hosts.len() == 1 {
            // All ports are open to all clients, so a swarm of one host needs no allow list labels. In a
            // swarm of several hosts, the services keep their labels even then. An earlier step of the
            // migration may have set a stricter default allow list, which the labels must override.
            firewall.allowed.clear();
        }
    }
    firewall.allowed.extend_from_slice(overrides);
    firewall
}

impl Firewall {
    /// Translates the hosts' firewall rules into an allow list label for `service`. Adds a note if the user
    /// must decide with `--allow`. Returns the clients that may connect.
    fn translate(&mut self, old: &OldSwarm, hosts: &[Host<'_>], service: &OldService) -> AddressSet {
        let name = &service.spec.name;
        let Verdict { clients, mut reasons } = Verdict::evaluate(hosts, &filtered_ports(old, service));
        let cannot_limit = |port: &&PortConfig| port.published_port == 0 || port.protocol() == Protocol::Sctp;
        if clients != AddressSet::all()
            && let Some(port) = service.ports.iter().find(cannot_limit)
        {
            reasons.push(format!("Skep cannot limit port {}", port_name(port)));
        }
        if let Err(reason) = allow_list::parse(&clients.to_label()) {
            reasons.push(reason);
        }
        let label = self.allow(Some(name.as_str()), &clients);
        if !reasons.is_empty() {
            self.unresolved.push(format!("{name}:"));
            self.unresolved
                .extend(reasons.iter().map(|reason| format!("  {reason}")));
            self.unresolved.push(format!(
                "  Specify who may connect. This value opens nothing, but may lock clients out: --allow {name}={label}"
            ));
        }
        clients
    }

    /// Adds an allow list label, and returns its value. If the list is too long for a label, the label admits
    /// nobody.
    fn allow(&mut self, service: Option<&str>, clients: &AddressSet) -> String {
        let label = Some(clients.to_label()).filter(|label| allow_list::parse(label).is_ok());
        let networks = label.unwrap_or_else(|| NOBODY.to_string());
        self.allowed.push(AllowRule {
            service: service.map(String::from),
            networks: networks.clone(),
        });
        networks
    }

    /// Returns the plan's lines about the rules, and about the labels that replace them.
    pub fn lines(&self) -> Vec<String> {
        let labels = self
            .allowed
            .iter()
            .map(|allowed| (allowed.service.as_deref(), allowed.networks.as_str()));
        let labels: BTreeMap<Option<&str>, &str> = labels.collect();
        let mut lines = self.rules.clone();
        for (service, networks) in &labels {
            let remark = if *networks == NOBODY {
                " (only the swarm itself)"
            } else {
                ""
            };
            let subject = service.unwrap_or("the default for all services");
            lines.push(format!("{subject}: {}={networks}{remark}", allow_list::LABEL));
        }
        let default = labels.get(&None).copied().unwrap_or(allow_list::ALL);
        if labels.values().any(|networks| *networks != default) {
            lines.push(
                "Deployments keep these labels, but a service that is removed and recreated gets the default: put them into your stack files.".to_string(),
            );
        }
        if labels.is_empty() && !lines.is_empty() {
            lines.push("These rules close no published port.".to_string());
        }
        lines
    }
}

struct Host<'a> {
    name: &'a str,
    v4: Filter,
    v6: Filter,
}

impl Host<'_> {
    fn read(rules: &HostRules) -> Host<'_> {
        Host {
            name: &rules.host,
            v4: Filter::read(&rules.v4, &rules.nat, AddressSet::all_v4()),
            v6: Filter::read(&rules.v6, "", AddressSet::all_v6()),
        }
    }

    fn lines(&self) -> Vec<String> {
        let mut lines = Vec::new();
        for (program, filter) in [("iptables", &self.v4), ("ip6tables", &self.v6)] {
            let rules = filter.rules();
            lines.extend((!rules.is_empty()).then(|| format!("{program} on {}:", self.name)));
            lines.extend(rules.iter().map(|rule| format!("  {rule}")));
        }
        lines
    }
}

/// The clients that can reach all ports of a service on all hosts.
struct Verdict {
    clients: AddressSet,
    /// The reasons why `clients` may be too restrictive.
    reasons: Vec<String>,
}

impl Verdict {
    /// Finds the clients that can reach all `ports` on all `hosts`. Only the IPv4 rules can add to `reasons`,
    /// which make the user decide. IPv6 rules do not, because Docker Swarm's routing mesh has no IPv6.
    fn evaluate(hosts: &[Host<'_>], ports: &[(String, Port<'_>)]) -> Verdict {
        let mut v4 = AddressSet::all_v4();
        let mut v6 = AddressSet::all_v6();
        let mut reasons = Vec::new();
        let mut by_clients: BTreeMap<AddressSet, BTreeMap<&str, BTreeSet<&str>>> = BTreeMap::new();
        for host in hosts {
            let mut ambiguous = BTreeSet::new();
            for (name, port) in ports {
                let access = host.v4.access(*port);
                v4 = v4.intersection(&access.clients);
                v6 = v6.intersection(&host.v6.access(*port).clients);
                ambiguous.extend(access.ambiguous);
                let by_port = by_clients.entry(access.clients).or_default();
                by_port.entry(name.as_str()).or_default().insert(host.name);
            }
            let reason = |rule: &String| {
                format!(
                    "an allow list cannot do what this rule on {} does: {rule}",
                    host.name
                )
            };
            reasons.extend(ambiguous.iter().map(reason));
        }
        if by_clients.len() > 1 {
            reasons.push("a service has one list for all ports and hosts, but its rules differ:".to_string());
            for (clients, ports) in &by_clients {
                let admitted = match clients {
                    _ if clients.is_empty() => "nobody".to_string(),
                    _ if *clients == AddressSet::all_v4() => "everybody".to_string(),
                    _ => clients.to_label(),
                };
                for (port, hosts) in ports {
                    let hosts = Vec::from_iter(hosts.iter().copied()).join(", ");
                    reasons.push(format!("  {port} on {hosts} admits {admitted}"));
                }
            }
        }
        // A user who restricts IPv4 and has no IPv6 rules does not intend to allow all of IPv6.
        if v4 != AddressSet::all_v4() && v6 == AddressSet::all_v6() {
            v6 = AddressSet::default();
        }
        Verdict {
            clients: v4.union(&v6),
            reasons,
        }
    }
}

/// The ports of `service` whose packets pass through `DOCKER-USER`, each with its name.
fn filtered_ports(old: &OldSwarm, service: &OldService) -> Vec<(String, Port<'static>)> {
    let attachments = networks_of(&service.spec);
    let is_used = |id: &NetworkId| attachments.iter().any(|network| network.target == *id);
    let networks = Vec::from_iter(old.networks.iter().filter(|network| is_used(&network.id)));
    if networks.iter().any(|network| network.spec.name == "host") {
        return Vec::new();
    }
    let tasks_bridge = match networks.iter().any(|network| network.spec.is_node_local()) {
        true => None,
        false if networks.is_empty() && !uses_ingress(&service.ports) => Some(DEFAULT_BRIDGE),
        false => Some(GATEWAY_BRIDGE),
    };
    let port = |config: &PortConfig| {
        let is_in_mesh = config.publish_mode() == PublishMode::Ingress;
        let port = Port {
            protocol: config.protocol().as_str(),
            published: u16::try_from(config.published_port)
                .ok()
                .filter(|number| *number != 0),
            target: u16::try_from(config.target_port).ok().filter(|_| !is_in_mesh),
            bridge: if is_in_mesh {
                Some(GATEWAY_BRIDGE)
            } else {
                tasks_bridge
            },
        };
        (port_name(config), port)
    };
    service.ports.iter().map(port).collect()
}

fn port_name(port: &PortConfig) -> String {
    match port.published_port {
        0 => format!(
            "{}/{} (published on any free port)",
            port.target_port,
            port.protocol().as_str()
        ),
        number => format!("{number}/{}", port.protocol().as_str()),
    }
}
