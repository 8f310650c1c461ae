//! Applies the swarm's default egress rules to the services without the label `skep.network.egress`.
//! `skep net egress set` stores the default in the same label on the swarm.
//!
//! An enforced default has no silent exceptions. A service to which it cannot apply needs a label of its own:
//! otherwise either the service or the default is refused, whichever comes second.

use skep_model::api::policy::{EgressList, PolicyEntry, UnfilteredService};
use skep_model::*;

use super::policy::{self, MAX_RULES, count_rules, why_unenforceable};
use crate::errors::{failed_precondition, invalid};
use crate::labels;
use crate::state::ClusterState;

/// The prefix of the images of Skep's own services: the gateway and the network test.
const BUILTIN_IMAGE_PREFIX: &str = "skep-builtin:";
/// The max number of services that an error names.
const MAX_NAMED_SERVICES: usize = 10;

#[derive(Clone, Copy, PartialEq, Eq)]
struct DefaultRules<'a> {
    rules: &'a str,
    audit: bool,
}

impl<'a> DefaultRules<'a> {
    fn from_labels(swarm_labels: &'a Labels) -> Option<Self> {
        Some(Self {
            rules: egress_rules_of(swarm_labels)?,
            audit: labels::flag(swarm_labels, DEFAULT_AUDIT_LABEL) == Some(true),
        })
    }

    fn from_state(state: &'a ClusterState) -> Option<Self> {
        Self::from_labels(&state.cluster.as_ref()?.spec.labels)
    }
}

/// Whether the default is meant for a service with these labels and containers. Skep's own services are
/// exempt: the gateway must reach its backends and authentication servers, and the network test examines the
/// network and not the rules.
fn inherits(labels: &Labels, container: &ContainerSpec) -> bool {
    !labels.contains_key(EGRESS_LABEL) && !container.image.starts_with(BUILTIN_IMAGE_PREFIX)
}

fn uses_default(spec: &ServiceSpec) -> bool {
    inherits(&spec.labels, &spec.task.container)
}

/// Returns the reason why a default cannot apply to the service, if there is one.
fn why_unfiltered(state: &ClusterState, spec: &ServiceSpec) -> Option<String> {
    // The first egress rule replaces the tasks of such a service (see `task_diff.rs`), and takes its DNS
    // queries out of its VPN. A change of the default must do neither.
    let routes_own_dns = || {
        let reason =
            "a container with NET_ADMIN sends its DNS queries itself, unless its service has own rules";
        spec.task.container.has_net_admin().then(|| reason.to_string())
    };
    why_unenforceable(state, spec).or_else(routes_own_dns)
}

fn is_covered(state: &ClusterState, spec: &ServiceSpec) -> bool {
    uses_default(spec) && why_unfiltered(state, spec).is_none()
}

fn specs(state: &ClusterState) -> impl Iterator<Item = &ServiceSpec> {
    state.services.values().map(|service| &service.spec)
}

/// Lists the services without a label to which a default cannot apply, sorted by name.
fn unfiltered(state: &ClusterState) -> Vec<UnfilteredService> {
    let services = specs(state).filter(|spec| uses_default(spec)).filter_map(|spec| {
        Some(UnfilteredService {
            reason: why_unfiltered(state, spec)?,
            service: spec.name.clone(),
        })
    });
    let mut services: Vec<UnfilteredService> = services.collect();
    services.sort();
    services
}

/// Checks a new or changed service against the default.
pub fn check_service(state: &ClusterState, spec: &ServiceSpec) -> Result<(), Rejection> {
    let Some(default) = DefaultRules::from_state(state) else {
        return Ok(());
    };
    if !default.audit
        && uses_default(spec)
        && let Some(reason) = why_unfiltered(state, spec)
    {
        return Err(failed_precondition(format!(
            "the swarm's default egress rules cannot be enforced: {reason}. To exempt the service, set the label {EGRESS_LABEL}=all"
        )));
    }
    let others = specs(state).filter(|other| other.name != spec.name);
    check_count(default, others.chain([spec]))
}

