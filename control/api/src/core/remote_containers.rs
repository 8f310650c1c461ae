//! Rules for requests about task containers on other nodes. Resolves names such as `web.3` to a container,
//! decides which requests this node may send, and builds a `docker events` entry for each request.

use std::collections::BTreeMap;
use std::sync::Arc;

use skep_model::{Assignments, InvalidValue, NodeId, Task, TaskState, Timestamp, invalid};
use skep_orchestrator::state::{ClusterState, should_run};

use super::event::Event;

/// The length of the container ids that `docker ps` shows. A shorter hex string, such as `cafe`, is not
/// treated as an id, because it could be the name of a local container. A request for that name must not
/// reach a task on another node whose id happens to start with it.
const SHORT_ID_LEN: usize = 12;
/// The length of task and node ids.
const SWARM_ID_LEN: usize = 25;

/// Whether `reference` is a container id, either full or as `docker ps` shows it.
pub fn is_container_id(reference: &str) -> bool {
    reference.len() >= SHORT_ID_LEN && reference.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Whether `reference` has the form `service.slot` or `service.node`, optionally followed by the task's id.
pub fn is_task_name(reference: &str) -> bool {
    let mut parts = reference.split('.').skip(1);
    let is_slot_or_node = |part: &str| {
        let is_slot = !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit());
        is_slot || part.len() == SWARM_ID_LEN
    };
    parts.next().is_some_and(is_slot_or_node) && parts.next().is_none_or(|id| id.len() == SWARM_ID_LEN)
}

/// Whether `reference` is the name of this task, with or without the task id at the end.
fn is_named(reference: &str, service: &str, slot_or_node: &str, id: &str) -> bool {
    let rest = reference
        .strip_prefix(service)
        .and_then(|rest| rest.strip_prefix('.'));
    let rest = rest.and_then(|rest| rest.strip_prefix(slot_or_node));
    rest.is_some_and(|rest| rest.is_empty() || rest.strip_prefix('.') == Some(id))
}

pub fn task_container_id(task: &Task) -> &str {
    let container = task.status.container.as_ref();
    container.map_or("", |container| &container.container_id)
}

/// Finds the task whose container has the name or id `reference`. If several tasks of a slot match, returns
/// the newest running one, or else the newest.
pub fn find_task<'a>(state: &'a ClusterState, reference: &str) -> Option<&'a Arc<Task>> {
    let mut tasks = state.tasks.values();
    if is_container_id(reference) {
        return tasks.find(|task| task_container_id(task).starts_with(reference));
    }
    let named = tasks.filter(|task| match task.slot {
        0 => is_named(reference, &task.service.name, &task.node_id, &task.id),
        slot => is_named(reference, &task.service.name, &slot.to_string(), &task.id),
    });
    named.max_by_key(|task| {
        let runs = task.status.state() == TaskState::Running;
        (runs, !task_container_id(task).is_empty(), task.meta.created_at)
    })
}

/// Finds the task that `skep forward` connects to. `reference` names a task, a container or a service. For a
/// service, picks a running task, preferably on this node.
///
/// # Errors
/// Fails if there is no such running task. The message is shown to users.
pub fn forward_target<'a>(
    state: &'a ClusterState,
    reference: &str,
    local_node_id: &NodeId,
) -> Result<&'a Arc<Task>, InvalidValue> {
    let runs =
        |task: &&Arc<Task>| task.status.state() == TaskState::Running && !task_container_id(task).is_empty();
    let Some(service) = state.service_named(reference) else {
        let is_task = is_task_name(reference) || is_container_id(reference);
        let task = find_task(state, reference).filter(|_| is_task);
        let task = task.ok_or_else(|| invalid!("there is no service or task {reference}"))?;
        let stopped = || invalid!("{reference} does not run: skep explain {reference}");
        return Some(task).filter(runs).ok_or_else(stopped);
    };
    let tasks = state.tasks.values().filter(|task| task.service_id == service.id);
    // The choice is deterministic, so the same task is chosen for as long as it runs.
    let best = tasks.filter(runs).min_by_key(|task| {
        (
            !should_run(task),
            task.node_id != local_node_id,
            task.slot,
            &task.id,
        )
    });
    best.ok_or_else(|| invalid!("service {reference} has no task that runs: skep explain {reference}"))
}

