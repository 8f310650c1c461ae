//! Runs this node's roles in moves of volumes (`skep volume move`). The leader decides the phases (`swarm/src/core/plan/moves.rs`).
//! This file starts one async task for each move, and reports each task's status to the managers.
//!
//! `source.rs` and `target.rs` have the two sides' steps, time limits and retries. They reach the outside world only through `host.rs`,
//! which uses `link.rs` and `listener.rs` for connections, `store.rs` for the data's paths, and the crate `skep-volume` for the copy itself.
//! `inventory.rs` measures volumes.
//!
//! An agent keeps nothing of a move in memory that it cannot find out again. After a restart, it goes on from the phase in its items
//! and from the files on its disk.

pub mod error;
pub mod hazard;
mod host;
pub mod inventory;
pub mod link;
pub mod listener;
pub mod paths;
mod source;
pub mod store;
mod target;
#[cfg(test)]
mod tests;

use std::time::Duration;

use skep_swarm::model::{MoveItem, MoveStatus, ReportMove};
use tokio::sync::watch;
use tokio::time::sleep;

use crate::common::{Common, View};
use crate::core::causes::chain;
use crate::task_set::TaskSet;
use host::Host;
use listener::Listener;
use store::Store;

/// The pause after a report that did not reach the managers.
const REPORT_RETRY_DELAY: Duration = Duration::from_millis(300);

/// Runs while the node is in a swarm.
pub async fn run(common: Common, view: View, listener: Listener) {
    let mut desired = view.desired.subscribe();
    let mut tasks = TaskSet::default();
    loop {
        let now = desired.borrow_and_update().clone();
        // The items from the ledger may show a phase that is long over, so only the managers' items count.
        if now.complete {
            tasks.follow(&now.items.moves, |item| {
                run_move(Store::new(&common), view.clone(), listener.clone(), item)
            });
        }
        if desired.changed().await.is_err() {
            return;
        }
    }
}

async fn run_move(store: Store, view: View, listener: Listener, item: watch::Receiver<MoveItem>) {
    let MoveItem {
        id,
        is_source,
        volumes,
        ..
    } = item.borrow().clone();
    tracing::info!(id, is_source, ?volumes, "taking part in a move of volumes");
    let status = watch::Sender::new(MoveStatus::default());
    let host = Host::new(store, view.clone(), listener, item.clone());
    let work = async {
        match is_source {
            true => source::run(&host, item, &status).await,
            false => target::run(&host, item, &status).await,
        }
    };
    let send = |status: MoveStatus| {
        let (id, node_id) = (id.clone(), view.node_id.clone());
        view.client.report_move(ReportMove { id, node_id, status })
    };
    tokio::join!(work, report(status.subscribe(), send));
}

/// Sends the newest status until the managers have it, and again after each change.
pub async fn report<T: Clone, E: std::error::Error + 'static, F: Future<Output = Result<(), E>>>(
    mut status: watch::Receiver<T>,
    send: impl Fn(T) -> F,
) {
    loop {
        let newest = status.borrow_and_update().clone();
        let failure = send(newest).await.err().map(|error| chain(&error));
        if let Some(error) = failure {
            tracing::debug!(error, "report on volumes");
            sleep(REPORT_RETRY_DELAY).await;
        } else if status.changed().await.is_err() {
            return;
        }
    }
}
