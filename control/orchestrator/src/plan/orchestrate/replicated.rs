//! Keeps a service at its number of replicas. Decides which slots get new tasks, and which tasks are removed
//! first when the service is scaled down.
//!
//! In Swarm: swarmkit manager/orchestrator/replicated/services.go.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use skep_model::*;

use crate::data_rules;
use crate::plan::round::{MAX_STEPS_PER_ROUND, Round, Slots, tasks_at};
use crate::plan::slot::{self, SlotState, remove, replace, slot_state};
use crate::plan::update::Update;
use crate::state::*;

pub fn reconcile<'a>(round: &mut Round<'a, '_>, service: &'a Service, slots: &Slots<'a>) {
    let mut states: BTreeMap<SlotKey<'a>, SlotState<'a>> = slots
        .iter()
        .map(|(key, slot)| (*key, slot_state(round, service, slot)))
        .collect();
    let replicas = replicas_of(&service.spec);
    let occupied = states.values().filter(|state| state.task().is_some()).count() as u64;
    if occupied > replicas {
        for slot in slots_to_remove(round.state, service, &states, occupied - replicas) {
            states.insert(slot, SlotState::Vacant);
        }
    }
    let mut update = Update::new(round, service, slots, &states);
    if update.begin_or_abort(round) {
        return;
    }
    for (key, slot) in slots {
        if let Some(SlotState::Unchanged(task) | SlotState::Replaced(task, _)) = states.get(key) {
            slot::shut_down_others(round, slot, task);
        }
        match states.get(key) {
            Some(SlotState::Unchanged(_)) | None => {}
            Some(SlotState::Finished(task)) => round.set_desired_state(task, TaskState::Shutdown),
            Some(SlotState::Replaced(task, _)) if update.is_in_batch(task) => {}
            Some(SlotState::Replaced(task, reason)) => {
                let by_update = update.is_due(round, slot, task);
                replace(round, service, slot, task, *reason, by_update)
            }
            Some(SlotState::Vacant)
                if occupied > replicas || *key > SlotKey::Slot(replicas) || is_removed(slot) =>
            {
                remove(round, slot)
            }
            Some(SlotState::Vacant) => {}
        }
    }
    if occupied < replicas {
        fill(round, service, slots, &states, replicas - occupied, &update);
    }
    update.advance(round, slots);
}

/// Whether an earlier scale-down removed the slot. False if the slot still exists and merely needs a new
/// task.
fn is_removed(slot: &[&Task]) -> bool {
    slot.last().is_some_and(|t| t.desired_state >= TaskState::Remove)
}

/// Creates tasks in the empty slots that own a volume, and then in the lowest empty slots.
fn fill<'a>(
    round: &mut Round<'a, '_>,
    service: &Service,
    slots: &Slots<'a>,
    states: &BTreeMap<SlotKey<'a>, SlotState<'a>>,
    missing: u64,
    update: &Update,
) {
    let owners = data_rules::owner_slots(round.state, service);
    let others = (1..).filter(|number| !owners.contains(number));
    let keys = owners.iter().copied().chain(others).map(SlotKey::Slot);
    let vacant = keys.filter(|key| states.get(key).is_none_or(|state| state.task().is_none()));
    for key in vacant.take(usize::try_from(missing).unwrap_or(usize::MAX)) {
        if round.plan.steps.len() >= MAX_STEPS_PER_ROUND {
            return;
        }
        update.fill(round, tasks_at(slots, key), key);
    }
}

/// Chooses `count` slots to remove in a scale-down. Slots whose task is not running come first. Next come
/// slots on the nodes that run the most tasks of the service. Slots that are pinned to their data come last,
/// whether they run or not. In a tie, the highest slot number is removed first.
///
/// A Compose service loses its highest slots even if they run, because clients know its replicas by their
/// numbers.
fn slots_to_remove<'a>(
    cluster: &ClusterState,
    service: &Service,
    states: &BTreeMap<SlotKey<'a>, SlotState>,
    count: u64,
) -> BTreeSet<SlotKey<'a>> {
    let is_numbered = compose_names::is_enabled(&service.spec.task.container);
    let mut idle = Vec::new();
    let mut running: BTreeMap<&NodeId, Vec<SlotKey>> = BTreeMap::new();
    let mut pinned = BTreeSet::new();
    for (key, state) in states {
        let rank = state
            .task()
            .map_or(0, |task| data_rules::slot_rank(cluster, task));
        match state {
            _ if rank > 0 => drop(pinned.insert((rank, Reverse(*key)))),
            SlotState::Unchanged(task) if !is_numbered && task.status.state == TaskState::Running => {
                running.entry(&task.node_id).or_default().push(*key);
            }
            SlotState::Vacant => {}
            _ => idle.push(*key),
        }
    }
    let mut surplus = BTreeSet::new();
    for _ in 0..count {
        let next = idle.pop().or_else(|| {
            let fullest = running
                .values_mut()
                .max_by_key(|slots| (slots.len(), slots.last().copied()))?;
            fullest.pop()
        });
        surplus.extend(next.or_else(|| pinned.pop_first().map(|(_, Reverse(key))| key)));
    }
    surplus
}
