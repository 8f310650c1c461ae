//! The conditions of published ports, floating IPs, encryption and network policy.
//!
//! The nodes enforce ports, encryption and policy, and report when that fails. These objects therefore work
//! only as long as every node that is up confirms that it has no problem.

use skep_model::api::advice::Advice;
use skep_model::api::condition::{Condition, Reporting};
use skep_model::api::finding::Finding;
use skep_model::*;

use super::evidence::Evidence;
use super::{cron, nodes, services};
use crate::floating_ip::format_ip;
use crate::network::encryption::is_encrypted;
use crate::network::policy;
use crate::state::{ClusterState, node_name, serving};
use crate::swarm_summary::{ServiceTasks, members};

/// The nodes have this long to agree on a holder after a floating IP or its owners have changed.
const CLAIM_PERIOD: Nanos = 10 * SECOND;

/// The condition of all objects that the nodes enforce. It names no object yet.
fn enforcement(state: &ClusterState, now: Timestamp) -> Condition {
    let mut up = members(state).filter(|node| !nodes::is_down(node));
    match up.find(|node| !nodes::condition(state, node, now).is_healthy()) {
        Some(node) => Condition::unknown_because("", format!("node {} does not confirm it", node_name(node))),
        None => Condition::working("", now),
    }
}

fn for_object(condition: &Condition, object: String) -> Condition {
    Condition {
        object,
        ..condition.clone()
    }
}

pub fn published_ports(state: &ClusterState, evidence: &Evidence) -> Vec<Condition> {
    let now = evidence.time();
    let enforced = enforcement(state, now);
    let mut all = Vec::new();
    for service in state
        .services
        .values()
        .filter(|service| !service.ports.is_empty())
    {
        // A port without a task is in the condition of its service.
        let condition = if serving(state, &service.id).next().is_some() {
            enforced.clone()
        } else {
            let service_tasks = ServiceTasks::from_state(state, service);
            let condition = match &service.cron {
                Some(status) => cron::condition(state, &service_tasks, status, now),
                None => services::condition(state, &service_tasks, now),
            };
            condition.reported(Reporting::ByCause)
        };
        all.extend(service.ports.iter().map(|port| {
            let protocol = port.protocol().as_str();
            for_object(
                &condition,
                format!("{}:{}/{protocol}", service.spec.name, port.published_port),
            )
        }));
    }
    all
}

pub fn encryption(state: &ClusterState, evidence: &Evidence) -> Vec<Condition> {
    let enforced = enforcement(state, evidence.time());
    let networks = state
        .networks
        .values()
        .filter(|network| is_encrypted(state, network));
    networks
        .map(|network| for_object(&enforced, network.spec.name.clone()))
        .collect()
}

pub fn policies(state: &ClusterState, evidence: &Evidence) -> Vec<Condition> {
    let enforced = enforcement(state, evidence.time());
    let entries = policy::list(state).into_iter();
    entries
        .map(|entry| for_object(&enforced, format!("{} {}", entry.name, entry.label)))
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
        return Condition::working(&ip, now)
            .with_findings(holder.lacks_majority.then(|| no_majority(&ip)), now)
            .with_findings(provider_failed(state, address, holder.node), now);
    }
    if now.saturating_sub(address.meta.updated_at) < CLAIM_PERIOD {
        return Condition::starting(&ip);
    }
    let explanation = if address.owners.is_empty() {
        "no node may hold it: start or activate a node that meets its constraints"
    } else if address.stale_nodes.is_empty() {
        "start one of its owners and most of its observers, and check that they reach each other"
    } else {
        "the swarm was recovered, so a node takes it only if no other host answers for it: switch off the \
         lost hosts, and start one of its owners"
    };
    let text = format!("no node holds floating IP {ip}");
    let finding = Finding::error(
        "floating-ip",
        text,
        Advice::new(explanation, "skep floating-ip ls"),
    );
    Condition::failing(&ip, finding, now)
}

fn no_majority(ip: &str) -> Finding {
    let text = format!("floating IP {ip} is held without a majority, so a second node may hold it too");
    let explanation = "start most of its observers, and check that they reach each other";
    Finding::warning(
        "floating-ip",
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
    (status.state() == ProviderState::Failed).then(|| Finding::error("floating-ip", text, advice))
}
