//! Stores new tasks with their addresses and nodes. Also stores the status that nodes report. `core/plan/` makes the decisions, and
//! `retire.rs` ends tasks.

use std::collections::BTreeMap;
use std::sync::Arc;

use skep_model::*;

use super::entry::{Answer, At};
use super::volume_records::tasks as bind;
use super::{cron, moves, retire, service};
use crate::address::AddressBook;
use crate::gateway::{bindings, is_gateway_task};
use crate::state::*;
use crate::volume::local::{self, node_with_data};
use crate::volume::records::placement::DataPlacement;
use crate::{imported, placement};

/// The status messages that managers set on tasks. The texts are the same as in Swarm.
const CREATED: &str = "created";
const PENDING: &str = "pending task scheduling";
const ASSIGNED: &str = "scheduler assigned task to node";
const CONFIRMED: &str = "scheduler confirmed task can run on preassigned node";
/// A task shows this error if one of its networks is full. The text comes from swarmkit's allocator.
const NO_ADDRESS: &str = "could not find an available IP";

/// Lookup tables for applying the steps of a plan.
struct Round {
    /// The state before the first step that needed these tables. All tables are built from this state.
    before: ClusterState,
    book: AddressBook,
    /// Keyed by service id. Filled lazily, when a step needs the service.
    services: BTreeMap<String, Slots>,
}

/// The occupancy and data locations of one service's slots.
struct Slots {
    /// The number of wanted tasks, keyed by (slot, node id). The node id is set only for tasks without a slot.
    live: BTreeMap<(u64, String), usize>,
    /// The id of the node that holds a slot's local volumes.
    data: BTreeMap<u64, String>,
    /// The service's name and labels from the first new task. Later tasks share this allocation.
    annotations: Option<Shared<Annotations>>,
}

/// For each slot of the service, finds the node that holds the slot's local volumes. This is the node where the slot's newest task ran.
fn data(state: &ClusterState, service_id: &str) -> BTreeMap<u64, String> {
    let mut newest: BTreeMap<u64, &Task> = BTreeMap::new();
    for task in state
        .tasks
        .by(By::Service, service_id)
        .filter(|t| placement::has_local_data(&t.spec) || local::folders_of(state, t).next().is_some())
    {
        if task.preassigned || (node_with_data(task).is_empty() && !task.is_data_elsewhere) {
            continue;
        }
        let known = newest.entry(task.slot).or_insert(task);
        if (task.meta.created_at, &task.id) > (known.meta.created_at, &known.id) {
            *known = task;
        }
    }
    newest
        .into_iter()
        .map(|(slot, task)| (slot, node_with_data(task).clone()))
        .collect()
}

/// Applies the steps of the plan. Skips a step if its preconditions no longer hold.
pub fn plan(state: &mut ClusterState, at: At, c: &PlanTasks) -> Answer {
    let mut round: Option<Round> = None;
    for action in c.steps.iter().filter_map(|s| s.action.as_ref()) {
        match action {
            TaskAction::Create(step) => {
                let round = round.get_or_insert_with(|| Round::read(state, at));
                create(state, at, step, round);
            }
            TaskAction::Allocate(id) => {
                let round = round.get_or_insert_with(|| Round::read(state, at));
                allocate(state, at, id, &mut round.book);
            }
            TaskAction::Assign(step) => assign(state, at, step),
            TaskAction::Desire(step) => {
                let Ok(desired) = TaskState::try_from(step.desired_state) else {
                    continue;
                };
                let was_wanted = state.tasks.get(&step.id).is_some_and(|t| takes_place(t));
                retire::desire(state, at, &step.id, desired);
                if let (Some(round), Some(task)) = (&mut round, state.tasks.get(&step.id))
                    && was_wanted
                    && !is_wanted(task)
                {
                    round.leave(task);
                }
            }
            TaskAction::Explain(step) => explain(state, at, step),
            TaskAction::Delete(id) => retire::delete(state, at, id),
            TaskAction::UpdateStatus(step) => set_update_status(state, at, step),
            TaskAction::Orphan(id) => retire::give_up(state, at, id),
            TaskAction::Evict(id) => retire::evict(state, at, id),
            // `cron::run` refuses a second decision about the same run. The first decision stays, so the error is ignored.
            TaskAction::Run(step) => drop(cron::run(state, at, step)),
            TaskAction::Move(step) => {
                moves::advance(state, at, step);
                // The step may have changed where the slots have their data.
                round = None;
            }
            TaskAction::RecoverVolume(id) => bind::recover_volume(state, at, id),
            TaskAction::Connect(step) => {
                let round = round.get_or_insert_with(|| Round::read(state, at));
                connect(state, at, step, &mut round.book);
            }
        }
    }
    Ok(Applied::default())
}

