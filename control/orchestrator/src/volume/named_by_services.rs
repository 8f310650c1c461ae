//! Finds the volumes that a service names, whether or not it has tasks. `docker volume prune` spares them.

use std::collections::BTreeSet;

use skep_model::*;
use skep_template::{TemplateValues, expand};

use crate::state::{ClusterState, node_name, replicas_of};
use crate::volume_data::local_volumes::is_named_after_task;

/// The max number of names that a node may ask about in one request.
pub const MAX_NAMES: usize = 1024;
/// Stands for the slot in an expanded name. No volume's name has this character.
const ANY_SLOT: &str = "*";
/// The max number of slots for which a template is expanded one by one, in case it computes with the slot.
const MAX_EXPANDED_SLOTS: u64 = 64;
const MAX_SLOT_DIGITS: usize = 10;

/// Returns those of the node's volumes in `names` that a service would mount there, in any slot. A name that
/// differs for each task does not count, because no later task mounts it.
pub fn filter(state: &ClusterState, node_id: &NodeId, mut names: Vec<String>) -> Vec<String> {
    let node = state.nodes.get(node_id).map(|node| &**node);
    let mut named = BTreeSet::new();
    for service in state.services.values() {
        // An unfinished update may still be rolled back.
        let is_unfinished = matches!(
            service.update_state(),
            UpdateState::Updating | UpdateState::Paused
        );
        let previous = service.previous_spec.iter().filter(|_| is_unfinished);
        for spec in previous.chain([&service.spec]) {
            let mounts = spec.task.container.mounts.iter();
            for mount in
                mounts.filter(|mount| mount.kind() == MountKind::Volume && !is_named_after_task(mount))
            {
                named.extend(expansions(&service.id, spec, node, &mount.source));
            }
        }
    }
    let patterns = Vec::from_iter(named.iter().filter(|name| name.contains(ANY_SLOT)));
    names.retain(|name| named.contains(name) || patterns.iter().any(|pattern| matches(pattern, name)));
    names
}

/// Returns the names that a mount's source has on the node. Some of them may contain [`ANY_SLOT`].
fn expansions(service_id: &str, spec: &ServiceSpec, node: Option<&Node>, source: &str) -> Vec<String> {
    let Some(node) = node.filter(|_| source.contains("{{")) else {
        return vec![source.to_string()];
    };
    let platform = node
        .description
        .as_ref()
        .and_then(|description| description.platform.as_ref());
    let numbers = (1..=replicas_of(spec).clamp(1, MAX_EXPANDED_SLOTS)).map(|slot| slot.to_string());
    // The slot of a global service's task is the id of its node.
    let slots = numbers.chain([ANY_SLOT.to_string(), node.id.to_string()]);
    let expand_for = |task_slot| {
        let values = TemplateValues {
            service_id,
            service_name: &spec.name,
            service_labels: Some(&spec.labels),
            node_id: &node.id,
            node_hostname: node_name(node),
            node_os: platform.map_or("", |platform| &platform.os),
            node_architecture: platform.map_or("", |platform| &platform.architecture),
            task_slot,
            ..TemplateValues::default()
        };
        // The node rejects a task whose template fails, so that names no volume.
        expand(source, &values).ok()
    };
    slots.filter_map(expand_for).collect()
}

/// Whether the name is the pattern with a number in place of [`ANY_SLOT`].
fn matches(pattern: &str, name: &str) -> bool {
    let prefix = pattern.split(ANY_SLOT).next().unwrap_or_default();
    name.strip_prefix(prefix).is_some_and(|rest| {
        let digits = rest
            .bytes()
            .take(MAX_SLOT_DIGITS)
            .take_while(u8::is_ascii_digit)
            .count();
        (1..=digits).any(|end| pattern.replace(ANY_SLOT, &rest[..end]) == name)
    })
}
