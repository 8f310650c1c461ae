//! Runs one round of planning on the leader. In `plan/`, `orchestrate.rs` decides how many tasks a service
//! has, and `schedule.rs` chooses their nodes. `restart.rs` and `update.rs` replace tasks, and
//! `task_reaper.rs` deletes them.
//!
//! A plan is only data. The leader proposes its steps, and plans again until no step is left.
//!
//! A round is level-triggered: it reads the state, not the changes. [`SkipCache`] only lets a round skip idle
//! services.

mod constraint_enforcer;
mod drain_handover;
mod engine_outage;
mod floating_ip;
mod gateway;
mod orchestrate;
mod rebalance;
pub(crate) mod restart;
mod round;
mod schedule;
mod skip_cache;
mod slot;
mod task_reaper;
mod time;
mod update;
mod volume_moves;

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};

use skep_model::*;

use super::state::*;
use crate::ipam::AddressAllocator;
use crate::task_failures::FailureTracker;
pub use round::Plan;
use round::{MAX_STEPS_PER_ROUND, Round, Services, Slots};
use skip_cache::DirtyServices;
pub use skip_cache::SkipCache;
pub use time::PlanTime;

/// Plans one round. The plan creates, updates, schedules and deletes tasks, and ranks the nodes for each
/// floating IP. `new_id` generates object ids. `skip_cache` says which services can be skipped.
/// `SkipCache::default()` skips no service.
///
/// `state` must hold everything that was committed before this leader's term. Otherwise the plan could repeat
/// an earlier leader's decisions. (Even then, `apply` refuses to create a duplicate task in a slot.)
pub fn plan(
    state: &ClusterState,
    time: PlanTime,
    new_id: &mut dyn FnMut() -> String,
    failures: &FailureTracker,
    skip_cache: &SkipCache,
) -> Plan {
    let now = time.now();
    let dirty = skip_cache.dirty_services(state, now);
    let (services, waiting) = collect_tasks(state, &dirty);
    let mut round = Round {
        state,
        now,
        time,
        new_id,
        plan: Plan {
            ranks: floating_ip::rank(state, time),
            ..Plan::default()
        },
        touched: BTreeSet::new(),
        service_id: ServiceId::NONE,
        job_iteration: None,
        cached_loads: &skip_cache.loads,
        loads: OnceCell::new(),
    };
    if let Some(until) = floating_ip::managers_stale_until(state, time) {
        round.wake_at(until);
    }
    for (service_id, at) in skip_cache.pending_wakeups(&dirty) {
        round.service_id = service_id;
        round.wake_at(at);
    }
    for (service_id, slots) in &services.0 {
        round.service_id = service_id;
        match state.services.get(*service_id) {
            Some(service) => orchestrate::reconcile(&mut round, service, slots),
            None => orchestrate::remove_all(&mut round, slots),
        }
    }
    let without_tasks = dirty
        .services(state)
        .into_iter()
        .filter(|s| !services.0.contains_key(&s.id));
    for service in without_tasks {
        round.service_id = &service.id;
        orchestrate::reconcile(&mut round, service, &Slots::new());
    }
    volume_moves::advance(&mut round);
    restart::start_waiting(&mut round, &services);
    constraint_enforcer::enforce(
        &mut round,
        &services,
        dirty.is_all() || skip_cache.have_nodes_changed(state),
    );
    rebalance::rebalance(&mut round, &services, failures);
    round.service_id = ServiceId::NONE;
    gateway::connect(&mut round);
    allocate(&mut round, &waiting);
    schedule::schedule(&mut round, &waiting, failures);
    task_reaper::reap(&mut round, &services);
    round.plan.steps.truncate(MAX_STEPS_PER_ROUND);
    round.plan
}

/// Returns the tasks of the `dirty` services, which need planning. Also returns every task that is waiting
/// for an address or a node.
fn collect_tasks<'a>(state: &'a ClusterState, dirty: &DirtyServices<'a>) -> (Services<'a>, Vec<&'a Task>) {
    let mut services: BTreeMap<&ServiceId, Slots> = BTreeMap::new();
    let waiting = state.tasks.marked(By::Waiting).map(|task| &**task).collect();
    for task in dirty.tasks(state) {
        let slots = services.entry(&task.service_id).or_default();
        slots.entry(slot_key_of(task)).or_default().push(task);
    }
    for slot in services.values_mut().flat_map(|slots| slots.values_mut()) {
        slot.sort_by_key(|t| (t.meta.created_at, &t.id));
    }
    (Services(services), waiting)
}

/// Allocates addresses for waiting tasks as soon as the tasks' networks have free addresses.
fn allocate(round: &mut Round, waiting: &[&Task]) {
    let is_new = |task: &&Task| task.status.state == TaskState::New;
    let waiting = waiting.iter().copied().filter(is_new);
    let waiting: Vec<&Task> = waiting.filter(|t| !round.touched.contains(&t.id)).collect();
    if waiting.is_empty() {
        return;
    }
    let mut allocator = AddressAllocator::new(round.state, round.now);
    for task in waiting {
        let networks: Option<Vec<&Network>> = task
            .networks
            .iter()
            .filter(|n| !round.state.is_node_local(&n.network_id))
            .map(|n| round.state.networks.get(&n.network_id).map(|n| &**n))
            .collect();
        let Some(networks) = networks else { continue };
        if allocator.has_free_addresses(networks.iter().copied()) {
            for network in networks {
                allocator.allocate(network);
            }
            round.add_step(TaskAction::Allocate(task.id.clone()));
        }
    }
    let quarantine = round
        .state
        .quarantined
        .values()
        .filter(|quarantine| quarantine.is_reserved() && quarantine.until > round.now)
        .map(|quarantine| quarantine.until)
        .min();
    if let Some(until) = quarantine {
        round.wake_at(until);
    }
}
