//! Finds the volumes that nodes have, and that the managers have no record of. A user has created them, for
//! example to copy data in for `external: true`, or they predate Skep.

use skep_model::*;

use super::lookup;
use crate::state::ClusterState;
use crate::volume_data::local_volumes;

/// Returns the nodes that have a volume called `name` without a record.
pub fn nodes<'a>(state: &'a ClusterState, name: &str) -> Vec<&'a NodeId> {
    let lists = state.volume_names.values();
    let with_name = lists.filter(|list| {
        list.names
            .binary_search_by(|other| other.as_str().cmp(name))
            .is_ok()
    });
    let ids = with_name.map(|list| &list.node_id);
    ids.filter(|id| local_volumes::record(state, id, name).is_none())
        .filter(|id| state.nodes.get(*id).is_some_and(|node| !node.has_left))
        .collect()
}

/// Returns the only node that has a volume called `name`, if no volume of that name is known to have had data.
/// If several nodes have one, nothing tells which has the right data.
pub fn only_node<'a>(state: &'a ClusterState, name: &str) -> Option<&'a NodeId> {
    if local_volumes::named(state, name).any(|record| lookup::has_history(state, record)) {
        return None;
    }
    match nodes(state, name)[..] {
        [only] => Some(only),
        _ => None,
    }
}

/// Returns the node that has replaced the volume's host: it has the same host name, and an unused volume of this
/// name without a marker. That volume may be a copy of the data, or it may be empty.
pub fn replacement<'a>(state: &'a ClusterState, record: &VolumeRecord) -> Option<&'a NodeId> {
    if state.may_run(&record.node_id) || record.users.is_empty() {
        return None;
    }
    nodes(state, &record.name).into_iter().find(|id| {
        // Docker also creates a volume for a task that only reads it.
        let mut users = local_volumes::live_users(state, id, std::slice::from_ref(&record.name));
        state.may_run(id)
            && state.name_of_node(id) == record.hostname
            && record.replicas.iter().all(|replica| replica.node_id != **id)
            && users.all(|task| task.ran_at.is_none())
    })
}
