//! Checks each state that a manager has, the changes from one state to the next, and the assignments that
//! nodes receive.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use skep_model::{Assignments, Node, NodeId, TaskId};
use skep_orchestrator::state::{ClusterState, holds_addresses, occupies_slot, slot_key_of};

use crate::engine::STAMP;

#[derive(Default)]
pub struct States {
    /// The first state that was seen at each index.
    by_index: BTreeMap<u64, Arc<ClusterState>>,
    /// The tasks that were ever on a node without its Engine.
    without_engine: BTreeSet<TaskId>,
    /// The node of each Raft id and of each task that ever existed.
    raft_ids: BTreeMap<u64, NodeId>,
    task_nodes: BTreeMap<TaskId, NodeId>,
    /// Each image is deployed once. So a change to an image in this set is a rollback.
    images: BTreeSet<String>,
    /// The images that a rollback has replaced.
    failed_images: BTreeSet<String>,
}

impl States {
    pub fn newest(&self) -> Arc<ClusterState> {
        self.by_index.values().next_back().cloned().unwrap_or_default()
    }

    pub fn check(&mut self, state: &Arc<ClusterState>) {
        if let Some(known) = self.by_index.get(&state.index) {
            return assert!(
                known == state,
                "two managers have different states at entry {}",
                state.index
            );
        }
        let before = self.newest();
        self.by_index.insert(state.index, state.clone());
        check_slots(state, &mut self.without_engine);
        check_addresses_and_ports(state);
        self.check_owners(state);
        if state.index > before.index {
            check_progress(&before, state);
            self.check_rollbacks(&before, state);
        }
    }

    /// A Raft id and a task never pass from one node to another.
    fn check_owners(&mut self, state: &ClusterState) {
        for node in state.nodes.values().filter(|node| node.raft_id != 0) {
            let first = self
                .raft_ids
                .entry(node.raft_id)
                .or_insert_with(|| node.id.clone());
            assert_eq!(*first, node.id, "two nodes have had the Raft id {}", node.raft_id);
        }
        for task in state.tasks.values().filter(|task| !task.node_id.is_empty()) {
            let first = self
                .task_nodes
                .entry(task.id.clone())
                .or_insert_with(|| task.node_id.clone());
            assert_eq!(*first, task.node_id, "two nodes have had the task {}", task.id);
        }
    }

    fn check_rollbacks(&mut self, before: &ClusterState, state: &ClusterState) {
        for (id, service) in &state.services {
            let image = &service.spec.task.container.image;
            assert!(
                !self.failed_images.contains(image),
                "the image {image} is back after its rollback"
            );
            let is_known = !self.images.insert(image.clone());
            let former = before
                .services
                .get(id)
                .map(|service| &service.spec.task.container.image);
            self.failed_images
                .extend(former.filter(|former| is_known && *former != image).cloned());
        }
    }

    /// Checks that a node receives only its own tasks, and their secrets and networks.
    pub fn check_items(&self, items: &Assignments) {
        let Some(swarm) = &items.swarm else { return };
        for id in items.tasks.keys() {
            assert_eq!(
                self.task_nodes.get(id),
                Some(&swarm.self_node_id),
                "a node is sent the task {id}"
            );
        }
        for payload in items.secrets_and_configs.values() {
            let mut secrets = items.tasks.values().flat_map(|task| &task.spec.container.secrets);
            assert!(
                secrets.any(|secret| secret.content_id() == payload.id),
                "a node has a secret that it does not need"
            );
        }
        for id in items.networks.keys() {
            let is_needed = items.tasks.values().any(|task| task.network_ids().contains(id));
            assert!(is_needed, "a node is sent a network that it does not need");
        }
    }
}

/// The clients request no `start-first` updates, so a slot has one wanted task at most. A task whose node has
/// lacked its Engine does not count, because it serves until its replacement runs.
fn check_slots(state: &ClusterState, without_engine: &mut BTreeSet<TaskId>) {
    let mut taken = BTreeSet::new();
    for task in state.tasks.values().filter(|task| occupies_slot(task)) {
        if state
            .nodes
            .get(&task.node_id)
            .is_some_and(|node| node.lacks_engine)
        {
            without_engine.insert(task.id.clone());
        }
        if without_engine.contains(&task.id) {
            continue;
        }
        let slot_key = slot_key_of(task);
        assert!(
            taken.insert((&task.service_id, slot_key)),
            "{} has two wanted tasks in {slot_key:?}",
            task.service.name
        );
    }
}

fn check_addresses_and_ports(state: &ClusterState) {
    let mut addresses = BTreeSet::new();
    let tasks = state.tasks.values().filter(|task| holds_addresses(task));
    let of_tasks = tasks
        .flat_map(|task| &task.networks)
        .flat_map(|network| &network.addresses);
    let of_services = state.services.values().flat_map(|service| &service.vips);
    for address in of_tasks.chain(of_services.map(|vip| &vip.address)) {
        assert!(
            addresses.insert(address.ip()),
            "the address {} is given twice",
            address.ip()
        );
    }
    let mut ports = BTreeSet::new();
    for port in state.services.values().flat_map(|service| &service.ports) {
        assert!(
            ports.insert(port.published_port),
            "the port {} is given twice",
            port.published_port
        );
    }
}

/// The number in the label of a node's Engine, as the swarm knows it.
pub fn stamp_of(node: &Node) -> Option<u64> {
    node.description.as_ref()?.engine_labels.get(STAMP)?.parse().ok()
}

/// What nodes report only moves forward.
fn check_progress(before: &ClusterState, state: &ClusterState) {
    for (id, task) in &state.tasks {
        let former = before
            .tasks
            .get(id)
            .map(|task| task.status.state)
            .unwrap_or_default();
        assert!(
            task.status.state >= former,
            "the state of the task {id} has gone back"
        );
    }
    for (id, node) in &state.nodes {
        let former = before.nodes.get(id).and_then(|node| stamp_of(node));
        assert!(
            stamp_of(node) >= former,
            "an old report of the node {id} has replaced a newer report"
        );
    }
}
