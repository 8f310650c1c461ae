//! Stores volume moves, their phases and the nodes' reports. `plan/volume_moves.rs` makes the decisions, and
//! this module rechecks two of their conditions. No task may still write when the last changes are sent, and
//! the transfer must be complete before the move is committed.

use std::sync::Arc;

use skep_model::*;

use super::context::{ApplyContext, ApplyResult};
use super::volume_records::lifecycle::{ensure_records, relocate, start_generation, update};
use crate::errors::{failed_precondition, invalid, not_found};
use crate::state::*;
use crate::volume::replication::failover::has_source;
use crate::volume_data::local_volumes;

/// The number of finished moves that the state keeps for `skep volume job ls`.
const HISTORY_LIMIT: usize = 32;

pub fn start(state: &mut ClusterState, at: ApplyContext, c: &StartMoves) -> ApplyResult {
    let mut moves = state.volume_moves.clone();
    for requested in &c.moves {
        // A failover uses the standby's data, so the source node need not exist any more.
        let source = requested.recovery_point.is_none().then_some(&requested.from);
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
        if let Some(reason) =
            nodes.find_map(|id| local_volumes::describe_active_job(state, id, &requested.volumes))
        {
            return Err(failed_precondition(reason));
        }
        for other in moves.values() {
            let mut nodes = [&requested.from, &requested.to].into_iter();
            let shared = requested
                .volumes
                .iter()
                .find(|volume| other.volumes.contains(volume));
            if let (Some(volume), Some(id)) = (shared, nodes.find(|id| other.involves(id))) {
                let name = state.name_of_node(id);
                return Err(failed_precondition(format!(
                    "{name} has not finished an earlier move of {volume}: see 'skep volume job ls'"
                )));
            }
        }
        let mut stored = VolumeMove {
            recovery_point: requested.recovery_point.clone(),
            id: requested.id.clone(),
            meta: at.new_meta(),
            volumes: requested.volumes.clone(),
            from: requested.from.clone(),
            to: requested.to.clone(),
            services: requested.services.clone(),
            ..VolumeMove::default()
        };
        if let Some(recovery_point) = &requested.recovery_point {
            check_failover(state, requested, recovery_point)?;
            (stored.phase, stored.stopped_at) = (MovePhase::Sending.into(), Some(at.now));
        }
        moves.insert(requested.id.clone(), Arc::new(stored));
    }
    let is_open =
        |volume_move: &VolumeMove, id: &NodeId| state.nodes.contains_key(id) && volume_move.involves(id);
    let all = state.volume_moves.values();
    let mut finished: Vec<_> = all
        .filter(|volume_move| {
            volume_move.phase().is_decided()
                && !is_open(volume_move, &volume_move.from)
                && !is_open(volume_move, &volume_move.to)
        })
        .collect();
    finished.sort_by_key(|volume_move| std::cmp::Reverse(volume_move.decided_at));
    for old in finished.into_iter().skip(HISTORY_LIMIT) {
        moves.remove(&old.id);
    }
    state.volume_moves = moves;
    for requested in &c.moves {
        ensure_records(state, at, &requested.from, &requested.volumes);
    }
    Ok(Applied::default())
}

