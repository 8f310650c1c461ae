//! Lists and filters tasks for `docker service ps`, `node ps` and `stack ps`. Also lists containers for
//! `skep ps`. `core/dto/task.rs` builds a task's JSON, and `control/orchestrator/src/plan/task_reaper.rs`
//! decides how many old tasks are kept.

use std::sync::Arc;

use skep_model::api::containers::ContainerInfo;
use skep_model::image_name;
use skep_model::{StringEnum, Task, TaskState};
use skep_orchestrator::state::{By, ClusterState, has_ended, node_name, task_name};
use skep_orchestrator::task_diff;

use crate::Api;
use crate::core::dto::format_time;
use crate::core::dto::task::{TaskDto, is_task_state, task_dto};
use crate::core::name_lookup;
use crate::core::query::Query;
use crate::core::remote_containers::task_container_id;
use crate::response::{ApiResult, bad_request, filters, lookup, ok, require_manager};

const FILTERS: [&str; 8] = [
    "id",
    "name",
    "label",
    "service",
    "node",
    "desired-state",
    "runtime",
    "_up-to-date",
];

pub fn list(api: &Api, query: &Query) -> ApiResult {
    let manager = require_manager(api.daemon.membership())?;
    let filters = filters(query, &FILTERS)?;
    if let Some(bad) = filters
        .get("desired-state")
        .iter()
        .find(|text| !is_task_state(&text.to_ascii_lowercase()))
    {
        return Err(bad_request(format!("Invalid desired-state filter: '{bad}'")));
    }
    let state = manager.state().borrow().clone();
    let service_id = |name: &String| name_lookup::service(&state, name).map(|service| service.id.clone());
    let node_id = |name: &String| name_lookup::node(&state, name).map(|node| node.id.clone());
    let services: Result<Vec<_>, _> = filters.get("service").iter().map(service_id).collect();
    let nodes: Result<Vec<_>, _> = filters.get("node").iter().map(node_id).collect();
    let services = services?;
    let nodes = nodes?;
    // Use an index if possible, because the docker CLI repeatedly lists a service's tasks while it waits for
    // that service.
    let candidates: Vec<&Arc<Task>> = match (&services[..], &nodes[..]) {
        ([service], _) => state.tasks.by(By::Service, service).collect(),
        (_, [node]) => state.tasks.by(By::Node, node).collect(),
        _ => state.tasks.values().collect(),
    };
    let tasks = candidates.into_iter().filter(|task| {
        filters.matches_prefix("id", &task.id)
            && filters.matches_prefix("name", &task_name(task))
            && filters.matches_labels("label", &task.service.labels)
            && (services.is_empty() || services.contains(&task.service_id))
            && (nodes.is_empty() || nodes.contains(&task.node_id))
            && filters.matches_any("desired-state", |value| {
                value.eq_ignore_ascii_case(task.desired_state().as_str())
            })
            && filters.matches_exact("runtime", "container")
            && (!filters.has("_up-to-date") || up_to_date(&state, task))
            && !(filters.has("label") && is_leftover(&state, task))
    });
    let dtos: Vec<TaskDto> = tasks.map(|task| task_dto(&state, task)).collect();
    ok(&dtos)
}

/// Whether the task has ended and its service was removed. The leader deletes such a task a moment later.
///
/// Task lists that are filtered by label omit such tasks, to work around `docker stack rm --detach=false`
/// (docker/cli `waitOnTasks`). That command polls the list, and counts the responses that contain an ended
/// task. It stops when this count equals the length of the list, so an ended task can make it stop too early
/// or never.
fn is_leftover(state: &ClusterState, task: &Task) -> bool {
    has_ended(task) && !state.services.contains_key(&task.service_id)
}

/// Whether the task matches the service's current spec. `docker service create` and `update` wait for that.
fn up_to_date(state: &ClusterState, task: &Arc<Task>) -> bool {
    let node = state.nodes.get(&task.node_id).map(Arc::as_ref);
    state
        .services
        .get(&task.service_id)
        .is_some_and(|service| task_diff::is_up_to_date(service, task, node))
}

/// Lists the task containers of all nodes, sorted by name. Includes stopped ones only with `all`.
pub async fn containers(api: &Api, query: &Query) -> ApiResult {
    let (_, state) = api.fresh_state().await?;
    let wants_all = query.flag("all");
    let tasks = state.tasks.values().filter(|task| {
        let is_selected = wants_all || task.status.state() == TaskState::Running;
        is_selected && !task_container_id(task).is_empty()
    });
    let mut rows: Vec<ContainerInfo> = tasks.map(|task| container_row(&state, task)).collect();
    rows.sort_by(|a, b| a.name.cmp(&b.name));
    ok(&rows)
}

fn container_row(state: &ClusterState, task: &Task) -> ContainerInfo {
    ContainerInfo {
        id: task_container_id(task).to_string(),
        name: task_name(task),
        image: image_name::without_digest(&task.spec.container.image).to_string(),
        node: state
            .nodes
            .get(&task.node_id)
            .map(|node| node_name(node).to_string()),
        state: task.status.state(),
        since: format_time(task.status.timestamp),
    }
}

pub async fn inspect(api: &Api, reference: &str) -> ApiResult {
    let manager = require_manager(api.daemon.membership())?;
    let (state, task) = lookup(&manager, |state| name_lookup::task(state, reference)).await?;
    ok(&task_dto(&state, &task))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_ended_tasks_of_removed_services_are_leftovers() {
        let mut state = ClusterState::default();
        state.services.insert("web".into(), Arc::default());
        for (service, observed, expected) in [
            ("web", TaskState::Shutdown, false),
            ("removed", TaskState::Running, false),
            ("removed", TaskState::Shutdown, true),
            ("removed", TaskState::Failed, true),
        ] {
            let mut task = Task {
                service_id: service.into(),
                ..Task::default()
            };
            task.status.state = observed.into();
            assert_eq!(is_leftover(&state, &task), expected, "{service} {observed:?}");
        }
    }
}
