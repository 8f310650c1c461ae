//! Caches the load of every node (`node_info.rs`) between planning rounds, and orders the nodes by their
//! number of tasks.

use std::collections::{BTreeMap, BTreeSet};

use skep_model::*;

use super::node_info::{Load, NodeInfo, reserved};
use crate::shared_map::{Key, Prefix, SharedMap};
use crate::state::*;

/// The load of every node in one `ClusterState`. Methods that take a state must be given that same state.
/// Cloning takes constant time.
#[derive(Clone, Debug, Default)]
pub struct Loads {
    nodes: Records<Node, NodeId>,
    tasks: Records<Task, TaskId>,
    loads: Records<Load, NodeId>,
    /// An index of the nodes, sorted by [`Load::tasks`] and then by node id.
    order: SharedMap<(usize, NodeId), ()>,
}

impl Key for (usize, NodeId) {
    fn prefix(&self) -> Prefix {
        (self.0 as u64, self.1.prefix().0)
    }
}

impl Loads {
    /// Returns the loads for a later `state`. Reads only the tasks that have changed, and the tasks of nodes
    /// that have changed.
    pub fn updated(&self, state: &ClusterState) -> Loads {
        let mut next = Loads {
            nodes: state.nodes.clone(),
            tasks: Records::clone(&state.tasks),
            ..self.clone()
        };
        let mut to_recount: BTreeSet<&NodeId> =
            self.nodes.changes_to(&state.nodes).map(|(id, ..)| id).collect();
        for (_, old, new) in self.tasks.changes_to(&state.tasks) {
            let [old, new] = [old, new].map(|task| task.filter(|task| is_live(task)));
            if old.zip(new).is_some_and(|(old, new)| has_same_load(old, new)) {
                continue;
            }
            if let Some(task) = old
                && let Some(mut info) = next.node_info(state, &task.node_id)
            {
                to_recount.extend((!info.subtract(task)).then_some(&task.node_id));
                next.put(&info);
            }
            if let Some(task) = new
                && let Some(mut info) = next.node_info(state, &task.node_id)
            {
                info.add(task, &task.generic);
                next.put(&info);
            }
        }
        for id in to_recount {
            if let Some(info) = NodeInfo::new(state, id) {
                next.put(&info);
            } else if let Some(load) = next.loads.remove(id) {
                next.order.remove(&(load.tasks, id.clone()));
            }
        }
        next
    }

    /// Marks the service's tasks that have a successor in their slot, as with `start-first`. New tasks are
    /// then spread as if these had already stopped. Do not call [`Loads::updated`] afterwards.
    pub fn mark_replaced(&mut self, state: &ClusterState, service_id: &ServiceId) {
        // The runs of a job may overlap in a slot, and do not replace each other.
        let is_wanted = |task: &&Task| should_run(task) && !has_ended(task) && task.job_iteration.is_none();
        let tasks = state.tasks.by(By::Service, service_id).map(|task| &**task);
        let mut slots: BTreeMap<SlotKey, Vec<&Task>> = BTreeMap::new();
        for task in tasks.filter(is_wanted) {
            slots.entry(slot_key_of(task)).or_default().push(task);
        }
        for mut slot in slots.into_values() {
            slot.sort_by_key(|task| (task.meta.created_at, &task.id));
            for old in slot.into_iter().rev().skip(1).filter(|old| is_live(old)) {
                if let Some(mut info) = self.node_info(state, &old.node_id) {
                    info.mark_replaced(old);
                    self.put(&info);
                }
            }
        }
    }

    /// Stores the node's new load.
    pub fn put(&mut self, info: &NodeInfo) {
        let id = &info.node.id;
        match self.loads.insert(id.clone(), info.load.clone()) {
            Some(old) if old.tasks == info.tasks => return,
            Some(old) => self.order.remove(&(old.tasks, id.clone())),
            None => None,
        };
        self.order.insert((info.tasks, id.clone()), ());
    }

    /// Returns a node with its load, or `None` if the state has no such node.
    pub fn node_info<'a>(&self, state: &'a ClusterState, node_id: &NodeId) -> Option<NodeInfo<'a>> {
        Some(NodeInfo {
            load: self.loads.get(node_id)?.clone(),
            node: state.nodes.get(node_id)?,
        })
    }

    /// Every node with its load, ordered by node id.
    pub fn node_infos<'a>(&self, state: &'a ClusterState) -> Vec<NodeInfo<'a>> {
        let pairs = state.nodes.values().zip(self.loads.values().cloned());
        pairs.map(|(node, load)| NodeInfo { node, load }).collect()
    }

    /// Every node with its load, ordered by the number of tasks and then by node id.
    pub fn least_loaded_first<'a>(&self, state: &'a ClusterState) -> impl Iterator<Item = NodeInfo<'a>> {
        self.order.keys().filter_map(|(_, id)| self.node_info(state, id))
    }
}

/// Whether two versions of a task put the same load on a node (see [`NodeInfo::add`]). Most changes of a task
/// affect only its status.
fn has_same_load(old: &Task, new: &Task) -> bool {
    (&old.node_id, &old.service_id, &old.generic, &old.ports)
        == (&new.node_id, &new.service_id, &new.generic, &new.ports)
        && (should_run(old), reserved(&old.spec)) == (should_run(new), reserved(&new.spec))
}
