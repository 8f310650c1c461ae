//! Collects the facts for the health rules of `swarm/src/core/faults.rs`, and lists the health issues that this node knows of.

use std::collections::BTreeMap;

use skep_acme::core::names::title;
use skep_acme::core::stock::{Known, Stock, stock};
use skep_acme::core::wanted::table;
use skep_gateway::core::table::Table;
use skep_manager::Manager;
use skep_model::api::finding::Finding;
use skep_orchestrator::faults::{Certificate, Facts, Fault, find};
use skep_orchestrator::gateway::gateway;
use skep_orchestrator::state::ClusterState;

use crate::alerts::core::shown::recorded;

/// Max number of down nodes that are listed by name. The rest are only counted.
const NAMED: usize = 5;

/// Parse results that [`facts`] reuses between calls.
#[derive(Default)]
pub struct Cache {
    certificates: Known,
    routes: Option<Table>,
}

/// The facts that every manager has. No disks are measured. `now`: Unix seconds.
pub fn facts(manager: &Manager, state: &ClusterState, cache: &mut Cache, now: i64) -> Facts {
    let raft_ids = state.nodes.values().map(|node| node.raft_id);
    // Without a gateway no certificate is in use, so none can cause a health issue.
    let stock = gateway(state).map_or_else(Stock::default, |_| stock(state, &mut cache.certificates));
    cache.routes = gateway(state).and_then(|_| table(state, cache.routes.as_ref()));
    Facts {
        now,
        answering: raft_ids.filter(|id| *id != 0 && manager.reachable(*id)).collect(),
        disks: BTreeMap::new(),
        certificates: certificates(&stock),
        route_errors: cache.routes.as_ref().map(Table::errors).unwrap_or_default(),
    }
}

fn certificates(stock: &Stock) -> BTreeMap<String, Certificate> {
    let failing = stock
        .orders
        .iter()
        .filter(|order| !order.progress.error.is_empty());
    let newest = stock.newest().map(|(stored, read)| {
        let order = failing
            .clone()
            .find(|order| !order.names.is_disjoint(&read.names));
        let certificate = Certificate {
            title: stored.title.clone(),
            begin: read.not_before,
            end: read.not_after,
            is_ordered: stored.acme.is_some(),
            order_error: order.map(|order| order.progress.error.clone()),
        };
        (title(&read.names), certificate)
    });
    newest.collect()
}

/// The health issues that every manager knows of: those that the rules find, and those that the leader has recorded.
pub fn all(state: &ClusterState, facts: &Facts) -> Vec<Fault> {
    [find(state, facts), recorded(state)].concat()
}

/// Converts the health issues to findings for node `own_id`. Omits its own problems and disks, because the node has newer details on them.
pub fn listed(mut faults: Vec<Fault>, own_id: &str) -> Vec<Finding> {
    faults.retain(|fault| !fault.is("node", own_id) && !fault.is("disk-full", own_id));
    let findings = faults.into_iter().map(|fault| fault.finding);
    let (mut down, others): (Vec<_>, Vec<_>) = findings.partition(|finding| finding.id == "node-down");
    if down.len() > NAMED + 1 {
        let text = format!("nodes that are down, too: {} more", down.drain(NAMED..).len());
        down.push(Finding::warning("node-down", text, "docker node ls"));
    }
    [down, others].concat()
}

#[cfg(test)]
mod tests;
