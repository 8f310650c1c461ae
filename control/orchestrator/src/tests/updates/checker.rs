//! Checks an update independently of the planner. Uses only the tasks' desired and observed states, not the
//! planner's own records.

use std::collections::{BTreeMap, BTreeSet};

use skep_model::*;

use super::super::world::*;
use super::scenario::DEADLINE;
use crate::state::*;
use crate::task_diff::is_up_to_date;
use crate::update_settings;

/// A slot number, or a node id for a global service.
type OwnedSlot = (u64, String);

fn slot_of(task: &Task) -> OwnedSlot {
    match slot_key_of(task) {
        SlotKey::Slot(slot) => (slot, String::new()),
        SlotKey::Node(id) => (0, id.to_string()),
    }
}

/// The history of a task that was created after the first update began.
#[derive(Clone, Debug)]
struct TaskHistory {
    id: String,
    home: OwnedSlot,
    made: Timestamp,
    ran: Option<Timestamp>,
    /// When the task ended by itself or became unhealthy.
    failed: Option<Timestamp>,
    /// When the task was stopped although it was healthy, or when its node was drained. Swarm stops a task at
    /// the drain, so the time that a `start-first` task serves afterwards does not count as monitored.
    dropped: Option<Timestamp>,
}

pub struct UpdateChecker {
    /// Version of the spec before the first update.
    first: u64,
    /// Version of the spec that the service is being updated to.
    spec_version: u64,
    /// The histories of the tasks, oldest first.
    lives: Vec<TaskHistory>,
    /// The number of entries that `lives` had when the spec last changed.
    before: usize,
    /// The slots or nodes that had an outdated task when the spec changed. An entry stays only while it is
    /// part of the update.
    outdated: BTreeSet<OwnedSlot>,
    /// The slots or nodes that an update left without a serving task. Each maps to the length of `lives` at
    /// that moment.
    emptied: BTreeMap<OwnedSlot, usize>,
}

impl UpdateChecker {
    pub fn new(world: &World) -> UpdateChecker {
        let spec_version = service(&world.state).spec_version;
        UpdateChecker {
            first: spec_version,
            spec_version,
            lives: Vec::new(),
            before: 0,
            outdated: BTreeSet::new(),
            emptied: BTreeMap::new(),
        }
    }

    /// Applies a change from the managers, and checks its effects.
    pub fn watch(&mut self, world: &mut World, change: Change) {
        let before = world.state.clone();
        assert_eq!(world.apply(change).rejection, None);
        let state = &world.state;
        let now = world.now;
        let status = |state: &ClusterState| service(state).update_status.clone().unwrap_or_default();
        let was = status(&before);
        let is = status(state);
        if was != is && is.message.contains(" task ") {
            self.check_blame(service(&before), &is.message, now);
        }
        if service(state).spec_version != self.spec_version {
            self.begin(state);
        }
        let known = self.lives.len();
        self.note(state, now);
        let (served, serves) = (served(&before), served(state));
        for home in served.difference(&serves) {
            if is_served_from_drained_node(state, home) {
                continue;
            }
            self.emptied.insert(home.clone(), known);
            self.check_emptied(state, home, now);
        }
        if was != is && is.state().is_completed() {
            self.check_completed(state, now);
        }
    }

    /// Applies and records a node's report about a task.
    pub fn handle_report(&mut self, world: &mut World, task: &Task, state: TaskState, unhealthy: bool) {
        if unhealthy {
            world.report_unhealthy(&task.id);
        } else {
            world.report(&task.id, state);
        }
        let Some(life) = self.lives.iter_mut().find(|life| life.id == task.id) else {
            return;
        };
        if state == TaskState::Running {
            life.ran.get_or_insert(world.now);
        }
        if should_run(task) && (unhealthy || state > TaskState::Running) {
            life.failed.get_or_insert(world.now);
        }
    }

    /// Starts tracking a new update after the spec has changed.
    fn begin(&mut self, state: &ClusterState) {
        // If the last update gave a slot a task, the slot waits for that task, whatever failed there before.
        for life in &self.lives[self.before..] {
            if self.outdated.contains(&life.home)
                && let Some(before) = self.emptied.get_mut(&life.home)
            {
                *before = self.before.max(*before);
            }
        }
        self.spec_version = service(state).spec_version;
        self.before = self.lives.len();
        let mut slots: BTreeMap<OwnedSlot, bool> = BTreeMap::new();
        for task in state.tasks.values().filter(|t| should_run(t)) {
            let node = state.nodes.get(&task.node_id).map(|n| &**n);
            *slots.entry(slot_of(task)).or_default() |= is_up_to_date(service(state), task, node);
        }
        self.outdated = slots
            .into_iter()
            .filter(|(_, clean)| !clean)
            .map(|(home, _)| home)
            .collect();
        let serves = served(state);
        self.emptied.retain(|home, _| !serves.contains(home));
    }

