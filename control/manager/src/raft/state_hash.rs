//! Hashes this manager's state when `state_machine.rs` says that a hash is due. `leader/consistency_check.rs`
//! compares the hashes. A manager stops if most other managers have a different state: "The state of this
//! manager at entry ... differs from that of most managers".

use std::sync::Arc;
use std::time::Duration;

use ring::digest::{SHA256, digest as sha};
use skep_common::chain;
use skep_common::timer_grid;
use skep_orchestrator::snapshot::encode;

use super::group::Group;
use crate::rpc::channel::call_with_timeout;
use crate::rpc::wire::{AuditRequest, StateHash};

const REPORT_INTERVAL: Duration = Duration::from_secs(5);

/// Hashes each state for which a hash is due. Skips states if hashing cannot keep up.
pub async fn hash_states(group: Arc<Group>) {
    let mut due = group.history().due.clone();
    while due.changed().await.is_ok() {
        let state = due.borrow_and_update().clone();
        let index = state.index;
        let hashed = tokio::task::spawn_blocking(move || sha(&SHA256, &encode(&state)).as_ref().to_vec());
        match hashed.await {
            Ok(hash) => group.history().hashes.insert(index, hash),
            Err(error) => tracing::error!(error = %chain(&error), "hash the state"),
        }
    }
}

/// Reports this member's hashes to the leader. Halts this member if its state differs from the others'.
pub async fn report_hashes(group: Arc<Group>) {
    loop {
        timer_grid::sleep(REPORT_INTERVAL).await;
        let hashes = group.history().hashes.all();
        if group.is_leader() || hashes.is_empty() {
            continue;
        }
        if let Some(index) = send_hashes(&group, hashes).await {
            group.halt(format!(
                "The state of this manager at entry {index} of the swarm's log differs from that of most managers, though all have \
                 applied the same entries. It no longer participates. For a fresh copy, demote this node and promote it again; if \
                 that happens without a damaged disk or memory, it is a bug in Skep."
            )).await;
            return;
        }
    }
}

/// Sends this member's hashes to the leader. Returns the index at which its state differs from the others'.
/// Returns `None` if there is no difference, or if the leader does not respond.
async fn send_hashes(group: &Group, hashes: Vec<StateHash>) -> Option<u64> {
    let leader = group.leader().borrow().clone()?;
    let mut client = group.peers().control(&leader.member()).ok()?;
    let reply = call_with_timeout(REPORT_INTERVAL, AuditRequest { hashes }, |request| {
        client.audit(request)
    });
    reply.await.ok()?.differs_at
}
