//! Stores volume replications, leases, and the nodes' reports. `volume/replication.rs` has the rules, and
//! this module rechecks two of them. A lease gets no new epoch (version of its terms) during its failover. An
//! automatic failover starts only after the lease is revoked.

use std::collections::BTreeSet;
use std::sync::Arc;

use skep_model::*;

use super::context::{ApplyContext, ApplyResult};
use super::volume_moves;
use super::volume_records::lifecycle::ensure_records;
use crate::state::ClusterState;
use crate::volume::replication::{failover, policy};
use crate::volume_data::local_volumes;

/// The max number of recovery points that are stored per replication: one per minute for a day, plus a
/// margin.
const MAX_RECOVERY_POINTS: usize = 1500;

/// Sets the swarm's default replication interval. With an interval of 0, all replications expire, except
/// those that a label requests.
pub fn set_interval(state: &mut ClusterState, at: ApplyContext, c: &SetReplicationInterval) -> ApplyResult {
    state.replication_interval = c.interval;
    if c.interval == 0 {
        let groups = policy::all_groups(state);
        let requested = groups.iter().filter(|group| group.settings.is_ok());
        let needed: BTreeSet<ReplicationId> = requested
            .flat_map(|group| group.replications(state))
            .map(|replication| replication.id.clone())
            .collect();
        for replication in state
            .volume_replications
            .values_mut()
            .filter(|replication| !needed.contains(&replication.id))
        {
            Arc::make_mut(replication).expires_at = Some(at.now);
        }
    }
    Ok(Applied::default())
}

pub fn plan(state: &mut ClusterState, at: ApplyContext, c: &PlanReplication) -> ApplyResult {
    for requested in &c.put {
        put_replication(state, at, requested);
    }
    for id in &c.removed {
        let is_needed = |replication: &Arc<VolumeReplication>| {
            failover::in_progress(state, &replication.from, &replication.volumes).is_some()
        };
        if !state.volume_replications.get(id).is_some_and(is_needed) {
            state.volume_replications.remove(id);
        }
    }
    for requested in &c.put_leases {
        put_lease(state, at, requested);
    }
    for id in &c.removed_leases {
        let is_needed = |lease: &Arc<VolumeLease>| {
            let mut failovers = failover::for_volumes(state, &lease.node_id, &lease.terms.volumes);
            state.nodes.contains_key(&lease.node_id)
                && failovers.any(|volume_move| volume_move.involves(&lease.node_id))
        };
        if !state.volume_leases.get(id).is_some_and(is_needed) {
            state.volume_leases.remove(id);
        }
    }
    for requested in &c.failovers {
        let is_revoked = |volume: &String| {
            let mut leases = state.volume_leases.values();
            leases.any(|lease| {
                !lease.is_lost
                    && lease.is_revoked()
                    && lease.covers(&requested.from, std::slice::from_ref(volume))
            })
        };
        if requested.recovery_point.is_some() && requested.volumes.iter().all(is_revoked) {
            // Ignore a refusal: it changes nothing, and the leader proposes the failover again.
            drop(volume_moves::start(
                state,
                at,
                &StartMoves {
                    moves: vec![requested.clone()],
                },
            ));
        }
    }
    Ok(Applied::default())
}

fn put_replication(state: &mut ClusterState, at: ApplyContext, requested: &VolumeReplication) {
    let existing = state
        .volume_replications
        .get(&requested.id)
        .map(|existing| VolumeReplication::clone(existing));
    let new = || VolumeReplication {
        id: requested.id.clone(),
        volumes: requested.volumes.clone(),
        from: requested.from.clone(),
        to: requested.to.clone(),
        created_at: at.now,
        ..VolumeReplication::default()
    };
    // Do not create the replication if one of its volumes has moved away from the source node since the
    // leader made its plan.
    let has_left = |name: &String| {
        local_volumes::record(state, &requested.from, name).is_none()
            && local_volumes::named(state, name).any(|record| record.previous_nodes.contains(&requested.from))
    };
    if existing.is_none() {
        if requested.volumes.iter().any(has_left) {
            return;
        }
        ensure_records(state, at, &requested.from, &requested.volumes);
    }
    let replication = VolumeReplication {
        interval: requested.interval,
        max_pause: requested.max_pause,
        expires_at: requested.expires_at,
        is_forbidden: requested.is_forbidden,
        ..existing.unwrap_or_else(new)
    };
    state
        .volume_replications
        .insert(requested.id.clone(), Arc::new(replication));
}

