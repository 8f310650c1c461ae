//! Marks a node as down after it misses several heartbeats ("heartbeat failure"), and as ready when its heartbeats resume. This status
//! decides when the node's tasks are replaced. `dispatcher.rs` sets the heartbeat period. `liveness/patience.rs` gives nodes more time
//! if the leader is slow, or if many nodes are late together.
//!
//! The data plane skips dead nodes sooner, because nodes also watch each other with probes.

mod patience;

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use skep_common::chain;
use skep_model::*;
use tokio::time::Instant;

use super::dispatcher::{Dispatcher, Said, heartbeat_period};
use super::log::Log;
use patience::{Awake, Crowd, LOOK};

/// The number of heartbeats that a node may miss, as in swarmkit manager/dispatcher.
const MISSED: u32 = 3;
/// A node is late when it has missed this many heartbeats.
const LATE: u32 = 2;
/// The check interval grows by one [`LOOK`] per this many nodes, so that the cost does not grow with the swarm.
const NODES_OF_LOOK: usize = 250;

/// The node's new state, if it has to change. `said` is what the node reports in its session.
fn verdict(state: NodeState, said: Option<Said>, is_overdue: bool) -> Option<Said> {
    match state {
        NodeState::Down => said.filter(|_| !is_overdue),
        _ if is_overdue => Some(Said {
            state: NodeState::Down,
            message: "heartbeat failure".to_string(),
        }),
        _ => None,
    }
}

/// Runs while this manager leads.
pub async fn watch(log: Arc<impl Log>, dispatcher: Arc<Dispatcher>) {
    let (mut awake, mut crowd) = (Awake::new(Instant::now()), Crowd::default());
    for look in 0_usize.. {
        tokio::time::sleep(LOOK).await;
        // If this manager pauses after this line, the pause does not count against any node.
        awake.look(Instant::now());
        let Some(since) = dispatcher.since() else {
            continue;
        };
        let state = log.state().borrow().clone();
        if !look.is_multiple_of(state.nodes.len().div_ceil(NODES_OF_LOOK).max(1)) {
            continue;
        }
        let period = heartbeat_period(&state);
        let pulses = state.nodes.values().map(|node| {
            let pulse = dispatcher.pulse(&node.id);
            // A new leader restarts every node's timeout.
            let heard = pulse.heard.map_or(since, |heard| heard.max(since));
            (node, pulse.said, awake.listened_since(heard))
        });
        let pulses: Vec<(&Arc<Node>, Option<Said>, Duration)> = pulses.collect();
        let late = pulses
            .iter()
            .filter(|(node, _, silence)| node.state() != NodeState::Down && *silence > period * LATE);
        crowd.note(&late.map(|(node, ..)| &node.id).collect::<Vec<_>>());
        let mut reports = Vec::new();
        for (node, said, silence) in pulses {
            let is_overdue = silence > period * MISSED + crowd.grace(&node.id);
            let Some(verdict) = verdict(node.state(), said, is_overdue) else {
                continue;
            };
            tracing::info!(
                node_id = node.id,
                state = ?verdict.state,
                "a node's heartbeats changed its state"
            );
            if verdict.state == NodeState::Down {
                dispatcher.drop_session(&node.id);
            }
            reports.push(ReportNode {
                id: node.id.clone(),
                state: Some(verdict.state as i32),
                message: Some(verdict.message),
                ..Default::default()
            });
        }
        // Propose concurrently, so that the nodes of a failed rack share log entries, and their tasks are not moved to each other.
        tokio::select! {
            biased;
            _ = join_all(reports.into_iter().map(|report| record(&*log, report))) => {}
            // The leader still receives heartbeats during a slow commit, so that time is not a stall.
            () = awake.keep_looking() => {}
        }
    }
}

async fn record(log: &impl Log, report: ReportNode) {
    let node_id = report.id.clone();
    if let Err(error) = log.propose(Change::ReportNode(report)).await {
        tracing::warn!(node_id, error = %chain(&error), "cannot record a node's state");
    }
}
