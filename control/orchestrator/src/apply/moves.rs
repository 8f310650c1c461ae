//! Stores volume moves, their phases and the nodes' reports. `core/plan/moves.rs` makes the decisions. This module checks again that no writer is left before the final pass, and that the transfer is complete before the move is committed.

use std::sync::Arc;

use skep_model::*;

use super::entry::{Answer, At};
use super::volume_records::generation::{ensure, issue, relocate, update};
use crate::refusal::{blocked, invalid, not_found};
use crate::state::*;
use crate::volume::local;
use crate::volume::replication::failover::has_source;

/// The number of finished moves that the state keeps for `skep volume moves`.
const HISTORY: usize = 32;

pub fn start(state: &mut ClusterState, at: At, c: &StartMoves) -> Answer {
    let mut moves = state.volume_moves.clone();
    for requested in &c.moves {
        // A failover uses the standby's data, so the source node need not exist any more.
        let source = Some(&requested.from).filter(|_| requested.recovery_point.is_none());
        if let Some(id) = source
            .into_iter()
            .chain([&requested.to])
            .find(|id| !state.nodes.contains_key(*id))
        {
            return Err(not_found("node", id));
        }
        if requested.from == requested.to || requested.volumes.is_empty() || moves.contains_key(&requested.id)
        {
            return Err(invalid("a move needs a new id, a volume and two different nodes"));
        }
        let mut nodes = [&requested.from, &requested.to].into_iter();
        if let Some(reason) = nodes.find_map(|id| local::open_job(state, id, &requested.volumes)) {
            return Err(blocked(reason));
        }
        for other in moves.values() {
            let mut nodes = [&requested.from, &requested.to].into_iter();
            let shared = requested
                .volumes
                .iter()
                .find(|volume| other.volumes.contains(volume));
            if let (Some(volume), Some(id)) = (shared, nodes.find(|id| other.involves(id))) {
                let name = state.name_of_node(id);
                return Err(blocked(format!(
                    "{name} has not finished an earlier move of {volume}: see 'skep volume moves'"
                )));
            }
        }
        let mut stored = VolumeMove {
            recovery_point: requested.recovery_point.clone(),
            id: requested.id.clone(),
            meta: at.created(),
            volumes: requested.volumes.clone(),
            from: requested.from.clone(),
            to: requested.to.clone(),
            services: requested.services.clone(),
            ..VolumeMove::default()
        };
        if let Some(recovery_point) = &requested.recovery_point {
            check_failover(state, requested, recovery_point)?;
            (stored.phase, stored.stopped_at) = (MovePhase::Sending as i32, at.now);
        }
        moves.insert(requested.id.clone(), Arc::new(stored));
    }
    let is_open = |of: &VolumeMove, id: &String| state.nodes.contains_key(id) && of.involves(id);
    let all = state.volume_moves.values();
    let mut finished: Vec<_> = all
        .filter(|of| of.phase().is_decided() && !is_open(of, &of.from) && !is_open(of, &of.to))
        .collect();
    finished.sort_by_key(|of| std::cmp::Reverse(of.decided_at));
    for old in finished.into_iter().skip(HISTORY) {
        moves.remove(&old.id);
    }
    state.volume_moves = moves;
    for requested in &c.moves {
        ensure(state, at, &requested.from, &requested.volumes);
    }
    Ok(Applied::default())
}

fn check_failover(
    state: &ClusterState,
    requested: &VolumeMove,
    recovery_point: &RecoveryPoint,
) -> Result<(), Refused> {
    if has_source(state, &requested.from, &requested.volumes) {
        return Err(blocked(format!(
            "{} is not down any more",
            state.name_of_node(&requested.from)
        )));
    }
    let is_same = |replication: &VolumeReplication| {
        (&replication.from, &replication.to, &replication.volumes)
            == (&requested.from, &requested.to, &requested.volumes)
    };
    let replication = state
        .volume_replications
        .get(&recovery_point.replication_id)
        .filter(|replication| replication.is_complete() && is_same(replication));
    replication
        .map(drop)
        .ok_or_else(|| not_found("copy", &recovery_point.replication_id))
}

