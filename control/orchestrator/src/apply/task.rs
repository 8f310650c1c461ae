//! Stores new tasks with their addresses and nodes. Also stores the status that nodes report. `plan/` makes
//! the decisions, and `task_teardown.rs` ends tasks.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use skep_model::*;

use super::context::{ApplyContext, ApplyResult};
use super::volume_records::{pins, tasks as bind};
use super::{cron, service, task_teardown, volume_moves};
use crate::gateway::{is_gateway_task, name_bindings};
use crate::ipam::AddressAllocator;
use crate::state::*;
use crate::{crash_loop, data_rules, imported_services};

/// The status messages that managers set on tasks. The texts are the same as in Swarm.
const MESSAGE_CREATED: &str = "created";
const MESSAGE_PENDING: &str = "pending task scheduling";
const MESSAGE_ASSIGNED: &str = "scheduler assigned task to node";
const MESSAGE_CONFIRMED: &str = "scheduler confirmed task can run on preassigned node";
/// A task shows this error if one of its networks is full. The text comes from swarmkit's allocator.
const ERR_NO_ADDRESS: &str = "could not find an available IP";

/// Lookup tables for applying the steps of a plan.
struct PlanContext {
    /// The state from which the other fields are built. It is captured when a step first needs the context.
    before: ClusterState,
    addresses: AddressAllocator,
    /// The slots of each service, by service id. Filled lazily, when a step needs the service.
    services: BTreeMap<ServiceId, Slots>,
}

/// Tracks which slots of one service are occupied, and which nodes have their data.
struct Slots {
    /// The number of tasks that should run, keyed by (slot, node id). The node id is set only for tasks
    /// without a slot.
    live: BTreeMap<(u64, NodeId), usize>,
    /// The newest task of each slot, with the same key.
    newest: BTreeMap<(u64, NodeId), Arc<Task>>,
    /// The id of the node that holds a slot's local volumes.
    data_nodes: BTreeMap<u64, NodeId>,
    /// The service's name and labels. They are allocated for the first new task, and later tasks share them.
    annotations: Option<Shared<Annotations>>,
}

/// Applies the steps of the plan. Skips a step if its preconditions no longer hold.
pub fn plan(state: &mut ClusterState, at: ApplyContext, c: &PlanTasks) -> ApplyResult {
    let mut context: Option<PlanContext> = None;
    let mut scaled_down = BTreeSet::new();
    for action in c.steps.iter().filter_map(|s| s.action.as_ref()) {
        match action {
            TaskAction::Create(step) => {
                let context = context.get_or_insert_with(|| PlanContext::new(state, at));
                create(state, at, step, context);
            }
            TaskAction::Allocate(id) => {
                let context = context.get_or_insert_with(|| PlanContext::new(state, at));
                allocate(state, at, id, &mut context.addresses);
            }
            TaskAction::Assign(step) => assign(state, at, step),
            TaskAction::SetDesiredState(step) => {
                let Some(desired) = step.desired_state.known() else {
                    continue;
                };
                let task = state.tasks.get(&step.id);
                let occupied_slot = task.is_some_and(|t| occupies_slot(t));
                if desired == TaskState::Remove {
                    scaled_down.extend(task.map(|task| task.service_id.clone()));
                }
                task_teardown::raise_desired_state(state, at, &step.id, desired);
                if let (Some(context), Some(task)) = (&mut context, state.tasks.get(&step.id))
                    && occupied_slot
                    && !should_run(task)
                {
                    context.release_slot(task);
                }
            }
            TaskAction::Explain(step) => set_pending_error(state, at, step),
            TaskAction::Delete(id) => task_teardown::delete(state, at, id),
            TaskAction::UpdateStatus(step) => set_update_status(state, at, step),
            TaskAction::Orphan(id) => task_teardown::orphan_unreachable(state, at, id),
            TaskAction::Evict(id) => task_teardown::evict(state, at, id),
            // Ignore the error. `cron::run` refuses a second decision about the same scheduled run, and the
            // first decision remains valid.
            TaskAction::Run(step) => drop(cron::run(state, at, step)),
            TaskAction::Move(step) => {
                volume_moves::advance(state, at, step);
                // The volume move may have changed which node has a slot's data, so drop the cached lookup
                // tables.
                context = None;
            }
            TaskAction::RecoverVolume(id) => bind::recover_volume(state, at, id),
            TaskAction::Connect(step) => {
                let context = context.get_or_insert_with(|| PlanContext::new(state, at));
                connect(state, at, step, &mut context.addresses);
            }
        }
    }
    for service_id in &scaled_down {
        pins::pin_service(state, service_id);
    }
    Ok(Applied::default())
}