fn put_lease(state: &mut ClusterState, at: ApplyContext, requested: &VolumeLease) {
    let existing = state.volume_leases.get(&requested.terms.id);
    let is_next = existing.map_or(requested.terms.epoch == 1, |existing| {
        !existing.is_lost && existing.terms.epoch + 1 == requested.terms.epoch
    });
    let is_failing_over =
        |lease: &VolumeLease| failover::in_progress(state, &lease.node_id, &lease.terms.volumes).is_some();
    if is_next && !is_failing_over(requested) && !existing.is_some_and(|existing| is_failing_over(existing)) {
        let lease = VolumeLease {
            since: at.now,
            is_armed: false,
            votes: Vec::new(),
            is_lost: false,
            last_contact_at: None,
            ..requested.clone()
        };
        state
            .volume_leases
            .insert(requested.terms.id.clone(), Arc::new(lease));
    }
}

pub fn report(state: &mut ClusterState, at: ApplyContext, c: &ReportReplication) -> ApplyResult {
    let Some(replication) = state.volume_replications.get_mut(&c.id).map(Arc::make_mut) else {
        return Ok(Applied::default());
    };
    if replication.from == c.node_id {
        replication.source = c.status.clone();
    } else if replication.to == c.node_id && c.status.port.is_none() {
        // A report without a port means that the standby node has not checked its data yet. Store only the
        // error.
        replication.standby.error.clone_from(&c.status.error);
    } else if replication.to == c.node_id {
        let mut status = c.status.clone();
        if let Some(times) = &mut status.times {
            // Clamp the time to the present. A standby with a future timestamp would never count as stale,
            // and would always be preferred over other standbys.
            times.newest_at = times.newest_at.clamp(0, at.now.max(0));
            if let Some(previous) = replication.newest_at()
                && times.newest_at > previous
            {
                replication.actual_interval = times.newest_at - previous;
            }
        }
        replication.standby = status;
        update_recovery_points(replication);
    }
    Ok(Applied::default())
}

fn update_recovery_points(replication: &mut VolumeReplication) {
    let Some(times) = replication.standby.times else {
        replication.recovery_points.clear();
        return;
    };
    let oldest = times.oldest_at;
    let newest = times.changed_at;
    replication
        .recovery_points
        .retain(|at| oldest < *at && *at < newest);
    replication.recovery_points.insert(0, oldest.min(newest));
    replication.recovery_points.push(newest);
    replication.recovery_points.dedup();
    if replication.recovery_points.len() > MAX_RECOVERY_POINTS {
        // There are too many recovery points. Drop the one whose removal leaves the smallest gap in time.
        let gaps = replication
            .recovery_points
            .windows(3)
            .map(|window| window[2].saturating_sub(window[0]));
        let closest = gaps.enumerate().min_by_key(|(_, gap)| *gap);
        replication
            .recovery_points
            .remove(closest.map_or(0, |(before, _)| before + 1));
    }
}

/// Stores a report from the lease's node or from one of its witnesses, the nodes that renew the lease. A
/// report for another epoch (version of the lease) is ignored.
pub fn report_lease(state: &mut ClusterState, at: ApplyContext, c: &ReportLease) -> ApplyResult {
    if c.is_expiring {
        // The node reports that its lease is expiring. Remove the lease, unless a failover has begun. Without
        // the lease no standby can take over automatically, so the node can safely unfreeze its tasks. The
        // leader offers a new lease afterwards.
        let may_end = |lease: &Arc<VolumeLease>| {
            let is_free = !lease.is_lost
                && failover::in_progress(state, &lease.node_id, &lease.terms.volumes).is_none();
            is_free && (&lease.node_id, lease.terms.epoch) == (&c.node_id, c.epoch)
        };
        if state.volume_leases.get(&c.id).is_some_and(may_end) {
            state.volume_leases.remove(&c.id);
        }
        return Ok(Applied::default());
    }
    let lease = state
        .volume_leases
        .get_mut(&c.id)
        .filter(|lease| lease.terms.epoch == c.epoch);
    if let Some(lease) = lease.map(Arc::make_mut) {
        if lease.node_id == c.node_id {
            lease.is_armed = true;
        } else if lease.witnesses.contains(&c.node_id) && !lease.votes.contains(&c.node_id) {
            lease.votes.push(c.node_id.clone());
            lease.last_contact_at = lease.last_contact_at.max(Some(at.now.saturating_sub(c.silence)));
        }
    }
    Ok(Applied::default())
}

/// Removes all leases after a manager was restored from old data, because their epochs and votes may be
/// stale. Lost leases, whose standby has taken over, are kept. The leader then creates new leases.
pub fn abandon(state: &mut ClusterState) {
    state.volume_leases.retain(|_, lease| lease.is_lost);
}
