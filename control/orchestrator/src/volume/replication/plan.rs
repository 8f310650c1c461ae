//! Decides which node holds each standby copy, when that node is replaced, and when a copy is removed.
//!
//! A copy is removed immediately only if a user has disabled replication, or if a better copy of the same
//! volumes is complete. No copy is removed while its source is unreachable, because it may be the only
//! remaining copy of the data.

use std::collections::BTreeSet;

use skep_model::*;

use super::lease;
use super::policy::{self, ConsistencyGroup, Settings};
use crate::state::ClusterState;

/// How long a standby copy is kept after no task needs it. The stack may be deployed again, or its removal
/// may have been a mistake.
const RETENTION: Nanos = 24 * 3600 * SECOND;
/// An unreachable or failing standby node is replaced once its copy is older than both this time and three
/// replication intervals.
const STALL_TIMEOUT: Nanos = 10 * 60 * SECOND;

/// The max number of failed initial copies that are kept for one group of volumes. Each stays on the node
/// where it failed.
const MAX_ATTEMPTS: usize = 8;

/// Returns the plan that the leader should propose now, if any. `new_id` generates random object ids.
pub fn plan(
    state: &ClusterState,
    now: Timestamp,
    new_id: &mut dyn FnMut() -> String,
) -> Option<PlanReplication> {
    let groups = policy::all_groups(state);
    let mut plan = PlanReplication::default();
    let mut needed = BTreeSet::new();
    for group in &groups {
        if let Ok(settings) = group.settings {
            needed.extend(
                group
                    .replications(state)
                    .into_iter()
                    .map(|replication| &replication.id),
            );
            reconcile_group(state, group, settings, now, new_id, &mut plan);
        }
    }
    for replication in state.volume_replications.values() {
        if !state.nodes.contains_key(&replication.to) {
            plan.removed.push(replication.id.clone());
        } else if !needed.contains(&replication.id) {
            retire(state, replication, &groups, now, &mut plan);
        }
    }
    lease::plan(state, &groups, now, new_id, &mut plan);
    (plan != PlanReplication::default()).then_some(plan)
}

fn reconcile_group(
    state: &ClusterState,
    group: &ConsistencyGroup,
    settings: Settings,
    now: Timestamp,
    new_id: &mut dyn FnMut() -> String,
    plan: &mut PlanReplication,
) {
    let replications = group.replications(state);
    let desired = |id: ReplicationId, to: &NodeId| VolumeReplication {
        id,
        volumes: group.volumes.clone(),
        from: group.node_id.clone(),
        to: to.clone(),
        interval: settings.interval,
        max_pause: settings.max_pause,
        ..VolumeReplication::default()
    };
    for replication in &replications {
        if (
            replication.interval,
            replication.max_pause,
            replication.expires_at,
        ) != (settings.interval, settings.max_pause, None)
        {
            plan.put.push(desired(replication.id.clone(), &replication.to));
        }
    }
    if !state.is_ready(group.node_id) {
        return;
    }
    let working = || {
        replications
            .iter()
            .filter(|replication| !is_stuck(state, replication, now))
    };
    // Prefer the copy that was created first, because it has the longest history. Consider only copies that
    // are up to date: a standby node that has just come back must catch up first.
    let newest = replications
        .iter()
        .filter_map(|replication| replication.newest_at())
        .max();
    let is_current = |replication: &VolumeReplication| {
        newest
            .zip(replication.newest_at())
            .is_some_and(|(newest, at)| newest.saturating_sub(at) <= 3 * replication.interval)
    };
    if let Some(best) = working()
        .filter(|replication| is_current(replication))
        .min_by_key(|replication| replication.created_at)
    {
        plan.removed.extend(
            replications
                .iter()
                .filter(|replication| replication.id != best.id)
                .map(|replication| replication.id.clone()),
        );
    } else if working().next().is_none() {
        let failed = replications
            .iter()
            .filter(|replication| !replication.is_complete());
        let oldest = failed
            .clone()
            .min_by_key(|replication| replication.created_at)
            .filter(|_| failed.count() >= MAX_ATTEMPTS);
        plan.removed
            .extend(oldest.map(|replication| replication.id.clone()));
        let standby = standby_node_for(state, group, &replications, &plan.put);
        plan.put
            .extend(standby.map(|node| desired(new_id().into(), &node.id)));
    }
}

/// Whether the standby node must be replaced (see [`STALL_TIMEOUT`]).
fn is_stuck(state: &ClusterState, replication: &VolumeReplication, now: Timestamp) -> bool {
    let last_progress = replication
        .newest_at()
        .map_or(replication.created_at, |at| at.max(replication.created_at));
    let is_old = now.saturating_sub(last_progress) > STALL_TIMEOUT.max(3 * replication.interval);
    let fails = !state.is_ready(&replication.to) || !replication.standby.error.is_empty();
    is_old && fails || !state.nodes.contains_key(&replication.to)
}

/// Chooses a standby node: among the nodes that could run the tasks, the node with the fewest standby copies.
/// If no node could run them, any allowed node is used, because it still keeps the data safe.
fn standby_node_for<'a>(
    state: &'a ClusterState,
    group: &ConsistencyGroup,
    taken: &[&VolumeReplication],
    planned: &[VolumeReplication],
) -> Option<&'a Node> {
    let is_free =
        |node: &&Node| node.id != group.node_id && taken.iter().all(|replication| replication.to != node.id);
    let mut nodes: Vec<&Node> = state.ready_nodes().map(|node| &**node).filter(is_free).collect();
    nodes.retain(|node| group.allows(state, node));
    nodes.sort_by_cached_key(|node| {
        let replications = state
            .volume_replications
            .values()
            .map(|replication| &**replication)
            .chain(planned);
        let is_inactive = node.spec.availability() != Availability::Active;
        (
            is_inactive,
            replications
                .filter(|replication| replication.to == node.id)
                .count(),
        )
    });
    let fitting = nodes
        .iter()
        .find(|node| group.linked.unschedulable_reason(node, &[]).is_none());
    fitting.or(nodes.first()).copied()
}

/// Handles a standby copy that no group needs: removes it, or sets the time at which it expires.
fn retire(
    state: &ClusterState,
    replication: &VolumeReplication,
    groups: &[ConsistencyGroup],
    now: Timestamp,
    plan: &mut PlanReplication,
) {
    let is_off = |volume: &String| {
        let mut matching = groups
            .iter()
            .filter(|group| group.node_id == replication.from && group.volumes.contains(volume));
        matching.any(|group| {
            group
                .settings
                .as_ref()
                .is_err_and(|exclusion| exclusion.is_disabled)
        })
    };
    let has_expired = replication.expires_at.is_some_and(|at| at <= now);
    let is_unreachable = state.nodes.contains_key(&replication.from) && !state.is_ready(&replication.from);
    let mut matching = groups
        .iter()
        .filter(|group| replication.covers(group.node_id, &group.volumes));
    let is_forbidden = replication.is_forbidden || matching.any(|group| group.forbids(state, replication));
    if !replication.is_complete()
        || !is_unreachable && (has_expired || replication.volumes.iter().all(is_off))
    {
        plan.removed.push(replication.id.clone());
    } else if replication.expires_at.is_none() || is_forbidden != replication.is_forbidden {
        plan.put.push(VolumeReplication {
            expires_at: Some(now + RETENTION),
            is_forbidden,
            recovery_points: Vec::new(),
            ..replication.clone()
        });
    }
}
