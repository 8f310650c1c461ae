//! Explains why a task waits for the node with its data, and lists the user's choices. The first command is
//! harmless. A choice that loses data says so, and says when it applies. The more it loses, the later it comes.

use std::collections::BTreeSet;

use skep_model::kept_labels::KEEP_AFFINITY_LABEL;
use skep_model::shell::quote;
use skep_model::*;

use super::directory_pins::{self, PinnedDirectory};
use super::records::{candidates, lookup, unrecorded};
use crate::placement_labels::AFFINITY_LABEL;
use crate::state::{ClusterState, node_name};

/// Why the node with a task's data cannot take the task. The texts are the scheduler's.
pub enum Obstacle {
    Unavailable,
    Resources,
    Constraint(String),
    Other(String),
}

/// Returns the error of a task that is pinned to the volume on `node`. The volume and the node come first,
/// because `docker service ps` shows only 30 characters by default.
pub fn error(
    state: &ClusterState,
    task: &Task,
    record: &VolumeRecord,
    node: &Node,
    obstacle: &Obstacle,
) -> String {
    let problem = problem(node, obstacle);
    format!(
        "volume {} is on {}, which {problem}. Choices: {}",
        record.name,
        node_name(node),
        choices(state, task, record, node, obstacle)
    )
}

/// Like [`error`], for a task that is pinned to a bind-mounted database.
pub fn directory_error(state: &ClusterState, directory: PinnedDirectory, obstacle: &Obstacle) -> String {
    format!(
        "{} {} is on {}, which {}. Choices: {}",
        match directory.pin.directory.starts_with('/') {
            true => "directory",
            false => "volume",
        },
        directory.pin.directory,
        node_name(directory.node),
        problem(directory.node, obstacle),
        directory_choices(state, directory)
    )
}

/// Lists the ways to let a task run that is pinned to a bind-mounted database.
pub fn directory_choices(state: &ClusterState, directory: PinnedDirectory) -> String {
    format!(
        "{}; or if NODE has the database's current files, as after a copy or a move of the disk, give up those on \
         {}: {}; or if the files always follow the task, as with DRBD, let it start on whatever any node has: {}",
        node_advice(state, directory.node),
        node_name(directory.node),
        directory_pins::choose_command(state, directory.pin, "NODE"),
        unpin_command(&directory.service.spec.name)
    )
}

/// Says what is wrong with a node that cannot take the task.
fn problem(node: &Node, obstacle: &Obstacle) -> String {
    match (obstacle, node.state(), node.spec.availability()) {
        _ if node.imported_role.is_some() => "has not joined yet".to_string(),
        _ if node.has_left => "has left the swarm".to_string(),
        (_, NodeState::Down | NodeState::Disconnected, _) => "is down".to_string(),
        (_, NodeState::Unknown, _) if node.message.is_empty() => "has not reported yet".to_string(),
        (_, NodeState::Unknown, _) => format!("cannot work ({})", node.message),
        (Obstacle::Unavailable, _, Availability::Drain) => "is drained".to_string(),
        (Obstacle::Unavailable, ..) => "is paused".to_string(),
        (Obstacle::Resources, ..) => "lacks the resources that the task reserves".to_string(),
        (Obstacle::Constraint(text) | Obstacle::Other(text), ..) => format!("cannot take the task ({text})"),
    }
}

/// Lists the ways to let the task run, if the volume's `node` cannot take it.
pub fn choices(
    state: &ClusterState,
    task: &Task,
    record: &VolumeRecord,
    node: &Node,
    obstacle: &Obstacle,
) -> String {
    let first = match obstacle {
        Obstacle::Resources => free_resources_advice(state, task, record, node),
        _ => node_advice(state, node),
    };
    let mut all = vec![first, list_advice(state, record)];
    if matches!(obstacle, Obstacle::Constraint(_)) {
        all.extend(adopt_advice(state, task, record));
    }
    all.extend(relocation_advice(state, record, node));
    all.push(give_up_advice(&task.service.name));
    all.join("; or ")
}

