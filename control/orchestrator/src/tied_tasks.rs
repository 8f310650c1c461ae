//! Finds the one node that a waiting task can run on.

use skep_model::{NodeId, Task};

use crate::constraint::allows_node;
use crate::state::{ClusterState, is_assigned, should_run};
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
