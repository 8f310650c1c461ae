//! Keeps a service at its number of replicas. Decides which slots get new tasks, and which tasks are removed first when the service is
//! scaled down.
//!
//! In Swarm: swarmkit manager/orchestrator/replicated/services.go.

use std::collections::{BTreeMap, BTreeSet};

use skep_model::*;

use crate::plan::round::{MAX_ROUND, Round, Slots, tasks_at};
use crate::plan::slot::{self, Fate, fate, remove, replace};
use crate::plan::update::Update;
use crate::state::*;

pub fn service<'a>(round: &mut Round<'a, '_>, service: &'a Service, slots: &Slots<'a>) {
    let mut fates: BTreeMap<Place<'a>, Fate<'a>> = slots
        .iter()
        .map(|(place, slot)| (*place, fate(round, service, slot)))
        .collect();
    let replicas = replicas_of(&service.spec);
    let occupied = fates.values().filter(|f| f.task().is_some()).count() as u64;
    if occupied > replicas {
        for slot in surplus(&fates, occupied - replicas) {
            fates.insert(slot, Fate::Dead);
        }
    }
    let mut update = Update::read(round, service, slots, &fates);
    if update.stops(round) {
        return;
    }
    for (place, slot) in slots {
        if let Some(Fate::Kept(task) | Fate::Replaced(task, _)) = fates.get(place) {
            slot::clear(round, slot, task);
        }
        match fates.get(place) {
            Some(Fate::Kept(_)) | None => {}
            Some(Fate::Finished(task)) => round.desire(task, TaskState::Shutdown),
            Some(Fate::Replaced(task, _)) if update.takes(task) => {}
            Some(Fate::Replaced(task, leaving)) => {
                let by_update = update.is_due(round, slot, task);
                replace(round, service, slot, task, *leaving, by_update)
            }
            Some(Fate::Dead) if occupied > replicas || *place > Place::Slot(replicas) || is_removed(slot) => {
                remove(round, slot)
            }
            Some(Fate::Dead) => {}
        }
    }
    if occupied < replicas {
        fill(round, slots, &fates, replicas - occupied, &update);
    }
    update.go_on(round, slots);
}

/// Whether an earlier scale-down removed the slot. False for a slot that has only lost its task.
fn is_removed(slot: &[&Task]) -> bool {
    slot.last()
        .is_some_and(|t| t.desired_state >= TaskState::Remove as i32)
}

/// Creates tasks in the lowest empty slots.
fn fill<'a>(
    round: &mut Round<'a, '_>,
    slots: &Slots<'a>,
    fates: &BTreeMap<Place<'a>, Fate<'a>>,
    mut missing: u64,
    update: &Update,
) {
    let taken = |place: &Place| fates.get(place).is_some_and(|f| f.task().is_some());
    let mut number = 1;
    while missing > 0 && round.plan.steps.len() < MAX_ROUND {
        let place = Place::Slot(number);
        if !taken(&place) {
            update.fill(round, tasks_at(slots, place), place);
            missing -= 1;
        }
        number += 1;
    }
}

/// Chooses `count` slots to remove in a scale-down. Slots whose task is not running come first. Next come slots on the nodes that run
/// the most tasks of the service. In a tie, the highest slot number is removed first.
fn surplus<'a>(fates: &BTreeMap<Place<'a>, Fate>, count: u64) -> BTreeSet<Place<'a>> {
    let mut idle = Vec::new();
    let mut running: BTreeMap<&str, Vec<Place>> = BTreeMap::new();
    for (place, fate) in fates {
        match fate {
            Fate::Kept(task) if task.status.state == TaskState::Running as i32 => {
                running.entry(&task.node_id).or_default().push(*place);
            }
            Fate::Dead => {}
            _ => idle.push(*place),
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
        surplus.extend(next);
    }
    surplus
}