/// Checks the default in the swarm's new spec.
pub fn check_swarm(state: &ClusterState, spec: &ClusterSpec) -> Result<(), Rejection> {
    for entry in labels::entries(labels::Scope::Swarm, &spec.labels) {
        if [EGRESS_LABEL, DEFAULT_AUDIT_LABEL].contains(&entry.key) {
            entry.check_value().map_err(invalid)?;
        }
    }
    let default = DefaultRules::from_labels(&spec.labels);
    let Some(default) = default.filter(|new| Some(*new) != DefaultRules::from_state(state)) else {
        return Ok(());
    };
    let unfiltered = unfiltered(state);
    if !default.audit && !unfiltered.is_empty() {
        let named = unfiltered.iter().take(MAX_NAMED_SERVICES);
        let names: Vec<&str> = named.map(|entry| entry.service.as_str()).collect();
        let names = names.join(", ");
        return Err(failed_precondition(format!(
            "the default cannot be enforced for these services: {names}. 'skep net egress ls' lists all of them with the reason. To exempt a service, set its label {EGRESS_LABEL}=all"
        )));
    }
    check_count(default, specs(state))
}

/// Checks the swarm's limit of rules. The data plane stores the default only once.
fn check_count<'a>(
    default: DefaultRules<'_>,
    specs: impl Iterator<Item = &'a ServiceSpec>,
) -> Result<(), Rejection> {
    let entries = policy_rules::count_entries(default.rules);
    let count = entries + specs.map(count_rules).sum::<usize>();
    if count > MAX_RULES {
        return Err(failed_precondition(format!(
            "the swarm would have {count} network rules, the limit is {MAX_RULES}; the default egress rules count as {entries}"
        )));
    }
    Ok(())
}

/// Like [`policy::local_workload`], but with the default if it applies to the service.
pub fn local_workload(state: &ClusterState, spec: &ServiceSpec) -> WorkloadAssignment {
    let mut workload = policy::local_workload(spec);
    if let Some(default) = DefaultRules::from_state(state)
        && is_covered(state, spec)
    {
        workload.egress = Some(default.rules.to_string());
        workload.audits_egress = default.audit;
        workload.has_default_egress = true;
    }
    workload
}

/// The name and labels of a task's service, for the task's node. After the service was removed, the node
/// learns only from these labels that the task's DNS queries are limited, so they then include the default.
pub fn annotations(state: &ClusterState, task: &Task) -> Shared<Annotations> {
    let mut annotations = task.service.clone();
    if let Some(default) = DefaultRules::from_state(state)
        && !default.audit
        && !state.services.contains_key(&task.service_id)
        && inherits(&task.service.labels, &task.spec.container)
    {
        let rules = default.rules.to_string();
        annotations.labels.insert(EGRESS_LABEL.to_string(), rules);
    }
    annotations
}

/// Entries for the list of all rules: the default itself, and a copy for each service to which it applies.
pub fn entries(state: &ClusterState) -> Vec<PolicyEntry> {
    let Some(default) = DefaultRules::from_state(state) else {
        return Vec::new();
    };
    let entry = |kind: &str, name: &str| PolicyEntry {
        kind: kind.to_string(),
        name: name.to_string(),
        label: EGRESS_LABEL.to_string(),
        allows: default.rules.to_string(),
        audit: default.audit,
        ..PolicyEntry::default()
    };
    let covered = specs(state).filter(|spec| is_covered(state, spec));
    let services = covered.map(|spec| entry("service", &spec.name));
    services.chain([entry("swarm", "(default)")]).collect()
}

/// Describes the default, and the services that do not follow it.
pub fn list(state: &ClusterState) -> EgressList {
    let default = DefaultRules::from_state(state);
    let mut services = policy::list(state);
    services.retain(|entry| entry.label == EGRESS_LABEL);
    EgressList {
        allow: default
            .map_or(allow_list::ALL, |default| default.rules)
            .to_string(),
        audit: default.is_some_and(|default| default.audit),
        services,
        unfiltered: unfiltered(state),
    }
}
