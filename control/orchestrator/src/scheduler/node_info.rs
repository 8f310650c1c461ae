//! Counts the CPUs, memory, generic resources and host ports that a node has left. Also counts the node's
//! tasks, so that new tasks can be spread evenly. A task that is about to stop still keeps its reservations.
//!
//! In Swarm: swarmkit manager/scheduler/nodeinfo.go.

use std::collections::BTreeSet;
use std::ops::Deref;
use std::sync::Arc;

use skep_model::*;

use crate::generic_resources::ResourcePool;
use crate::host_ports::host_ports;
use crate::shared_map::SharedMap;
use crate::state::*;

/// A node with its [`Load`].
#[derive(Clone)]
pub struct NodeInfo<'a> {
    pub node: &'a Node,
    pub(super) load: Arc<Load>,
}

/// The free resources and the tasks of a node.
#[derive(Clone, Debug)]
pub struct Load {
    pub nano_cpus: i64,
    pub memory: i64,
    pub generic: ResourcePool,
    pub host_ports: BTreeSet<PortKey>,
    /// The number of tasks on the node, excluding those that were asked to stop or are marked as replaced.
    pub tasks: usize,
    by_service: SharedMap<ServiceId, usize>,
    /// How many of the tasks in `by_service` are marked as replaced.
    replaced: SharedMap<ServiceId, usize>,
}

/// Every node with its load, ordered by node id. Reads all live tasks.
pub fn node_infos(state: &ClusterState) -> Vec<NodeInfo<'_>> {
    state
        .nodes
        .keys()
        .filter_map(|id| NodeInfo::new(state, id))
        .collect()
}

impl Deref for NodeInfo<'_> {
    type Target = Load;

    fn deref(&self) -> &Load {
        &self.load
    }
}

impl<'a> NodeInfo<'a> {
    /// Computes a node's load from its live tasks. Returns `None` if the state has no such node.
    pub fn new(state: &'a ClusterState, node_id: &NodeId) -> Option<NodeInfo<'a>> {
        NodeInfo::without(state, node_id, &[])
    }

    /// Like [`NodeInfo::new`], as if the tasks in `ended` had ended.
    pub fn without(state: &'a ClusterState, node_id: &NodeId, ended: &[&Task]) -> Option<NodeInfo<'a>> {
        let node = state.nodes.get(node_id)?;
        let description = node.description.as_ref();
        let load = Arc::new(Load {
            nano_cpus: description.map_or(0, |d| d.nano_cpus),
            memory: description.map_or(0, |d| d.memory),
            generic: ResourcePool::new(description.map_or(&[], |d| &d.generic)),
            host_ports: BTreeSet::new(),
            tasks: 0,
            by_service: SharedMap::default(),
            replaced: SharedMap::default(),
        });
        let mut info = NodeInfo { node, load };
        for task in state.tasks.by(By::LiveOn, node_id) {
            if ended.iter().all(|other| other.id != task.id) {
                info.add(task, &task.generic);
            }
        }
        Some(info)
    }

    /// Adds a task that is not assigned yet.
    pub fn reserve(&mut self, task: &Task) {
        let generic = self.generic.choose(reserved_generic(&task.spec));
        self.add(task, &generic);
    }

    /// Adds a task to the node's totals. A stopping task still holds its reservations and ports, but is not
    /// counted for spreading.
    pub fn add(&mut self, task: &Task, generic: &[GenericResource]) {
        let load = Arc::make_mut(&mut self.load);
        let (nano_cpus, memory) = reserved(&task.spec);
        // Use saturating arithmetic, because the capacity comes from the node's report and may be any number.
        load.nano_cpus = load.nano_cpus.saturating_sub(nano_cpus);
        load.memory = load.memory.saturating_sub(memory);
        load.generic.take(generic);
        load.host_ports.extend(host_ports(&task.ports));
        if should_run(task) {
            load.tasks += 1;
            *load.by_service.get_or_default(&task.service_id) += 1;
        }
    }

    /// Undoes [`NodeInfo::add`]. Returns false if the totals do not hold enough information to do so. For
    /// example, another task may hold the same host port. The caller must then recompute the node's load.
    pub(super) fn subtract(&mut self, task: &Task) -> bool {
        let is_saturated = [self.nano_cpus, self.memory].contains(&i64::MIN);
        if is_saturated || !task.generic.is_empty() || host_ports(&task.ports).next().is_some() {
            return false;
        }
        let others = self.service_tasks(&task.service_id).saturating_sub(1);
        let load = Arc::make_mut(&mut self.load);
        let (nano_cpus, memory) = reserved(&task.spec);
        load.nano_cpus = load.nano_cpus.saturating_add(nano_cpus);
        load.memory = load.memory.saturating_add(memory);
        if should_run(task) {
            load.tasks -= 1;
            match others {
                0 => load.by_service.remove(&task.service_id),
                _ => load.by_service.insert(task.service_id.clone(), others),
            };
        }
        true
    }

    /// Excludes one of the node's tasks from spreading, because it stops when its successor runs. The task
    /// still holds its reservations and ports, and counts against `--replicas-max-per-node`.
    pub(super) fn mark_replaced(&mut self, task: &Task) {
        let load = Arc::make_mut(&mut self.load);
        load.tasks -= 1;
        *load.replaced.get_or_default(&task.service_id) += 1;
    }

    pub fn service_tasks(&self, service_id: &ServiceId) -> usize {
        self.by_service.get(service_id).copied().unwrap_or(0)
    }

    pub fn replaced_tasks(&self, service_id: &ServiceId) -> usize {
        self.replaced.get(service_id).copied().unwrap_or(0)
    }

    /// Measures how empty the node is. Returns the unreserved fraction of its CPUs plus the unreserved
    /// fraction of its memory, in millionths.
    pub fn free_share(&self) -> u64 {
        let description = self.node.description.as_ref();
        let share = |free: i64, total: i64| {
            let share = i128::from(free.max(0)) * 1_000_000 / i128::from(total.max(1));
            u64::try_from(share).unwrap_or(0)
        };
        let cpus = share(self.nano_cpus, description.map_or(0, |d| d.nano_cpus));
        cpus + share(self.memory, description.map_or(0, |d| d.memory))
    }
}

/// Returns the task's reservations: CPU in billionths of a core, and memory in bytes.
pub fn reserved(spec: &TaskSpec) -> (i64, i64) {
    let reservations = spec.resources.as_ref().and_then(|r| r.reservations.as_ref());
    reservations.map_or((0, 0), |r| (r.nano_cpus, r.memory))
}

pub fn reserved_generic(spec: &TaskSpec) -> &[GenericResource] {
    let reservations = spec.resources.as_ref().and_then(|r| r.reservations.as_ref());
    reservations.map_or(&[], |r| &r.generic)
}
