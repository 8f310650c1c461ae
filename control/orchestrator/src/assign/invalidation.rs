//! Defines which objects each assignment depends on, so that `incremental_cache.rs` rebuilds only the
//! assignments that a change can affect.

use std::collections::BTreeSet;
use std::sync::Arc;

use skep_model::{AttachmentId, NetworkId, NodeId, ServiceId, TaskId};

use super::overlaps;
use crate::state::*;

/// The ids of the objects whose assignments must be rebuilt.
#[derive(Default)]
pub struct StaleSet<'a> {
    pub swarm: bool,
    pub peers: BTreeSet<&'a NodeId>,
    pub networks: BTreeSet<&'a NetworkId>,
    pub services: BTreeSet<&'a ServiceId>,
    pub tasks: BTreeSet<&'a TaskId>,
    pub attachments: BTreeSet<&'a AttachmentId>,
    /// The nodes whose tasks use a network, a secret or a config that has changed.
    pub hosts: BTreeSet<&'a NodeId>,
}

fn changed<'a, T, K: Ord>(old: &'a Records<T, K>, new: &'a Records<T, K>) -> BTreeSet<&'a K> {
    old.changes_to(new).map(|(id, ..)| id).collect()
}

impl<'a> StaleSet<'a> {
    pub fn between(old: &'a ClusterState, new: &'a ClusterState) -> StaleSet<'a> {
        let mut stale = StaleSet {
            swarm: false,
            peers: changed(&old.nodes, &new.nodes),
            networks: changed(&old.networks, &new.networks),
            services: changed(&old.services, &new.services),
            tasks: changed(&old.tasks, &new.tasks),
            attachments: changed(&old.attachments, &new.attachments),
            hosts: BTreeSet::new(),
        };
        let pointers = |state: &ClusterState| {
            (
                state.cluster.as_ref().map(Arc::as_ptr),
                state.ingress().map(Arc::as_ptr),
            )
        };
        let is_all_stale = pointers(old) != pointers(new);
        stale.swarm = is_all_stale || !stale.peers.is_empty();
        if is_all_stale {
            stale.networks.extend(new.networks.keys());
            stale.services.extend(new.services.keys());
            stale.tasks.extend(new.tasks.keys());
        }
        for id in &stale.networks {
            stale
                .services
                .extend(new.services.by(By::Network, id).map(|service| &service.id));
        }
        let moves = old.volume_moves.values().chain(new.volume_moves.values());
        let moves = moves.filter(|volume_move| {
            old.volume_moves.get(&volume_move.id) != new.volume_moves.get(&volume_move.id)
        });
        let nodes_of_moves = moves.flat_map(|volume_move| [&volume_move.from, &volume_move.to]);
        let secrets_and_configs = changed(&old.secrets, &new.secrets)
            .into_iter()
            .chain(changed(&old.configs, &new.configs));
        let spec =
            |state: &'a ClusterState, id: &ServiceId| state.services.get(id).map(|service| &service.spec);
        let respecified = stale.services.iter().filter(|id| spec(old, id) != spec(new, id));
        let keys = stale.peers.iter().map(|id| (By::Node, id.as_str()));
        let keys = keys
            .chain(stale.networks.iter().map(|id| (By::Network, id.as_str())))
            .chain(respecified.map(|id| (By::Service, id.as_str())))
            .chain(secrets_and_configs.map(|id| (By::SecretOrConfig, id.as_str())))
            .chain(nodes_of_moves.map(|id| (By::Node, id.as_str())));
        for (by, id) in keys {
            // The assignment of an ended task depends only on the task and on its node.
            let tasks = new
                .tasks
                .by(by, id)
                .filter(|task| by == By::Node || !has_ended(task));
            stale.tasks.extend(tasks.map(|task| &task.id));
            if matches!(by, By::Network | By::SecretOrConfig) {
                stale.hosts.extend(new.tasks.by(by, id).map(|task| &task.node_id));
            }
            stale
                .attachments
                .extend(new.attachments.by(by, id).map(|attachment| &attachment.id));
        }
        // The assignment of a starting task depends on the other tasks of its slot.
        let tasks = stale
            .tasks
            .iter()
            .filter_map(|id| old.tasks.get(*id).or(new.tasks.get(*id)));
        let mounting = tasks.filter(|task| !task.spec.container.mounts.is_empty());
        for id in BTreeSet::from_iter(mounting.map(|task| &task.service_id)) {
            let starting = new
                .tasks
                .by(By::Service, id)
                .filter(|task| overlaps::may_overlap(new, task));
            stale.tasks.extend(starting.map(|task| &task.id));
        }
        stale
    }
}
