//! Operations on one slot. For a global service, each node is a slot. This module decides which task is the slot's current task, and whether that task stays, is replaced or has finished. All service modes and updates create and remove tasks through this module.

use skep_model::*;

use super::restart::{self, Leaving};
use super::round::Round;
use crate::dirty::is_up_to_date;
use crate::state::*;

/// The state of a slot (or a node of a global service) before this planning round changes anything.
#[derive(Clone, Copy)]
pub enum Fate<'a> {
    /// The current task stays.
    Kept(&'a Task),
    /// The current task must stop, and a new task replaces it.
    Replaced(&'a Task, Leaving),
    /// The task has ended, and its restart policy does not allow a replacement. The task keeps the slot until the service changes.
    Finished(&'a Task),
    /// All tasks in the slot are old and no longer wanted.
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

pub fn fate<'a>(round: &Round<'a, '_>, service: &Service, slot: &[&'a Task]) -> Fate<'a> {
    if let Some(wanted) = standing(round, service, slot) {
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

/// Picks the slot's main task among those that should run. Prefers an up-to-date task, then a healthy running task, then the newest.
fn standing<'a>(round: &Round, service: &Service, slot: &[&'a Task]) -> Option<&'a Task> {
    let wanted = || slot.iter().copied().filter(|t| is_wanted(t));
    if wanted().count() < 2 {
        return wanted().next();
    }
    // During a move to another node, the new task is preferred over the old task.
    let leaves = |task: &Task| {
        wanted().any(|t| t.moves && t.id != task.id && t.meta.created_at >= task.meta.created_at)
    };
    let clean = |task: &&Task| is_up_to_date(service, task, round.node(task)) && !leaves(task);
    wanted()
        .rfind(|t| clean(t) && serves(round, t))
        .or_else(|| wanted().rfind(clean))
        .or_else(|| wanted().next_back())
}

/// Shuts down all tasks in the slot except `current`. A healthy running task is kept until `current` is running and healthy too.
pub fn clear<'a>(round: &mut Round<'a, '_>, slot: &[&'a Task], standing: &Task) {
    for task in slot.iter().filter(|t| is_wanted(t) && t.id != standing.id) {
        if serves(round, standing) || !serves(round, task) {
            round.desire(task, TaskState::Shutdown);
        }
    }
}

/// Whether the slot has a healthy running task other than `current`.
fn is_served(round: &Round, slot: &[&Task], standing: &Task) -> bool {
    slot.iter().any(|t| t.id != standing.id && serves(round, t))
}

/// Whether the task is running and healthy, and does not have to stop.
pub fn serves(round: &Round, task: &Task) -> bool {
    let runs = task.status.state == TaskState::Running as i32 && !task.status.unhealthy;
    is_wanted(task) && runs && restart::leaving(round, task).is_none()
}

pub fn remove<'a>(round: &mut Round<'a, '_>, slot: &[&'a Task]) {
    for task in slot {
        round.desire(task, TaskState::Remove);
    }
}

pub fn shut_down<'a>(round: &mut Round<'a, '_>, slot: &[&'a Task]) {
    for task in slot.iter().filter(|t| takes_place(t)) {
        round.desire(task, TaskState::Shutdown);
    }
}

/// Shuts `task` down and creates its successor. If `by_update` is set, the current update monitors the successor.
pub fn replace<'a>(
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
    if task.moves && is_served(round, slot, task) {
        return;
    }
    let not_before = restart::start_not_before(round, task, leaving);
    let stops_first = !has_ended(task) && round.state.may_run(&task.node_id);
    let waits = not_before != 0 || stops_first || restart::is_blocked(round, slot);
    round.create(CreateTask {
        start_not_before: not_before,
        by_update,
        beside: is_served(round, slot, task),
        ..new_task(service, place_of(task), waits)
    });
}

/// Builds the step that creates a task in a slot or on a node. If `waits` is set, the task is prepared but not started yet.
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

/// Creates a task in a vacant slot. `slot` lists the old tasks there. If `by_update` is set, the update monitors the new task.
pub fn fill(round: &mut Round, service: &Service, slot: &[&Task], place: Place, by_update: bool) {
    let task = new_task(service, place, restart::is_blocked(round, slot));
    round.create(CreateTask { by_update, ..task });
}
