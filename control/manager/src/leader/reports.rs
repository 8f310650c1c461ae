//! Writes the nodes' reports to the Raft log in batches. A node reports the states of its tasks, its description and its condition.
//! `swarm/src/core/apply/{task,node}.rs` decide what a report may change.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::join_all;
use skep_common::chain;
use skep_model::*;
use tokio::sync::{Mutex, mpsc};

use super::dispatcher::{Dispatcher, News};
use super::log::Log;
use super::pace::{self, Pace};
use crate::raft::propose::ControlError;

/// What is proposed for one node, in this order.
#[derive(Default)]
struct Gathered {
    /// Only the newest `NodeStatus` is proposed. All nodes wait for the batch, so no node may add more than two proposals to it.
    node: Option<ReportNode>,
    reports: Vec<TaskReport>,
    session: u64,
}

/// Runs while this manager leads.
pub async fn propose(
    log: Arc<impl Log>,
    dispatcher: Arc<Dispatcher>,
    news: Arc<Mutex<mpsc::Receiver<News>>>,
) {
    let mut news = news.lock().await;
    let mut pace = Pace::default();
    loop {
        let mut gathered: BTreeMap<String, Gathered> = BTreeMap::new();
        let Some(first) = news.recv().await else {
            return;
        };
        gather(&mut gathered, first);
        let period = pace::period(&log.state().borrow());
        pace.wait(period).await;
        while let Ok(next) = news.try_recv() {
            gather(&mut gathered, next);
        }
        join_all(
            gathered
                .into_iter()
                .map(|(node_id, gathered)| propose_one(&*log, &dispatcher, node_id, gathered)),
        )
        .await;
    }
}

fn gather(gathered: &mut BTreeMap<String, Gathered>, news: News) {
    match news {
        News::Node(mut report) => {
            let entry = gathered.entry(report.id.clone()).or_default();
            if let Some(older) = entry.node.take() {
                report.description = report.description.or(older.description);
                report.address = report.address.or(older.address);
                report.data_path_address = report.data_path_address.or(older.data_path_address);
            }
            entry.node = Some(*report);
        }
        News::Tasks {
            node_id,
            session,
            reports,
        } => {
            let entry = gathered.entry(node_id).or_default();
            entry.reports.extend(reports);
            entry.session = session;
        }
    }
}

async fn propose_one(log: &impl Log, dispatcher: &Dispatcher, node_id: String, gathered: Gathered) {
    if let Some(report) = gathered.node
        && let Err(error) = log.propose(Change::ReportNode(report)).await
    {
        tracing::warn!(node_id, error = %chain(&error), "cannot record a node's status");
        dispatcher.drop_session(&node_id);
    }
    if gathered.reports.is_empty() {
        return;
    }
    let report = ReportTasks {
        node_id: node_id.clone(),
        reports: gathered.reports,
    };
    match log.propose(Change::ReportTasks(report)).await {
        Ok(_) => {}
        Err(ControlError::Refused(refused)) => {
            tracing::warn!(
                node_id,
                reason = refused.message,
                "reports of a node were refused"
            );
        }
        Err(error) => {
            // The reports may or may not be in the log. The node resends them in its next session.
            tracing::warn!(node_id, error = %chain(&error), "cannot record a node's reports");
            dispatcher.close(&node_id, gathered.session);
        }
    }
}
