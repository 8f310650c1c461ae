//! Names the rules and services in the violations that the data plane reports.

use std::collections::BTreeMap;

use skep_ebpf_loader::{DropReason, ViolationKey};
use skep_model::policy::{IPV4_ONLY_RULE, ISOLATE_LABEL, NODE_ADDRESS_LABEL};
use skep_model::{Assignments, EGRESS_LABEL, INGRESS_LABEL, PolicyViolation, allow_list};

use crate::policy::core::rules::identities;

/// Returns the label of the policy rule behind this drop reason, or `None` if no rule causes that reason.
pub fn rule_label(reason: DropReason) -> Option<&'static str> {
    match reason {
        DropReason::Isolated => Some(ISOLATE_LABEL),
        DropReason::IngressRule => Some(INGRESS_LABEL),
        DropReason::EgressRule => Some(EGRESS_LABEL),
        DropReason::RestrictedPort => Some(allow_list::LABEL),
        DropReason::UnconfirmedAddress => Some(NODE_ADDRESS_LABEL),
        DropReason::ConfinedIpv6 => Some(IPV4_ONLY_RULE),
        _ => None,
    }
}

/// Adds service names to the violation counters. Omits services that this node no longer knows.
pub fn name_violations(
    assignments: &Assignments,
    counts: &BTreeMap<ViolationKey, u64>,
) -> Vec<PolicyViolation> {
    if counts.is_empty() {
        return Vec::new();
    }
    let endpoints = assignments.endpoints.values().map(|endpoint| &endpoint.workload);
    let workloads = endpoints
        .chain(assignments.tasks.values().map(|task| &task.workload))
        .flatten();
    let names = workloads.map(|workload| (identities(workload)[0], workload.name.as_str()));
    let names: BTreeMap<u64, &str> = names.chain([(0, "")]).collect();
    let violations = counts.iter().filter_map(|(key, packets)| {
        Some(PolicyViolation {
            from: names.get(&key.client)?.to_string(),
            to: names.get(&key.server)?.to_string(),
            rule: rule_label(DropReason::from_number(key.reason)?)?.to_string(),
            is_audited: key.is_audited != 0,
            packets: *packets,
        })
    });
    violations.collect()
}
