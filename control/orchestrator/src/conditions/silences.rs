//! Looks up silences, and translates between the objects that they store and the names that users know.
//!
//! A silence applies only to the list of issues. It changes no condition's state, and no planner reads it.

use skep_model::api::finding::FindingId;
use skep_model::{Silence, Timestamp};

use crate::state::{ClusterState, node_name};
use crate::volume_data::records::candidates::node_reference;

/// The silences that have not expired.
pub fn active(state: &ClusterState, now: Timestamp) -> impl Iterator<Item = &Silence> {
    let stored = state.cluster.iter().flat_map(|cluster| &cluster.silences);
    stored.filter(move |silence| silence.is_active(now))
}

pub fn is_silenced(state: &ClusterState, id: &FindingId, object: &str, now: Timestamp) -> bool {
    active(state, now).any(|silence| silence.matches(id.as_str(), object))
}

/// The name of a condition's object. It differs only for a node, whose object is its id.
pub fn object_name<'a>(state: &'a ClusterState, object: &'a str) -> &'a str {
    let node = state.nodes.get(object);
    node.map_or(object, |node| node_reference(state, &node.id))
}

/// Whether a user may mean `object` by `name`.
pub fn is_named(state: &ClusterState, object: &str, name: &str) -> bool {
    object == name
        || state
            .nodes
            .get(object)
            .is_some_and(|node| node_name(node) == name)
}
