//! Generates Docker swarms with running tasks, using a model of swarmkit's scheduler.

use skep_model::*;
use skep_orchestrator::constraint::allows_node;
use skep_orchestrator::state::{is_global, node_name, replicas_of};
use skep_sim::SeededRng;

use crate::core::loss_notes::Notes;
use crate::core::swarmkit::{OldService, OldSwarm, OldTask};

const GIB: i64 = 1 << 30;
/// A task with this image fails.
pub const BROKEN: &str = "broken";

fn memory(spec: &ServiceSpec) -> i64 {
    let reservations = spec
        .task
        .resources
        .as_ref()
        .and_then(|all| all.reservations.as_ref());
    reservations.map_or(0, |reserved| reserved.memory)
}

/// swarmkit's filters. `placed` has the tasks that the node has already.
fn fits(spec: &ServiceSpec, node: &Node, placed: &[&ServiceSpec]) -> bool {
    let max_replicas = spec
        .task
        .placement
        .as_ref()
        .map_or(0, |placement| placement.max_replicas);
    let replicas = placed.iter().filter(|other| other.name == spec.name).count() as u64;
    let has_port = |spec: &ServiceSpec| spec.endpoint.as_ref().is_some_and(|all| !all.ports.is_empty());
    let used: i64 = placed.iter().map(|other| memory(other)).sum();
    node.spec.availability() == Availability::Active
        && allows_node(&spec.task, node)
        && (memory(spec) == 0 || used + memory(spec) <= node.description.as_ref().unwrap().memory)
        && (max_replicas == 0 || replicas < max_replicas)
        && !(has_port(spec) && placed.iter().any(|other| has_port(other)))
}

/// Schedules all tasks in a random order, each on a random node that fits. Returns the index of the service,
/// the slot and the node of each task that has got one.
pub fn schedule(rng: &mut SeededRng, specs: &[ServiceSpec], nodes: &[Node]) -> Vec<(usize, u64, NodeId)> {
    let mut pending = Vec::new();
    for (index, spec) in specs.iter().enumerate() {
        match is_global(spec) {
            true => pending.extend(nodes.iter().map(|node| (index, 0, Some(&node.id)))),
            false => pending.extend((1..=replicas_of(spec)).map(|slot| (index, slot, None))),
        }
    }
    let mut placed: Vec<(usize, u64, NodeId)> = Vec::new();
    while !pending.is_empty() {
        let (index, slot, only) = pending.swap_remove(rng.below(pending.len()));
        let fitting = Vec::from_iter(nodes.iter().filter(|node| {
            let here = placed.iter().filter(|(_, _, id)| *id == node.id);
            let here = Vec::from_iter(here.map(|(index, ..)| &specs[*index]));
            only.is_none_or(|id| *id == node.id) && fits(&specs[index], node, &here)
        }));
        if !fitting.is_empty() {
            placed.push((index, slot, rng.pick(&fitting).id.clone()));
        }
    }
    placed
}

fn random_spec(rng: &mut SeededRng, name: String) -> ServiceSpec {
    let replicas = Some(1 + rng.below(3) as u64);
    let mut spec = ServiceSpec {
        name,
        mode: Some(match rng.one_in(4) {
            true => ServiceMode::Global(GlobalMode {}),
            false => ServiceMode::Replicated(ReplicatedMode { replicas }),
        }),
        ..ServiceSpec::default()
    };
    spec.task.runtime = "container".into();
    spec.task.container.image = "box".into();
    let resources = spec.task.resources.get_or_insert_default();
    resources.reservations.get_or_insert_default().memory = *rng.pick(&[0, 0, GIB, 2 * GIB]);
    let placement = spec.task.placement.get_or_insert_default();
    placement.max_replicas = *rng.pick(&[0, 0, 1, 2]);
    placement
        .constraints
        .extend(rng.one_in(3).then(|| "node.labels.zone==a".to_string()));
    let restart = spec.task.restart.get_or_insert_default();
    restart.set_condition(*rng.pick(&[
        RestartCondition::Any,
        RestartCondition::Any,
        RestartCondition::None,
    ]));
    restart.max_attempts = *rng.pick(&[0, 0, 1]);
    if rng.one_in(5) {
        spec.endpoint.get_or_insert_default().ports.push(PortConfig {
            target_port: 80,
            published_port: 80,
            publish_mode: PublishMode::Host.into(),
            ..PortConfig::default()
        });
    }
    if rng.one_in(3) {
        spec.task.container.mounts.push(Mount {
            kind: MountKind::Volume.into(),
            source: rng
                .pick(&["shared", spec.name.as_str(), "slot{{.Task.Slot}}"])
                .to_string(),
            target: "/data".into(),
            ..Mount::default()
        });
    }
    if rng.one_in(6) {
        spec.labels.insert("skep.volume.affinity".into(), "false".into());
    }
    spec
}

