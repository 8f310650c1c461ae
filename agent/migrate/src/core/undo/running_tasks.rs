//! Makes sure that the tasks that run in Skep run again in Docker Swarm, and notes those for which that is
//! uncertain. Docker cannot be told on which node a task should start.

use skep_migrate_common::loss::Loss;
use skep_model::*;
use skep_orchestrator::state::{By, ClusterState, is_global, is_job, node_name, replicas_of, should_run};

use super::desired::{DesiredState, docker_node};
use super::scope::Scope;
use crate::core::availability;
use crate::core::capacity::{Workload, is_sure_to_fit};
use crate::core::import::dependency_ids;
use crate::core::loss_notes::Notes;
use crate::core::swarmkit::OldSwarm;
use crate::core::unfinished_updates::{self, TaskVersion};

fn is_running(task: &Task) -> bool {
    should_run(task) && task.status.state() == TaskState::Running
}

/// Returns Skep's state, in which the services of `scope` whose update has failed are rolled back.
pub fn without_failed_updates(skep: &ClusterState, scope: &Scope, notes: &mut Notes) -> ClusterState {
    let mut result = skep.clone();
    let exists = |id: &str| {
        let is_network = skep.networks.contains_key(id) || predefined_name(&id.into()).is_some();
        is_network || skep.secrets.contains_key(id) || skep.configs.contains_key(id)
    };
    for service in skep
        .services
        .values()
        .filter(|service| scope.has_service(&service.spec))
    {
        let tasks = Vec::from_iter(skep.tasks.by(By::Service, &service.id).map(|task| TaskVersion {
            id: &task.id,
            created_at: task.meta.created_at,
            template: &task.spec,
            node: skep.nodes.get(&task.node_id).map(|node| &**node),
            is_running: is_running(task),
            has_error: !task.status.err.is_empty(),
        }));
        let state = service.update_state();
        let can_create = |spec: &ServiceSpec| dependency_ids(spec).all(exists);
        if let Some(rollback) = unfinished_updates::resolve(&service.spec, state, &tasks, can_create, notes)
            && let Some(mut service) = result.services.edit(&service.id)
        {
            service.spec = rollback.spec;
        }
    }
    result
}

/// Returns the spec of Docker's node `current` while the tasks start. `node` is the same host in Skep.
pub fn node_spec(skep: &ClusterState, node: &Node, current: &Node) -> NodeSpec {
    let mut spec = NodeSpec {
        role: current.spec.role,
        ..node.spec.clone()
    };
    if skep.tasks.by(By::LiveOn, &node.id).any(|task| is_running(task)) {
        availability::suspend_pause(&mut spec);
    }
    spec
}

pub fn add_notes(
    skep: &ClusterState,
    docker: &OldSwarm,
    desired: &DesiredState,
    scope: &Scope,
    notes: &mut Notes,
) {
    let mut nodes = Vec::new();
    for node in skep.nodes.values() {
        let Some(current) = docker_node(docker, node) else {
            continue;
        };
        let spec = node_spec(skep, node, current);
        if spec.availability != node.spec.availability {
            notes.differences.push(format!(
                "node {}: it is active until its tasks run again, and then paused. Docker may give it other tasks meanwhile",
                node_name(node)
            ));
        }
        if spec.availability() == Availability::Active {
            nodes.push(Node {
                spec,
                ..current.clone()
            });
        }
    }
    let nodes = Vec::from_iter(&nodes);
    let all = workloads(skep, docker, desired, scope);
    for workload in all
        .iter()
        .filter(|workload| !is_sure_to_fit(workload, &all, &nodes))
    {
        let text = format!(
            "service {}: Docker schedules all tasks anew, and may find no node for a task that runs now. Check the \
             constraints, reservations and host-mode ports, also of the other services",
            workload.spec.name
        );
        notes.add_uncertainty(Loss::Tasks, text);
    }
}

/// Returns the services that Docker schedules after the undo. Only those that come from Skep list their
/// running tasks.
fn workloads<'a>(
    skep: &ClusterState,
    docker: &'a OldSwarm,
    desired: &'a DesiredState,
    scope: &Scope,
) -> Vec<Workload<'a>> {
    let services = &desired.objects.services;
    let mut all = Vec::new();
    for spec in services
        .values()
        .filter(|spec| !is_job(spec) && !desired.dormant.contains_key(&spec.name))
    {
        let service = skep.service_named(&spec.name).into_iter();
        let tasks = service.flat_map(|service| skep.tasks.by(By::Service, &service.id));
        let nodes = tasks
            .filter(|task| is_running(task))
            .filter_map(|task| skep.nodes.get(&task.node_id));
        let mut running_on = Vec::from_iter(nodes.filter_map(|node| Some(&docker_node(docker, node)?.id)));
        if !is_global(spec) {
            // An update with `start-first` briefly runs more tasks.
            running_on.truncate(usize::try_from(replicas_of(spec)).unwrap_or(usize::MAX));
        }
        all.push(Workload { spec, running_on });
    }
    let specs = docker.services.iter().map(|service| &service.spec);
    let staying = specs.filter(|spec| !scope.is_everything() && !services.contains_key(&spec.name));
    all.extend(staying.map(|spec| Workload {
        spec,
        running_on: Vec::new(),
    }));
    all
}
