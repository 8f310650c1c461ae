//! Writes the nodes' reports to the Raft log in batches. A node reports the states of its tasks, its
//! description and its problems. The state machine in `skep_orchestrator` decides what a report may change.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::join_all;
use skep_common::chain;
use skep_model::*;
use tokio::sync::{Mutex, mpsc};

use super::dispatcher::{Dispatcher, NodeEvent};
use super::log_access::Log;
use super::write_throttle::{self, Throttle};
use crate::raft::propose::ControlError;

/// The pending reports of one node. They are proposed in the order of these fields.
#[derive(Default)]
struct NodeBatch {
    /// The report for the node's newest `NodeStatus`; older statuses are dropped. This limits each node to
    /// two proposals per batch, which matters because all nodes wait for the batch.
    node: Option<ReportNode>,
    reports: Vec<TaskReport>,
    session: u64,
}

/// Proposes the nodes' reports in batches. Runs while this manager leads.
pub async fn propose(
    log: Arc<impl Log>,
    dispatcher: Arc<Dispatcher>,
    events: Arc<Mutex<mpsc::Receiver<NodeEvent>>>,
) {
    let mut events = events.lock().await;
    let mut throttle = Throttle::default();
    loop {
        let mut batches: BTreeMap<NodeId, NodeBatch> = BTreeMap::new();
        let Some(first) = events.recv().await else {
            return;
        };
        add_to_batch(&mut batches, first);
        let period = write_throttle::period(&log.state().borrow());
        throttle.wait(period).await;
        while let Ok(next) = events.try_recv() {
            add_to_batch(&mut batches, next);
        }
        join_all(
            batches
                .into_iter()
                .map(|(node_id, batch)| propose_one(&*log, &dispatcher, node_id, batch)),
        )
        .await;
    }
}

fn add_to_batch(batches: &mut BTreeMap<NodeId, NodeBatch>, event: NodeEvent) {
    match event {
        NodeEvent::Node(mut report) => {
            let entry = batches.entry(report.id.clone()).or_default();
            if let Some(older) = entry.node.take() {
                report.description = report.description.or(older.description);
                report.address = report.address.or(older.address);
                report.data_path_address = report.data_path_address.or(older.data_path_address);
            }
            entry.node = Some(*report);
        }
        NodeEvent::Tasks {
            node_id,
            session,
            reports,
        } => {
            let entry = batches.entry(node_id).or_default();
            entry.reports.extend(reports);
            entry.session = session;
        }
    }
}

async fn propose_one(log: &impl Log, dispatcher: &Dispatcher, node_id: NodeId, batch: NodeBatch) {
    if let Some(report) = batch.node
        && let Err(error) = log.propose(Change::ReportNode(report)).await
    {
        tracing::warn!(node_id = node_id.as_str(), error = %chain(&error), "cannot record a node's status");
        dispatcher.drop_session(&node_id);
    }
    if batch.reports.is_empty() {
        return;
    }
    let report = ReportTasks {
        node_id: node_id.clone(),
        reports: batch.reports,
    };
    match log.propose(Change::ReportTasks(report)).await {
        Ok(_) => {}
        Err(ControlError::Refused(refused)) => {
            tracing::warn!(
                node_id = node_id.as_str(),
                reason = refused.message,
                "reports of a node were refused"
            );
        }
        Err(error) => {
            // The reports may or may not be in the log. The node resends them in its next session.
            tracing::warn!(
                node_id = node_id.as_str(),
                error = %chain(&error),
                "cannot record a node's reports"
            );
            dispatcher.close(&node_id, batch.session);
        }
    }
}