impl PlanContext {
    fn new(state: &ClusterState, at: ApplyContext) -> PlanContext {
        PlanContext {
            before: state.clone(),
            addresses: AddressAllocator::new(state, at.now),
            services: BTreeMap::new(),
        }
    }

    fn slots(&mut self, service_id: &ServiceId) -> &mut Slots {
        let state = &self.before;
        self.services.entry(service_id.clone()).or_insert_with(|| {
            let mut live = BTreeMap::new();
            let mut newest = BTreeMap::new();
            for task in state.tasks.by(By::Service, service_id) {
                *live.entry(slot_key(task)).or_default() += usize::from(occupies_slot(task));
                let current = newest.entry(slot_key(task)).or_insert_with(|| Arc::clone(task));
                if (task.meta.created_at, &task.id) > (current.meta.created_at, &current.id) {
                    *current = Arc::clone(task);
                }
            }
            Slots {
                live,
                newest,
                data_nodes: data_rules::nodes_by_slot(state, service_id),
                annotations: None,
            }
        })
    }

    /// Counts a new task in its slot, or returns false if the slot is full. A slot holds two tasks only if
    /// `step.start_first` is set.
    fn try_reserve_slot(&mut self, step: &CreateTask) -> bool {
        let count = self
            .slots(&step.service_id)
            .live
            .entry((step.slot, step.node_id.clone()))
            .or_default();
        let fits = *count < 1 + usize::from(step.start_first);
        *count += usize::from(fits);
        fits
    }

    fn release_slot(&mut self, task: &Task) {
        if let Some(count) = self.slots(&task.service_id).live.get_mut(&slot_key(task)) {
            *count = count.saturating_sub(1);
        }
    }
}

fn slot_key(task: &Task) -> (u64, NodeId) {
    let node_id = match slot_key_of(task) {
        SlotKey::Slot(_) => NodeId::NONE,
        SlotKey::Node(id) => id,
    };
    (task.slot, node_id.clone())
}

/// Creates a task unless its slot is full. A slot therefore never has two tasks that should run, except
/// during a start-first update.
fn create(state: &mut ClusterState, at: ApplyContext, step: &CreateTask, context: &mut PlanContext) {
    let Some(service) = state.services.get(&step.service_id).cloned() else {
        return;
    };
    let taken = state.tasks.contains_key(&step.id) || state.attachments.contains_key(step.id.as_str());
    let preassigned = !step.node_id.is_empty();
    if preassigned && !state.nodes.contains_key(&step.node_id) {
        return;
    }
    if taken || step.id.is_empty() || !context.try_reserve_slot(step) {
        return;
    }
    let desired = if step.desired_state == TaskState::Ready {
        TaskState::Ready
    } else if service.job.is_some() {
        TaskState::Complete
    } else {
        TaskState::Running
    };
    let mut task = Task {
        id: step.id.clone(),
        meta: at.new_meta(),
        service_id: service.id.clone(),
        service: Annotations {
            name: service.spec.name.clone(),
            labels: service.spec.labels.clone(),
        }
        .into(),
        slot: step.slot,
        node_id: step.node_id.clone(),
        preassigned,
        job_iteration: service.job.map(|job| step.job_iteration.unwrap_or(job.iteration)),
        spec: service.spec.task.clone(),
        spec_version: service.spec_version,
        desired_state: desired.into(),
        status: new_status(at, TaskState::New, MESSAGE_CREATED),
        networks: state.task_networks(&service),
        ports: service.ports.clone(),
        endpoint: service.spec.endpoint.clone(),
        start_not_before: step.start_not_before,
        volume_node: context
            .slots(&step.service_id)
            .data_nodes
            .get(&step.slot)
            .cloned()
            .unwrap_or_default(),
        is_rollback: step.by_update && service.update_state() == UpdateState::RollbackStarted,
        is_rebalance: step.is_rebalance,
        default_log_driver: state.default_log_driver(&service),
        update: match service.update_progress {
            Some(progress) if step.by_update => progress.number,
            _ => 0,
        },
        ..Default::default()
    };
    let slots = context.slots(&step.service_id);
    if let Some(previous) = slots.newest.get(&slot_key(&task)) {
        task.earlier_crashes = crash_loop::earlier_crashes(&task, previous);
        task.predecessor_uptime = crash_loop::has_started(previous).then(|| crash_loop::uptime(previous));
    }
    let first = slots.annotations.get_or_insert_with(|| task.service.clone());
    task.service.share_with(first);
    imported_services::expire_pin(state, &service, slot_key_of(&task), at.now);
    bind::on_created(state, at, &mut task);
    state.tasks.insert(step.id.clone(), Arc::new(task));
    allocate(state, at, &step.id, &mut context.addresses);
}

