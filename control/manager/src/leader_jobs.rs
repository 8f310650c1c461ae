//! Runs the leader's jobs other than planning: ordering certificates, sending alerts, starting backups and
//! planning volume replication. These jobs store their decisions with `propose_as_leader`, because a job
//! learns of a leader change only after a delay.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::sleep;

use crate::{Leader, Manager};

/// Delay before a failed Raft barrier is retried.
const BARRIER_RETRY_DELAY: Duration = Duration::from_millis(500);

/// Runs `work` whenever this node's manager is the leader, and cancels it when leadership is lost. Runs
/// forever.
pub async fn run_while_leader<W: Future<Output = ()>>(
    node_id: &str,
    mut manager: watch::Receiver<Option<Arc<Manager>>>,
    work: impl Fn(Arc<Manager>) -> W,
) {
    loop {
        let current = manager.borrow_and_update().clone();
        let leading = async {
            match current {
                Some(current) => lead(node_id, current, &work).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            () = leading => {}
            changed = manager.changed() => if changed.is_err() { return },
        }
    }
}

/// Runs `work` during each of this manager's terms as leader. Returns when the manager stops.
async fn lead<W: Future<Output = ()>>(
    node_id: &str,
    manager: Arc<Manager>,
    work: &impl Fn(Arc<Manager>) -> W,
) {
    let mut leader = manager.leader();
    let leads = |leader: &Option<Leader>| leader.as_ref().is_some_and(|leader| leader.node_id == node_id);
    while leader.wait_for(leads).await.is_ok() {
        // Apply all entries of the previous leader first.
        if manager.barrier().await.is_err() {
            sleep(BARRIER_RETRY_DELAY).await;
            continue;
        }
        let mut lost = leader.clone();
        tokio::select! {
            () = work(manager.clone()) => return,
            // An error means that the manager has stopped, which the next wait detects.
            _ = lost.wait_for(|leader| !leads(leader)) => {}
        }
    }
}
