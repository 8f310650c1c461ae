//! Counts the swarm's nodes, its managers, and the tasks of each service. The API, `conditions.rs`,
//! `skep status` and the metrics all use these numbers.

use std::collections::BTreeSet;

use serde::Serialize;
use skep_model::api::status::{Count, Overview};
use skep_model::{Node, NodeState, RestartCondition, Service, ServiceMode, Task, TaskState};

use crate::crash_loop::is_slot_complete;
use crate::gateway::is_exposed;
use crate::state::{By, ClusterState, is_completed, is_global, is_job, occupies_slot, should_run};

/// The task counts that `docker service ls` shows in the column REPLICAS.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct ServiceStatus {
    pub running_tasks: u64,
    pub desired_tasks: u64,
    pub completed_tasks: u64,
}

impl ServiceStatus {
    /// Computes the same counts as [`ServiceTasks::from_state`]. For a replicated service it uses an index
    /// instead of reading the tasks, because most tasks are only history.
    pub fn new(state: &ClusterState, service: &Service) -> ServiceStatus {
        match &service.spec.mode {
            Some(ServiceMode::Replicated(mode)) if service.cron.is_none() && service.job.is_none() => {
                ServiceStatus {
                    running_tasks: state.tasks.count(By::RunsFor, &service.id) as u64,
                    desired_tasks: mode.replicas.unwrap_or(1),
                    completed_tasks: 0,
                }
            }
            _ => ServiceTasks::from_state(state, service).status,
        }
    }
}

/// A service with its tasks and their counts.
pub struct ServiceTasks<'a> {
    pub service: &'a Service,
    pub tasks: Vec<&'a Task>,
    pub status: ServiceStatus,
}

impl<'a> ServiceTasks<'a> {
    /// Counts the tasks of one service.
    pub fn from_state(state: &'a ClusterState, service: &'a Service) -> ServiceTasks<'a> {
        let tasks = state.tasks.by(By::Service, &service.id);
        ServiceTasks::new(service, tasks.map(|task| &**task).collect())
    }

    /// Counts tasks like swarmkit (manager/controlapi/service.go `ListServiceStatuses`). For a job, only the
    /// current iteration counts. A task counts as running only if it has not been asked to stop, because a
    /// task on a dead node keeps the state RUNNING forever.
    fn new(service: &'a Service, tasks: Vec<&'a Task>) -> ServiceTasks<'a> {
        let iteration = service.job.map(|job| job.iteration);
        let present = tasks.iter().filter(|task| task.job_iteration == iteration);
        let count = |counts: fn(&Task) -> bool| present.clone().filter(|task| counts(task)).count() as u64;
        let status = ServiceStatus {
            running_tasks: count(|task| task.status.state() == TaskState::Running && should_run(task)),
            desired_tasks: match &service.spec.mode {
                Some(ServiceMode::Replicated(mode)) if service.cron.is_none() => mode.replicas.unwrap_or(1),
                Some(ServiceMode::ReplicatedJob(job)) => job.max_concurrent,
                // For global and scheduled services, count the tasks that should run. A scheduled service has
                // such tasks only during a run.
                Some(_) => count(occupies_slot),
                None => 1,
            },
            completed_tasks: count(is_completed),
        };
        ServiceTasks {
            service,
            tasks,
            status,
        }
    }

    /// Whether the service's tasks should run all the time. False for jobs and scheduled services.
    pub fn is_long_running(&self) -> bool {
        !is_job(&self.service.spec) && self.service.cron.is_none()
    }

    /// Whether the service or job has one task on each node that qualifies.
    pub fn is_global(&self) -> bool {
        is_global(&self.service.spec)
    }

    /// Whether the service publishes a port or has a route, so that clients need a running task.
    pub fn is_server(&self) -> bool {
        !self.service.ports.is_empty() || is_exposed(&self.service.spec.labels, false)
    }

    /// The number of tasks that should run now. A slot does not count if its task has completed and the
    /// restart policy does not restart it, unless the service is a server. A global server needs at least one
    /// task.
    pub fn expected_tasks(&self) -> u64 {
        if self.is_server() {
            return self.status.desired_tasks.max(u64::from(self.is_global()));
        }
        let policy = self.service.spec.task.restart.as_ref();
        if policy.is_none_or(|one| one.condition() == RestartCondition::Any && one.max_attempts == 0) {
            return self.status.desired_tasks;
        }
        let mut tasks = self.tasks.clone();
        tasks.retain(|task| !task.preassigned && task.desired_state < TaskState::Remove);
        tasks.sort_by_key(|task| (task.slot, task.meta.created_at, &task.id));
        let slots = tasks.chunk_by(|a, b| a.slot == b.slot);
        let completed = slots.filter(|slot| is_slot_complete(slot));
        self.status.desired_tasks.saturating_sub(completed.count() as u64)
    }

    /// The number of tasks that the current update has replaced, or `None` if no update is in progress.
    pub fn replaced(&self) -> Option<u64> {
        let is_new = |task: &&&Task| should_run(task) && task.spec_version == self.service.spec_version;
        let is_updating = self.service.update_state().is_in_progress();
        is_updating.then(|| self.tasks.iter().filter(is_new).count() as u64)
    }
}

/// Counts the tasks of all services.
pub fn services(state: &ClusterState) -> Vec<ServiceTasks<'_>> {
    state
        .services
        .values()
        .map(|service| ServiceTasks::from_state(state, service))
        .collect()
}

/// The nodes that have not left the swarm. A node that has left stays in the state until somebody removes it.
pub fn members(state: &ClusterState) -> impl Iterator<Item = &Node> {
    let nodes = state.nodes.values().map(|node| &**node);
    nodes.filter(|node| !node.has_left)
}

pub fn managers(state: &ClusterState) -> impl Iterator<Item = &Node> {
    members(state).filter(|node| node.raft_id != 0 && !node.manager_address.is_empty())
}

/// Counts the managers, and also returns the size of a quorum. `reachable` holds the Raft ids of the managers
/// that respond.
pub fn quorum(state: &ClusterState, reachable: &BTreeSet<u64>) -> (Count, u64) {
    let count = Count::tally(managers(state), |node| reachable.contains(&node.raft_id));
    (count, count.total / 2 + 1)
}

/// Counts nodes, managers, services and tasks. `reachable` holds the Raft ids of the managers that respond.
pub fn overview(state: &ClusterState, reachable: &BTreeSet<u64>) -> Overview {
    let long_running = services(state).into_iter().filter(ServiceTasks::is_long_running);
    let count = |service_tasks: ServiceTasks| Count {
        healthy: service_tasks.status.running_tasks,
        total: service_tasks.expected_tasks(),
    };
    let counts: Vec<Count> = long_running.map(count).collect();
    Overview {
        nodes: Count::tally(members(state), |node| node.state() == NodeState::Ready),
        managers: quorum(state, reachable).0,
        services: Count::tally(&counts, |count| count.healthy >= count.total),
        tasks: Count {
            healthy: counts.iter().map(|count| count.healthy).sum(),
            total: counts.iter().map(|count| count.total).sum(),
        },
    }
}
