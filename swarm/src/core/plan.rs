//! One round of planning by the leader, and the limits on a round's steps. In `plan/`, `orchestrate.rs` decides how many tasks a service
//! has, `schedule.rs` which node gets a task, `restart.rs` and `update.rs` when a task is replaced, and `reap.rs` when a task is deleted.
//!
//! A plan is only data. The leader proposes its steps, and plans again until no step is left.
//!
//! A round is level-triggered: it looks at the state, not at what has changed. [`Rest`] only lets it skip services that have
//! nothing to do.

mod enforce;
mod gateway;
mod ingress;
mod orchestrate;
mod reap;
mod rebalance;
mod rest;
mod restart;
pub(super) mod schedule;
mod update;

use std::collections::{BTreeMap, BTreeSet};

use super::address::AddressBook;
use super::failures::FailureMemory;
use super::state::*;
use crate::model::*;
use rest::News;
pub use rest::Rest;

/// The most steps in one log entry.
const MAX_STEPS: usize = 2048;
/// The most steps in one round. A long plan goes stale while its steps are committed, so the rest is left to the next round.
const MAX_ROUND: usize = 8 * MAX_STEPS;

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Plan {
    pub steps: Vec<TaskStep>,
    /// Owners and observers of ingress addresses that changed.
    pub ranks: Vec<IngressRank>,
    /// The earliest time at which there is new work without any change of the state, such as the end of a restart delay or the release of a
    /// lost task's address.
    pub wake_at: Option<Timestamp>,
    /// The time to wake for each service whose tasks wait for a time.
    wakes: BTreeMap<String, Timestamp>,
}

impl Plan {
    /// The changes to propose; empty if nothing is left to do. Ranks come first, so that ingress addresses leave a drained node before its
    /// tasks do.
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

/// Orchestrates, updates, schedules, reaps, and ranks the owners of ingress addresses. `new_id` makes object ids. `rest` says which
/// services can be skipped; its default value skips none.
///
/// `state` must hold everything that was committed before this leader's term. Otherwise the plan could repeat an earlier leader's
/// decisions. (Even then, `apply` never lets a slot have two wanted tasks.)
pub fn plan(
    state: &ClusterState,
    now: Timestamp,
    new_id: &mut dyn FnMut() -> String,
    failures: &FailureMemory,
    rest: &Rest,
) -> Plan {
    let news = rest.news(state, now);
    let (services, waiting) = read(state, &news);
    let mut round = Round {
        state,
        now,
        new_id,
        plan: Plan {
            ranks: ingress::rank(state),
            ..Plan::default()
        },
        touched: BTreeSet::new(),
        service_id: "",
        job_iteration: None,
    };
    for (service_id, at) in rest.waking(&news) {
        round.service_id = service_id;
        round.wake_at(at);
    }
    for (service_id, slots) in &services.0 {
        round.service_id = service_id;
        match state.services.get(*service_id) {
            Some(service) => orchestrate::service(&mut round, service, slots),
            None => orchestrate::remove_all(&mut round, slots),
        }
    }
    let without_tasks = state
        .services
        .values()
        .filter(|s| news.has(&s.id) && !services.0.contains_key(s.id.as_str()));
    for service in without_tasks {
        round.service_id = &service.id;
        orchestrate::service(&mut round, service, &Slots::new());
    }
    restart::start_waiting(&mut round, &services);
    enforce::enforce(&mut round, &services, news.is_everywhere());
    rebalance::rebalance(&mut round, &services, failures);
    round.service_id = "";
    gateway::connect(&mut round);
    allocate(&mut round, &waiting);
    schedule::schedule(&mut round, &waiting, failures);
    reap::reap(&mut round, &services);
    round.plan.steps.truncate(MAX_ROUND);
    round.plan
}

/// The tasks of each place, oldest first.
type Slots<'a> = BTreeMap<Place<'a>, Vec<&'a Task>>;

/// Tasks by service and place.
struct Services<'a>(BTreeMap<&'a str, Slots<'a>>);

/// Returns the tasks of the services in `news`, and the tasks of all services that wait for an address or a node.
fn read<'a>(state: &'a ClusterState, news: &News<'a>) -> (Services<'a>, Vec<&'a Task>) {
    let mut services: BTreeMap<&str, Slots> = BTreeMap::new();
    let mut waiting = Vec::new();
    for task in state.tasks.values() {
        if task.status.state <= TaskState::Pending as i32 && is_wanted(task) {
            waiting.push(&**task);
        }
        if news.has(&task.service_id) {
            let slots = services.entry(&task.service_id).or_default();
            slots.entry(place_of(task)).or_default().push(task);
        }
    }
    for slot in services.values_mut().flat_map(|slots| slots.values_mut()) {
        slot.sort_by_key(|t| (t.meta.created_at, &t.id));
    }
    (Services(services), waiting)
}