/// The harmless choice that comes before those that lose data.
pub fn list_advice(state: &ClusterState, record: &VolumeRecord) -> String {
    format!(
        "see which data exists: {}",
        candidates::list_command(state, record)
    )
}

/// Says how the task's node can get the resources for the task. Names the services that share the volume,
/// because their tasks cannot leave that node either.
fn free_resources_advice(state: &ClusterState, task: &Task, record: &VolumeRecord, node: &Node) -> String {
    let mut services = BTreeSet::from([task.service.name.as_str()]);
    services.extend(lookup::live_tasks(state, record).map(|other| other.service.name.as_str()));
    format!(
        "reserve less for {}, or for other tasks on {}",
        Vec::from_iter(services).join(" or "),
        node_name(node)
    )
}

/// Says how to make the node available to the task.
fn node_advice(state: &ClusterState, node: &Node) -> String {
    let name = candidates::node_reference(state, &node.id);
    match (node.state(), node.spec.availability()) {
        _ if node.imported_role.is_some() || node.has_left => {
            format!("join {} to the swarm", node_name(node))
        }
        (NodeState::Down | NodeState::Disconnected, _) => format!("start {name} again"),
        (NodeState::Unknown, _) => format!("run skep doctor on {name}"),
        (NodeState::Ready, Availability::Active) => format!("let the task run on {name}"),
        (NodeState::Ready, _) => format!("docker node update --availability active {name}"),
    }
}

/// Says how the task can run on another node, with the newest data that is available.
fn relocation_advice(state: &ClusterState, record: &VolumeRecord, node: &Node) -> Option<String> {
    let name = candidates::node_reference(state, &node.id);
    if state.may_run(&node.id) {
        let volume = quote(&record.name);
        Some(format!(
            "if the task must run elsewhere, move the data, which replaces any volume of that name on NODE: \
             skep volume move {volume} --from {name} --to NODE"
        ))
    } else if lookup::newest_standby(state, record).is_some() {
        Some(format!(
            "if {name} stays off, lose the writes since the last sync: skep volume failover --from {name}"
        ))
    } else if record.backup.is_some() {
        let volume = quote(candidates::reference(state, record));
        Some(format!(
            "if {name} is lost for good, lose the writes since the last backup: skep volume choose {volume} backup"
        ))
    } else {
        None
    }
}

/// The last choice for a pinned service: to run it as Swarm would.
pub fn give_up_advice(service: &str) -> String {
    format!(
        "if you no longer need the data, start without it: {}",
        unpin_command(service)
    )
}

/// The command that unpins the service. The label outlasts deployments, because a service that is pinned again
/// returns to its old data.
pub fn unpin_command(service: &str) -> String {
    format!(
        "docker service update --label-add {AFFINITY_LABEL}=false --label-add {KEEP_AFFINITY_LABEL}=true {service}"
    )
}

/// The choice to use the volume of a node that the task's constraints allow. A user adds a constraint if the
/// task has started on the wrong node, away from data that the managers have no record of.
pub fn adopt_advice(state: &ClusterState, task: &Task, record: &VolumeRecord) -> Option<String> {
    let ready = state.ready_nodes().map(|node| &node.id);
    let allowed = Vec::from_iter(ready.filter(|id| lookup::allows(state, task, id)));
    let mut with_volume = unrecorded::nodes(state, &record.name);
    with_volume.retain(|id| allowed.contains(id));
    let name = match (&allowed[..], &with_volume[..]) {
        ([], _) => return None,
        ([only], _) | (_, [only]) => candidates::node_reference(state, only),
        _ => "NODE",
    };
    Some(format!(
        "if {name} has the right data, use that, and give up the data on {}: skep volume choose {} node:{name}",
        record.hostname,
        quote(candidates::reference(state, record))
    ))
}
