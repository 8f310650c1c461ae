//! Updates a service. Decides how many tasks are replaced at a time (`--update-parallelism`), and how long to wait between batches
//! (`--update-delay`). `update/outcome.rs` handles failures, pause and rollback. `update/order.rs` handles `--update-order`.
//!
//! In Swarm: swarmkit manager/orchestrator/update/updater.go.
//!
//! A place is a slot, or a node of a global service. The planner remembers nothing between rounds. Each task records which update made
//! it, when it ran and how it ended. The service records when the update began and how many places it had to replace.
//!
//! The rules (`core/tests/updates.rs` looks for cases that break them):
//! - The first task that a place gets during an update is its *new task*. It may come from the update, the restart policy or a drain.
//!   If the task's node is lost within the monitor time, the place's next task becomes the new task.
//! - No place is emptied while `parallelism` other places wait for a new task that has neither run nor failed.
//! - A new task counts as a failure of the update if it ends by itself, either before it runs or within the monitor time.
//! - The update is complete when the monitor time has passed for every new task.

mod order;
mod outcome;

use std::collections::{BTreeMap, BTreeSet};

use super::restart;
use super::round::{Round, Slots, tasks_at};
use super::slot::{self, Fate};
use crate::core::dirty::is_up_to_date;
use crate::core::rollout;
use crate::core::state::*;
use crate::model::*;

/// If the update's delay is at least as long as its monitor time, the last new task is monitored for the delay plus this margin.
const AFTER_DELAY: Nanos = 1_000_000_000;

/// With `start-first`, the update waits at most this long for an old task to end before it goes on to the next place. The tables of
/// published ports have room for only one ending task. If a second task began to end, its recent connections would be lost.
const DRAINING: Nanos = 5_000_000_000;

/// The state of a service's update in one round. It also exists when no update is under way.
pub struct Update<'a> {
    service: &'a Service,
    config: UpdateConfig,
    /// Number of the update; 0 if it has not begun.
    number: u64,
    /// How many places the update had to replace when it began.
    places: u64,
    /// The new tasks of all places.
    made: Vec<&'a Task>,
    /// One task for each place that still needs its new task. Places where nothing runs come first, because replacing them loses
    /// nothing.
    open: Vec<&'a Task>,
    /// New tasks that have not run yet.
    waiting: Vec<&'a Task>,
    /// With `start-first`, the old tasks that were replaced and have not ended yet.
    draining: Vec<&'a Task>,
    /// How many places are being replaced now. They count against the update's parallelism.
    under_way: usize,
    /// Ids of the tasks in `open` that are replaced in this round.
    taken: BTreeSet<&'a str>,
}

