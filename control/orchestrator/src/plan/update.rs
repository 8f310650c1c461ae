//! Updates a service. Decides how many tasks are replaced at a time (`--update-parallelism`), and how long to
//! wait between batches (`--update-delay`). `update/failure_action.rs` handles failures, pause and rollback.
//! `update/order.rs` handles `--update-order`.
//!
//! In Swarm: swarmkit manager/orchestrator/update/updater.go.
//!
//! For a global service, each node counts as a slot. The planner is stateless between rounds. Instead, each
//! task records which update created it, when it ran and how it ended. The service records when the update
//! began and how many slots needed a new task.
//!
//! Updates follow these rules, which `tests/updates.rs` tries to break:
//! - The first task that a slot gets during an update is its *new task*. The update, the restart policy or a
//!   drain may create it. If that task's node is lost within the monitor time, the slot's next task becomes
//!   the new task.
//! - The *monitor time* is `--update-monitor`, or a second more than `--update-delay` if that is no shorter.
//! - While `parallelism` slots are waiting for their new task to run or fail, the update stops no task in
//!   another slot. A task that waits for its data does not count (`update/pinned.rs`).
//! - Nor does a slot count that has no node, unless the update took its node away. The update then replaces only
//!   slots whose new task fits (`update/unplaced.rs`). If none is left that does, the slot counts again.
//! - In a recognized cluster, every pending member counts, because the others may just have a quorum.
//! - A replaced slot has first claim on its node (`scheduler/claims.rs`).
//! - With `start-first`, the update does not wait for an old task to end. That task keeps its reservations.
//! - Pinned slots come last, because they have only one node to run on. Last of all come those whose node the
//!   new constraints rule out. They block only each other, so the update does not stop them all.
//! - A slot whose new task could start only on a node without its Engine keeps its task, and blocks no other slot.
//! - A new task counts as a failure of the update if it ends by itself, either before it runs or within the
//!   monitor time. The exception is a script that completes (`skep.restart.may-complete`).
//! - The update is complete when the monitor time has passed for every new task.

mod failure_action;
mod order;
mod pinned;
mod unplaced;

use std::collections::{BTreeMap, BTreeSet};

use skep_model::*;

use super::engine_outage;
use super::restart::{self, ReplaceReason};
use super::round::{Round, Slots, tasks_at};
use super::slot::{self, SlotState};
use crate::data_rules;
use crate::state::*;
use crate::task_diff::is_up_to_date;
use crate::{lifecycle, update_settings};

/// The state of a service's update during one planning round. The planner builds this struct even if no
/// update is under way.
pub struct Update<'a> {
    service: &'a Service,
    config: UpdateConfig,
    /// The number that identifies the update, or 0 if the update has not begun.
    number: u64,
    /// The number of slots (nodes, for a global service) that needed a new task when the update began.
    total_slots: u64,
    /// The tasks that were created as part of this update.
    new_tasks: Vec<&'a Task>,
    /// The new tasks whose end can be a failure of the update.
    monitored: Vec<&'a Task>,
    /// The current tasks of the slots that still need a new task. Slots without a running task come first,
    /// because replacing them causes no downtime.
    outdated: Vec<&'a Task>,
    /// The number of further slots that need a new task. They get it when `outdated` is empty, when their
    /// Engine returns, or when it fits.
    postponed: usize,
    /// New tasks that have not run yet.
    waiting: Vec<&'a Task>,
    /// The ids of the `waiting` tasks whose slot had no node. They may wait for one as long as the update goes on.
    displaced: BTreeSet<&'a TaskId>,
    /// The number of new tasks in such slots that fit on no node. They cannot fail, so the failure ratio leaves
    /// them out.
    unplaced: u64,
    /// The number of slots whose task is being replaced now. These slots count against
    /// `--update-parallelism`.
    in_flight: usize,
    /// The ids of the outdated tasks that are replaced in this round.
    batch: BTreeSet<&'a TaskId>,
}

