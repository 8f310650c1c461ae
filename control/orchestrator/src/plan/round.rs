//! The data that all planners share in one planning round: the tasks of each service, and the plan that is
//! being built.

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};

use skep_model::*;

use super::time::PlanTime;
use crate::scheduler::node_loads::Loads;
use crate::state::*;

/// The maximum number of steps in one Raft log entry.
const MAX_STEPS_PER_ENTRY: usize = 2048;
/// The maximum number of steps in one round. A longer plan would go stale while it is being committed.
pub const MAX_STEPS_PER_ROUND: usize = 8 * MAX_STEPS_PER_ENTRY;

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Plan {
    pub steps: Vec<TaskStep>,
    /// The new lists of owners and observers for each floating IP whose ranking has changed.
    pub ranks: Vec<FloatingIpRank>,
    /// The time at which the leader must plan again even if the state does not change. For example, this is
    /// when a restart delay ends, or when the address of a lost task becomes free.
    pub wake_at: Option<Timestamp>,
    /// The time at which each service must be planned again. Services that need no wake-up are absent.
    pub(super) wakeups: BTreeMap<ServiceId, Timestamp>,
}

impl Plan {
    /// The changes to propose through Raft, or an empty list if nothing is left to do. The rankings of
    /// floating IPs come first, so that a drained node loses its floating IPs before its tasks.
    pub fn changes(&self) -> Vec<Change> {
        let ranks = (!self.ranks.is_empty()).then(|| {
            Change::RankFloatingIps(RankFloatingIps {
                ranks: self.ranks.clone(),
            })
        });
        let steps = self.steps.chunks(MAX_STEPS_PER_ENTRY).map(|steps| {
            Change::PlanTasks(PlanTasks {
                steps: steps.to_vec(),
            })
        });
        ranks.into_iter().chain(steps).collect()
    }
}

/// The tasks in each slot of a service (on each node, for a global service), oldest first.
pub type Slots<'a> = BTreeMap<SlotKey<'a>, Vec<&'a Task>>;

pub fn tasks_at<'s, 'a>(slots: &'s Slots<'a>, key: SlotKey<'a>) -> &'s [&'a Task] {
    slots.get(&key).map_or(&[], Vec::as_slice)
}

/// The tasks of the services that this round plans, grouped by service id and then by slot or node.
pub struct Services<'a>(pub BTreeMap<&'a ServiceId, Slots<'a>>);

impl<'a> Services<'a> {
    pub fn slots(&self) -> impl Iterator<Item = (&'a ServiceId, &Vec<&'a Task>)> {
        self.0
            .iter()
            .flat_map(|(id, slots)| slots.values().map(|slot| (*id, slot)))
    }
}

pub struct Round<'a, 'n> {
    pub state: &'a ClusterState,
    pub now: Timestamp,
    pub time: PlanTime,
    pub new_id: &'n mut dyn FnMut() -> String,
    pub plan: Plan,
    /// The ids of tasks that this round's plan already changes. Their records in `state` are out of date.
    pub touched: BTreeSet<&'a TaskId>,
    /// The id of the service that is being planned. It is empty while a planner works on all services at
    /// once.
    pub service_id: &'a ServiceId,
    /// The iteration number of the run that is being planned. It is set only for a service with a schedule,
    /// which may have several runs at a time.
    pub job_iteration: Option<u64>,
    /// The nodes' loads in an earlier state. [`Round::loads`] brings them up to date.
    pub cached_loads: &'a Loads,
    pub loads: OnceCell<Loads>,
}

impl<'a> Round<'a, '_> {
    pub fn add_step(&mut self, action: TaskAction) {
        self.plan.steps.push(TaskStep { action: Some(action) });
    }

    pub fn set_desired_state(&mut self, task: &'a Task, desired: TaskState) {
        if task.desired_state < desired {
            self.touched.insert(&task.id);
            self.add_step(TaskAction::SetDesiredState(SetDesiredState {
                id: task.id.clone(),
                desired_state: desired.into(),
            }));
        }
    }

    /// Adds a step that creates the task. Fills in a new task id and the iteration number of the current run.
    pub fn create(&mut self, task: CreateTask) {
        let id = (self.new_id)();
        let job_iteration = self.job_iteration;
        self.add_step(TaskAction::Create(CreateTask {
            id: id.into(),
            job_iteration,
            ..task
        }));
    }

    /// Returns the end of a delay that began at the stored time `start`. Use this for every delay, because
    /// `start` may come from a wrong clock.
    pub fn delay_end(&self, start: Timestamp, delay: Nanos) -> Timestamp {
        self.time.delay_start(start).saturating_add(delay)
    }

    /// Requests another round at `when`, in which the current service is not skipped.
    pub fn wake_at(&mut self, when: Timestamp) {
        let soonest = self.plan.wake_at.map_or(when, |existing| existing.min(when));
        self.plan.wake_at = Some(soonest);
        if !self.service_id.is_empty() {
            let existing = self.plan.wakeups.entry(self.service_id.clone());
            existing.and_modify(|at| *at = when.min(*at)).or_insert(when);
        }
    }

    /// The nodes' loads before this round's steps.
    pub fn loads(&self) -> &Loads {
        self.loads.get_or_init(|| self.cached_loads.updated(self.state))
    }

    pub fn node(&self, task: &Task) -> Option<&'a Node> {
        self.state.nodes.get(&task.node_id).map(|n| &**n)
    }
}
