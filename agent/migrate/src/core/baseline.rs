//! Records which tasks ran before a migration, on which hosts and with which mounts. Compares that with what
//! runs afterwards.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use prost::Message;
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};
use skep_model::*;
use skep_orchestrator::state::{By, ClusterState, is_global, is_job, replicas_of};

use super::docker_tasks::{Shortfall, shortfall};
use super::inventory::{Inventories, TaskContainer};
use super::service_requirements::{has_host_data, has_variable_source};
use super::swarmkit::{OldService, OldSwarm, OldTask};
use super::undo::is_held;

/// The tasks that ran before the migration. The record contains no secrets.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Baseline {
    /// The recorded services, by id.
    services: BTreeMap<ServiceId, RunningService>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct RunningService {
    name: String,
    spec_digest: String,
    tasks: Vec<RunningTask>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct RunningTask {
    node_id: NodeId,
    /// The source of each mount, by its target.
    mounts: BTreeMap<String, String>,
}

impl Baseline {
    /// Records the running tasks of the services in `state`. If a service has the same spec as at an earlier
    /// call but fewer tasks, the earlier tasks stay recorded. The migration itself may have stopped the
    /// missing ones.
    pub fn update(&mut self, state: &ClusterState, hosts: &Inventories) {
        let steady = state
            .services
            .values()
            .filter(|service| !is_job(&service.spec) && service.cron.is_none());
        for service in steady {
            let current = RunningService {
                name: service.spec.name.clone(),
                spec_digest: spec_digest(&service.spec),
                tasks: running_tasks(service, hosts, |_| true),
            };
            let earlier = self.services.get(&service.id);
            if earlier.is_none_or(|earlier| {
                earlier.spec_digest != current.spec_digest || earlier.tasks.len() <= current.tasks.len()
            }) {
                self.services.insert(service.id.clone(), current);
            }
        }
    }

    /// Forgets the services that a user has removed. `exists` is called with each service's id.
    pub fn retain(&mut self, exists: impl Fn(&ServiceId) -> bool) {
        self.services.retain(|id, _| exists(id));
    }

    pub fn is_empty(&self) -> bool {
        self.services.is_empty()
    }

    /// Returns one line for each task that does not run in Skep as it did before. Skips the services that a
    /// user has changed since.
    pub fn differences(&self, skep: &ClusterState, hosts: &Inventories) -> Vec<String> {
        let mut lines = Vec::new();
        for (id, before) in &self.services {
            match skep.services.get(id) {
                None => lines.push(format!("{}: the service is missing", before.name)),
                Some(service) if spec_digest(&service.spec) != before.spec_digest => {}
                Some(service) => lines.extend(compare(skep, service, &before.tasks, hosts)),
            }
        }
        lines.sort();
        lines
    }

    /// Whether a task ran on the node.
    pub fn has_tasks_on(&self, node_id: &NodeId) -> bool {
        let mut tasks = self.services.values().flat_map(|service| &service.tasks);
        tasks.any(|task| task.node_id == *node_id)
    }

    /// Returns the services that run fewer tasks in Docker Swarm than they did before. Services are matched by
    /// name, because `undo` may give them new ids. If the baseline is empty, Docker's task history determines
    /// which services ran. Errors of tasks created before `since` are ignored.
    pub fn shortfalls_in_docker<'a>(&self, docker: &'a OldSwarm, since: Timestamp) -> Vec<Shortfall<'a>> {
        let expected = |service: &OldService| {
            let spec = &service.spec;
            let recorded = self.services.values().filter(|before| before.name == spec.name);
            let ran = match self.is_empty() {
                true => usize::from(docker.tasks_of(&service.id).any(OldTask::has_run)),
                false => recorded
                    .map(|before| before.tasks.len())
                    .max()
                    .unwrap_or_default(),
            };
            match is_global(spec) {
                true => ran,
                false => ran.min(usize::try_from(replicas_of(spec)).unwrap_or(usize::MAX)),
            }
        };
        let services = docker.services.iter();
        let steady = services.filter(|service| !is_job(&service.spec) && !is_held(&service.spec));
        let counted = steady.map(|service| (service, expected(service)));
        counted
            .filter(|(_, expected)| *expected > 0)
            .filter_map(|(service, expected)| shortfall(docker, service, expected, since))
            .collect()
    }
}

fn spec_digest(spec: &ServiceSpec) -> String {
    STANDARD.encode(digest(&SHA256, &spec.encode_to_vec()))
}

/// Whether the mount has the same source in every task, so that the source can be compared before and after a
/// migration. Returns false for sockets, because Skep replaces Docker's socket with its own.
fn is_stable(mount: &Mount) -> bool {
    !mount.source.is_empty() && !mount.source.ends_with(".sock") && !has_variable_source(mount)
}

