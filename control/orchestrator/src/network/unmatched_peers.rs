//! Finds the services and stacks that network policy names, but that do not exist. Such a name is often a
//! typo. It is accepted, because the peer may be deployed later.

use std::collections::BTreeSet;

use skep_model::policy_rules::{Source, full_names, parse_ingress};
use skep_model::{INGRESS_LABEL, NetworkSpec, STACK_LABEL, ServiceSpec, isolation};

use crate::gateway::stack_of;
use crate::state::ClusterState;

/// The unmatched peers in the service's ingress rules. The service itself need not exist yet. Plain
/// containers are omitted, because they often run only for a short time.
pub fn of_service(state: &ClusterState, spec: &ServiceSpec) -> BTreeSet<String> {
    let label = spec.labels.get(INGRESS_LABEL);
    let rules = label.and_then(|text| parse_ingress(text).ok());
    let exists = |name: String| name == spec.name || state.service_named(&name).is_some();
    let has_stack = |name: &str| {
        let mut services = state.services.values();
        stack_of(spec) == name || services.any(|service| stack_of(&service.spec) == name)
    };
    let unmatched = |peer: Source| match peer {
        Source::Service(name) if !full_names(&name, stack_of(spec)).any(exists) => Some(name),
        Source::Stack(name) if !has_stack(&name) => Some(format!("stack/{name}")),
        _ => None,
    };
    let peers = rules.into_iter().flatten().map(|rule| rule.peer);
    peers.filter_map(unmatched).collect()
}

/// The unmatched proxies of an isolated network.
pub fn of_network(state: &ClusterState, spec: &NetworkSpec) -> BTreeSet<String> {
    let stack = spec.labels.get(STACK_LABEL).map_or("", String::as_str);
    let exists = |name: String| state.service_named(&name).is_some();
    let proxies = isolation(&spec.labels)
        .into_iter()
        .flat_map(|found| found.proxies);
    proxies
        .filter(|name| !name.is_empty() && !full_names(name, stack).any(exists))
        .collect()
}

/// The warning for a service that is created or updated.
pub fn warning(state: &ClusterState, spec: &ServiceSpec) -> Option<String> {
    let names = Vec::from_iter(of_service(state, spec));
    (!names.is_empty()).then(|| {
        format!(
            "label {INGRESS_LABEL} of {}: no service matches {} yet; after the deployment, check skep net policy ls",
            spec.name,
            names.join(", ")
        )
    })
}
