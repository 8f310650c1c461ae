//! Reads and validates the labels of network policy, and builds the policy's assignments.
//! `control/model/src/policy_rules.rs` has the syntax of rules, and `docs/guides/network-policy.md` their
//! meaning.

#[cfg(test)]
mod tests;

use skep_model::api::policy::PolicyEntry;
use skep_model::*;

use crate::errors::{failed_precondition, invalid};
use crate::floating_ip::scope_of;
use crate::gateway::{is_gateway, stack_of};
use crate::host_network::is_on_host;
use crate::labels;
use crate::network::allow_list::AllowLists;
use crate::network::unmatched_peers;
use crate::state::{By, ClusterState, has_ended, networks_of, uses_ingress};

/// The max number of rules in the swarm. The data plane has space for all of them on one node.
pub(super) const MAX_RULES: usize = 16_384;

/// Checks that a network's isolation can be enforced.
pub fn check_network(spec: &NetworkSpec) -> Result<(), Rejection> {
    let name = &spec.name;
    if spec.labels.contains_key(PROXY_LABEL) && !spec.labels.contains_key(ISOLATE_LABEL) {
        return Err(invalid(format!(
            "label {PROXY_LABEL} has no effect without {ISOLATE_LABEL}"
        )));
    }
    if isolation(&spec.labels).is_none() {
        return Ok(());
    }
    if spec.is_node_local() {
        let driver = &spec.driver;
        return Err(invalid(format!(
            "network {name} cannot be isolated: Skep filters only overlay networks, and its driver is {driver}"
        )));
    }
    if spec.ingress {
        return Err(invalid(format!(
            "network {name} cannot be isolated: it only carries published ports; isolate the networks of the services"
        )));
    }
    Ok(())
}

/// Checks that a service's rules are valid and can be enforced.
pub fn check_service(state: &ClusterState, spec: &ServiceSpec) -> Result<(), Rejection> {
    let Some(label) = [INGRESS_LABEL, EGRESS_LABEL]
        .into_iter()
        .find(|label| rules_of(spec, label).is_some())
    else {
        return Ok(());
    };
    for entry in labels::entries(labels::Scope::Service, &spec.labels) {
        if [INGRESS_LABEL, EGRESS_LABEL, AUDIT_LABEL].contains(&entry.key) {
            entry.check_value().map_err(invalid)?;
        }
    }
    if let Some(reason) = why_unenforceable(state, spec) {
        return Err(invalid(format!("label {label} cannot be enforced: {reason}")));
    }
    let others = state
        .services
        .marked(By::Policy)
        .filter(|other| other.spec.name != spec.name);
    let count = count_rules(spec) + others.map(|other| count_rules(&other.spec)).sum::<usize>();
    if count > MAX_RULES {
        return Err(failed_precondition(format!(
            "label {label}: the swarm would have {count} network rules, the limit is {MAX_RULES}"
        )));
    }
    Ok(())
}

/// Returns the reason why no rules can be enforced for the service, if there is one.
pub(super) fn why_unenforceable(state: &ClusterState, spec: &ServiceSpec) -> Option<String> {
    if is_gateway(spec) {
        return Some("the gateway follows its routes; limit its clients with skep.ingress.allow".to_string());
    }
    if spec.task.container.is_privileged() {
        return Some(format!(
            "a container with {PRIVILEGED_LABEL} can change its node's filters; grant single capabilities and devices instead"
        ));
    }
    let networks = networks_of(spec);
    // A port in the routing mesh puts the tasks on the ingress network instead of Docker's bridge.
    let is_on_ingress = spec
        .endpoint
        .as_ref()
        .is_some_and(|endpoint| uses_ingress(&endpoint.ports));
    if networks.is_empty() && !is_on_ingress {
        return Some("the service is on no overlay network; add one".to_string());
    }
    for target in networks.iter().map(|network| &network.target) {
        let network = state.networks.get(target);
        if network.is_none_or(|network| network.spec.is_node_local()) {
            let name = network.map_or_else(
                || predefined_name(target).unwrap_or(target),
                |network| &network.spec.name,
            );
            return Some(format!(
                "the service is on the network {name}, and Skep filters only overlay networks"
            ));
        }
    }
    None
}

/// The number of entries in a service's ingress and egress rules.
pub(crate) fn count_rules(spec: &ServiceSpec) -> usize {
    let values = [INGRESS_LABEL, EGRESS_LABEL]
        .into_iter()
        .filter_map(|label| rules_of(spec, label));
    values.map(policy_rules::count_entries).sum()
}

/// The value of [`INGRESS_LABEL`] or [`EGRESS_LABEL`], if it limits the service.
fn rules_of<'a>(spec: &'a ServiceSpec, label: &str) -> Option<&'a str> {
    match label {
        EGRESS_LABEL => egress_rules_of(&spec.labels),
        _ => spec.labels.get(label).map(String::as_str),
    }
}