/// Returns the service's running tasks, capped at the desired number. An update can briefly run more.
fn running_tasks(
    service: &Service,
    hosts: &Inventories,
    include: impl Fn(&TaskContainer) -> bool,
) -> Vec<RunningTask> {
    let spec = &service.spec;
    let mut tasks = Vec::new();
    let stable = spec.task.container.mounts.iter().filter(|mount| is_stable(mount));
    let targets: Vec<&str> = stable.map(|mount| mount.target.trim_end_matches('/')).collect();
    for (node_id, inventory) in hosts {
        let containers = inventory
            .tasks
            .iter()
            .filter(|task| task.service_id == service.id);
        for container in containers.filter(|task| task.is_running && include(task)) {
            let node_id = node_id.clone();
            let mut mounts = container.mounts.clone();
            mounts.retain(|target, _| targets.contains(&target.as_str()));
            tasks.push(RunningTask { node_id, mounts });
        }
    }
    match is_global(spec) {
        true => tasks.dedup_by(|a, b| a.node_id == b.node_id),
        false => tasks.truncate(usize::try_from(replicas_of(spec)).unwrap_or(usize::MAX)),
    }
    tasks
}

fn compare(
    skep: &ClusterState,
    service: &Service,
    before: &[RunningTask],
    hosts: &Inventories,
) -> Vec<String> {
    let is_ready = |container: &TaskContainer| {
        let task = skep.tasks.get(&container.task_id);
        task.is_some_and(|task| task.status.state() == TaskState::Running && !task.status.unhealthy)
    };
    let mut after = running_tasks(service, hosts, is_ready);
    let needs_host = has_host_data(&service.spec) || is_global(&service.spec);
    let mut unmatched = Vec::new();
    for task in before {
        let is_same = |current: &RunningTask| {
            current.mounts == task.mounts && (!needs_host || current.node_id == task.node_id)
        };
        match after.iter().position(is_same) {
            Some(index) => drop(after.remove(index)),
            None => unmatched.push(task),
        }
    }
    let line = |task: &RunningTask| {
        let outcome = match after.pop() {
            None => "does not run".to_string(),
            Some(current) if current.mounts == task.mounts => {
                format!("now runs on {}", skep.name_of_node(&current.node_id))
            }
            Some(current) => format!(
                "now has the mounts {:?} instead of {:?}",
                current.mounts, task.mounts
            ),
        };
        format!(
            "{}: the task that ran on {} {outcome}",
            service.spec.name,
            skep.name_of_node(&task.node_id)
        )
    };
    unmatched
        .into_iter()
        .skip(completed(skep, service))
        .map(line)
        .collect()
}

/// The number of tasks that have completed since the migration, and that the restart policy does not replace.
fn completed(skep: &ClusterState, service: &Service) -> usize {
    let policy = service.spec.task.restart.as_ref();
    let may_exit = policy.is_some_and(|policy| policy.condition() != RestartCondition::Any);
    let tasks = skep.tasks.by(By::Service, &service.id);
    tasks
        .filter(|task| may_exit && task.startup_until.is_some() && task.status.state() == TaskState::Complete)
        .count()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::core::inventory::Inventory;

    /// The service `db` with one running task `t`.
    fn state(source: &str) -> ClusterState {
        let mut state = ClusterState::default();
        let mut service = Service::default();
        let mut task = Task::default();
        (service.id, service.spec.name, task.id) = ("db".into(), "db".into(), "t".into());
        service.spec.task.container.mounts.push(Mount {
            source: source.into(),
            target: "/data/".into(),
            ..Mount::default()
        });
        task.status.set_state(TaskState::Running);
        state.services.insert("db".into(), Arc::new(service));
        state.tasks.insert("t".into(), Arc::new(task));
        state
    }

    fn inventories(node_id: &str, task_id: &str, source: &str) -> Inventories {
        let tasks = vec![TaskContainer {
            task_id: task_id.into(),
            service_id: "db".into(),
            is_running: true,
            mounts: [("/data".into(), source.into())].into(),
            ..TaskContainer::default()
        }];
        let inventory = Inventory {
            tasks,
            ..Inventory::default()
        };
        [(node_id.into(), inventory)].into()
    }

    #[test]
    fn the_state_the_host_and_the_mounts_of_a_task_are_compared() {
        let skep = state("/srv");
        let mut baseline = Baseline::default();
        baseline.update(&skep, &inventories("a", "old", "/srv"));
        // A repeated command finds the tasks stopped.
        baseline.update(&skep, &Inventories::new());
        let differences_text =
            |skep: &ClusterState, hosts: Inventories| baseline.differences(skep, &hosts).concat();
        assert_eq!(differences_text(&skep, inventories("a", "t", "/srv")), "");
        assert_eq!(
            differences_text(&skep, inventories("b", "t", "/srv")),
            "db: the task that ran on a now runs on b"
        );
        assert_eq!(
            differences_text(&skep, inventories("a", "starting", "/srv")),
            "db: the task that ran on a does not run"
        );
        assert!(differences_text(&skep, inventories("a", "t", "/other")).contains("now has the mounts"));
        assert_eq!(
            differences_text(&ClusterState::default(), Inventories::new()),
            "db: the service is missing"
        );
        assert_eq!(
            differences_text(&state("/deployed"), inventories("b", "t", "/deployed")),
            ""
        );
    }

    #[test]
    fn a_task_without_data_may_change_its_host() {
        let skep = state("/run/docker.sock");
        let mut baseline = Baseline::default();
        baseline.update(&skep, &inventories("a", "old", "/run/docker.sock"));
        assert_eq!(
            baseline.differences(&skep, &inventories("b", "t", "/run/skep/docker.sock")),
            [""; 0]
        );
    }
}
