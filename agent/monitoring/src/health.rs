//! Collects the facts for the health rules of `control/orchestrator/src/health.rs`, and lists the health
//! issues that this node knows of.

use std::collections::BTreeMap;

use skep_acme::core::domain_sets::routing_table;
use skep_acme::core::inventory::{Inventory, ParseCache, read_inventory};
use skep_acme::core::names::title;
use skep_manager::Manager;
use skep_model::NodeId;
use skep_model::api::finding::Finding;
use skep_orchestrator::gateway::gateway;
use skep_orchestrator::health::{Certificate, HealthIssue, Observations, find};
use skep_orchestrator::state::ClusterState;
use skep_routing::table::Table;

use crate::alerts::core::status::recorded_issues;

/// Max number of down nodes that are listed by name. The rest are only counted.
const MAX_LISTED_NODES: usize = 5;

/// Parse results that [`gather_facts`] reuses between calls.
#[derive(Default)]
pub struct Cache {
    certificates: ParseCache,
    routes: Option<Table>,
}

/// Gathers the facts that every manager has. Disks are not measured. `now` is in Unix seconds.
pub fn gather_facts(manager: &Manager, state: &ClusterState, cache: &mut Cache, now: i64) -> Observations {
    let raft_ids = state.nodes.values().map(|node| node.raft_id);
    // Without a gateway, certificates are unused and cannot cause health issues.
    let inventory = gateway(state).map_or_else(Inventory::default, |_| {
        read_inventory(state, &mut cache.certificates)
    });
    cache.routes = gateway(state).and_then(|_| routing_table(state, cache.routes.as_ref()));
    Observations {
        now,
        reachable_managers: raft_ids
            .filter(|id| *id != 0 && manager.is_reachable(*id))
            .collect(),
        disks: BTreeMap::new(),
        certificates: certificates(&inventory),
        route_errors: cache.routes.as_ref().map(Table::errors).unwrap_or_default(),
    }
}

fn certificates(inventory: &Inventory) -> BTreeMap<String, Certificate> {
    let failing = inventory
        .orders
        .iter()
        .filter(|order| !order.progress.error.is_empty());
    let newest = inventory.newest().map(|(stored, parsed)| {
        let order = failing
            .clone()
            .find(|order| !order.names.is_disjoint(&parsed.names));
        let certificate = Certificate {
            name: stored.title.clone(),
            not_before: parsed.not_before,
            not_after: parsed.not_after,
            is_auto_renewed: stored.acme.is_some(),
            order_error: order.map(|order| order.progress.error.clone()),
        };
        (title(&parsed.names), certificate)
    });
    newest.collect()
}

/// The health issues that every manager knows of: those that the rules find, and those that the leader has
/// recorded.
pub fn all(state: &ClusterState, facts: &Observations) -> Vec<HealthIssue> {
    [find(state, facts), recorded_issues(state)].concat()
}

/// Converts the health issues to findings for the local node. Omits issues about the local node and its
/// disks, because the node has more recent data about itself.
pub fn to_findings(mut issues: Vec<HealthIssue>, local_id: &NodeId) -> Vec<Finding> {
    issues.retain(|issue| !issue.matches("node", local_id) && !issue.matches("disk-full", local_id));
    let findings = issues.into_iter().map(|issue| issue.finding);
    let (mut down, others): (Vec<_>, Vec<_>) = findings.partition(|finding| finding.id == "node-down");
    if down.len() > MAX_LISTED_NODES + 1 {
        let text = format!(
            "nodes that are down, too: {} more",
            down.drain(MAX_LISTED_NODES..).len()
        );
        down.push(Finding::warning("node-down", text, "docker node ls"));
    }
    [down, others].concat()
}

#[cfg(test)]
mod tests;
