//! Marks a node as down after it misses several heartbeats ("heartbeat failure"), and as ready when its
//! heartbeats resume. This status decides when the node's tasks are replaced. `dispatcher.rs` sets the
//! heartbeat period. `liveness/grace_period.rs` gives nodes more time if the leader is slow, or if many nodes
//! are late together.
//!
//! The data plane skips dead nodes sooner, because nodes also watch each other with probes.

mod grace_period;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use skep_common::chain;
use skep_common::timer_grid;
use skep_model::*;
use skep_orchestrator::state::ClusterState;
use tokio::time::Instant;

use super::dispatcher::{Dispatcher, ReportedState, heartbeat_period};
use super::log_access::Log;
use grace_period::{LateNodes, StallTracker, TICK_INTERVAL};

/// The number of heartbeats that a node may miss, as in swarmkit manager/dispatcher.
const MAX_MISSED_HEARTBEATS: u32 = 3;
/// A node is late when it has missed this many heartbeats.
const LATE_AFTER_HEARTBEATS: u32 = 2;
/// The interval between liveness checks grows by one [`TICK_INTERVAL`] for each group of this many nodes.
/// This keeps the CPU cost of the checks constant as the swarm grows.
const NODES_PER_TICK: usize = 250;

/// Returns the node's new state, or `None` if it is unchanged. `reported` is the state that the node reports
/// in its session.
fn next_state(state: NodeState, reported: Option<ReportedState>, is_overdue: bool) -> Option<ReportedState> {
    match state {
        NodeState::Down => reported.filter(|_| !is_overdue),
        _ if is_overdue => Some(ReportedState {
            state: NodeState::Down,
            message: "heartbeat failure".to_string(),
        }),
        _ => None,
    }
}

/// The nodes that have joined but not opened a session yet, each with the time at which this manager first
/// saw it. `before` is the previous result.
fn joining_nodes(state: &ClusterState, before: &BTreeMap<NodeId, Instant>) -> BTreeMap<NodeId, Instant> {
    let seen_at = |id: &NodeId| before.get(id).copied().unwrap_or_else(Instant::now);
    let nodes = state.nodes.values();
    nodes
        .filter(|node| !node.had_session && node.state() != NodeState::Down)
        .map(|node| (node.id.clone(), seen_at(&node.id)))
        .collect()
}

/// Marks nodes as down or ready, according to their heartbeats. Runs while this manager leads.
pub async fn watch(log: Arc<impl Log>, dispatcher: Arc<Dispatcher>) {
    let mut stalls = StallTracker::new(Instant::now());
    let mut late_nodes = LateNodes::default();
    let mut joining = BTreeMap::new();
    for tick in 0_usize.. {
        timer_grid::sleep(TICK_INTERVAL).await;
        // The nodes' silence is measured only up to this moment. If this manager is paused during the check
        // below, that pause therefore counts against no node.
        stalls.tick(Instant::now());
        let Some(since) = dispatcher.leader_since() else {
            continue;
        };
        let state = log.state().borrow().clone();
        if !tick.is_multiple_of(state.nodes.len().div_ceil(NODES_PER_TICK).max(1)) {
            continue;
        }
        let period = heartbeat_period(&state);
        joining = joining_nodes(&state, &joining);
        let statuses = state.nodes.values().map(|node| {
            let liveness = dispatcher.liveness(&node.id);
            // A node's first timeout starts when it joins. A new leader restarts every node's timeout.
            let last_heartbeat = liveness
                .last_heartbeat
                .max(joining.get(&node.id).copied())
                .map_or(since, |last_heartbeat| last_heartbeat.max(since));
            (node, liveness.reported, stalls.active_time_since(last_heartbeat))
        });
        let statuses: Vec<(&Arc<Node>, Option<ReportedState>, Duration)> = statuses.collect();
        let late = statuses.iter().filter(|(node, _, silence)| {
            node.state() != NodeState::Down && *silence > period * LATE_AFTER_HEARTBEATS
        });
        late_nodes.update(&state, &late.map(|(node, ..)| &node.id).collect::<Vec<_>>());
        let mut reports = Vec::new();
        for (node, reported, silence) in statuses {
            let is_overdue = silence > period * MAX_MISSED_HEARTBEATS + late_nodes.grace(&node.id);
            let Some(verdict) = next_state(node.state(), reported, is_overdue) else {
                continue;
            };
            tracing::info!(
                node_id = node.id.as_str(),
                state = ?verdict.state,
                "a node's heartbeats changed its state"
            );
            if verdict.state == NodeState::Down {
                dispatcher.drop_session(&node.id);
            }
            reports.push(ReportNode {
                id: node.id.clone(),
                state: Some(verdict.state.into()),
                message: Some(verdict.message),
                ..Default::default()
            });
        }
        // Propose all reports at once, so that the nodes of a failed rack are marked as down together.
        // Otherwise tasks could be moved from one failed node to another.
        tokio::select! {
            biased;
            _ = join_all(reports.into_iter().map(|report| record(&*log, report))) => {}
            // Keep the stall tracker ticking during the commit. The leader still receives heartbeats during a
            // slow commit, so that time must not count as a stall of this manager.
            () = stalls.run() => {}
        }
    }
}

async fn record(log: &impl Log, report: ReportNode) {
    let node_id = report.id.clone();
    if let Err(error) = log.propose(Change::ReportNode(report)).await {
        tracing::warn!(node_id = node_id.as_str(), error = %chain(&error), "cannot record a node's state");
    }
}