/// Resolves `reference` among this node's own tasks, and returns the container's name.
pub fn local_container_name(assignments: &Assignments, node_id: &NodeId, reference: &str) -> Option<String> {
    let tasks = assignments.tasks.values().filter(|task| {
        let slot_or_node = task.slot_or_node_id(node_id);
        is_named(reference, &task.service.name, &slot_or_node, &task.id)
    });
    let found = tasks.max_by_key(|task| (task.observed_state == TaskState::Running, !task.should_stop()));
    found.map(|task| task.name(node_id))
}

/// Whether clients on other nodes may make this container request. `action` is the path after the container's
/// id.
pub fn is_allowed(method: &str, action: &[&str]) -> bool {
    matches!(
        (method, action),
        (
            "GET",
            ["json" | "logs" | "top" | "stats" | "changes" | "export"] | ["attach", "ws"]
        ) | ("GET" | "HEAD" | "PUT", ["archive"])
            | (
                "POST",
                ["exec" | "attach" | "resize" | "wait" | "stop" | "kill" | "restart" | "pause" | "unpause"]
            )
    )
}

/// Whether this is one of the requests that a manager may send to another node without naming a container.
/// These requests concern the node itself, its volumes, and its copies of local images.
pub fn is_node_request(method: &str, path: &[&str]) -> bool {
    matches!(
        (method, path),
        (
            "GET",
            ["skep", "node", "stats" | "flows" | "paths"]
                | ["skep", "node", "flows", "history"]
                | ["skep", "dns", "status"]
                | ["skep", "inventory", _]
                | ["volumes"]
        ) | ("GET", ["version"])
            | ("GET" | "DELETE", ["volumes", _])
            | ("PUT" | "POST", ["skep", "images", _])
    )
}

/// The error message for a request that [`is_allowed`] rejects.
pub fn rejection_message(method: &str, task: &str, node: &str) -> String {
    let reason = match method {
        "DELETE" => {
            "the swarm removes its container by itself. 'docker service scale' and 'docker service rm' end tasks"
        }
        _ => "this can only be done there",
    };
    format!("{task} is a task on node {node}: {reason}")
}

/// One access to a container from another node.
pub struct Access {
    pub container_id: String,
    /// The task's name.
    pub name: String,
    /// The container's node.
    pub node: String,
    /// The manager that received the request.
    pub from: String,
    /// The uid of the requesting user, if known.
    pub uid: Option<u32>,
    /// The last segment of the request's path.
    pub request: String,
    /// The command to run, or empty.
    pub command: String,
}

impl Access {
    pub fn event(self, at: Timestamp) -> Event {
        let uid = self.uid.map_or_else(String::new, |uid| uid.to_string());
        let attributes = [
            ("name", self.name),
            ("node", self.node),
            ("from", self.from),
            ("uid", uid),
            ("request", self.request),
            ("command", self.command),
        ];
        let given = attributes.into_iter().filter(|(_, value)| !value.is_empty());
        Event {
            kind: "container",
            action: "access",
            id: self.container_id,
            attributes: given
                .map(|(key, value)| (key.to_string(), value))
                .collect::<BTreeMap<_, _>>(),
            at,
        }
    }
}

#[cfg(test)]
mod tests {
    use skep_model::{ContainerStatus, Service, ServiceSpec, TaskAssignment};

    use super::*;

    const NODE: &str = "nodeaaaaaaaaaaaaaaaaaaaaa";
    const ID: &str = "taskaaaaaaaaaaaaaaaaaaaaa";