impl<'a> Update<'a> {
    /// Reads the update's progress from the service and its tasks. `states` lists the slots or nodes that
    /// take part in the update.
    pub fn new(
        round: &Round<'a, '_>,
        service: &'a Service,
        slots: &Slots<'a>,
        states: &BTreeMap<SlotKey<'a>, SlotState<'a>>,
    ) -> Update<'a> {
        let progress = service.update_progress.unwrap_or_default();
        let mut update = Update {
            service,
            config: update_settings::config(service),
            number: progress.number,
            total_slots: progress.slots,
            new_tasks: Vec::new(),
            monitored: Vec::new(),
            outdated: Vec::new(),
            postponed: 0,
            waiting: Vec::new(),
            displaced: BTreeSet::new(),
            unplaced: 0,
            in_flight: 0,
            batch: BTreeSet::new(),
        };
        if !update.may_proceed() {
            return update;
        }
        let tasks = slots.values().flatten().copied();
        update.new_tasks = tasks.filter(|t| update.is_new(t)).collect();
        let new_tasks = update.new_tasks.iter().copied();
        update.monitored = new_tasks
            .filter(|t| !is_completed_script(round, tasks_at(slots, slot_key_of(t)), t))
            .collect();
        for (key, state) in states {
            let Some(task) = state.task() else { continue };
            let slot = tasks_at(slots, *key);
            let must_stay = |old: &&Task| {
                slot::serves(round, old)
                    && !is_up_to_date(service, old, round.node(old))
                    && engine_outage::blocks_update(round.state, service, old)
            };
            if slot
                .iter()
                .filter(|old| old.spec_version != service.spec_version)
                .any(must_stay)
            {
                update.postponed += 1;
            } else if update.is_due(round, slot, task) {
                update.outdated.push(task);
            } else if matches!(state, SlotState::Unchanged(_) | SlotState::Replaced(..))
                && is_awaited(slot, task)
                && !pinned::waits_for_data(round.state, service, slot, task)
                && !order::waits_for_other_slot(round, slots, task)
            {
                update.waiting.push(task);
            }
        }
        // Even if a slot's current task is not running yet, an older task in the slot may still be serving.
        let is_served = |key| tasks_at(slots, key).iter().any(|t| slot::serves(round, t));
        update.outdated.sort_by_cached_key(|t| {
            let key = slot_key_of(t);
            (is_served(key), data_rules::has_pinned_slot(round.state, t), key)
        });
        update.postpone_ruled_out_slots(round.state);
        if !data_rules::is_cluster(&service.spec) {
            update.skip_unplaced_slots(round, slots, states);
        } else if update.outdated.first().is_some_and(|t| is_served(slot_key_of(t))) {
            update.await_pending_members(states);
        }
        update
    }

    /// Stops waiting for slots that had no node and get none, provided that the new spec fits elsewhere.
    fn skip_unplaced_slots(
        &mut self,
        round: &Round,
        slots: &Slots<'a>,
        states: &BTreeMap<SlotKey<'a>, SlotState<'a>>,
    ) {
        let service = self.service;
        let slot_of = |task: &'a Task| tasks_at(slots, slot_key_of(task));
        let mut skipped = BTreeSet::new();
        for &task in &self.waiting {
            if unplaced::had_no_node(round, service, slot_of(task), task) {
                self.displaced.insert(&task.id);
                if unplaced::fits_nowhere(round, task) {
                    skipped.insert(&task.id);
                    self.unplaced += u64::from(self.is_new(task));
                }
            }
        }
        if skipped.is_empty() {
            return;
        }
        if self.outdated.is_empty() {
            let mut tasks = states
                .values()
                .filter_map(SlotState::task)
                .chain(self.new_tasks.iter().copied());
            if !tasks.any(|t| is_assigned(t) && is_up_to_date(service, t, round.node(t))) {
                return;
            }
        } else {
            let outdated = self.outdated.iter().copied();
            let fitting = outdated.filter(|&t| unplaced::can_replace(round, service, slot_of(t), t));
            let next: Vec<&Task> = fitting.take(self.parallelism()).collect();
            if next.is_empty() {
                return;
            }
            self.postponed += self.outdated.len() - next.len();
            self.outdated = next;
        }
        self.waiting.retain(|task| !skipped.contains(&task.id));
    }

    /// Waits for all slots whose task has not run yet, also if the update did not create that task.
    fn await_pending_members(&mut self, states: &BTreeMap<SlotKey<'a>, SlotState<'a>>) {
        let known = self.waiting.iter().chain(&self.outdated);
        let known: BTreeSet<&TaskId> = known.map(|task| &task.id).collect();
        for state in states.values() {
            match *state {
                SlotState::Unchanged(task) if settled_at(task).is_none() && !known.contains(&task.id) => {
                    self.waiting.push(task);
                    self.displaced.insert(&task.id);
                }
                // The slot's pending task exists only in the next round.
                SlotState::Replaced(task, ReplaceReason::NodeLost) if !known.contains(&task.id) => {
                    self.postponed += std::mem::take(&mut self.outdated).len();
                }
                _ => {}
            }
        }
    }

    /// Returns the `waiting` tasks, each with the time by which it must run.
    fn deadlines(&self, round: &Round) -> Vec<(&'a Task, Timestamp)> {
        let deadline = update_settings::deadline(self.service);
        let monitor_time = update_settings::monitor_time(&self.config);
        // A displaced task may get a node at any step of the update, and then needs the full time.
        let steps = self.new_tasks.iter().map(|task| match settled_at(task) {
            Some(at) => round.delay_end(at, monitor_time.saturating_add(deadline)),
            None => round.delay_end(task.meta.created_at, deadline),
        });
        let extended = steps.max().unwrap_or(0);
        let with_deadline = |&task: &&'a Task| {
            let earliest = if self.displaced.contains(&task.id) {
                extended
            } else {
                0
            };
            (task, pinned::deadline_end(round, task, deadline).max(earliest))
        };
        self.waiting.iter().map(with_deadline).collect()
    }

    fn parallelism(&self) -> usize {
        match usize::try_from(self.config.parallelism) {
            Ok(0) | Err(_) => usize::MAX,
            Ok(number) => number,
        }
    }

    /// While other slots need a new task, leaves out the slots that the constraints keep from their data.
    fn postpone_ruled_out_slots(&mut self, state: &ClusterState) {
        let service = self.service;
        let may_run = |task: &&Task| !data_rules::is_ruled_out(state, service, task);
        if self.outdated.iter().any(may_run) {
            let count = self.outdated.len();
            self.outdated.retain(may_run);
            self.waiting.retain(may_run);
            self.postponed += count - self.outdated.len();
        }
    }

    /// Whether an update may make progress. A paused update resumes only when the spec changes again. A
    /// completed update does not retry the slots that it failed to update.
    fn may_proceed(&self) -> bool {
        self.service.update_status.is_none() || self.service.update_state().is_in_progress()
    }

    /// The number of slots that still need a new task.
    fn remaining(&self) -> usize {
        self.outdated.len() + self.postponed
    }

    fn is_new(&self, task: &Task) -> bool {
        self.number != 0 && task.update == self.number
    }

    /// Whether this update still has to create a task in the slot. Also true if the task that the update
    /// created there had to stop, without having failed, within the monitor time. `task` is the
    /// slot's current task, or its newest task if the slot is vacant. False while `task` is a new task that
    /// was not lost.
    pub fn is_due(&self, round: &Round, slot: &[&Task], task: &Task) -> bool {
        if !self.may_proceed() {
            return false;
        }
        match slot.iter().rfind(|t| self.is_new(t)) {
            // If a drain ends early, the drained task stays, and its replacement is stopped.
            Some(_) if self.is_new(task) && !self.is_lost(round, task) => false,
            Some(new) => self.is_lost(round, new),
            None if task.desired_state >= TaskState::Remove => false,
            None => {
                !is_up_to_date(self.service, task, round.node(task))
                    || self.has_lost_outdated_task(round, slot, task)
            }
        }
    }

    /// Whether the slot has lost an outdated task during this update, after its `newest` task had stopped.
    ///
    /// After a failed `start-first` update, the newest task is up to date, but an older task serves. The slot
    /// needed a new task when this update began. So it gets one, whatever the restart policy says.
    fn has_lost_outdated_task(&self, round: &Round, slot: &[&Task], newest: &Task) -> bool {
        let times = failure_action::started_at(self.service).zip(newest.stop_requested_at);
        times.is_some_and(|(started_at, stopped_at)| {
            slot.iter().any(|old| {
                old.stop_requested_at >= Some(started_at.max(stopped_at))
                    && !is_up_to_date(self.service, old, round.node(old))
            })
        })
    }

    /// Whether a new task of this update had to stop before the end of its monitor time, although it had not
    /// failed.
    fn is_lost(&self, round: &Round, new: &Task) -> bool {
        let stopped_at = match restart::replace_reason(round, new) {
            _ if !should_run(new) => new.stop_requested_at,
            Some(_) => Some(round.now),
            None => return false,
        };
        let monitor = update_settings::monitor_time(&self.config);
        let monitored_until = new.ran_at.map(|at| at.saturating_add(monitor));
        new.failed_at.is_none() && monitored_until.is_none_or(|until| stopped_at.is_none_or(|at| at < until))
    }

    /// Begins an update if the service needs one. Returns true if the update has failed and is now paused or
    /// rolled back. In that case the service has changed, so its tasks are planned in the next round. Call
    /// this before creating any task, so that new tasks count as part of the update.
    pub fn begin_or_abort(&mut self, round: &mut Round<'a, '_>) -> bool {
        if !self.may_proceed() || self.number == 0 && self.remaining() == 0 {
            return false;
        }
        if self.number == 0 {
            self.total_slots = self.remaining() as u64;
            failure_action::begin(round, self.service, self.total_slots);
        }
        let placed_slots = self.total_slots.saturating_sub(self.unplaced);
        let failed = failure_action::failed(&self.config, &self.monitored, placed_slots);
        let deadlines = self.deadlines(round);
        if failure_action::stop(round, self.service, failed, &deadlines) {
            return true;
        }
        let waiting = self.waiting.iter().map(|task| slot_key_of(task));
        let mut busy_slots: BTreeSet<SlotKey> = waiting.collect();
        busy_slots.extend(self.delayed_slots(round));
        self.in_flight = busy_slots.len();
        let free = self.parallelism().saturating_sub(self.in_flight);
        self.batch = self.outdated.iter().take(free).map(|t| &t.id).collect();
        false
    }

    /// Returns the slots in which `--update-delay` has not passed yet. The delay begins when the slot's new
    /// task first runs or fails.
    fn delayed_slots(&self, round: &mut Round) -> Vec<SlotKey<'a>> {
        let mut delayed = Vec::new();
        for task in &self.new_tasks {
            if let Some(until) = settled_at(task).map(|at| round.delay_end(at, self.config.delay))
                && until > round.now
            {
                round.wake_at(until);
                delayed.push(slot_key_of(task));
            }
        }
        delayed
    }

    /// Creates a task in a vacant slot. If the update has not replaced this slot yet, the update monitors the
    /// created task.
    pub fn fill(&self, round: &mut Round, slot: &[&Task], key: SlotKey) {
        let by_update = slot.last().is_some_and(|last| self.is_due(round, slot, last));
        slot::fill(round, self.service, slot, key, by_update);
    }

    /// Whether [`Update::advance`] replaces the task in this round.
    pub fn is_in_batch(&self, task: &Task) -> bool {
        self.batch.contains(&task.id)
    }

    /// Replaces the next batch of tasks. Marks the update as complete when nothing is left to do.
    pub fn advance(&self, round: &mut Round<'a, '_>, slots: &Slots<'a>) {
        if !self.may_proceed() {
            return;
        }
        for task in self.outdated.iter().filter(|t| self.is_in_batch(t)) {
            let slot = tasks_at(slots, slot_key_of(task));
            match self.config.order() {
                UpdateOrder::StartFirst => order::start_first(round, self.service, slot, task),
                UpdateOrder::StopFirst => order::stop_first(round, self.service, slot, task),
            }
        }
        let has_begun = self.number != 0 || failure_action::is_rollback(self.service);
        if has_begun && self.remaining() == 0 && self.in_flight == 0 && self.is_over(round) {
            failure_action::complete(round, self.service);
        }
    }

    /// Whether the update's last new task has been monitored for long enough.
    fn is_over(&self, round: &mut Round) -> bool {
        let monitor_time = update_settings::monitor_time(&self.config);
        let settled = self.new_tasks.iter().filter_map(|t| settled_at(t));
        let Some(until) = settled.map(|at| round.delay_end(at, monitor_time)).max() else {
            return true;
        };
        if until > round.now {
            round.wake_at(until);
        }
        until <= round.now
    }
}

/// Whether the service's latest update or rollback has completed.
pub fn is_complete(service: &Service) -> bool {
    service.update_state().is_completed()
}

/// Whether the task has completed, and was meant to. That is not the case if it was to replace a task that
/// still serves.
fn is_completed_script(round: &Round, slot: &[&Task], task: &Task) -> bool {
    task.status.state == TaskState::Complete
        && lifecycle::may_complete(&task.service.labels)
        && !slot.iter().any(|other| slot::serves(round, other))
}

/// Whether the slot is still waiting for a task to come up, after this update or an earlier one stopped the
/// slot's old task. Also true if the task that the update created was lost with its node before it ran, and
/// its replacement `task` has not come up yet.
fn is_awaited(slot: &[&Task], task: &Task) -> bool {
    let newest = slot.iter().rfind(|t| t.update != 0);
    settled_at(task).is_none() && newest.is_some_and(|t| settled_at(t).is_none())
}

/// The time at which the task first ran. If the task failed without running, this is the time of the failure.
/// From the returned time on, the update counts the task's slot as replaced. Returns `None` if the task has
/// neither run nor failed.
fn settled_at(task: &Task) -> Option<Timestamp> {
    task.ran_at.or(task.failed_at)
}
