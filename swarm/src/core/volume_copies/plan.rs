//! Decides which node holds each copy, when a copy gets another holder, and when a copy is removed.
//!
//! A copy is removed at once only if a user has switched it off, or if a better copy of the same volumes is complete. No copy is
//! removed while its source is away, because it may be all that is left of the data.

use std::collections::BTreeSet;

use super::cover::{self, Settings, Unit};
use super::lease;
use crate::core::state::ClusterState;
use crate::model::*;

/// A copy that no task needs stays for this long. The stack may be deployed again, or its removal may have been a mistake.
const RETENTION: Nanos = 24 * 3600 * SECOND;
/// A holder that is away or fails gets a substitute when its copy is older than this, and older than three intervals.
const STUCK: Nanos = 10 * 60 * SECOND;

/// The most first copies of one unit that wait on nodes where they have failed.
const MOST_ATTEMPTS: usize = 8;

/// What the leader should propose now. `new_id` makes object ids, which are random.
pub fn plan(state: &ClusterState, now: Timestamp, new_id: &mut dyn FnMut() -> String) -> Option<PlanCopies> {
    let (units, mut plan) = (cover::all(state), PlanCopies::default());
    let mut needed = BTreeSet::new();
    for unit in &units {
        if let Ok(settings) = unit.settings {
            needed.extend(unit.copies(state).into_iter().map(|copy| &copy.id));
            keep_up(state, unit, settings, now, new_id, &mut plan);
        }
    }
    for copy in state.volume_copies.values() {
        if !state.nodes.contains_key(&copy.to) {
            plan.removed.push(copy.id.clone());
        } else if !needed.contains(&copy.id) {
            retire(state, copy, &units, now, &mut plan);
        }
    }
    lease::plan(state, &units, now, new_id, &mut plan);
    (plan != PlanCopies::default()).then_some(plan)
}

fn keep_up(
    state: &ClusterState,
    unit: &Unit,
    settings: Settings,
    now: Timestamp,
    new_id: &mut dyn FnMut() -> String,
    plan: &mut PlanCopies,
) {
    let copies = unit.copies(state);
    let wanted = |id: String, to: &str| VolumeCopy {
        id,
        volumes: unit.volumes.clone(),
        from: unit.node_id.to_string(),
        to: to.to_string(),
        every: settings.every,
        longest_pause: settings.longest_pause,
        ..VolumeCopy::default()
    };
    for copy in &copies {
        if (copy.every, copy.longest_pause, copy.expires_at) != (settings.every, settings.longest_pause, 0) {
            plan.put.push(wanted(copy.id.clone(), &copy.to));
        }
    }
    if !state.is_ready(unit.node_id) {
        return;
    }
    let working = || copies.iter().filter(|copy| !is_stuck(state, copy, now));
    // The oldest copy has the longest history. But a holder that has just come back must first catch up.
    let newest = copies.iter().map(|copy| copy.holder.at).max().unwrap_or(0);
    let is_current =
        |copy: &VolumeCopy| copy.is_whole() && newest.saturating_sub(copy.holder.at) <= 3 * copy.every;
    if let Some(best) = working()
        .filter(|copy| is_current(copy))
        .min_by_key(|copy| copy.created_at)
    {
        plan.removed.extend(
            copies
                .iter()
                .filter(|copy| copy.id != best.id)
                .map(|copy| copy.id.clone()),
        );
    } else if working().next().is_none() {
        let failed = copies.iter().filter(|copy| !copy.is_whole());
        let oldest = failed
            .clone()
            .min_by_key(|copy| copy.created_at)
            .filter(|_| failed.count() >= MOST_ATTEMPTS);
        plan.removed.extend(oldest.map(|copy| copy.id.clone()));
        let holder = holder_for(state, unit, &copies, &plan.put);
        plan.put.extend(holder.map(|node| wanted(new_id(), &node.id)));
    }
}

fn is_stuck(state: &ClusterState, copy: &VolumeCopy, now: Timestamp) -> bool {
    let is_old = now.saturating_sub(copy.holder.at.max(copy.created_at)) > STUCK.max(3 * copy.every);
    let fails = !state.is_ready(&copy.to) || !copy.holder.error.is_empty();
    is_old && fails || !state.nodes.contains_key(&copy.to)
}

/// The node with the fewest copies among those that could run the tasks. If none could, any allowed node still keeps the data safe.
fn holder_for<'a>(
    state: &'a ClusterState,
    unit: &Unit,
    taken: &[&VolumeCopy],
    planned: &[VolumeCopy],
) -> Option<&'a Node> {
    let is_free = |node: &&Node| node.id != unit.node_id && taken.iter().all(|copy| copy.to != node.id);
    let mut nodes: Vec<&Node> = state.ready_nodes().map(|node| &**node).filter(is_free).collect();
    nodes.retain(|node| unit.allows(state, node));
    nodes.sort_by_cached_key(|node| {
        let copies = state.volume_copies.values().map(|copy| &**copy).chain(planned);
        let is_resting = node.spec.availability() != Availability::Active;
        (is_resting, copies.filter(|copy| copy.to == node.id).count())
    });
    let fitting = nodes.iter().find(|node| unit.group.misfit(node, &[]).is_none());
    fitting.or(nodes.first()).copied()
}

fn retire(state: &ClusterState, copy: &VolumeCopy, units: &[Unit], now: Timestamp, plan: &mut PlanCopies) {
    let is_off = |volume: &String| {
        let mut own = units
            .iter()
            .filter(|unit| unit.node_id == copy.from && unit.volumes.contains(volume));
        own.any(|unit| unit.settings.as_ref().is_err_and(|left_out| left_out.is_off))
    };
    let has_expired = copy.expires_at != 0 && copy.expires_at <= now;
    let is_away = state.nodes.contains_key(&copy.from) && !state.is_ready(&copy.from);
    let mut own = units
        .iter()
        .filter(|unit| copy.covers(unit.node_id, &unit.volumes));
    let is_forbidden = copy.is_forbidden || own.any(|unit| unit.forbids(state, copy));
    if !copy.is_whole() || !is_away && (has_expired || copy.volumes.iter().all(is_off)) {
        plan.removed.push(copy.id.clone());
    } else if copy.expires_at == 0 || is_forbidden != copy.is_forbidden {
        plan.put.push(VolumeCopy {
            expires_at: now + RETENTION,
            is_forbidden,
            instants: Vec::new(),
            ..copy.clone()
        });
    }
}
