//! Counts the CPUs, memory, generic resources and host ports that a node has left. Also counts the node's tasks, so that new tasks can
//! be spread evenly. A task that is about to stop still keeps its reservations.
//!
//! In Swarm: swarmkit manager/scheduler/nodeinfo.go.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;
use std::sync::Arc;

use crate::core::generic::Stock;
use crate::core::state::*;
use crate::core::volumes::is_live;
use crate::model::*;

/// A node with its [`Load`].
pub struct Room<'a> {
    pub node: &'a Node,
    load: Arc<Load>,
}

/// The free resources and the tasks of a node.
#[derive(Clone, Debug)]
pub struct Load {
    pub nano_cpus: i64,
    pub memory: i64,
    pub generic: Stock,
    pub host_ports: BTreeSet<(i32, u32)>,
    /// The number of tasks on the node, without those that were told to stop.
    pub tasks: usize,
    by_service: BTreeMap<String, usize>,
    /// The [`bit`] of each service in `by_service` is set. The scheduler asks every node about a service that most nodes do not run.
    service_bits: [u64; 4],
}

/// The position of a word in `Load::service_bits`, and a bit in that word. The ids of services are random.
fn bit(service_id: &str) -> (usize, u64) {
    let mixed = service_id
        .bytes()
        .take(4)
        .fold(0_u8, |sum, byte| sum.wrapping_mul(37).wrapping_add(byte));
    (usize::from(mixed / 64), 1 << (mixed % 64))
}

/// The loads of all nodes in one state. For a later state, only the nodes that have changed or whose tasks have changed are counted again.
#[derive(Clone, Debug, Default)]
pub struct Loads {
    nodes: Records<Node>,
    tasks: Records<Task>,
    loads: Records<Load>,
}

impl Loads {
    pub fn follow(&mut self, state: &ClusterState) {
        let nodes = std::mem::replace(&mut self.nodes, state.nodes.clone());
        let tasks = std::mem::replace(&mut self.tasks, Records::clone(&state.tasks));
        let mut changed: BTreeSet<&String> = nodes.changes_to(&state.nodes).map(|(id, ..)| id).collect();
        for (_, old, new) in tasks.changes_to(&state.tasks) {
            let [old, new] = [old, new].map(|task| task.filter(|task| is_live(task)));
            if !old.zip(new).is_some_and(|(old, new)| weighs_the_same(old, new)) {
                changed.extend(old.into_iter().chain(new).map(|task| &task.node_id));
            }
        }
        for id in changed {
            match Room::of(state, id) {
                Some(room) => self.loads.insert(id.clone(), room.load),
                None => self.loads.remove(id),
            };
        }
    }

    /// The room of every node in `state`, ordered by node id.
    pub fn rooms<'a>(&self, state: &'a ClusterState) -> Vec<Room<'a>> {
        let mut now = self.clone();
        now.follow(state);
        let pairs = state.nodes.values().zip(now.loads.values().cloned());
        pairs.map(|(node, load)| Room { node, load }).collect()
    }
}

/// Whether two versions of a task are the same for [`Room::add`]. Most changes of a task only change its status.
fn weighs_the_same(old: &Task, new: &Task) -> bool {
    (&old.node_id, &old.service_id, &old.generic, &old.ports)
        == (&new.node_id, &new.service_id, &new.generic, &new.ports)
        && (is_wanted(old), reserved(&old.spec)) == (is_wanted(new), reserved(&new.spec))
}

/// The room of every node, ordered by node id. Reads all tasks.
pub fn rooms(state: &ClusterState) -> Vec<Room<'_>> {
    Loads::default().rooms(state)
}

impl Deref for Room<'_> {
    type Target = Load;

    fn deref(&self) -> &Load {
        &self.load
    }
}

impl<'a> Room<'a> {
    /// `None` if the state has no such node.
    pub fn of(state: &'a ClusterState, node_id: &str) -> Option<Room<'a>> {
        let node = state.nodes.get(node_id)?;
        let description = node.description.as_ref();
        let load = Arc::new(Load {
            nano_cpus: description.map_or(0, |d| d.nano_cpus),
            memory: description.map_or(0, |d| d.memory),
            generic: Stock::new(description.map_or(&[], |d| &d.generic)),
            host_ports: BTreeSet::new(),
            tasks: 0,
            by_service: BTreeMap::new(),
            service_bits: [0; 4],
        });
        let mut room = Room { node, load };
        for task in state.tasks.by(By::LiveOn, node_id) {
            room.add(task, &task.generic);
        }
        Some(room)
    }

    /// Adds a task to the node's totals. A stopping task still holds its reservations and ports, but is not counted for spreading.
    pub fn add(&mut self, task: &Task, generic: &[GenericResource]) {
        let load = Arc::make_mut(&mut self.load);
        let (nano_cpus, memory) = reserved(&task.spec);
        // A node may report any capacity.
        load.nano_cpus = load.nano_cpus.saturating_sub(nano_cpus);
        load.memory = load.memory.saturating_sub(memory);
        load.generic.take(generic);
        load.host_ports.extend(host_ports(task));
        if is_wanted(task) {
            load.tasks += 1;
            *load.by_service.entry(task.service_id.clone()).or_default() += 1;
            let (word, bit) = bit(&task.service_id);
            load.service_bits[word] |= bit;
        }
    }

    pub fn of_service(&self, service_id: &str) -> usize {
        let (word, bit) = bit(service_id);
        if self.service_bits[word] & bit == 0 {
            return 0;
        }
        self.by_service.get(service_id).copied().unwrap_or(0)
    }

    /// Measures how empty the node is: the sum of its unreserved share of CPUs and its unreserved share of memory, in millionths.
    pub fn empty(&self) -> u64 {
        let description = self.node.description.as_ref();
        let share = |left: i64, all: i64| {
            let share = i128::from(left.max(0)) * 1_000_000 / i128::from(all.max(1));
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

pub fn generic(spec: &TaskSpec) -> &[GenericResource] {
    let reservations = spec.resources.as_ref().and_then(|r| r.reservations.as_ref());
    reservations.map_or(&[], |r| &r.generic)
}

pub fn host_ports(task: &Task) -> impl Iterator<Item = (i32, u32)> {
    task.ports
        .iter()
        .filter(|p| p.publish_mode() == PublishMode::Host && p.published_port != 0)
        .map(|p| (p.protocol, p.published_port))
}