pub fn running_task(service: &OldService, slot: u64, node_id: &NodeId) -> OldTask {
    OldTask {
        id: format!("{}.{slot}.{node_id}", service.id).into(),
        service_id: service.id.clone(),
        template: Some(TaskSpec::clone(&service.spec.task)),
        slot,
        node_id: node_id.clone(),
        desired_state: TaskState::Running,
        status: TaskStatus {
            state: TaskState::Running.into(),
            container: Some(ContainerStatus {
                container_id: "container".into(),
                ..ContainerStatus::default()
            }),
            ..TaskStatus::default()
        },
        ..OldTask::default()
    }
}

/// Returns a swarm of one to four hosts whose tasks have been scheduled.
pub fn random_swarm(rng: &mut SeededRng, recorded: &OldSwarm) -> OldSwarm {
    let mut old = recorded.clone();
    old.notes = Notes::default();
    old.nodes.sort_by_key(|node| node_name(node).to_string());
    old.nodes.truncate(1 + rng.below(4));
    for node in &mut old.nodes {
        node.spec.set_availability(Availability::Active);
        node.spec
            .labels
            .insert("zone".into(), rng.pick(&["a", "b"]).to_string());
        node.description.as_mut().unwrap().memory = *rng.pick(&[2, 3, 4, 32]) * GIB;
    }
    let specs = Vec::from_iter((0..=rng.below(5)).map(|number| random_spec(rng, format!("s{number}"))));
    old.services = Vec::from_iter(specs.iter().map(|spec| OldService {
        id: spec.name.clone().into(),
        spec: spec.clone(),
        ..OldService::default()
    }));
    old.titles.extend(
        specs
            .iter()
            .map(|spec| (spec.name.clone(), format!("service {}", spec.name))),
    );
    let placed = schedule(rng, &specs, &old.nodes);
    let tasks = placed
        .iter()
        .map(|(index, slot, node_id)| running_task(&old.services[*index], *slot, node_id));
    old.tasks = tasks.collect();
    old
}

/// Makes changes that Swarm's running tasks survive. Returns false if a task may no longer fit its node.
pub fn change_under_running_tasks(rng: &mut SeededRng, old: &mut OldSwarm) -> bool {
    let mut tasks_fit = true;
    for node in &mut old.nodes {
        if !rng.one_in(3) {
            continue;
        }
        node.spec.set_availability(Availability::Pause);
        // Swarm evicts no task from a paused node.
        match rng.below(6) {
            0 => node.spec.labels.clear(),
            1 => node.description.as_mut().unwrap().memory = GIB,
            _ => continue,
        }
        tasks_fit = false;
    }
    for service in &mut old.services {
        match rng.below(10) {
            0 => {
                service.spec.task.container.image = BROKEN.into();
                service.update_state = UpdateState::Paused;
            }
            1 => {
                service.spec.task.placement.get_or_insert_default().max_replicas = 1;
                tasks_fit = false;
            }
            _ => {}
        }
    }
    tasks_fit
}