pub fn cancel(state: &mut ClusterState, at: At, c: &CancelMove) -> Answer {
    let of = state
        .volume_moves
        .get(&c.id)
        .ok_or_else(|| not_found("move", &c.id))?;
    if of.phase() == MovePhase::Moved {
        let (volumes, to) = (of.volumes.join(", "), state.name_of_node(&of.to));
        return Err(blocked(format!("it is too late: {volumes} has moved to {to}")));
    }
    fail(state, at, &c.id, "the move was cancelled");
    Ok(Applied::default())
}

/// Fails all undecided moves. A manager that was restored from old data cannot know their progress.
pub fn abandon(state: &mut ClusterState, at: At) {
    let ids: Vec<String> = state.volume_moves.keys().cloned().collect();
    for id in ids {
        fail(state, at, &id, "the swarm was restored");
    }
}

fn fail(state: &mut ClusterState, at: At, id: &str, error: &str) {
    let Some(of) = state
        .volume_moves
        .get_mut(id)
        .filter(|of| !of.phase().is_decided())
    else {
        return;
    };
    let of = Arc::make_mut(of);
    // The source has nothing to clean up. The same holds for the target if the move never started.
    of.source.is_done = true;
    of.target.is_done = of.phase() == MovePhase::Waiting;
    of.source.error.clear();
    of.target.error.clear();
    of.set_phase(MovePhase::Failed);
    (of.error, of.decided_at) = (error.to_string(), at.now);
    at.touch(&mut of.meta);
}

/// Stores a node's report. Reports may be duplicated or late, so `is_complete` and `is_done` are never reset.
pub fn report(state: &mut ClusterState, at: At, c: &ReportMove) -> Answer {
    let of = state.volume_moves.get_mut(&c.id);
    let Some(of) = of.filter(|of| of.involves(&c.node_id) && of.phase() != MovePhase::Waiting) else {
        return Ok(Applied::default());
    };
    let of = Arc::make_mut(of);
    let (phase, reported) = (of.phase(), c.status.clone());
    let known = if of.from == c.node_id {
        &mut of.source
    } else {
        &mut of.target
    };
    *known = match phase.is_decided() {
        true => MoveStatus {
            is_done: reported.is_done,
            error: reported.error,
            kept: reported.kept,
            sent_bytes: known.sent_bytes.max(reported.sent_bytes),
            ..known.clone()
        },
        false => MoveStatus {
            is_complete: known.is_complete || reported.is_complete && phase == MovePhase::Sending,
            is_done: false,
            ..reported
        },
    };
    at.touch(&mut of.meta);
    Ok(Applied::default())
}

/// Applies the planner's step, unless its precondition no longer holds.
pub fn advance(state: &mut ClusterState, at: At, step: &AdvanceMove) {
    let Some(known) = state.volume_moves.get(&step.id).cloned() else {
        return;
    };
    let mut of = VolumeMove::clone(&known);
    match (known.phase(), step.phase()) {
        (_, MovePhase::Failed) => return fail(state, at, &step.id, &step.error),
        (MovePhase::Waiting, MovePhase::Copying) | (MovePhase::Copying, MovePhase::Stopping) => {}
        (MovePhase::Stopping, MovePhase::Sending) if local::writers(state, &known).next().is_none() => {
            of.stopped_at = at.now;
        }
        (MovePhase::Sending, MovePhase::Moved) if known.target.is_complete => {
            of.decided_at = at.now;
            switch(state, at, &of);
        }
        _ => return,
    }
    of.phase = step.phase;
    at.touch(&mut of.meta);
    state.volume_moves.insert(step.id.clone(), Arc::new(of));
}

/// Commits the move: records that the volumes are now on the target node.
fn switch(state: &mut ClusterState, at: At, of: &VolumeMove) {
    state
        .volume_replications
        .retain(|_, replication| !replication.covers(&of.from, &of.volumes));
    for lease in state
        .volume_leases
        .values_mut()
        .filter(|lease| lease.covers(&of.from, &of.volumes))
    {
        Arc::make_mut(lease).is_lost = true;
    }
    ensure(state, at, &of.from, &of.volumes);
    for name in &of.volumes {
        let Some(id) = local::record(state, &of.from, name).map(|record| record.id.clone()) else {
            continue;
        };
        update(state, &id, |record| issue(record, at, VolumeSource::Existing));
        relocate(state, at, &id, &of.to);
    }
}