fn new_status(at: ApplyContext, state: TaskState, message: &str) -> TaskStatus {
    TaskStatus {
        state: state.into(),
        timestamp: at.now,
        message: message.to_string(),
        ..Default::default()
    }
}

/// Gives the task an address on each of its networks. If any network is full, the task gets an error and no
/// addresses. On node-local networks, the node's Engine allocates the address.
fn allocate(state: &mut ClusterState, at: ApplyContext, id: &TaskId, allocator: &mut AddressAllocator) {
    let Some(task) = state.tasks.get(id) else { return };
    if task.status.state != TaskState::New || !should_run(task) {
        return;
    }
    let networks: Vec<Option<Arc<Network>>> = task
        .networks
        .iter()
        .map(|n| state.networks.get(&n.network_id).cloned())
        .collect();
    let mut task = Task::clone(task);
    let mut attachments = task.networks.iter().zip(&networks);
    let all_exist = attachments
        .all(|(requested, network)| network.is_some() || predefined_name(&requested.network_id).is_some());
    let allocated = networks
        .iter()
        .flatten()
        .filter(|network| !network.spec.is_node_local());
    if all_exist && allocator.has_free_addresses(allocated.map(|network| &**network)) {
        for (attachment, network) in task.networks.iter_mut().zip(&networks) {
            let addresses = network.as_ref().and_then(|network| allocator.allocate(network));
            attachment.addresses = addresses.unwrap_or_default();
        }
        task.status = new_status(at, TaskState::Pending, MESSAGE_PENDING);
    } else if task.status.reason == ErrorReason::NoAddress {
        return;
    } else {
        task.status.err = ERR_NO_ADDRESS.to_string();
        task.status.set_reason(ErrorReason::NoAddress);
    }
    at.touch(&mut task.meta);
    state.tasks.insert(id.clone(), Arc::new(task));
}

/// Connects a gateway task to the networks in `step.joined`, and disconnects it from those in `step.left`.
/// Does not join a network that has no free address.
fn connect(state: &mut ClusterState, at: ApplyContext, step: &ConnectTask, allocator: &mut AddressAllocator) {
    let task = state.tasks.get(&step.id);
    let Some(task) = task.filter(|t| is_gateway_task(t) && holds_addresses(t)) else {
        return;
    };
    let mut task = Task::clone(task);
    let networks = std::mem::take(&mut task.networks);
    let (left, remaining): (Vec<_>, Vec<_>) = networks
        .into_iter()
        .partition(|network| step.left.contains(&network.network_id));
    task.networks = remaining;
    for id in &step.joined {
        let is_joined = task.networks.iter().any(|network| network.network_id == *id);
        let network = state.networks.get(id).filter(|_| !is_joined);
        let Some(addresses) = network.and_then(|network| allocator.allocate(network)) else {
            continue;
        };
        task.networks.push(NetworkAttachment {
            network_id: id.clone(),
            addresses,
            aliases: Vec::new(),
        });
    }
    at.touch(&mut task.meta);
    task_teardown::quarantine_addresses(state, &left, &Quarantine::free(at.now));
    state.tasks.insert(step.id.clone(), Arc::new(task));
}

/// Disconnects the gateway's tasks from a network that is being removed.
pub(super) fn disconnect_gateway(state: &mut ClusterState, at: ApplyContext, network_id: &NetworkId) {
    let is_joined = |task: &&Arc<Task>| {
        task.networks
            .iter()
            .any(|network| network.network_id == network_id)
    };
    let joined = state.tasks.marked(By::Gateway).filter(is_joined);
    for mut task in joined.map(|task| Task::clone(task)).collect::<Vec<_>>() {
        task.networks.retain(|network| network.network_id != network_id);
        at.touch(&mut task.meta);
        state.tasks.insert(task.id.clone(), Arc::new(task));
    }
}

