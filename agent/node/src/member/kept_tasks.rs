//! On the leader, asks the data planes of nodes without an agent which of their tasks still run, and commits the
//! result. `control/orchestrator/src/kept_tasks.rs` has the rules.

use std::sync::Arc;

use futures_util::future::join_all;
use skep_host::error_format::chain;
use skep_manager::{Manager, heartbeat_period, run_while_leader};
use skep_model::{Change, ReportNode};
use skep_network::Network;
use skep_orchestrator::kept_tasks::Tracker;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

/// The tasks must be committed within two heartbeat periods, because their node may then be down.
const ROUNDS_PER_PERIOD: u32 = 5;

type NetworkChannel = watch::Receiver<Option<Arc<Network>>>;

pub async fn run(manager: watch::Receiver<Option<Arc<Manager>>>, network: NetworkChannel) {
    run_while_leader(manager, |manager| track(manager, network.clone())).await;
}

async fn track(manager: Arc<Manager>, mut networks: NetworkChannel) {
    let (mut tracker, start) = (Tracker::default(), Instant::now());
    loop {
        let network = networks.borrow_and_update().clone();
        let mut agents = network.as_ref().map(|network| network.silent());
        let silent = agents.as_mut().map(|agents| agents.borrow_and_update().clone());
        let state = manager.state().borrow().clone();
        let period = heartbeat_period(&state);
        let interval = period / ROUNDS_PER_PERIOD;
        let next_round = Instant::now() + interval;
        let tasks = tracker.tasks_to_probe(&state, &silent.unwrap_or_default(), period, start.elapsed());
        let running = match network.filter(|_| !tasks.is_empty()) {
            Some(network) => network.running_tasks(&tasks, interval).await,
            None => Ok(Vec::new()),
        };
        let running = running.unwrap_or_else(|error| {
            tracing::warn!(error = %chain(&error), "cannot ask for the tasks of nodes without an agent");
            Vec::new()
        });
        let state = manager.state().borrow().clone();
        let reports = tracker.reports(&state, running, period, start.elapsed());
        join_all(reports.into_iter().map(|report| commit(&manager, report))).await;
        sleep_until(next_round).await;
        if tracker.is_idle() {
            let changed = match &mut agents {
                Some(agents) => agents.changed().await,
                None => networks.changed().await,
            };
            if changed.is_err() {
                return;
            }
        }
    }
}

/// The next round repeats a report that has failed.
async fn commit(manager: &Manager, report: ReportNode) {
    let (node_id, kept) = (report.id.clone(), report.kept_tasks.clone().unwrap_or_default());
    match manager.propose_as_leader(Change::ReportNode(report)).await {
        Ok(_) => {
            tracing::info!(%node_id, tasks = kept.ids.len(), "the tasks that outlive an agent have changed")
        }
        Err(error) => {
            tracing::warn!(%node_id, error = %chain(&error), "cannot record the tasks that outlive an agent")
        }
    }
}