    fn task(id: &str, slot: u64, state: TaskState, created_at: i64, container: &str) -> Arc<Task> {
        let mut task = Task {
            id: id.into(),
            slot,
            node_id: NODE.into(),
            ..Task::default()
        };
        task.service.name = "web".to_string();
        task.meta.created_at = created_at;
        task.status.state = state.into();
        task.status.container = Some(ContainerStatus {
            container_id: container.to_string(),
            ..ContainerStatus::default()
        });
        Arc::new(task)
    }

    fn found(state: &ClusterState, reference: &str) -> Option<String> {
        find_task(state, reference).map(|task| task.id.to_string())
    }

    #[test]
    fn slot_resolves_to_newest_running_task() {
        let mut state = ClusterState::default();
        for task in [
            task("old", 1, TaskState::Shutdown, 1, "0123456789abcd"),
            task("runs", 1, TaskState::Running, 2, "1123456789abcd"),
            task("next", 1, TaskState::Preparing, 3, ""),
            task("eleven", 11, TaskState::Running, 4, "2123456789abcd"),
            task("global", 0, TaskState::Running, 5, "3123456789abcd"),
        ] {
            state.tasks.insert(task.id.clone(), task);
        }
        for (reference, wanted) in [
            ("web.1", Some("runs")),
            ("web.1.old", Some("old")),
            ("web.1.global", None),
            ("web.11", Some("eleven")),
            ("web", None),
            ("we.1", None),
            ("web.2", None),
            (&format!("web.{NODE}"), Some("global")),
            (&format!("web.{NODE}.global"), Some("global")),
            ("0123456789ab", Some("old")),
            ("0123456789ac", None),
        ] {
            assert_eq!(found(&state, reference).as_deref(), wanted, "{reference}");
        }
    }

    #[test]
    fn service_port_resolves_to_running_task() {
        let mut state = ClusterState::default();
        let to = |state: &ClusterState, reference: &str, own: &str| {
            forward_target(state, reference, &own.into()).map(|task| task.id.to_string())
        };
        let service = Service {
            id: "s".into(),
            spec: ServiceSpec {
                name: "web".to_string(),
                ..ServiceSpec::default()
            },
            ..Service::default()
        };
        state.services.insert("s".into(), Arc::new(service));
        assert!(to(&state, "web", "").unwrap_err().0.contains("no task that runs"));
        for (id, slot, runs, node) in [("a", 1, false, "n1"), ("b", 2, true, "n2"), ("c", 3, true, "n1")] {
            let state_of = if runs {
                TaskState::Running
            } else {
                TaskState::Failed
            };
            let mut task = Task::clone(&task(id, slot, state_of, 1, "0123456789abcd"));
            task.service_id = "s".into();
            task.node_id = node.into();
            state.tasks.insert(id.into(), Arc::new(task));
        }
        assert_eq!(to(&state, "web", "n1").as_deref(), Ok("c"));
        assert_eq!(to(&state, "web", "n3").as_deref(), Ok("b"));
        assert_eq!(to(&state, "web.3", "n3").as_deref(), Ok("c"));
        assert!(to(&state, "web.1", "n1").unwrap_err().0.contains("does not run"));
        assert!(
            to(&state, "shop", "n1")
                .unwrap_err()
                .0
                .contains("no service or task shop")
        );
    }

    #[test]
    fn worker_resolves_local_tasks() {
        let mut task = TaskAssignment {
            id: ID.into(),
            slot: 3,
            ..TaskAssignment::default()
        };
        task.service.name = "web".to_string();
        let items = Assignments::single(task);
        assert_eq!(
            local_container_name(&items, &NODE.into(), "web.3"),
            Some(format!("web.3.{ID}"))
        );
        assert_eq!(local_container_name(&items, &NODE.into(), "web.2"), None);
    }

    #[test]
    fn other_container_names_are_not_resolved() {
        for name in ["db", "cafe", "my.app", "my.app.1", "json", "web.", "a.1.b"] {
            assert!(!is_task_name(name) && !is_container_id(name), "{name}");
        }
        for name in ["web.1", &format!("web.{NODE}"), &format!("web.1.{ID}")] {
            assert!(is_task_name(name), "{name}");
        }
    }
}