impl<'a> Update<'a> {
    /// Reads the update's progress from the service and its tasks. `fates` has the places that take part in the update.
    pub fn read(
        round: &Round<'a, '_>,
        service: &'a Service,
        slots: &Slots<'a>,
        fates: &BTreeMap<Place<'a>, Fate<'a>>,
    ) -> Update<'a> {
        let progress = service.update_progress.unwrap_or_default();
        let mut update = Update {
            service,
            config: rollout::config(service),
            number: progress.number,
            places: progress.slots,
            made: Vec::new(),
            open: Vec::new(),
            waiting: Vec::new(),
            draining: Vec::new(),
            under_way: 0,
            taken: BTreeSet::new(),
        };
        if !update.may_go_on() {
            return update;
        }
        let tasks = slots.values().flatten().copied();
        update.made = tasks.clone().filter(|t| update.is_new(t)).collect();
        if update.config.order() == UpdateOrder::StartFirst {
            let ends = |task: &&Task| task.withdrawn_at != 0 && !has_ended(task);
            update.draining = tasks.filter(ends).collect();
        }
        for (place, fate) in fates {
            let Some(task) = fate.task() else { continue };
            let slot = tasks_at(slots, *place);
            if update.is_due(round, slot, task) {
                update.open.push(task);
            } else if matches!(fate, Fate::Kept(_) | Fate::Replaced(..)) && is_awaited(slot, task) {
                update.waiting.push(task);
            }
        }
        // An older task may still serve a place whose current task does not run yet.
        let is_served = |place| tasks_at(slots, place).iter().any(|t| slot::serves(round, t));
        update.open.sort_by_key(|t| (is_served(place_of(t)), place_of(t)));
        update
    }

    /// A paused update resumes only when the spec changes again. A completed update does not retry the places that it gave up.
    fn may_go_on(&self) -> bool {
        let state = self.service.update_status.as_ref().map_or("", |s| &s.state);
        matches!(state, "" | "updating" | "rollback_started")
    }

    fn is_new(&self, task: &Task) -> bool {
        self.number != 0 && task.update == self.number
    }

    /// Whether the place still needs its new task, because it has not had one or lost it too early. `task` is the task that represents
    /// the place, or the place's newest task.
    pub fn is_due(&self, round: &Round, slot: &[&Task], task: &Task) -> bool {
        if !self.may_go_on() {
            return false;
        }
        match slot.iter().rfind(|t| self.is_new(t)) {
            Some(new) => self.is_lost(round, new),
            None => {
                task.desired_state < TaskState::Remove as i32
                    && !is_up_to_date(self.service, task, round.node(task))
            }
        }
    }

    /// Whether a new task had to leave within the monitor time, although it had not failed.
    fn is_lost(&self, round: &Round, new: &Task) -> bool {
        let left_at = match restart::leaving(round, new) {
            _ if !is_wanted(new) => new.left_at,
            Some(_) => round.now,
            None => return false,
        };
        let watched_until = new.ran_at.saturating_add(rollout::monitor(&self.config));
        new.failed_at == 0 && (new.ran_at == 0 || left_at < watched_until)
    }

    /// Begins the update if one is due. If the update has failed, takes the failure action and returns true. That action changes the
    /// service, so its places are planned in the next round. Call this before creating any task, so that the task counts for the
    /// update.
    pub fn stops(&mut self, round: &mut Round<'a, '_>) -> bool {
        if !self.may_go_on() || self.number == 0 && self.open.is_empty() {
            return false;
        }
        if self.number == 0 {
            self.places = self.open.len() as u64;
            outcome::begin(round, self.service, self.places);
        }
        let failed = outcome::failed(&self.config, &self.made, self.places);
        if outcome::stop(round, self.service, failed, &self.waiting) {
            return true;
        }
        let waiting = self.waiting.iter().map(|task| place_of(task));
        let mut places: BTreeSet<Place> = waiting.collect();
        places.extend(self.resting(round));
        places.extend(self.draining(round));
        self.under_way = places.len();
        let parallelism = match usize::try_from(self.config.parallelism) {
            Ok(0) | Err(_) => usize::MAX,
            Ok(number) => number,
        };
        let free = parallelism.saturating_sub(self.under_way);
        self.taken = self.open.iter().take(free).map(|t| t.id.as_str()).collect();
        false
    }

    /// Places whose new task came up less than the update's delay ago.
    fn resting(&self, round: &mut Round) -> Vec<Place<'a>> {
        let mut resting = Vec::new();
        for task in &self.made {
            let until = came_up(task).saturating_add(self.config.delay);
            if came_up(task) != 0 && until > round.now {
                round.wake_at(until);
                resting.push(place_of(task));
            }
        }
        resting
    }

    /// Places whose old task still has connections.
    fn draining(&self, round: &mut Round) -> Vec<Place<'a>> {
        let patience = rollout::drain(&self.service.spec).min(DRAINING);
        let mut draining = Vec::new();
        for task in &self.draining {
            let until = task.left_at.saturating_add(patience);
            if until > round.now {
                round.wake_at(until);
                draining.push(place_of(task));
            }
        }
        draining
    }

    /// Creates a task in an empty place. If the place still needs its new task, the update monitors the created task.
    pub fn fill(&self, round: &mut Round, slot: &[&Task], place: Place) {
        let by_update = slot.last().is_some_and(|last| self.is_due(round, slot, last));
        slot::fill(round, self.service, slot, place, by_update);
    }

    /// Whether [`Update::go_on`] replaces the task.
    pub fn takes(&self, task: &Task) -> bool {
        self.taken.contains(task.id.as_str())
    }

    /// Replaces the tasks whose turn it is, and completes the update when nothing is left.
    pub fn go_on(&self, round: &mut Round<'a, '_>, slots: &Slots<'a>) {
        if !self.may_go_on() {
            return;
        }
        for task in self.open.iter().filter(|t| self.takes(t)) {
            let slot = tasks_at(slots, place_of(task));
            match self.config.order() {
                UpdateOrder::StartFirst => order::start_first(round, self.service, slot, task),
                UpdateOrder::StopFirst => order::stop_first(round, self.service, slot, task),
            }
        }
        let has_begun = self.number != 0 || outcome::is_rollback(self.service);
        if has_begun && self.open.is_empty() && self.under_way == 0 && self.is_over(round) {
            outcome::complete(round, self.service);
        }
    }

    /// Whether the last new task has been watched for long enough.
    fn is_over(&self, round: &mut Round) -> bool {
        let Some(last) = self.made.iter().map(|t| came_up(t)).max() else {
            return true;
        };
        let monitor = rollout::monitor(&self.config);
        let watched = if self.config.delay >= monitor {
            self.config.delay.saturating_add(AFTER_DELAY)
        } else {
            monitor
        };
        let until = last.saturating_add(watched);
        if until > round.now {
            round.wake_at(until);
        }
        until <= round.now
    }
}

/// Whether an update (this one or an earlier one) emptied the place, and no task has come up there since. Also true if `task` replaces
/// a new task that was lost with its node.
fn is_awaited(slot: &[&Task], task: &Task) -> bool {
    let newest = slot.iter().rfind(|t| t.update != 0);
    came_up(task) == 0 && newest.is_some_and(|t| came_up(t) == 0)
}

/// The time at which a new task first ran, or failed without running; 0 if neither has happened. Its place then counts as replaced.
fn came_up(task: &Task) -> Timestamp {
    if task.ran_at != 0 {
        task.ran_at
    } else {
        task.failed_at
    }
}