impl Round {
    fn read(state: &ClusterState, at: At) -> Round {
        Round {
            before: state.clone(),
            book: AddressBook::new(state, at.now),
            services: BTreeMap::new(),
        }
    }

    fn slots(&mut self, service_id: &str) -> &mut Slots {
        let state = &self.before;
        self.services.entry(service_id.to_string()).or_insert_with(|| {
            let mut live = BTreeMap::new();
            for task in state.tasks.by(By::Service, service_id).filter(|t| takes_place(t)) {
                *live.entry(key(task)).or_default() += 1;
            }
            Slots {
                live,
                data: data(state, service_id),
                annotations: None,
            }
        })
    }

    /// Counts a new task in its slot, or returns false if the slot is full. A slot holds two tasks only if `step.beside` is set.
    fn enter(&mut self, step: &CreateTask) -> bool {
        let wanted = self
            .slots(&step.service_id)
            .live
            .entry((step.slot, step.node_id.clone()))
            .or_default();
        let enters = *wanted < 1 + usize::from(step.beside);
        *wanted += usize::from(enters);
        enters
    }

    fn leave(&mut self, task: &Task) {
        if let Some(wanted) = self.slots(&task.service_id).live.get_mut(&key(task)) {
            *wanted = wanted.saturating_sub(1);
        }
    }
}

fn key(task: &Task) -> (u64, String) {
    let node_id = match place_of(task) {
        Place::Slot(_) => "",
        Place::Node(id) => id,
    };
    (task.slot, node_id.to_string())
}

/// Creates a task unless its slot is full. So a slot never has two wanted tasks, except while a new task starts beside the old task.
fn create(state: &mut ClusterState, at: At, step: &CreateTask, round: &mut Round) {
    let Some(service) = state.services.get(&step.service_id).cloned() else {
        return;
    };
    let taken = state.tasks.contains_key(&step.id) || state.attachments.contains_key(&step.id);
    let preassigned = !step.node_id.is_empty();
    if preassigned && !state.nodes.contains_key(&step.node_id) {
        return;
    }
    if taken || step.id.is_empty() || !round.enter(step) {
        return;
    }
    let desired = if step.desired_state == TaskState::Ready as i32 {
        TaskState::Ready
    } else if service.job.is_some() {
        TaskState::Complete
    } else {
        TaskState::Running
    };
    let ingress = state.ingress().filter(|_| uses_ingress(&service.ports));
    let ingress = ingress.map(|n| NetworkAttachment {
        network_id: n.id.clone(),
        ..Default::default()
    });
    let asked = networks_of(&service.spec).iter().map(|n| NetworkAttachment {
        network_id: n.target.clone(),
        addresses: Vec::new(),
        aliases: n.aliases.clone(),
    });
    let mut task = Task {
        id: step.id.clone(),
        meta: at.created(),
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
        desired_state: desired as i32,
        status: status(at, TaskState::New, CREATED),
        networks: ingress.into_iter().chain(asked).collect(),
        ports: service.ports.clone(),
        endpoint: service.spec.endpoint.clone(),
        start_not_before: step.start_not_before,
        volume_node: round
            .slots(&step.service_id)
            .data
            .get(&step.slot)
            .cloned()
            .unwrap_or_default(),
        moves: step.moves,
        default_log_driver: default_log_driver(state, &service),
        update: match service.update_progress {
            Some(progress) if step.by_update => progress.number,
            _ => 0,
        },
        ..Default::default()
    };
    let first = round
        .slots(&step.service_id)
        .annotations
        .get_or_insert_with(|| task.service.clone());
    task.service.share_with(first);
    imported::expire_pin(state, &service, place_of(&task), at.now);
    bind::created(state, &mut task);
    state.tasks.insert(step.id.clone(), Arc::new(task));
    allocate(state, at, &step.id, &mut round.book);
}