fn assign(state: &mut ClusterState, at: ApplyContext, step: &AssignTask) {
    let (Some(node), Some(task)) = (state.nodes.get(&step.node_id), state.tasks.get(&step.id)) else {
        return;
    };
    // Check the node again: an earlier step of this plan may have placed one of the task's volumes on another
    // node.
    let is_eligible = node.state() == NodeState::Ready && data_rules::allows(state, task, node);
    let node_matches = task.node_id.is_empty() || task.preassigned && task.node_id == step.node_id;
    let is_assignable = task.status.state == TaskState::Pending && node_matches && should_run(task);
    if !is_eligible || !is_assignable {
        return;
    }
    let service_id = task.service_id.clone();
    let startup_until = imported_services::begin_startup(state, &service_id, at.now);
    let Some(mut task) = state.tasks.edit(&step.id) else {
        return;
    };
    task.startup_until = startup_until;
    task.node_id.clone_from(&step.node_id);
    task.generic.clone_from(&step.generic);
    let message = if task.preassigned {
        MESSAGE_CONFIRMED
    } else {
        MESSAGE_ASSIGNED
    };
    task.status = new_status(at, TaskState::Assigned, message);
    at.touch(&mut task.meta);
    drop(task);
    bind::on_assigned(state, at, &step.id);
}

fn set_pending_error(state: &mut ClusterState, at: ApplyContext, step: &ExplainTask) {
    let Some(mut task) = state.tasks.edit(&step.id) else {
        return;
    };
    if task.status.state != TaskState::Pending || task.status.err == step.err {
        return;
    }
    task.status.err.clone_from(&step.err);
    task.status.reason = step.reason;
    task.status.timestamp = at.now;
    at.touch(&mut task.meta);
}

/// Stores the status of the service's update, unless the service has changed since the step was planned.
fn set_update_status(state: &mut ClusterState, at: ApplyContext, step: &SetUpdateStatus) {
    let Some(stored) = state.services.get(&step.service_id).cloned() else {
        return;
    };
    let changed = stored.update_status != step.status || step.slots_to_replace.is_some() || step.rollback;
    if !changed || (step.version != 0 && step.version != stored.meta.version) {
        return;
    }
    let mut service = Service::clone(&stored);
    service.update_status.clone_from(&step.status);
    if let Some(slots) = step.slots_to_replace {
        let number = at.index;
        service.update_progress = Some(UpdateProgress { number, slots });
    }
    at.touch(&mut service.meta);
    if step.rollback {
        service = service::roll_back(state, at, &stored, service);
    }
    state.services.insert(step.service_id.clone(), Arc::new(service));
    if step.rollback {
        name_bindings::update(state, &step.service_id);
        pins::pin_service(state, &step.service_id);
    }
}

/// Whether the task's process has started, and so may have written to its volumes. The task need not have
/// been RUNNING: it may have exited at once, or may never have become healthy.
fn has_started(status: &TaskStatus) -> bool {
    let container = status.container.as_ref();
    matches!(status.state(), TaskState::Running | TaskState::Complete)
        || container.is_some_and(|container| container.pid > 0 || container.exit_code.is_some())
}

/// Stores what a node reports about its tasks. A task's observed state only moves forward, so lost, repeated
/// or reordered reports do no harm. If two reports have the same state, the later report wins.
pub fn report(state: &mut ClusterState, at: ApplyContext, c: &ReportTasks) -> ApplyResult {
    for report in &c.reports {
        let Some(task) = state.tasks.get(&report.task_id) else {
            continue;
        };
        let reported = &report.status;
        if !is_assigned(task) || task.node_id != c.node_id || reported.state.known().is_none() {
            continue;
        }
        if is_evicted(task) {
            if reported.state > TaskState::Running {
                task_teardown::mark_stopped(state, at, &report.task_id);
            }
            continue;
        }
        let stored = &task.status;
        let newer = reported.state > stored.state
            || (reported.state == stored.state && reported.timestamp > stored.timestamp);
        if !newer {
            continue;
        }
        let had_addresses = holds_addresses(task);
        let mut task = Task::clone(task);
        let container = task.status.container.take();
        task.status = reported.clone();
        task.status.container = task.status.container.or(container);
        // Take `is_data_non_local` out of the status and store it in the task itself, because the next report
        // overwrites the status.
        let is_data_non_local = std::mem::take(&mut task.status.is_data_non_local);
        if task.ran_at.is_none() && has_started(&task.status) {
            task.ran_at = (task.status.state() == TaskState::Running).then_some(at.now);
            bind::on_started(state, at, &mut task, is_data_non_local);
        }
        // Stopping an unhealthy task may take long, so the task counts as failed from the moment it became
        // unhealthy.
        let has_failed = has_ended(&task) && !is_stopped_by_node(&task) || task.status.unhealthy;
        if has_failed && should_run(&task) && task.failed_at.is_none() {
            task.failed_at = Some(at.now);
        }
        at.touch(&mut task.meta);
        if had_addresses && !holds_addresses(&task) {
            task_teardown::quarantine_addresses(state, &task.networks, &Quarantine::free(at.now));
        }
        state.tasks.insert(report.task_id.clone(), Arc::new(task));
    }
    Ok(Applied::default())
}
