//! Stores the copies of volumes, the leases, and the reports of their nodes. `core/volume_copies.rs` has the rules. This file checks
//! again that no lease gets a new epoch during its fail-over, and that no copy takes over by itself before the lease is revoked.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::entry::{Answer, At};
use super::moves;
use super::volume_records::generation::ensure;
use crate::core::state::ClusterState;
use crate::core::volume_copies::{cover, failover};
use crate::core::volumes;
use crate::model::*;

/// A day of instants, one each minute, and some more.
const MOST_INSTANTS: usize = 1500;

/// An interval of 0 lets all copies expire that no label asks for.
pub fn set_interval(state: &mut ClusterState, at: At, c: &SetCopyInterval) -> Answer {
    state.copy_interval = c.every;
    if c.every == 0 {
        let units = cover::all(state);
        let asked = units.iter().filter(|unit| unit.settings.is_ok());
        let needed: BTreeSet<String> = asked
            .flat_map(|unit| unit.copies(state))
            .map(|copy| copy.id.clone())
            .collect();
        for copy in state
            .volume_copies
            .values_mut()
            .filter(|copy| !needed.contains(&copy.id))
        {
            Arc::make_mut(copy).expires_at = at.now;
        }
    }
    Ok(Applied::default())
}

pub fn plan(state: &mut ClusterState, at: At, c: &PlanCopies) -> Answer {
    for asked in &c.put {
        put(state, at, asked);
    }
    for id in &c.removed {
        let is_needed =
            |copy: &Arc<VolumeCopy>| failover::under_way(state, &copy.from, &copy.volumes).is_some();
        if !state.volume_copies.get(id).is_some_and(is_needed) {
            state.volume_copies.remove(id);
        }
    }
    for asked in &c.put_leases {
        put_lease(state, at, asked);
    }
    for id in &c.removed_leases {
        let is_needed = |lease: &Arc<VolumeLease>| {
            let mut failovers = failover::of_volumes(state, &lease.node_id, &lease.terms.volumes);
            state.nodes.contains_key(&lease.node_id) && failovers.any(|of| of.has_part(&lease.node_id))
        };
        if !state.volume_leases.get(id).is_some_and(is_needed) {
            state.volume_leases.remove(id);
        }
    }
    for asked in &c.automatic {
        let is_free = |volume: &String| {
            let mut leases = state.volume_leases.values();
            leases.any(|lease| {
                !lease.is_lost
                    && lease.is_revoked()
                    && lease.covers(&asked.from, std::slice::from_ref(volume))
            })
        };
        if asked.copy.is_some() && asked.volumes.iter().all(is_free) {
            // A refusal changes nothing, and the leader proposes the fail-over again.
            drop(moves::start(
                state,
                at,
                &StartMoves {
                    moves: vec![asked.clone()],
                },
            ));
        }
    }
    Ok(Applied::default())
}

fn put(state: &mut ClusterState, at: At, asked: &VolumeCopy) {
    let known = state
        .volume_copies
        .get(&asked.id)
        .map(|known| VolumeCopy::clone(known));
    let new = || VolumeCopy {
        id: asked.id.clone(),
        volumes: asked.volumes.clone(),
        from: asked.from.clone(),
        to: asked.to.clone(),
        created_at: at.now,
        ..VolumeCopy::default()
    };
    // A move may have removed the copy after the leader had looked.
    let has_left = |name: &String| {
        volumes::record(state, &asked.from, name).is_none()
            && volumes::named(state, name).any(|record| record.left.contains(&asked.from))
    };
    if known.is_none() {
        if asked.volumes.iter().any(has_left) {
            return;
        }
        ensure(state, at, &asked.from, &asked.volumes);
    }
    let copy = VolumeCopy {
        every: asked.every,
        longest_pause: asked.longest_pause,
        expires_at: asked.expires_at,
        is_forbidden: asked.is_forbidden,
        ..known.unwrap_or_else(new)
    };
    state.volume_copies.insert(asked.id.clone(), Arc::new(copy));
}

fn put_lease(state: &mut ClusterState, at: At, asked: &VolumeLease) {
    let known = state.volume_leases.get(&asked.terms.id);
    let is_next = known.map_or(asked.terms.epoch == 1, |known| {
        !known.is_lost && known.terms.epoch + 1 == asked.terms.epoch
    });
    let is_taken =
        |lease: &VolumeLease| failover::under_way(state, &lease.node_id, &lease.terms.volumes).is_some();
    if is_next && !is_taken(asked) && !known.is_some_and(|known| is_taken(known)) {
        let lease = VolumeLease {
            since: at.now,
            is_armed: false,
            votes: Vec::new(),
            is_lost: false,
            heard_at: 0,
            ..asked.clone()
        };
        state
            .volume_leases
            .insert(asked.terms.id.clone(), Arc::new(lease));
    }
}

pub fn report(state: &mut ClusterState, at: At, c: &ReportCopy) -> Answer {
    let Some(copy) = state.volume_copies.get_mut(&c.id).map(Arc::make_mut) else {
        return Ok(Applied::default());
    };
    if copy.from == c.node_id {
        copy.source = c.status.clone();
    } else if copy.to == c.node_id && c.status.port.is_none() {
        // The holder has not looked at its copy yet.
        copy.holder.error.clone_from(&c.status.error);
    } else if copy.to == c.node_id {
        // A copy from the future would never count as old, and would displace all other copies.
        let newest = c.status.at.clamp(0, at.now.max(0));
        if copy.is_whole() && newest > copy.holder.at {
            copy.real_interval = newest - copy.holder.at;
        }
        copy.holder = CopyStatus {
            at: newest,
            ..c.status.clone()
        };
        note_instants(copy);
    }
    Ok(Applied::default())
}

fn note_instants(copy: &mut VolumeCopy) {
    let (oldest, newest, is_whole) = (copy.holder.oldest_at, copy.holder.changed_at, copy.is_whole());
    copy.instants.retain(|at| oldest < *at && *at < newest);
    copy.instants.insert(0, oldest.min(newest));
    copy.instants.push(newest);
    copy.instants.dedup();
    copy.instants.retain(|_| is_whole);
    if copy.instants.len() > MOST_INSTANTS {
        // The instant with the closest neighbours is missed least.
        let gaps = copy
            .instants
            .windows(3)
            .map(|three| three[2].saturating_sub(three[0]));
        let closest = gaps.enumerate().min_by_key(|(_, gap)| *gap);
        copy.instants.remove(closest.map_or(0, |(before, _)| before + 1));
    }
}

/// A report for another epoch changes nothing.
pub fn report_lease(state: &mut ClusterState, at: At, c: &ReportLease) -> Answer {
    if c.is_starving {
        // Without the lease, no copy takes over, and the node thaws its tasks. The leader then offers a new lease.
        let may_end = |lease: &Arc<VolumeLease>| {
            let is_free =
                !lease.is_lost && failover::under_way(state, &lease.node_id, &lease.terms.volumes).is_none();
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
            lease.heard_at = lease.heard_at.max(at.now.saturating_sub(c.silence));
        }
    }
    Ok(Applied::default())
}

/// Ends all leases that are not lost. A manager that goes on from old data may have old epochs and votes. The leader then makes new leases.
pub fn abandon(state: &mut ClusterState) {
    state.volume_leases.retain(|_, lease| lease.is_lost);
}