impl<'a> Services<'a> {
    fn slots(&self) -> impl Iterator<Item = (&'a str, &Vec<&'a Task>)> {
        self.0
            .iter()
            .flat_map(|(id, slots)| slots.values().map(|slot| (*id, slot)))
    }
}

/// The working state of one round.
struct Round<'a, 'n> {
    state: &'a ClusterState,
    now: Timestamp,
    new_id: &'n mut dyn FnMut() -> String,
    plan: Plan,
    /// Tasks that already have a step in this round, so their records in `state` are out of date.
    touched: BTreeSet<&'a str>,
    /// The service that is being planned; empty during steps that cover all services.
    service_id: &'a str,
    /// The run that is being planned, for a service that has several runs at a time.
    job_iteration: Option<u64>,
}

impl<'a> Round<'a, '_> {
    fn step(&mut self, action: TaskAction) {
        self.plan.steps.push(TaskStep { action: Some(action) });
    }

    fn desire(&mut self, task: &'a Task, desired: TaskState) {
        if task.desired_state < desired as i32 {
            self.touched.insert(&task.id);
            self.step(TaskAction::Desire(DesireTask {
                id: task.id.clone(),
                desired_state: desired as i32,
            }));
        }
    }

    /// Adds a step that creates the task, with a new id and the current run.
    fn create(&mut self, task: CreateTask) {
        let id = (self.new_id)();
        let job_iteration = self.job_iteration;
        self.step(TaskAction::Create(CreateTask {
            id,
            job_iteration,
            ..task
        }));
    }

    fn wake_at(&mut self, when: Timestamp) {
        let soonest = self.plan.wake_at.map_or(when, |known| known.min(when));
        self.plan.wake_at = Some(soonest);
        if !self.service_id.is_empty() {
            let known = self.plan.wakes.entry(self.service_id.to_string());
            known.and_modify(|at| *at = when.min(*at)).or_insert(when);
        }
    }

    fn node(&self, task: &Task) -> Option<&'a Node> {
        self.state.nodes.get(&task.node_id).map(|n| &**n)
    }
}

/// Allocates addresses for tasks that had to wait, as soon as their networks have room.
fn allocate(round: &mut Round, waiting: &[&Task]) {
    let is_new = |task: &&Task| task.status.state == TaskState::New as i32;
    let waiting = waiting.iter().copied().filter(is_new);
    let waiting: Vec<&Task> = waiting
        .filter(|t| !round.touched.contains(t.id.as_str()))
        .collect();
    if waiting.is_empty() {
        return;
    }
    let mut book = AddressBook::new(round.state, round.now);
    for task in waiting {
        let networks: Option<Vec<&Network>> = task
            .networks
            .iter()
            .map(|n| round.state.networks.get(&n.network_id).map(|n| &**n))
            .collect();
        let Some(networks) = networks else { continue };
        if book.has_room(networks.iter().copied()) {
            for network in networks {
                book.take(network);
            }
            round.step(TaskAction::Allocate(task.id.clone()));
        }
    }
    let rested = round
        .state
        .resting
        .values()
        .filter(|rested| rested.is_held() && rested.until > round.now)
        .map(|rested| rested.until)
        .min();
    if let Some(until) = rested {
        round.wake_at(until);
    }
}
