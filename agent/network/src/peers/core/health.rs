//! What the probes know about other nodes and their tasks. This is newer than the assignments, and needs no
//! manager.

use std::collections::{BTreeMap, BTreeSet};

use crate::peers::core::ended_tasks::task_hash;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NodeHealth {
    pub self_index: u32,
    /// Whether each node is alive according to the probes, by node index. Nodes without an entry count as
    /// alive.
    pub alive: BTreeMap<u32, bool>,
    /// The nodes that are not alive, but whose tasks serve as a last resort. Either their kernel still
    /// responds, or they are in `unreachable`.
    pub silent: BTreeSet<u32>,
    /// Nodes that this node does not reach, but that no vote has found dead.
    pub unreachable: BTreeSet<u32>,
    /// The hashes of the tasks that each node reports as ended, by node index. The assignments may still list
    /// these tasks.
    pub withdrawn: BTreeMap<u32, BTreeSet<u64>>,
}

impl NodeHealth {
    pub fn add_unreachable(&mut self, nodes: &BTreeSet<u32>) {
        self.alive.extend(nodes.iter().map(|node| (*node, false)));
        self.silent.extend(nodes);
        self.unreachable.extend(nodes);
    }

    /// Whether the node's kernel responds to this node.
    pub fn is_host_up(&self, node: u32) -> bool {
        self.is_alive(node) || (self.silent.contains(&node) && !self.unreachable.contains(&node))
    }

    pub fn is_alive(&self, node: u32) -> bool {
        node == self.self_index || self.alive.get(&node).copied().unwrap_or(true)
    }

    pub fn is_withdrawn(&self, node: u32, task_id: &str) -> bool {
        let hashes = self.withdrawn.get(&node);
        hashes.is_some_and(|hashes| hashes.contains(&task_hash(task_id)))
    }
}

/// Counts the serving tasks of one service, to decide whether new connections avoid those whose Docker Engine is
/// down. Such a task blocks as soon as its log fills the pipe to the Engine.
#[derive(Debug, Default)]
pub struct EngineOutage {
    affected: usize,
    others: usize,
}

impl EngineOutage {
    /// Counts each item. See [`Self::count`].
    pub fn among(tasks: impl Iterator<Item = bool>) -> EngineOutage {
        let mut outage = EngineOutage::default();
        tasks.for_each(|is_engine_down| outage.count(is_engine_down));
        outage
    }

    /// Call it for each task that is reachable and not draining.
    pub fn count(&mut self, is_engine_down: bool) {
        self.affected += usize::from(is_engine_down);
        self.others += usize::from(!is_engine_down);
    }

    /// False if over half of the tasks are affected. They may still work, and the others could be overloaded.
    pub fn avoids_affected(&self) -> bool {
        self.others > 0 && self.affected <= self.others
    }
}
