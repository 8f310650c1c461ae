//! Decides which tasks a service needs next. The file of the service's mode decides how many and where: `replicated.rs`,
//! `global.rs` or `jobs.rs`. For a service with a schedule, `cron.rs` decides when. This file has what all modes share: whether a
//! task stays, is replaced or has finished.

mod cron;
mod global;
mod jobs;
mod replicated;

use super::restart::{self, Leaving};
use super::update::{Update, slot};
use super::{Round, Slots};
use crate::core::state::*;
use crate::model::*;

pub fn service<'a>(round: &mut Round<'a, '_>, service: &'a Service, slots: &Slots<'a>) {
    if let Some(status) = &service.cron {
        return cron::service(round, service, status, slots);
    }
    match &service.spec.mode {
        Some(ServiceMode::Global(_)) => global::service(round, service, slots),
        Some(ServiceMode::ReplicatedJob(job)) => {
            jobs::replicated(round, service, job, slots, &jobs::Part::newest(service));
        }
        Some(ServiceMode::GlobalJob(_)) => {
            jobs::global(round, service, slots, &jobs::Part::newest(service));
        }
        Some(ServiceMode::Replicated(_)) | None => replicated::service(round, service, slots),
    }
}

/// Removes the tasks of a service that is gone.
pub fn remove_all<'a>(round: &mut Round<'a, '_>, slots: &Slots<'a>) {
    for slot in slots.values() {
        remove(round, slot);
    }
}

/// The state of a place before this round changes anything.
#[derive(Clone, Copy)]
pub enum Fate<'a> {
    /// A wanted task stays.
    Kept(&'a Task),
    /// The wanted task must go, and a new task takes its place.
    Replaced(&'a Task, Leaving),
    /// The task has ended, and its restart policy allows no successor. The task stands for the place until the service changes.
    Finished(&'a Task),
    /// The place has only old tasks that are no longer wanted.
    Dead,
}

impl<'a> Fate<'a> {
    pub fn task(&self) -> Option<&'a Task> {
        match self {
            Fate::Kept(task) | Fate::Replaced(task, _) | Fate::Finished(task) => Some(task),
            Fate::Dead => None,
        }
    }
}

fn fate<'a>(round: &Round<'a, '_>, service: &Service, slot: &[&'a Task]) -> Fate<'a> {
    if let Some(wanted) = slot::standing(round, service, slot) {
        return match restart::leaving(round, wanted) {
            None => Fate::Kept(wanted),
            Some(_) if !restart::is_restarted(wanted, slot) => Fate::Finished(wanted),
            Some(leaving) => Fate::Replaced(wanted, leaving),
        };
    }
    let newest = slot.last().filter(|t| t.desired_state < TaskState::Remove as i32);
    match newest {
        Some(task) if !restart::is_restarted(task, slot) => Fate::Finished(task),
        _ => Fate::Dead,
    }
}

fn remove<'a>(round: &mut Round<'a, '_>, slot: &[&'a Task]) {
    for task in slot {
        round.desire(task, TaskState::Remove);
    }
}

fn shut_down<'a>(round: &mut Round<'a, '_>, slot: &[&'a Task]) {
    for task in slot.iter().filter(|t| takes_place(t)) {
        round.desire(task, TaskState::Shutdown);
    }
}

/// Shuts `task` down and creates its successor. `by_update`: the current update watches the successor.
fn replace<'a>(
    round: &mut Round<'a, '_>,
    service: &Service,
    slot: &[&'a Task],
    task: &'a Task,
    leaving: Leaving,
    by_update: bool,
) {
    if restart::is_delayed(round, task, leaving) {
        round.wake_at(task.start_not_before);
        return;
    }
    round.desire(task, TaskState::Shutdown);
    if task.moves && slot::is_served(round, slot, task) {
        return;
    }
    let not_before = restart::start_not_before(round, task, leaving);
    let stops_first = !has_ended(task) && round.state.may_run(&task.node_id);
    let waits = not_before != 0 || stops_first || restart::is_blocked(round, slot);
    round.create(CreateTask {
        start_not_before: not_before,
        by_update,
        beside: slot::is_served(round, slot, task),
        ..new_task(service, place_of(task), waits)
    });
}

/// A new task for a place. If it `waits`, the task is prepared but not started yet.
pub fn new_task(service: &Service, place: Place, waits: bool) -> CreateTask {
    let desired = if waits {
        TaskState::Ready
    } else {
        TaskState::Running
    };
    let (slot, node_id) = match place {
        Place::Slot(slot) => (slot, String::new()),
        Place::Node(id) => (0, id.to_string()),
    };
    CreateTask {
        service_id: service.id.clone(),
        slot,
        node_id,
        desired_state: desired as i32,
        ..Default::default()
    }
}

/// Creates a task in an empty place.
fn fill<'a>(
    round: &mut Round<'a, '_>,
    service: &Service,
    slots: &Slots<'a>,
    place: Place<'a>,
    update: Option<&Update>,
) {
    let slot = slots.get(&place).map_or(&[][..], Vec::as_slice);
    let is_due = |update: &Update| slot.last().is_some_and(|last| update.is_due(round, slot, last));
    let task = CreateTask {
        by_update: update.is_some_and(is_due),
        ..new_task(service, place, restart::is_blocked(round, slot))
    };
    round.create(task);
}
