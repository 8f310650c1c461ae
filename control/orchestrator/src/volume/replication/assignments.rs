//! Builds a node's assignments for replication and leases.

use skep_model::*;

use super::failover;
use super::lease::key_for;
use crate::state::ClusterState;
use crate::volume::moves::peer;

pub fn assignments(state: &ClusterState, node_id: &NodeId) -> Assignments {
    let mut assignments = Assignments::default();
    for replication in state
        .volume_replications
        .values()
        .filter(|replication| replication.from == node_id || replication.to == node_id)
    {
        assignments.put(replication_assignment(
            state,
            replication,
            replication.from == node_id,
        ));
    }
    for lease in state.volume_leases.values() {
        if lease.node_id == node_id {
            let address = |id| {
                state
                    .nodes
                    .get(id)
                    .map(|node| node.address.clone())
                    .unwrap_or_default()
            };
            assignments.put(LeaseAssignment {
                terms: lease.terms.clone(),
                witnesses: lease
                    .witnesses
                    .iter()
                    .map(|id| (id.to_string(), address(id)))
                    .collect(),
                is_lost: lease.is_lost,
                is_reported: lease.is_armed,
                ..LeaseAssignment::default()
            });
        } else if lease.witnesses.contains(node_id) {
            let has_standby =
                || !failover::complete_standbys(state, &lease.node_id, &lease.terms.volumes).is_empty();
            assignments.put(LeaseAssignment {
                terms: LeaseTerms {
                    key: key_for(&lease.terms, node_id),
                    ..lease.terms.clone()
                },
                is_lost: lease.is_lost,
                is_vote_wanted: lease.is_armed && !state.may_run(&lease.node_id) && has_standby(),
                is_reported: lease.votes.contains(node_id),
                ..LeaseAssignment::default()
            });
        }
    }
    assignments
}

fn replication_assignment(
    state: &ClusterState,
    replication: &VolumeReplication,
    is_source: bool,
) -> ReplicationAssignment {
    let other = state.nodes.get(if is_source {
        &replication.to
    } else {
        &replication.from
    });
    let is_being_restored = state.volume_jobs.values().any(|job| {
        job.kind() == VolumeJobKind::Restore
            && job
                .first_shared_volume(&replication.from, &replication.volumes)
                .is_some()
    });
    // After a restore of the swarm, the standby may have newer data than the source. Its scan shows that.
    let is_unscanned = state.volume_scans.contains_key(&replication.to);
    // A restore pauses only the source's side of the replication. The standby node stays active, because it
    // may have to send the data for the restore.
    let is_paused = is_source
        && (is_being_restored
            || is_unscanned
            || replication.is_forbidden
            || !replication.removed_volumes.is_empty())
        || failover::in_progress(state, &replication.from, &replication.volumes).is_some();
    ReplicationAssignment {
        id: replication.id.clone(),
        is_source,
        volumes: replication.volumes.clone(),
        peer: other.map(|node| peer(node)).unwrap_or_default(),
        port: replication.standby.port.filter(|_| is_source),
        interval: replication.interval,
        max_pause: replication.max_pause,
        is_paused,
    }
}
