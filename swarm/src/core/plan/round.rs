//! The data that all planners share in one round: the tasks by service and place, and the plan with its size limits.

use std::collections::{BTreeMap, BTreeSet};

use crate::core::state::*;
use crate::model::*;

/// The most steps in one log entry.
const MAX_STEPS: usize = 2048;
/// The most steps in one round. A long plan goes stale while its steps are committed, so the rest is left to the next round.
pub const MAX_ROUND: usize = 8 * MAX_STEPS;

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Plan {
    pub steps: Vec<TaskStep>,
    /// The owners and observers of each ingress address whose ranking changed.
    pub ranks: Vec<IngressRank>,
    /// The earliest time at which the leader must plan again even if the state does not change. For example, a restart delay ends, or
    /// a lost task's address is released.
    pub wake_at: Option<Timestamp>,
    /// The wake-up time of each service that has one.
    pub(super) wakes: BTreeMap<String, Timestamp>,
}

impl Plan {
    /// The changes to propose; empty if nothing is left to do. Ranks come first, so that a drained node loses its ingress addresses
    /// before it loses its tasks.
    pub fn changes(&self) -> Vec<Change> {
        let ranks = (!self.ranks.is_empty()).then(|| {
            Change::RankIngressAddresses(RankIngressAddresses {
                ranks: self.ranks.clone(),
            })
        });
        let steps = self.steps.chunks(MAX_STEPS).map(|steps| {
            Change::PlanTasks(PlanTasks {
                steps: steps.to_vec(),
            })
        });
        ranks.into_iter().chain(steps).collect()
    }
}

/// The tasks of each place, oldest first.
pub type Slots<'a> = BTreeMap<Place<'a>, Vec<&'a Task>>;

/// The tasks of one place, oldest first.
pub fn tasks_at<'s, 'a>(slots: &'s Slots<'a>, place: Place<'a>) -> &'s [&'a Task] {
    slots.get(&place).map_or(&[], Vec::as_slice)
}

/// Tasks by service and place.
pub struct Services<'a>(pub BTreeMap<&'a str, Slots<'a>>);

impl<'a> Services<'a> {
    pub fn slots(&self) -> impl Iterator<Item = (&'a str, &Vec<&'a Task>)> {
        self.0
            .iter()
            .flat_map(|(id, slots)| slots.values().map(|slot| (*id, slot)))
    }
}

pub struct Round<'a, 'n> {
    pub state: &'a ClusterState,
    pub now: Timestamp,
    pub new_id: &'n mut dyn FnMut() -> String,
    pub plan: Plan,
    /// Tasks that already have a step in this round, so their records in `state` are out of date.
    pub touched: BTreeSet<&'a str>,
    /// The service that is being planned; empty during steps that cover all services.
    pub service_id: &'a str,
    /// The run that is being planned, for a service that has several runs at a time.
    pub job_iteration: Option<u64>,
}

impl<'a> Round<'a, '_> {
    pub fn step(&mut self, action: TaskAction) {
        self.plan.steps.push(TaskStep { action: Some(action) });
    }

    pub fn desire(&mut self, task: &'a Task, desired: TaskState) {
        if task.desired_state < desired as i32 {
            self.touched.insert(&task.id);
            self.step(TaskAction::Desire(DesireTask {
                id: task.id.clone(),
                desired_state: desired as i32,
            }));
        }
    }

    /// Adds a step that creates the task, with a new id and the current run.
    pub fn create(&mut self, task: CreateTask) {
        let id = (self.new_id)();
        let job_iteration = self.job_iteration;
        self.step(TaskAction::Create(CreateTask {
            id,
            job_iteration,
            ..task
        }));
    }

    pub fn wake_at(&mut self, when: Timestamp) {
        let soonest = self.plan.wake_at.map_or(when, |known| known.min(when));
        self.plan.wake_at = Some(soonest);
        if !self.service_id.is_empty() {
            let known = self.plan.wakes.entry(self.service_id.to_string());
            known.and_modify(|at| *at = when.min(*at)).or_insert(when);
        }
    }

    pub fn node(&self, task: &Task) -> Option<&'a Node> {
        self.state.nodes.get(&task.node_id).map(|n| &**n)
    }
}
