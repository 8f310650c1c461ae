//! Builds a volume's row in `skep volume ls`. The row shows the volume's node and size, the services that use
//! the volume on that node, its standby, its last backup, and why it cannot be moved. Also builds the
//! `docker events` entry for the removal of a volume on another node.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};
use skep_model::api::volumes::{ReplicationInfo, VolumeInfo};
use skep_model::volume_inventory::Inventory;
use skep_model::{MountKind, Node, SECOND, Task, TaskState, Timestamp};
use skep_orchestrator::state::{ClusterState, node_name};
use skep_orchestrator::volume::backups::policy::Policy;
use skep_orchestrator::volume::backups::schedule;
use skep_orchestrator::volume::moves::VolumeUsers;
use skep_orchestrator::volume::replication::policy::{self, ConsistencyGroup};
use skep_orchestrator::volume_data::bind_mounts::is_dir;
use skep_orchestrator::volume_data::local_volumes;

use super::event::Event;
use super::move_proposal::failed_precondition;

/// Builds the rows for one node's volumes. `listed` is the Engine's list of volumes. `inventory` is `None` if
/// the node did not measure its volumes.
pub fn rows(
    state: &ClusterState,
    node: &Node,
    users: &VolumeUsers,
    listed: &Value,
    inventory: Option<&Inventory>,
) -> Vec<VolumeInfo> {
    let used = users.volumes().into_iter().filter(|volume| is_dir(volume));
    let mut all: Vec<Value> = used.map(|path| json!({"Name": path, "Driver": "bind"})).collect();
    all.extend(listed["Volumes"].as_array().into_iter().flatten().cloned());
    all.sort_by(|a, b| a["Name"].as_str().cmp(&b["Name"].as_str()));
    let policy = Policy::for_node(state, &node.id);
    let groups = policy::groups_on_node(state, &node.id);
    let row = |volume: &Value| {
        let name = volume["Name"].as_str().unwrap_or("");
        let measured = inventory.and_then(|inventory| inventory.volumes.get(name));
        let mut services = running_services(state, node, name);
        services.extend(users.services_of(name));
        let mut moves = state.volume_moves.values();
        let moving = moves.find(|volume_move| {
            !volume_move.phase().is_decided()
                && volume_move.involves(&node.id)
                && volume_move.volumes.iter().any(|volume| volume == name)
        });
        let record = local_volumes::record(state, &node.id, name);
        let saved = record
            .and_then(|record| record.backup.as_ref())
            .filter(|_| !is_external(volume));
        let group = groups
            .iter()
            .find(|group| group.volumes.iter().any(|volume| volume == name));
        VolumeInfo {
            node: node_name(node).to_string(),
            name: name.to_string(),
            driver: volume["Driver"].as_str().map(String::from),
            created: volume["CreatedAt"].as_str().map(String::from),
            services: services.into_iter().map(String::from).collect(),
            bytes: measured.and_then(|measured| measured.bytes),
            is_retained: measured.is_some_and(|measured| measured.is_retained),
            failed_precondition: inventory.and_then(|inventory| failed_precondition(users, inventory, name)),
            moving_to: moving.map(|volume_move| state.name_of_node(&volume_move.to).to_string()),
            replication: group
                .filter(|_| !is_external(volume))
                .map(|group| standby_status(state, group)),
            backup_at: saved.map(|backup| backup.at / SECOND),
            backup_error: record
                .map(|record| record.backup_error_summary().to_string())
                .filter(|error| !error.is_empty()),
            no_backup_reason: no_backup_reason(state, &policy, volume).map(String::from),
        }
    };
    all.iter().map(row).collect()
}

/// Describes the volume's standby copy on another node, or why it has none. Times are in seconds.
fn standby_status(state: &ClusterState, group: &ConsistencyGroup) -> ReplicationInfo {
    let reason = group
        .settings
        .as_ref()
        .err()
        .map(|left_out| left_out.reason.clone());
    let Some(replication) = group.best_standby(state) else {
        return ReplicationInfo::NoStandby {
            problem: group.no_standby_reason(),
        };
    };
    ReplicationInfo::Standby {
        node: state.name_of_node(&replication.to).to_string(),
        at: replication.newest_at().map(|at| at / SECOND),
        interval: replication.interval / SECOND,
        actual_interval: replication.actual_interval / SECOND,
        problem: reason.or_else(|| policy::stall_reason(state, replication)),
    }
}

fn is_external(volume: &Value) -> bool {
    let has_options = volume["Options"]
        .as_object()
        .is_some_and(|options| !options.is_empty());
    has_options || volume["Driver"] != "local" && volume["Driver"] != "bind"
}

/// Why the volume gets no scheduled backups.
fn no_backup_reason<'a>(state: &ClusterState, policy: &'a Policy, volume: &Value) -> Option<&'a str> {
    let name = volume["Name"].as_str().unwrap_or("");
    if is_external(volume) {
        return Some("its data is not on the node");
    }
    match (policy.group_of(name), policy.excluded.get(name)) {
        (_, Some(reason)) => Some(reason),
        (None, None) => Some("no task uses it"),
        (Some(_), _) if state.backup_repository.is_none() => {
            Some("the swarm has no backup repository ('skep volume backup on')")
        }
        (Some(group), _) => schedule::schedules(state, group)
            .is_empty()
            .then_some("the schedule is off"),
    }
}

/// The services whose tasks on the node mount the volume, whatever its driver is.
fn running_services<'a>(state: &'a ClusterState, node: &Node, volume: &str) -> BTreeSet<&'a str> {
    let tasks = state.tasks.values().filter(|task| task.node_id == node.id);
    let users = tasks.filter(|task| task.status.state() <= TaskState::Running && mounts_volume(task, volume));
    users.map(|task| task.service.name.as_str()).collect()
}

/// Builds the event that a manager emits when it removes a volume on another node. On that node, the Engine
/// emits its own event. `uid` identifies the requesting user, if known.
pub fn removal_event(node: &Node, volume: &str, uid: Option<u32>, at: Timestamp) -> Event {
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

fn mounts_volume(task: &Task, volume: &str) -> bool {
    let mut mounts = task.spec.container.mounts.iter();
    mounts.any(|mount| mount.kind() == MountKind::Volume && mount.source == volume)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use skep_model::Mount;

    use super::*;

    #[test]
    fn volume_usage_counts_local_running_tasks() {
        let mut state = ClusterState::default();
        let placements = [
            ("db", "one", TaskState::Running),
            ("old", "one", TaskState::Shutdown),
            ("copy", "two", TaskState::Running),
        ];
        for (name, node, task_state) in placements {
            let mut task = Task {
                id: name.into(),
                node_id: node.into(),
                ..Task::default()
            };
            task.service.name = name.to_string();
            task.status.state = task_state.into();
            task.spec.container.mounts = vec![Mount {
                kind: MountKind::Volume.into(),
                source: "data".to_string(),
                ..Mount::default()
            }];
            state.tasks.insert(name.into(), Arc::new(task));
        }
        let node = Node {
            id: "one".into(),
            ..Node::default()
        };
        let services = |name: &str| json!(running_services(&state, &node, name));
        assert_eq!(services("data"), json!(["db"]));
        assert_eq!(services("other"), json!([]));
    }
}