/// Returns the swarm's default log driver, or `None` if the service specifies a log driver.
fn default_log_driver(state: &ClusterState, service: &Service) -> Option<Driver> {
    let cluster = state.cluster.as_ref()?;
    let driver = cluster.spec.task_defaults.log_driver.clone();
    driver.filter(|_| service.spec.task.log_driver.is_none())
}

fn status(at: At, state: TaskState, message: &str) -> TaskStatus {
    TaskStatus {
        state: state as i32,
        timestamp: at.now,
        message: message.to_string(),
        ..Default::default()
    }
}

/// Gives the task an address on each of its networks. If any network is full, the task gets an error and no addresses. On node-local
/// networks, the node's Engine allocates the address.
fn allocate(state: &mut ClusterState, at: At, id: &str, book: &mut AddressBook) {
    let Some(task) = state.tasks.get(id) else { return };
    if task.status.state != TaskState::New as i32 || !is_wanted(task) {
        return;
    }
    let networks: Vec<Option<Arc<Network>>> = task
        .networks
        .iter()
        .map(|n| state.networks.get(&n.network_id).cloned())
        .collect();
    let mut task = Task::clone(task);
    let mut known = task.networks.iter().zip(&networks);
    let all = known.all(|(asked, network)| network.is_some() || predefined_name(&asked.network_id).is_some());
    let allocated = networks
        .iter()
        .flatten()
        .filter(|network| !network.spec.is_node_local());
    if all && book.has_room(allocated.map(|network| &**network)) {
        for (attachment, network) in task.networks.iter_mut().zip(&networks) {
            let addresses = network.as_ref().and_then(|network| book.take(network));
            attachment.addresses = addresses.unwrap_or_default();
        }
        task.status = status(at, TaskState::Pending, PENDING);
    } else if task.status.err == NO_ADDRESS {
        return;
    } else {
        task.status.err = NO_ADDRESS.to_string();
    }
    at.touch(&mut task.meta);
    state.tasks.insert(id.to_string(), Arc::new(task));
}

/// Connects a gateway task to the networks in `step.joined`, and disconnects it from `step.left`. Skips networks that are full.
fn connect(state: &mut ClusterState, at: At, step: &ConnectTask, book: &mut AddressBook) {
    let task = state.tasks.get(&step.id);
    let Some(task) = task.filter(|t| is_gateway_task(t) && holds_addresses(t)) else {
        return;
    };
    let mut task = Task::clone(task);
    let networks = std::mem::take(&mut task.networks);
    let (left, kept): (Vec<_>, Vec<_>) = networks
        .into_iter()
        .partition(|network| step.left.contains(&network.network_id));
    task.networks = kept;
    for id in &step.joined {
        let is_joined = task.networks.iter().any(|network| network.network_id == *id);
        let network = state.networks.get(id).filter(|_| !is_joined);
        let Some(addresses) = network.and_then(|network| book.take(network)) else {
            continue;
        };
        task.networks.push(NetworkAttachment {
            network_id: id.clone(),
            addresses,
            aliases: Vec::new(),
        });
    }
    at.touch(&mut task.meta);
    retire::rest_networks(state, &left, &Rested::free(at.now));
    state.tasks.insert(step.id.clone(), Arc::new(task));
}