    fn note(&mut self, state: &ClusterState, now: Timestamp) {
        for task in state.tasks.values().filter(|t| t.spec_version > self.first) {
            if !self.lives.iter().any(|life| life.id == task.id) {
                self.lives.push(TaskHistory {
                    id: task.id.to_string(),
                    home: slot_of(task),
                    made: now,
                    ran: None,
                    failed: None,
                    dropped: None,
                });
            }
        }
        for life in self.lives.iter_mut().filter(|l| l.failed.is_none()) {
            let task = state.tasks.get(life.id.as_str());
            if task.is_none_or(|t| !should_run(t) || is_on_drained_node(state, t)) {
                life.dropped.get_or_insert(now);
            } else {
                // The task has outlasted a drain.
                life.dropped = None;
            }
        }
        let is_there = |(_, node): &OwnedSlot| node.is_empty() || takes_part(state, node);
        self.outdated.retain(is_there);
        self.emptied.retain(|home, _| is_there(home));
    }

    /// Returns this update's tasks in a slot, oldest first. The list ends at the first task that failed within
    /// the monitor time, or outlasted it.
    fn new_tasks(&self, home: &OwnedSlot, monitor: Nanos, now: Timestamp) -> Vec<&TaskHistory> {
        let mut tasks = Vec::new();
        let since = &self.lives[self.before..];
        for life in since.iter().filter(|life| life.home == *home) {
            tasks.push(life);
            if life.fails_update(monitor) || life.is_proven(monitor, now) {
                break;
            }
        }
        tasks
    }

    /// Checks that the update was allowed to leave this slot or node without a serving task.
    fn check_emptied(&self, state: &ClusterState, home: &OwnedSlot, now: Timestamp) {
        let service = service(state);
        let status = service.update_status.clone().unwrap_or_default();
        if status.state().is_completed() && !home.1.is_empty() {
            // A node that was paused during the update catches up at once.
            return;
        }
        assert!(
            status.state().is_in_progress(),
            "{home:?} lost its task to an update that is {status:?}"
        );
        let config = update_settings::config(service);
        assert!(
            config.order() == UpdateOrder::StopFirst,
            "{home:?} has nothing until its new task runs"
        );
        let serves = served(state);
        let is_empty = |(home, before): &(&OwnedSlot, &usize)| {
            // In a slot that this update replaces, ignore the failures that belong to earlier updates.
            let first = match self.outdated.contains(*home) {
                true => self.before.max(**before),
                // The slot is up to date, and the restart policy gives it no task. Nothing is left to wait for.
                false
                    if !state
                        .tasks
                        .values()
                        .any(|t| slot_of(t) == **home && should_run(t)) =>
                {
                    return false;
                }
                false => **before,
            };
            let mut since = self.lives[first..].iter().filter(|life| life.home == **home);
            !serves.contains(*home)
                && !lacks_node(state, home)
                && !since.any(|life| life.ran.is_some() || life.failed.is_some())
        };
        let empty = self.emptied.iter().filter(is_empty).count() as u64;
        assert!(
            config.parallelism == 0 || empty <= config.parallelism,
            "{empty} places are empty"
        );
        assert!(
            !self.has_failed(service, now),
            "an update goes on that has failed"
        );
    }

    /// Whether more new tasks failed than the service allows.
    fn has_failed(&self, service: &Service, now: Timestamp) -> bool {
        let config = update_settings::config(service);
        let monitor = monitor_time(&config);
        let slots = service.update_progress.map_or(1, |p| p.slots.max(1));
        let fails = |home: &&OwnedSlot| {
            let tasks = self.new_tasks(home, monitor, now);
            tasks.last().is_some_and(|life| life.fails_update(monitor - 1))
        };
        let failures = self.outdated.iter().filter(fails).count();
        config.failure_action() != FailureAction::Continue
            && failures as f32 / slots as f32 > config.max_failure_ratio
    }

    fn check_completed(&self, state: &ClusterState, now: Timestamp) {
        let service = service(state);
        let monitor = monitor_time(&update_settings::config(service));
        assert!(!self.has_failed(service, now), "a failed update is complete");
        for home in &self.outdated {
            let tasks = self.new_tasks(home, monitor, now);
            let Some(last) = tasks.last() else {
                panic!("{home:?} was forgotten");
            };
            assert!(
                last.fails_update(monitor) || last.is_proven(monitor, now) || lacks_node(state, home),
                "{last:?} was not watched to the end"
            );
        }
    }

    /// Checks the task that is blamed for stopping the update. That task must have failed within the monitor
    /// time, or missed its deadline.
    fn check_blame(&self, service: &Service, message: &str, now: Timestamp) {
        let id = message.split_once(" task ").map_or("", |(_, rest)| rest);
        let id = id.split(' ').next().unwrap_or_default();
        let life = self.lives.iter().find(|life| life.id == id);
        let life = life.unwrap_or_else(|| panic!("{message}: it is of another spec"));
        if message.contains("does not run") {
            assert!(
                life.ran.is_none() && now - life.made >= DEADLINE * SECOND,
                "{message}: {life:?}"
            );
            return;
        }
        let monitor = monitor_time(&update_settings::config(service));
        let tasks = self.new_tasks(&life.home, monitor, now);
        // A slot that was up to date when the update began can still lose its task and get a new one.
        // `outdated` omits such slots.
        let is_late = !self.outdated.contains(&life.home);
        let is_new = is_late || tasks.last().is_some_and(|last| last.id == life.id);
        assert!(is_new && life.fails_update(monitor), "{message}: {life:?}");
    }

