//! The conditions of published ports, floating IPs, encryption and network policy.
//!
//! The nodes enforce ports, encryption and policy, and report what they fail to enforce. These objects work
//! if every node that is up has reported, and none of them lists the object.

use skep_model::api::advice::Advice;
use skep_model::api::condition::{Condition, Reporting, State};
use skep_model::api::finding::{Finding, FindingId};
use skep_model::*;

use super::evidence::Evidence;
use super::{backends, node_findings, nodes};
use crate::floating_ip::{MODE_LABEL, dsr_failure, format_ip, mode_of};
use crate::network::encryption::is_encrypted;
use crate::network::policy;
use crate::state::{ClusterState, node_name};
use crate::swarm_summary::members;

/// The nodes have this long to agree on a holder after a floating IP or its owners have changed.
const CLAIM_PERIOD: Nanos = 10 * SECOND;
const START_OBSERVERS: &str =
    "start one of its owners and most of its observers, and check that they reach each other";

/// The enforcement failures that live nodes report, and whether a report is missing.
struct Enforcement<'a> {
    state: &'a ClusterState,
    failures: Vec<(&'a Node, &'a Unenforced)>,
    /// A node whose report is missing.
    silent: Option<&'a Node>,
    now: Timestamp,
}

impl<'a> Enforcement<'a> {
    fn new(state: &'a ClusterState, now: Timestamp) -> Enforcement<'a> {
        let mut found = Enforcement {
            state,
            failures: Vec::new(),
            silent: None,
            now,
        };
        for node in members(state).filter(|node| !nodes::is_down(node)) {
            if matches!(nodes::condition(state, node).state, State::Unknown { .. }) {
                found.silent = Some(node);
            } else if let Some(description) = &node.description
                && let Some(unenforced) = &description.unenforced
            {
                found.failures.push((node, unenforced));
            }
        }
        found
    }

    /// The node's own condition reports a failure, with its cause. If that may be silenced, the object reports
    /// the failure itself.
    fn condition(&self, object: &str, is_affected: impl Fn(&Unenforced) -> bool) -> Condition {
        let is_silenced = |node: &Node| node_findings::has_silenced(self.state, node, self.now);
        let failures = self
            .failures
            .iter()
            .filter(|(_, unenforced)| is_affected(unenforced));
        let failure = failures.min_by_key(|(node, _)| !is_silenced(node));
        match (failure, self.silent) {
            (Some((node, _)), _) => {
                let name = node_name(node);
                let text = format!("{object} does not work on node {name}");
                let advice = Advice::new(format!("find the cause on {name}"), "sudo skep doctor");
                let finding = Finding::error(FindingId::Node, text, advice);
                Condition::failing(object, finding).reported(match is_silenced(node) {
                    true => Reporting::Everywhere,
                    false => Reporting::ByCause,
                })
            }
            (None, Some(node)) => {
                Condition::unknown_because(object, format!("node {} does not confirm it", node_name(node)))
            }
            (None, None) => Condition::working(object),
        }
    }
}

pub fn published_ports(state: &ClusterState, evidence: &Evidence) -> Vec<Condition> {
    let now = evidence.time();
    let enforcement = Enforcement::new(state, now);
    let mut all = Vec::new();
    for service in state
        .services
        .values()
        .filter(|service| !service.ports.is_empty())
    {
        let without_task = backends::without_task(state, service, now);
        let dropped = dsr_is_dropped(state, service);
        let mut reported = node_findings::of_service(state, service).into_iter();
        let closed = reported.find(|finding| finding.id == FindingId::WrongPort);
        let mut reporting = Reporting::Everywhere;
        all.extend(service.ports.iter().map(|port| {
            let protocol = port.protocol().as_str();
            let object = format!("{}:{}/{protocol}", service.spec.name, port.published_port);
            let closed = closed
                .as_ref()
                .filter(|_| port.publish_mode() == PublishMode::Ingress);
            let condition = match (&without_task, closed) {
                (Some(condition), _) => Condition {
                    object: object.clone(),
                    ..condition.clone()
                },
                (None, Some(finding)) => {
                    Condition::failing(&object, finding.clone()).reported(Reporting::ByCause)
                }
                (None, None) => enforcement.condition(&object, |unenforced| unenforced.has_port(port)),
            };
            let is_failing = matches!(condition.state, State::Failing { .. });
            match &dropped {
                // Only the first port reports the finding, because it is the same for all of them.
                Some(finding) if port.publish_mode() == PublishMode::Ingress && !is_failing => {
                    Condition::failing(&object, finding.clone())
                        .reported(std::mem::replace(&mut reporting, Reporting::ByCause))
                }
                _ => condition,
            }
        }));
    }
    all
}

/// Reports a service in mode `dsr` on a network that drops direct replies.
fn dsr_is_dropped(state: &ClusterState, service: &Service) -> Option<Finding> {
    if mode_of(&service.spec) != Ok(IngressMode::Dsr) {
        return None;
    }
    let name = &service.spec.name;
    let reason = dsr_failure(state)?;
    let text = format!("service {name} has mode dsr, but replies through the entry node: {reason}");
    let fix = "turn off the network's source address checks; see the service's mode";
    let advice = Advice::new(fix, format!("docker service inspect --pretty {name}")).or_last_resort(
        "if you cannot, set the mode back, also in the stack file",
        "direct replies",
        format!("docker service update --detach --label-add {MODE_LABEL}=mesh {name}"),
    );
    Some(Finding::warning(FindingId::Dsr, text, advice))
}

pub fn encryption(state: &ClusterState, evidence: &Evidence) -> Vec<Condition> {
    let enforcement = Enforcement::new(state, evidence.time());
    let networks = state
        .networks
        .values()
        .filter(|network| is_encrypted(state, network));
    networks
        .map(|network| enforcement.condition(&network.spec.name, |unenforced| unenforced.encryption))
        .collect()
}

pub fn policies(state: &ClusterState, evidence: &Evidence) -> Vec<Condition> {
    let enforcement = Enforcement::new(state, evidence.time());
    let entries = policy::list(state).into_iter();
    entries
        .map(|entry| format!("{} {}", entry.name, entry.label))
        .map(|object| enforcement.condition(&object, |unenforced| unenforced.policy))
        .collect()
}

pub fn floating_ips(state: &ClusterState, evidence: &Evidence) -> Vec<Condition> {
    let addresses = state.floating_ips.values();
    addresses
        .map(|address| floating_ip(state, address, evidence))
        .collect()
}

fn floating_ip(state: &ClusterState, address: &FloatingIp, evidence: &Evidence) -> Condition {
    let now = evidence.time();
    let ip = format_ip(address);
    let Some(holders) = &evidence.floating_ip_holders else {
        let reason = format!("the holder of floating IP {ip} is unknown: the network of this node is not up");
        return Condition::unknown(&ip, reason, "ask another manager");
    };
    if let Some(holder) = holders.get(&address.index) {
        let node = members(state).find(|node| node.index == holder.node);
        if evidence.is_stale && node.is_some_and(has_hook) {
            // The provider's response reaches this manager only through a leader.
            return Condition::unknown_because(&ip, "this manager has no leader");
        }
        return Condition::working(&ip)
            .with_findings(holder.lacks_majority.then(|| no_majority(&ip, node)))
            .with_findings(node.and_then(|node| second_host(address, &ip, node)))
            .with_findings(provider_failed(state, address, holder.node));
    }
    if evidence.floating_ip_conflicts.contains(&address.index) {
        return Condition::failing(&ip, conflict(address, &ip));
    }
    if evidence.is_stale {
        // This manager may be cut off from a majority that holds the address.
        let reason = format!("no node that this manager reaches holds floating IP {ip}");
        return Condition::unknown(&ip, reason, Advice::new(START_OBSERVERS, "skep floating-ip ls"));
    }
    if now.saturating_sub(address.meta.updated_at) < CLAIM_PERIOD {
        return Condition::starting(&ip);
    }
    let explanation = if address.owners.is_empty() {
        "no node may hold it: start or activate a node that meets its constraints"
    } else if address.stale_nodes.is_empty() {
        START_OBSERVERS
    } else {
        "the swarm was recovered, so a node takes it only if no other host answers for it: switch off the \
         lost hosts, and start one of its owners"
    };
    let text = format!("no node holds floating IP {ip}");
    let finding = Finding::error(
        FindingId::FloatingIp,
        text,
        Advice::new(explanation, "skep floating-ip ls"),
    );
    Condition::failing(&ip, finding)
}

fn conflict(address: &FloatingIp, ip: &str) -> Finding {
    let text = format!("another host answers for floating IP {ip}, so no node in reach takes it");
    let explanation = if address.is_recovered {
        "switch off the hosts that were lost before the recovery; the agent's log on an owner has the MAC \
         address that answers"
    } else {
        "check that its owners and observers reach each other; the agent's log on an owner has the MAC \
         address that answers"
    };
    Finding::error(
        FindingId::FloatingIp,
        text,
        Advice::new(explanation, "skep floating-ip ls"),
    )
}

/// Reports a host that answers for an address besides its holder.
fn second_host(address: &FloatingIp, ip: &str, holder: &Node) -> Option<Finding> {
    let mac = holder
        .description
        .as_ref()?
        .address_conflicts
        .get(&address.index)?;
    let name = node_name(holder);
    let text = format!(
        "another host answers for floating IP {ip}, so clients may not reach {name}; its MAC address is {mac}"
    );
    let advice = Advice::new(
        format!(
            "remove the address from that host, and from the range of the DHCP server. To find the host, \
             look for its MAC address on {name}"
        ),
        "ip neighbour",
    );
    Some(Finding::error(FindingId::FloatingIp, text, advice))
}

fn has_hook(node: &Node) -> bool {
    node.description.as_ref().is_some_and(|d| d.provider.is_some())
}

fn no_majority(ip: &str, holder: Option<&Node>) -> Finding {
    let name = holder.map_or("an unknown node", node_name);
    let text =
        format!("floating IP {ip} is held without a majority by {name}, so a second node may hold it too");
    let explanation = "start most of its observers, and check that they reach each other";
    Finding::warning(
        FindingId::FloatingIp,
        text,
        Advice::new(explanation, "skep floating-ip ls"),
    )
}

/// Reports an address that the cloud provider does not route to its holder.
fn provider_failed(state: &ClusterState, address: &FloatingIp, holder: u32) -> Option<Finding> {
    let node = members(state).find(|node| node.index == holder)?;
    let report = node.description.as_ref()?.provider.as_ref()?;
    let status = report.addresses.get(&address.index)?;
    let name = node_name(node);
    let text = format!(
        "the provider has not moved floating IP {} to {name}: {}",
        format_ip(address),
        status.detail
    );
    let advice = format!("fix the --floating-ip-hook of {name}; Skep calls it again");
    (status.state() == ProviderState::Failed).then(|| Finding::error(FindingId::FloatingIp, text, advice))
}