/// Builds the policy assignment of a service for the nodes that do not run its tasks. It has the service's
/// name, stack and ingress rules, but no egress rules.
pub fn public_workload(spec: &ServiceSpec) -> WorkloadAssignment {
    WorkloadAssignment {
        name: spec.name.clone(),
        stack: stack_of(spec).to_string(),
        is_gateway: is_gateway(spec),
        ingress: spec.labels.get(INGRESS_LABEL).cloned(),
        egress: None,
        has_default_egress: false,
        is_container: false,
        audits_ingress: audits(&spec.labels, INGRESS_LABEL),
        audits_egress: audits(&spec.labels, EGRESS_LABEL),
    }
}

/// A service's name, stack, ingress rules and egress rules, for the nodes that run its tasks.
pub fn local_workload(spec: &ServiceSpec) -> WorkloadAssignment {
    WorkloadAssignment {
        egress: egress_rules_of(&spec.labels).map(str::to_string),
        ..public_workload(spec)
    }
}

/// A plain container's identity for network policy. The container has no rules, but rules can name it.
///
/// Only the container's name counts. Its host name and aliases do not, even while the name is still unknown.
pub fn container_workload(attachment: &Attachment) -> WorkloadAssignment {
    let name = attachment.names.first().filter(|name| !name.is_empty());
    WorkloadAssignment {
        name: name.cloned().unwrap_or_else(|| attachment.id.to_string()),
        is_container: true,
        ..WorkloadAssignment::default()
    }
}

/// Lists all rules of the swarm: networks first, then by name.
pub fn list(state: &ClusterState) -> Vec<PolicyEntry> {
    let networks = state.networks.values().filter_map(|network| {
        let isolation = isolation(&network.spec.labels)?;
        Some(PolicyEntry {
            kind: "network".to_string(),
            name: network.spec.name.clone(),
            label: ISOLATE_LABEL.to_string(),
            allows: isolation.proxies.join(","),
            audit: isolation.audit,
            unmatched: unmatched_peers::of_network(state, &network.spec),
        })
    });
    let services = state.services.values().flat_map(|service| {
        [INGRESS_LABEL, EGRESS_LABEL].into_iter().filter_map(|label| {
            Some(PolicyEntry {
                allows: service.spec.labels.get(label)?.clone(),
                kind: "service".to_string(),
                name: service.spec.name.clone(),
                label: label.to_string(),
                audit: audits(&service.spec.labels, label),
                unmatched: match label {
                    INGRESS_LABEL => unmatched_peers::of_service(state, &service.spec),
                    _ => Default::default(),
                },
            })
        })
    });
    let mut entries: Vec<PolicyEntry> = networks.chain(services).collect();
    entries.sort();
    entries
}

/// Lists the published ports that have an allow list, and the host-mode ports of containers. Empty if the
/// swarm has no policy.
pub fn restricted_ports(state: &ClusterState) -> Vec<RestrictedPortsAssignment> {
    let cluster = state.cluster.as_ref();
    let has_default = cluster.is_some_and(|cluster| egress_rules_of(&cluster.spec.labels).is_some());
    if !has_default && state.networks.count(By::Policy, "") + state.services.count(By::Policy, "") == 0 {
        return Vec::new();
    }
    let allow_lists = AllowLists::from_state(state);
    let services = state.services.values().filter(|service| {
        !service.ports.is_empty() || !address_ports::external(&service.spec.task.container).is_empty()
    });
    services
        .filter_map(|service| {
            let is_open = allow_lists.for_labels(&service.spec.labels).is_empty();
            let mut ports = published_ports(state, service);
            if is_open {
                // A task on the host's network counts as a process of the host.
                let is_container = !is_on_host(state, &service.spec);
                ports.retain(|port| is_container && port.publish_mode() == PublishMode::Host);
            }
            (!is_open || !ports.is_empty()).then(|| RestrictedPortsAssignment {
                service_id: service.id.clone(),
                ports,
                floating_ip: scope_of(service).map(Address::from),
                is_protected: is_protected(state, &service.spec, false),
                audits_protection: is_protected(state, &service.spec, true),
                is_open,
            })
        })
        .collect()
}

/// The service's ports, including the host-mode ports that the Engines have chosen for its tasks.
fn published_ports(state: &ClusterState, service: &Service) -> Vec<PortConfig> {
    let mut ports = service.ports.clone();
    if ports.iter().any(|port| port.published_port == 0) {
        ports.retain(|port| port.published_port != 0);
        let tasks = state
            .tasks
            .by(By::Service, &service.id)
            .filter(|task| !has_ended(task));
        ports.extend(tasks.flat_map(|task| task.status.ports.iter().cloned()));
    }
    ports.extend(address_ports::external(&service.spec.task.container));
    ports
}

/// Whether ingress rules or isolation limit which containers may connect to the service. Considers either
/// the enforced rules or those in audit mode.
fn is_protected(state: &ClusterState, spec: &ServiceSpec, in_audit: bool) -> bool {
    let networks = networks_of(spec)
        .iter()
        .filter_map(|network| state.networks.get(&network.target));
    let mut isolations = networks.filter_map(|network| isolation(&network.spec.labels));
    let has_rules =
        spec.labels.contains_key(INGRESS_LABEL) && audits(&spec.labels, INGRESS_LABEL) == in_audit;
    has_rules || (!is_gateway(spec) && isolations.any(|isolation| isolation.audit == in_audit))
}
