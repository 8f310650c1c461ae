//! Findings about what nodes claim. `apply/node_claims.rs` decides which claims are refused.

use std::collections::{BTreeMap, BTreeSet};

use ipnet::IpNet;
use skep_model::api::advice::Advice;
use skep_model::api::finding::{Finding, FindingId};
use skep_model::*;

use crate::assign::endpoints::{service_assignments, task_endpoints};
use crate::network::deny_list::trusted_proxies;
use crate::state::{ClusterState, node_name};
use crate::swarm_summary::members;

/// Describes the node's refused claims. A node that is down has none: it is normal that another host takes
/// over its address.
pub fn describe(node: &Node) -> Vec<String> {
    let mut texts = Vec::new();
    if node.has_left || matches!(node.state(), NodeState::Down | NodeState::Disconnected) {
        return texts;
    }
    if !node.address_conflict.is_empty() {
        let conflict = &node.address_conflict;
        texts.push(format!(
            "it gets no overlay traffic, because its address {conflict}"
        ));
    }
    if !node.refused_hostname.is_empty() {
        let name = &node.refused_hostname;
        texts.push(format!(
            "its new host name {name:?} is refused, because another node has it"
        ));
    }
    if node.has_refused_key {
        texts.push(
            "a WireGuard key is refused: another node has it, or the node reports too many".to_string(),
        );
    }
    texts
}

/// Reports the node's refused claims.
pub(super) fn refused(node: &Node) -> Option<Finding> {
    let texts = describe(node);
    if texts.is_empty() {
        return None;
    }
    let text = format!("node {}: {}", node_name(node), texts.join("; "));
    // Only the user knows which of the two nodes is wrong, so no command can fix this.
    let advice = Advice::new(
        "correct the host, or remove the node that is wrong",
        "docker node ls",
    );
    Some(Finding::warning(FindingId::NodeClaim, text, advice))
}

/// Returns a finding for each plain container that has the name of a service or task on its network, with
/// the id of its attachment. Other nodes ignore such a name: see
/// `agent/network/src/dns/core/container_table.rs`.
pub(super) fn taken_names(state: &ClusterState) -> Vec<(String, Finding)> {
    let running = || {
        state
            .attachments
            .values()
            .filter(|attachment| !attachment.stopped)
    };
    let taken = swarm_names(state, running().map(|attachment| &attachment.network.network_id));
    let findings = running().filter_map(|attachment| {
        let network = state.networks.get(&attachment.network.network_id)?;
        let names = taken.get(&network.id)?;
        let suffix = format!(".{}", network.spec.name.to_ascii_lowercase());
        let name = attachment.known_names().find(|name| {
            let name = name.trim_end_matches('.').to_ascii_lowercase();
            names.contains(&name)
                || name
                    .strip_suffix(suffix.as_str())
                    .is_some_and(|bare| names.contains(bare))
        })?;
        let text = format!(
            "a plain container on node {} has the name {name:?} of a service or task on network {}: \
             other nodes ignore it",
            state.name_of_node(&attachment.node_id),
            network.spec.name
        );
        let finding = Finding::warning(
            FindingId::ContainerName,
            text,
            "give the container another name or alias",
        );
        Some((attachment.id.to_string(), finding))
    });
    findings.collect()
}

/// Returns the DNS names of the services and tasks on each of the networks, in lower case.
fn swarm_names<'a>(
    state: &ClusterState,
    networks: impl Iterator<Item = &'a NetworkId>,
) -> BTreeMap<NetworkId, BTreeSet<String>> {
    let mut all: BTreeMap<NetworkId, BTreeSet<String>> =
        networks.map(|id| (id.clone(), BTreeSet::new())).collect();
    if all.is_empty() {
        return all;
    }
    for service in state
        .services
        .values()
        .flat_map(|service| service_assignments(state, service))
    {
        if let Some(names) = all.get_mut(&service.network_id) {
            for name in service.aliases.iter().chain([&service.name]) {
                let name = name.to_ascii_lowercase();
                names.extend([format!("tasks.{name}"), name]);
            }
        }
    }
    for task in state.tasks.values() {
        if !task
            .networks
            .iter()
            .any(|network| all.contains_key(&network.network_id))
        {
            continue;
        }
        for endpoint in task_endpoints(state, task) {
            if let Some(names) = all.get_mut(&endpoint.network_id) {
                names.extend(endpoint.names.iter().map(|name| name.to_ascii_lowercase()));
            }
        }
    }
    all
}

/// Reports the first of the workers' further addresses that a range in `trusted-ips` would include. It may be
/// a proxy's address. The gateway must exclude it anyway: if it is the worker's, containers can send from it.
pub(super) fn excluded_proxy(state: &ClusterState) -> Option<(String, Finding)> {
    let entries: Vec<IpNet> = trusted_proxies(state).collect();
    let is_excluded = |address: &IpNet| {
        entries.iter().any(|entry| entry.contains(address)) && !entries.as_slice().contains(address)
    };
    let mut workers = members(state).filter(|node| node.raft_id == 0);
    let (node, address) = workers.find_map(|node| {
        let reported = node.description.as_ref()?.other_addresses.iter();
        let mut addresses = reported.map(|address| IpNet::from(address.ip()));
        Some((node, addresses.find(is_excluded)?.addr()))
    })?;
    let text = format!(
        "the gateway does not trust {address} as a proxy, because node {} reports that address as its own",
        node_name(node)
    );
    let advice = "list the proxies' exact addresses in trusted-ips, instead of a range";
    Some((
        node.id.to_string(),
        Finding::warning(FindingId::TrustedIps, text, advice),
    ))
}
