//! The leader's role in the leases that make automatic failover safe. Chooses the witnesses, and decides when
//! a standby takes over. The nodes' side is in `agent/volume/src/leases/core/`.
//!
//! Each lease has *witnesses*, which are other nodes. The node with the data runs its tasks only while at
//! least half of the witnesses renew the lease. Together with the node itself, they form a majority. Renewal
//! needs no manager.
//!
//! A standby takes over only after more than half of the witnesses have *voted* for a failover. The lease has
//! then expired permanently. A witness votes once it has received nothing for the whole failover timeout, and
//! has durably recorded that it will never renew this version of the lease again.
//!
//! A version of the lease is called an *epoch*. Each change of the witnesses or of the timeout begins a new
//! epoch. Votes count only after the node has *armed* that epoch, which means that it has stored the new
//! terms and no longer relies on renewals of an earlier epoch.

use skep_model::*;

use super::failover;
use super::policy::{ConsistencyGroup, is_too_old};
use crate::clock_skew::has_elapsed;
use crate::state::ClusterState;
use crate::trusted_roots::digest;

/// The delay before retrying an automatic failover that failed or was cancelled.
const RETRY_DELAY: Nanos = 5 * 60 * SECOND;

pub fn plan(
    state: &ClusterState,
    groups: &[ConsistencyGroup],
    now: Timestamp,
    new_id: &mut dyn FnMut() -> String,
    plan: &mut PlanReplication,
) {
    let mut needed = Vec::new();
    for group in groups {
        let Some(timeout) = group
            .settings
            .as_ref()
            .ok()
            .and_then(|settings| settings.failover_timeout)
        else {
            continue;
        };
        let lease = group
            .lease(state)
            .filter(|lease| !needed.contains(&&lease.terms.id));
        if state.is_ready(group.node_id) {
            // If the swarm has too few nodes to serve as witnesses, skip the group. Its lease is then removed
            // below, and only a user can start a failover.
            let Some(witnesses) = choose_witnesses(state, group, lease) else {
                continue;
            };
            plan.put_leases
                .extend(next_epoch(group, lease, timeout, witnesses, new_id));
        } else if let Some(lease) = lease.filter(|lease| lease.is_revoked()) {
            let blocks_retry = |volume_move: &VolumeMove| {
                !volume_move.phase().is_decided()
                    || volume_move.phase() == MovePhase::Failed
                        && volume_move
                            .decided_at
                            .is_some_and(|at| !has_elapsed(at, RETRY_DELAY, now))
            };
            let proposed = failover::propose(state, group.node_id, &group.volumes).ok();
            let proposed = proposed.filter(|volume_move| !loses_too_much(state, lease, volume_move));
            let proposed = proposed
                .filter(|_| !failover::for_volumes(state, group.node_id, &group.volumes).any(blocks_retry));
            plan.failovers.extend(proposed.map(|volume_move| VolumeMove {
                id: new_id().into(),
                ..volume_move
            }));
        }
        needed.extend(lease.map(|lease| &lease.terms.id));
    }
    for lease in state
        .volume_leases
        .values()
        .filter(|lease| !needed.contains(&&lease.terms.id))
    {
        let mut failovers = failover::for_volumes(state, &lease.node_id, &lease.terms.volumes);
        // Remove a lease only when the node that holds it can be told. The witnesses stop renewing a removed
        // lease, so a node that still relies on it would freeze its tasks. If a standby has taken over, keep
        // the lease until the old node has stopped the tasks.
        let can_notify_node = state.is_ready(&lease.node_id)
            && !failovers.any(|volume_move| volume_move.involves(&lease.node_id));
        if can_notify_node || !state.nodes.contains_key(&lease.node_id) {
            plan.removed_leases.push(lease.terms.id.clone());
        }
    }
}

/// Whether an automatic failover would lose too many writes. That is the case if the standby copy was already
/// too old at the last contact with the lease's node. Only a user may then decide to fail over.
pub fn loses_too_much(state: &ClusterState, lease: &VolumeLease, volume_move: &VolumeMove) -> bool {
    let replication = volume_move
        .recovery_point
        .as_ref()
        .and_then(|recovery_point| state.volume_replications.get(&recovery_point.replication_id));
    replication.is_none_or(|replication| {
        lease
            .last_contact_at
            .is_some_and(|at| is_too_old(replication, at))
    })
}

/// Derives the key for the messages between the lease's node and one witness.
pub fn key_for(terms: &LeaseTerms, witness_id: &NodeId) -> String {
    hex::encode(digest(&format!("{}/{witness_id}", terms.key)))
}

/// Returns the next version (epoch) of the lease, or `None` if the current version is still up to date.
fn next_epoch(
    group: &ConsistencyGroup,
    lease: Option<&VolumeLease>,
    timeout: Nanos,
    witnesses: Vec<NodeId>,
    new_id: &mut dyn FnMut() -> String,
) -> Option<VolumeLease> {
    let is_up_to_date = |lease: &VolumeLease| {
        (&lease.terms.volumes, lease.terms.after, &lease.witnesses) == (&group.volumes, timeout, &witnesses)
            && lease.votes.is_empty()
    };
    let (id, epoch, key) = match lease {
        Some(lease) if is_up_to_date(lease) => return None,
        Some(VolumeLease { terms, .. }) => (terms.id.clone(), terms.epoch + 1, terms.key.clone()),
        None => (new_id().into(), 1, new_id()),
    };
    let volumes = group.volumes.clone();
    Some(VolumeLease {
        terms: LeaseTerms {
            id,
            epoch,
            volumes,
            after: timeout,
            key,
        },
        node_id: group.node_id.clone(),
        witnesses,
        ..VolumeLease::default()
    })
}

/// Chooses two or four witnesses, the nodes that renew the lease, and returns their sorted ids. Returns
/// `None` if the swarm has fewer than three nodes.
///
/// Nodes that are up are preferred, and then workers over managers. Four witnesses are used only if all four
/// are up and at least two are workers. So losing all managers freezes no task as long as another worker is
/// up. Ties go to the current witnesses, and then to the standby node.
fn choose_witnesses(
    state: &ClusterState,
    group: &ConsistencyGroup,
    lease: Option<&VolumeLease>,
) -> Option<Vec<NodeId>> {
    let others = state
        .nodes
        .values()
        .filter(|node| node.id != group.node_id && !node.address.is_empty());
    let mut nodes: Vec<_> = others.collect();
    let standby = group.best_standby(state).map(|replication| &replication.to);
    nodes.sort_by_key(|node| {
        let is_new = !lease.is_some_and(|lease| lease.witnesses.contains(&node.id));
        (
            !state.may_run(&node.id),
            node.raft_id != 0,
            is_new,
            Some(&node.id) != standby,
        )
    });
    let up = || nodes.iter().filter(|node| state.may_run(&node.id));
    let count = if up().count() >= 4 && up().filter(|node| node.raft_id == 0).count() >= 2 {
        4
    } else {
        2
    };
    let mut chosen: Vec<NodeId> = nodes.get(..count)?.iter().map(|node| node.id.clone()).collect();
    chosen.sort();
    Some(chosen)
}
