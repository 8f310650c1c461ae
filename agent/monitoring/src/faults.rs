//! Collects the facts for the rules of `swarm/src/core/faults.rs`, and lists the faults that this node knows of.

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

/// A list names this many nodes that are down, and only counts the rest.
const NAMED: usize = 5;

/// What [`facts`] has parsed before, and need not parse again.
#[derive(Default)]
pub struct Cache {
    certificates: Known,
    routes: Option<Table>,
}

/// The facts that every manager has. No disks are measured. `now`: Unix seconds.
pub fn facts(manager: &Manager, state: &ClusterState, cache: &mut Cache, now: i64) -> Facts {
    let raft_ids = state.nodes.values().map(|node| node.raft_id);
    // Without a gateway no certificate is in use, so none can be a fault.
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

/// The faults that every manager knows of: what the rules find, and what the leader has recorded.
pub fn all(state: &ClusterState, facts: &Facts) -> Vec<Fault> {
    [find(state, facts), recorded(state)].concat()
}

/// The faults as the node `own_id` lists them. Its own problems and disks are left out, because the node has newer details on them.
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
