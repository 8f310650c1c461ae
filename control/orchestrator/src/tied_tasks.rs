//! Finds the tasks that wait for a particular node, or for one more node.

use skep_model::{Availability, NodeId, Task};

use crate::constraint::allows_node;
use crate::host_ports::host_ports;
use crate::state::{By, ClusterState, has_ended, is_assigned, should_run};
use crate::swarm_summary::members;
use crate::volume_data::records::placement::DataPlacement;

/// Returns the node that has the data of a waiting task, or the only one that its constraints allow.
pub fn awaited_node<'a>(state: &'a ClusterState, task: &Task) -> Option<&'a NodeId> {
    if is_assigned(task) || !should_run(task) || task.status.err.is_empty() {
        return None;
    }
    DataPlacement::for_task(state, task).node_id().or_else(|| {
        let mut allowed = members(state).filter(|node| allows_node(&task.spec, node));
        allowed
            .next()
            .filter(|_| allowed.next().is_none())
            .map(|node| &node.id)
    })
}

/// Whether a task waits, and each active node that its constraints allow has as many of the service's tasks as it
/// may have. A host-mode port allows one.
pub fn needs_another_node(state: &ClusterState, task: &Task) -> bool {
    let limit = match host_ports(&task.ports).next() {
        Some(_) => 1,
        None => task
            .spec
            .placement
            .as_ref()
            .map_or(0, |placement| placement.max_replicas),
    };
    if limit == 0 || is_assigned(task) || !should_run(task) || task.status.err.is_empty() {
        return false;
    }
    let is_peer =
        |other: &Task| other.service_id == task.service_id && should_run(other) && !has_ended(other);
    let active = state
        .ready_nodes()
        .filter(|node| node.spec.availability() == Availability::Active);
    active.filter(|node| allows_node(&task.spec, node)).all(|node| {
        let peers = state.tasks.by(By::Node, &node.id).filter(|other| is_peer(other));
        peers.count() as u64 >= limit
    })
}