fn check_failover(
    state: &ClusterState,
    requested: &VolumeMove,
    recovery_point: &RecoveryPoint,
) -> Result<(), Rejection> {
    if has_source(state, &requested.from, &requested.volumes) {
        return Err(failed_precondition(format!(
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
    if replication.is_none() {
        return Err(not_found("copy", &recovery_point.replication_id));
    }
    Ok(())
}

pub fn cancel(state: &mut ClusterState, at: ApplyContext, c: &CancelMove) -> ApplyResult {
    let volume_move = state
        .volume_moves
        .get(&c.id)
        .ok_or_else(|| not_found("move", &c.id))?;
    if volume_move.phase() == MovePhase::Moved {
        let volumes = volume_move.volumes.join(", ");
        let to = state.name_of_node(&volume_move.to);
        return Err(failed_precondition(format!(
            "the move can no longer be cancelled: {volumes} has moved to {to}"
        )));
    }
    fail(state, at, &c.id, "the move was cancelled");
    Ok(Applied::default())
}

/// Fails all unfinished moves. Called after a manager was restored from an old state, because that manager
/// cannot know how far the moves have progressed since.
pub fn abandon(state: &mut ClusterState, at: ApplyContext) {
    let ids: Vec<MoveId> = state.volume_moves.keys().cloned().collect();
    for id in ids {
        fail(state, at, &id, "the swarm was restored");
    }
}

fn fail(state: &mut ClusterState, at: ApplyContext, id: &MoveId, error: &str) {
    let Some(volume_move) = state
        .volume_moves
        .get_mut(id)
        .filter(|volume_move| !volume_move.phase().is_decided())
    else {
        return;
    };
    let volume_move = Arc::make_mut(volume_move);
    // After a failed move, the source has nothing to clean up. The target must remove its copy, unless the
    // move never started.
    volume_move.source.is_done = true;
    volume_move.target.is_done = volume_move.phase() == MovePhase::Waiting;
    volume_move.source.error.clear();
    volume_move.target.error.clear();
    volume_move.set_phase(MovePhase::Failed);
    (volume_move.error, volume_move.decided_at) = (error.to_string(), Some(at.now));
    at.touch(&mut volume_move.meta);
}

/// Stores a node's report. Reports may be duplicated or late, so `is_complete` and `is_done` are never reset.
pub fn report(state: &mut ClusterState, at: ApplyContext, c: &ReportMove) -> ApplyResult {
    let volume_move = state.volume_moves.get_mut(&c.id);
    let Some(volume_move) = volume_move
        .filter(|volume_move| volume_move.involves(&c.node_id) && volume_move.phase() != MovePhase::Waiting)
    else {
        return Ok(Applied::default());
    };
    let volume_move = Arc::make_mut(volume_move);
    let phase = volume_move.phase();
    let reported = c.status.clone();
    let stored = if volume_move.from == c.node_id {
        &mut volume_move.source
    } else {
        &mut volume_move.target
    };
    *stored = match phase.is_decided() {
        true => MoveStatus {
            is_done: reported.is_done,
            error: reported.error,
            retained: reported.retained,
            sent_bytes: stored.sent_bytes.max(reported.sent_bytes),
            ..stored.clone()
        },
        false => MoveStatus {
            is_complete: stored.is_complete || (reported.is_complete && phase == MovePhase::Sending),
            is_done: false,
            ..reported
        },
    };
    at.touch(&mut volume_move.meta);
    Ok(Applied::default())
}

/// Applies the planner's step, unless its precondition no longer holds.
pub fn advance(state: &mut ClusterState, at: ApplyContext, step: &AdvanceMove) {
    let Some(stored) = state.volume_moves.get(&step.id).cloned() else {
        return;
    };
    let mut volume_move = VolumeMove::clone(&stored);
    match (stored.phase(), step.phase()) {
        (_, MovePhase::Failed) => return fail(state, at, &step.id, &step.error),
        (MovePhase::Waiting, MovePhase::Copying) | (MovePhase::Copying, MovePhase::Stopping) => {}
        (MovePhase::Stopping, MovePhase::Sending)
            if local_volumes::move_users(state, &stored).next().is_none() =>
        {
            volume_move.stopped_at = Some(at.now);
        }
        (MovePhase::Sending, MovePhase::Moved) if stored.target.is_complete => {
            volume_move.decided_at = Some(at.now);
            commit_move(state, at, &volume_move);
        }
        _ => return,
    }
    volume_move.phase = step.phase;
    at.touch(&mut volume_move.meta);
    state.volume_moves.insert(step.id.clone(), Arc::new(volume_move));
}

/// Commits the move: records that the volumes are now on the target node.
fn commit_move(state: &mut ClusterState, at: ApplyContext, volume_move: &VolumeMove) {
    state
        .volume_replications
        .retain(|_, replication| !replication.covers(&volume_move.from, &volume_move.volumes));
    for lease in state
        .volume_leases
        .values_mut()
        .filter(|lease| lease.covers(&volume_move.from, &volume_move.volumes))
    {
        Arc::make_mut(lease).is_lost = true;
    }
    ensure_records(state, at, &volume_move.from, &volume_move.volumes);
    for name in &volume_move.volumes {
        let Some(id) = local_volumes::record(state, &volume_move.from, name).map(|record| record.id.clone())
        else {
            continue;
        };
        update(state, &id, |record| {
            start_generation(record, at, VolumeSource::Existing)
        });
        relocate(state, at, &id, &volume_move.to);
    }
}