/// Disconnects the gateway's tasks from a network that is being removed.
pub(super) fn disconnect_gateway(state: &mut ClusterState, at: At, network_id: &str) {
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

fn assign(state: &mut ClusterState, at: At, step: &AssignTask) {
    let found = state.nodes.get(&step.node_id).zip(state.tasks.get(&step.id));
    // An earlier step of the same plan may have placed a volume that this task shares.
    let fit = found.is_some_and(|(node, task)| {
        node.state() == NodeState::Ready
            && imported::is_available(state, node, task)
            && DataPlacement::of(state, task).allows(&node.id)
    });
    let Some(task) = state.tasks.get(&step.id) else {
        return;
    };
    let asked = task.node_id.is_empty() || task.preassigned && task.node_id == step.node_id;
    let open = task.status.state == TaskState::Pending as i32 && asked && is_wanted(task);
    if !fit || !open {
        return;
    }
    let service_id = task.service_id.clone();
    let startup_until = imported::begin_startup(state, &service_id, at.now);
    let Some(mut task) = state.tasks.edit(&step.id) else {
        return;
    };
    task.startup_until = startup_until;
    task.node_id.clone_from(&step.node_id);
    task.generic.clone_from(&step.generic);
    let message = if task.preassigned { CONFIRMED } else { ASSIGNED };
    task.status = status(at, TaskState::Assigned, message);
    at.touch(&mut task.meta);
    drop(task);
    bind::assigned(state, at, &step.id);
}

fn explain(state: &mut ClusterState, at: At, step: &ExplainTask) {
    let Some(mut task) = state.tasks.edit(&step.id) else {
        return;
    };
    if task.status.state != TaskState::Pending as i32 || task.status.err == step.err {
        return;
    }
    task.status.err.clone_from(&step.err);
    task.status.timestamp = at.now;
    at.touch(&mut task.meta);
}

/// Stores the status of the service's update, unless the service has changed since the step was planned.
fn set_update_status(state: &mut ClusterState, at: At, step: &SetUpdateStatus) {
    let Some(known) = state.services.get(&step.service_id).cloned() else {
        return;
    };
    let changed = known.update_status != step.status || step.begins.is_some() || step.rollback;
    if !changed || (step.version != 0 && step.version != known.meta.version) {
        return;
    }
    let mut service = Service::clone(&known);
    service.update_status.clone_from(&step.status);
    if let Some(slots) = step.begins {
        let number = at.index;
        service.update_progress = Some(UpdateProgress { number, slots });
    }
    at.touch(&mut service.meta);
    if step.rollback {
        service = service::turned_back(state, at, &known, service);
    }
    state.services.insert(step.service_id.clone(), Arc::new(service));
    if step.rollback {
        bindings::update(state, &step.service_id);
    }
}

/// Stores what a node reports about its tasks. A task's observed state only moves forward, so lost, repeated or reordered reports do
/// no harm. If two reports have the same state, the later report wins.
pub fn report(state: &mut ClusterState, at: At, c: &ReportTasks) -> Answer {
    for report in &c.reports {
        let Some(task) = state.tasks.get(&report.task_id) else {
            continue;
        };
        let told = &report.status;
        if !is_assigned(task) || task.node_id != c.node_id || TaskState::try_from(told.state).is_err() {
            continue;
        }
        if is_evicted(task) {
            if told.state > TaskState::Running as i32 {
                retire::stopped(state, at, &report.task_id);
            }
            continue;
        }
        let known = &task.status;
        let newer =
            told.state > known.state || (told.state == known.state && told.timestamp > known.timestamp);
        if !newer {
            continue;
        }
        let held = holds_addresses(task);
        let mut task = Task::clone(task);
        let container = task.status.container.take();
        task.status = told.clone();
        task.status.container = task.status.container.or(container);
        // The flag is stored on the task, because later reports replace the status.
        let is_data_elsewhere = std::mem::take(&mut task.status.is_data_elsewhere);
        if told.state == TaskState::Running as i32 && task.ran_at == 0 {
            task.ran_at = at.now;
            task.is_data_elsewhere = is_data_elsewhere && local::may_be_elsewhere(state, &task);
            bind::running(state, at, &task);
        }
        // Stopping an unhealthy task may take long, so the task counts as failed from the moment it became unhealthy.
        let has_failed = has_ended(&task) || task.status.unhealthy;
        if has_failed && is_wanted(&task) && task.failed_at == 0 {
            task.failed_at = at.now;
        }
        at.touch(&mut task.meta);
        if held && !holds_addresses(&task) {
            retire::rest_addresses(state, &task, &Rested::free(at.now));
        }
        state.tasks.insert(report.task_id.clone(), Arc::new(task));
    }
    Ok(Applied::default())
}
