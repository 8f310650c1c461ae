//! Gathers the evidence for the conditions of `control/orchestrator/src/conditions.rs`, and lists the health
//! issues that this node shows.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use skep_acme::core::domain_sets::routing_table;
use skep_acme::core::inventory::{Inventory, Order, ParseCache, read_inventory};
use skep_acme::core::names::title;
use skep_common::timer_grid;
use skep_manager::Manager;
use skep_model::api::advice::Advice;
use skep_model::api::finding::{Finding, FindingId};
use skep_model::{FullDisk, Node};
use skep_network::Network;
use skep_orchestrator::conditions::{
    Certificate, Evidence, HealthIssue, Holder, fullest_disk, is_reported_by,
};
use skep_orchestrator::gateway::gateway;
use skep_orchestrator::state::ClusterState;
use skep_routing::table::Table;

use crate::alerts::core::status::alert_channel;
use crate::data_sources::{HostContext, NodeContext};
use crate::stats::disks;

/// Max number of down nodes that are listed by name. The rest are only counted.
const MAX_LISTED_NODES: usize = 5;
const DISK_POLL_INTERVAL: Duration = Duration::from_secs(10);

/// Parse results that [`gather_evidence`] reuses between calls.
#[derive(Default)]
pub struct Cache {
    certificates: ParseCache,
    routes: Option<Table>,
}

/// Gathers the evidence on a manager. `now` is in Unix seconds.
pub fn gather_evidence(
    context: &NodeContext,
    manager: &Manager,
    state: &ClusterState,
    cache: &mut Cache,
    now: i64,
) -> Evidence {
    let raft_ids = state.nodes.values().map(|node| node.raft_id);
    // Without a gateway, certificates are unused and cannot cause health issues.
    let inventory = gateway(state).map_or_else(Inventory::default, |_| {
        read_inventory(state, &mut cache.certificates)
    });
    cache.routes = gateway(state).and_then(|_| routing_table(state, cache.routes.as_ref()));
    let is_stale = manager.leader().borrow().is_none();
    Evidence {
        now,
        is_stale,
        reachable_managers: raft_ids
            .filter(|id| *id != 0 && manager.is_reachable(*id))
            .collect(),
        floating_ip_holders: context.network().map(|network| floating_ip_holders(&network)),
        floating_ip_conflicts: context
            .network()
            .map(|network| floating_ip_conflicts(&network))
            .unwrap_or_default(),
        certificates: certificates(&inventory),
        first_orders: first_orders(&inventory),
        routes: cache.routes.as_ref().map(routes).unwrap_or_default(),
        alert_channel: alert_channel(state),
    }
}

/// Measures this node's disks periodically, and reports the one that is nearly full. Never returns.
pub async fn watch_disks(host_context: HostContext, report: impl Fn(Option<FullDisk>)) {
    loop {
        report(fullest_disk(&disks(&host_context).await));
        timer_grid::sleep(DISK_POLL_INTERVAL).await;
    }
}

fn floating_ip_holders(network: &Network) -> BTreeMap<u32, Holder> {
    let leases = network.floating_ip_owners().borrow().clone();
    let held = leases.iter().filter_map(|(index, lease)| {
        let holder = Holder {
            node: lease.holder?,
            lacks_majority: lease.lacks_majority(),
        };
        Some((*index, holder))
    });
    held.collect()
}

fn floating_ip_conflicts(network: &Network) -> BTreeSet<u32> {
    let leases = network.floating_ip_owners().borrow().clone();
    let conflicts = leases.iter().filter(|(_, lease)| lease.has_conflict());
    conflicts.map(|(index, _)| *index).collect()
}

fn routes(table: &Table) -> BTreeMap<String, Vec<String>> {
    let mut routes = table.errors();
    for router in table.router_statuses() {
        routes.entry(router.service.clone()).or_default();
    }
    routes
}

/// The orders for names without a certificate, each with its error.
fn first_orders(inventory: &Inventory) -> BTreeMap<String, Option<String>> {
    let by_name = inventory.by_name();
    let is_first = |order: &&Order| {
        order
            .names
            .iter()
            .any(|name| by_name.covering(name).next().is_none())
    };
    let orders = inventory.orders.iter().filter(is_first).map(|order| {
        let error = order.progress.public_error();
        (
            title(&order.names),
            (!error.is_empty()).then(|| error.to_string()),
        )
    });
    orders.collect()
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
            order_error: order.map(|order| order.progress.public_error().to_string()),
        };
        (title(&parsed.names), certificate)
    });
    newest.collect()
}

/// Converts the health issues to findings for the `local` node. Omits what that node has reported about itself
/// and its disks, and what is among its `own` findings, because it has more recent data and better advice.
pub fn to_findings(mut issues: Vec<HealthIssue>, local: Option<&Node>, own: &[Finding]) -> Vec<Finding> {
    let is_known = |issue: &HealthIssue| {
        let id = &issue.finding.id;
        let local = local.filter(|node| node.id.as_str() == issue.object);
        local.is_some_and(|node| *id == FindingId::DiskFull || is_reported_by(node, id))
            || (own.iter())
                .any(|finding| !finding.object.is_empty() && issue.matches(&finding.id, &finding.object))
    };
    issues.retain(|issue| !is_known(issue));
    let findings = issues.into_iter().map(|issue| issue.finding);
    let (mut down, others): (Vec<_>, Vec<_>) =
        findings.partition(|finding| finding.id == FindingId::NodeDown);
    if down.len() > MAX_LISTED_NODES + 1 {
        let text = format!(
            "nodes that are down, too: {} more",
            down.drain(MAX_LISTED_NODES..).len()
        );
        down.push(Finding::warning(
            FindingId::NodeDown,
            text,
            Advice::run("docker node ls"),
        ));
    }
    [down, others].concat()
}

#[cfg(test)]
mod tests;