    /// Checks that the update has ended, and returns its final state. The state is empty if no update began,
    /// which happens when all nodes are paused or gone.
    pub fn check_end(&self, state: &ClusterState) -> UpdateState {
        let status = service(state).update_status.clone().unwrap_or_default();
        let goes_on = status.state().is_in_progress();
        let never_began = status.state == UpdateState::NotStarted && !self.outdated.is_empty();
        assert!(!goes_on && !never_began, "no end: {status:?}");
        status.state()
    }

    /// Checks that a failed update was stopped. Call this when the planner has nothing to do.
    pub fn check_idle(&mut self, state: &ClusterState, now: Timestamp) {
        self.note(state, now);
        let service = service(state);
        let status = service.update_status.clone().unwrap_or_default();
        let goes_on = status.state().is_in_progress();
        assert!(
            !goes_on || !self.has_failed(service, now),
            "a failure does not stop the update"
        );
    }
}

impl TaskHistory {
    /// Whether the task ran for the whole monitor time.
    fn is_proven(&self, monitor: Nanos, now: Timestamp) -> bool {
        let until = self.dropped.or(self.failed).unwrap_or(now);
        self.ran.is_some_and(|ran| until - ran >= monitor)
    }

    fn fails_update(&self, monitor: Nanos) -> bool {
        let in_time = |failed: Timestamp| self.ran.is_none_or(|ran| failed - ran <= monitor);
        self.failed.is_some_and(in_time)
    }
}

/// A new task is monitored for `--update-monitor`, and until a second after `--update-delay`. All times in a
/// scenario are whole seconds.
fn monitor_time(config: &UpdateConfig) -> Nanos {
    update_settings::monitor(config).max(config.delay + SECOND)
}

fn service(state: &ClusterState) -> &Service {
    &state.services["web"]
}

/// Whether the slot's task is pending because all nodes are full, and the update did not stop its predecessor
/// on a node that still works.
fn lacks_node(state: &ClusterState, home: &OwnedSlot) -> bool {
    let placement = service(state).spec.task.placement.as_ref();
    let limit = placement.map_or(0, |p| p.max_replicas);
    let is_full = |node: &NodeId| {
        let tasks = state.tasks.values().filter(|t| t.node_id == *node);
        limit != 0
            && tasks
                .filter(|t| t.stop_requested_at.is_none_or(|_| !has_ended(t)))
                .count() as u64
                >= limit
    };
    // Ids rise with time.
    let mut slot = state
        .tasks
        .values()
        .filter(|t| slot_of(t) == *home)
        .collect::<Vec<_>>()
        .into_iter()
        .rev();
    slot.next().is_some_and(|task| !is_assigned(task))
        && slot
            .next()
            .is_some_and(|old| !is_assigned(old) || !takes_part(state, &old.node_id))
        && state
            .nodes
            .keys()
            .all(|node| !takes_part(state, node) || is_full(node))
}

fn takes_part(state: &ClusterState, node: &str) -> bool {
    state
        .nodes
        .get(node)
        .is_some_and(|n| n.state() != NodeState::Down && n.spec.availability() == Availability::Active)
}

/// Whether a healthy task keeps serving the slot on a drained node until its replacement runs. Only
/// `start-first` services keep such a task.
fn is_served_from_drained_node(state: &ClusterState, home: &OwnedSlot) -> bool {
    state.tasks.values().any(|task| {
        slot_of(task) == *home
            && should_run(task)
            && task.status.state == TaskState::Running
            && !task.status.unhealthy
            && is_on_drained_node(state, task)
    })
}

fn is_on_drained_node(state: &ClusterState, task: &Task) -> bool {
    let node = state.nodes.get(&task.node_id);
    node.is_some_and(|n| n.state() != NodeState::Down && n.spec.availability() == Availability::Drain)
}

/// Returns the slots or nodes that have a serving task. A task is serving if it is running and healthy, and
/// does not have to stop.
fn served(state: &ClusterState) -> BTreeSet<OwnedSlot> {
    let stays = |task: &Task| {
        let node = state.nodes.get(&task.node_id);
        node.is_some_and(|n| n.state() != NodeState::Down && n.spec.availability() != Availability::Drain)
    };
    let runs = |task: &Task| task.status.state == TaskState::Running && !task.status.unhealthy;
    let tasks = state
        .tasks
        .values()
        .filter(|t| should_run(t) && runs(t) && stays(t));
    tasks.map(|t| slot_of(t)).collect()
}
