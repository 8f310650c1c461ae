//! Checks at startup whether this manager's disk was rolled back. The evidence comes from the other managers
//! and from nodes. Decides how long the manager waits for responses before it votes, and when it halts with
//! "its disk was rolled back". Also records the newest committed entry for the next start.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use skep_common::chain;
use skep_common::timer_grid;
use skep_model::{CommitProof, NodeId};
use tokio::time::{Instant, sleep, timeout};

use super::group::Group;
use super::propose::Proposer;
use super::state_hash::{hash_states, report_hashes};
use super::timing::QUERY_TIMEOUT;
use super::types::*;
use crate::ca::commit_proof;

/// How long to keep querying an unresponsive member before this manager votes anyway. The wait also gives
/// nodes time to report the latest log index that they have seen, because a node without a session reconnects
/// at least every two seconds.
const PEER_WAIT_TIMEOUT: Duration = Duration::from_secs(3);
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// How often the newest committed entry is persisted.
const PERSIST_INTERVAL: Duration = Duration::from_secs(5);

/// Runs the tasks that prevent this member from continuing with a rolled-back log. Never returns.
pub async fn run_rollback_detection(group: Arc<Group>) {
    tokio::join!(
        query_peers(group.clone()),
        persist_periodically(group.clone()),
        hash_states(group.clone()),
        report_hashes(group),
    );
}

/// Queries the other voters for their newest committed entries. This member grants no votes until that is
/// done.
async fn query_peers(group: Arc<Group>) {
    if group.history().last().is_none() {
        // A new member has no entries that it could have lost.
        group.history().high_water_mark.set_peers_queried();
        return;
    }
    let Some(membership) = group.wait_for_membership().await else {
        return;
    };
    let deadline = Instant::now() + PEER_WAIT_TIMEOUT;
    let mut pending = other_voters(&membership, group.raft_id());
    while !pending.is_empty() && Instant::now() < deadline {
        let queries = pending.iter().map(|(id, member)| query_peer(&group, *id, member));
        for id in join_all(queries).await.into_iter().flatten() {
            pending.remove(&id);
        }
        if !pending.is_empty() {
            sleep(RETRY_DELAY).await;
        }
    }
    group.history().high_water_mark.set_peers_queried();
    halt_if_entries_lost(&group, &membership).await;
}

/// Queries a member for its newest committed entry. Returns the member's Raft id if it responded.
async fn query_peer(group: &Group, raft_id: u64, member: &Member) -> Option<u64> {
    let reply = group.peers().query_status(member, QUERY_TIMEOUT).await?;
    group
        .history()
        .high_water_mark
        .observe(reply.committed.map(Into::into));
    Some(raft_id)
}

/// Periodically persists this member's commit high-water mark.
async fn persist_periodically(group: Arc<Group>) {
    loop {
        timer_grid::sleep(PERSIST_INTERVAL).await;
        persist_high_water_mark(&group).await;
    }
}

/// Halts a sole manager that has lost committed entries, because no other manager can supply them.
async fn halt_if_entries_lost(group: &Group, membership: &Membership) {
    let committed = group.history().high_water_mark.committed();
    let last = group.history().last();
    let is_alone = membership.voter_ids().eq([group.raft_id()]);
    if is_alone && last.is_some() && !committed.is_covered_by(last) {
        group.halt(format!(
            "The data of this manager ends with entry {} of the swarm's log, but it had been at entry {}: its disk was rolled back. \
             No other manager has the rest. To continue without it, run `docker swarm init --force-new-cluster` here.",
            last.map_or(0, |last| last.index),
            committed.index(),
        )).await;
    }
}

/// Persists this member's commit high-water mark.
pub async fn persist_high_water_mark(group: &Arc<Group>) {
    let group = group.clone();
    let vote = group.raft().metrics().borrow_watched().vote;
    let store = move || {
        let history = group.history();
        let applied = history.lineage.borrow().last();
        history.high_water_mark.store(applied, &vote)
    };
    match tokio::task::spawn_blocking(store).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => {
            tracing::warn!(error = %chain(&error), "cannot persist the commit high-water mark");
        }
        Err(error) => tracing::error!(error = %chain(&error), "cannot persist the commit high-water mark"),
    }
}

/// Handles a node's report of the latest log index that it has seen. A leader that is behind this index
/// halts, so that nothing is built on its outdated state.
pub async fn check_node_index(proposer: &Proposer, node_id: &NodeId, proof: &CommitProof) {
    let group = proposer.group();
    let state = group.state().borrow().clone();
    let is_valid_proof = state
        .cluster
        .as_ref()
        .is_some_and(|cluster| commit_proof::is_valid(&cluster.commit_proof_key, proof));
    if !is_valid_proof {
        return;
    }
    group.history().high_water_mark.observe_index(proof.index);
    // Halt only if a quorum confirms that this manager still leads. A deposed leader can be behind the nodes
    // without any rollback, and will soon learn of the new leader.
    if proof.index > state.index
        && let Ok(Ok(Some(index))) = timeout(QUERY_TIMEOUT, proposer.read_index_local()).await
        && index < proof.index
    {
        group.halt(format!(
            "Node {node_id} has worked by entry {} of the swarm's log, but the managers in reach have no more than {index}: the disk of \
             one of them was rolled back. If a manager that is away has the rest, have the others leave, run \
             `docker swarm init --force-new-cluster` there, and join them again. To continue without it, run it here.",
            proof.index,
        )).await;
    }
}
