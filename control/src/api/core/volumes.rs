//! Builds a volume's row in `skep volume ls`. The row shows the volume's node, and the services that use the volume on that node. Also
//! builds the `docker events` entry for the removal of a volume on another node.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};
use skep_swarm::core::state::{ClusterState, node_name};
use skep_swarm::model::{MountKind, Node, Task, TaskState, Timestamp};

use super::change::Event;

/// `volume`: as the node's Engine describes it.
pub fn row(state: &ClusterState, node: &Node, volume: &Value) -> Value {
    let name = volume["Name"].as_str().unwrap_or("");
    let tasks = state.tasks.values().filter(|task| task.node_id == node.id);
    let users = tasks.filter(|task| task.status.state() <= TaskState::Running && mounts(task, name));
    let services: BTreeSet<&str> = users.map(|task| task.service.name.as_str()).collect();
    json!({
        "node": node_name(node),
        "name": name,
        "driver": volume["Driver"],
        "created": volume["CreatedAt"],
        "services": services,
    })
}

/// What the manager that was asked tells of it; the volume's node has the Engine's own event. `uid`: of the user who asked, if known.
pub fn removal(node: &Node, volume: &str, uid: Option<u32>, at: Timestamp) -> Event {
    let mut attributes = BTreeMap::from([
        ("node".to_string(), node_name(node).to_string()),
        ("request".to_string(), "rm".to_string()),
    ]);
    if let Some(uid) = uid {
        attributes.insert("uid".to_string(), uid.to_string());
    }
    Event {
        kind: "volume",
        action: "access",
        id: volume.to_string(),
        attributes,
        at,
    }
}

fn mounts(task: &Task, volume: &str) -> bool {
    let mut mounts = task.spec.container.mounts.iter();
    mounts.any(|mount| mount.kind() == MountKind::Volume && mount.source == volume)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use skep_swarm::model::Mount;

    use super::*;

    #[test]
    fn services_use_what_their_tasks_mount_on_this_node() {
        let mut state = ClusterState::default();
        let places = [
            ("db", "one", TaskState::Running),
            ("old", "one", TaskState::Shutdown),
            ("copy", "two", TaskState::Running),
        ];
        for (name, node, task_state) in places {
            let mut task = Task {
                id: name.to_string(),
                node_id: node.to_string(),
                ..Task::default()
            };
            task.service.name = name.to_string();
            task.status.state = task_state as i32;
            task.spec.container.mounts = vec![Mount {
                kind: MountKind::Volume as i32,
                source: "data".to_string(),
                ..Mount::default()
            }];
            state.tasks.insert(name.to_string(), Arc::new(task));
        }
        let node = Node {
            id: "one".to_string(),
            ..Node::default()
        };
        let services = |name: &str| row(&state, &node, &json!({"Name": name}))["services"].clone();
        assert_eq!(services("data"), json!(["db"]));
        assert_eq!(services("other"), json!([]));
    }
}
