//! Rejects a running task when its node no longer meets the task's constraints. Also rejects a task if its
//! node no longer has the reserved CPUs, memory or generic resources. `scheduler/` chooses the nodes for new
//! tasks.
//!
//! In Swarm: swarmkit manager/orchestrator/constraintenforcer.

use std::collections::BTreeMap;

use skep_model::*;

use super::round::{Round, Services};
use super::update;
use crate::constraint::{self, Constraint};
use crate::data_rules;
use crate::generic_resources::ResourcePool;
use crate::scheduler::node_info::reserved;
use crate::state::*;

/// The resources that an active node has left. The reservations of its tasks are subtracted in order, oldest
/// task first.
struct FreeResources {
    /// The free CPU (in billionths of a core) and free memory (in bytes). `None` until the node's Engine has
    /// reported its capacity.
    capacity: Option<(i64, i64)>,
    generic: ResourcePool,
}

/// Evicts tasks that no longer fit their node. Checks only active nodes: drained nodes lose their tasks
/// anyway, and paused nodes keep their tasks. Checks resources only if `check_resources` is set, because a
/// node can become overbooked only when the node itself changes.
pub fn enforce<'a>(round: &mut Round<'a, '_>, services: &Services<'a>, check_resources: bool) {
    let mut free: BTreeMap<&NodeId, FreeResources> = BTreeMap::new();
    let mut parsed: BTreeMap<(&ServiceId, u64), Option<Vec<Constraint>>> = BTreeMap::new();
    for task in oldest_first(round, services) {
        let is_active = |node: &&Node| node.spec.availability() == Availability::Active;
        let Some(node) = round.node(task).filter(is_active) else {
            continue;
        };
        let (spec, version) = effective_spec(round.state, task);
        let constraints = parsed
            .entry((&task.service_id, version))
            .or_insert_with(|| constraint::parse_all(spec.constraints()));
        let met = constraints.as_ref().is_none_or(|all| {
            constraint::all_met(all, node)
                || task.volume_node == node.id && data_rules::is_unpinned(round.state, task, all, node)
        });
        let mut fits = || {
            let free = free.entry(&node.id).or_insert_with(|| FreeResources::new(node));
            free.take(task)
        };
        if !met || check_resources && !fits() {
            round.touched.insert(&task.id);
            round.add_step(TaskAction::Evict(task.id.clone()));
        }
    }
}

/// Returns the spec whose constraints the task's node must meet, and that spec's version. This is normally
/// the service's current spec, because some spec changes do not replace the task. A task that an update has
/// yet to replace is checked against its own spec, so that evictions do not replace tasks faster than the
/// update would.
fn effective_spec<'a>(state: &'a ClusterState, task: &'a Task) -> (&'a TaskSpec, u64) {
    let settled =
        |service: &Service| task.spec_version == service.spec_version || update::is_complete(service);
    match state.services.get(&task.service_id).filter(|s| settled(s)) {
        Some(service) => (&service.spec.task, service.spec_version),
        None => (&task.spec, task.spec_version),
    }
}

/// Lists the assigned, unfinished tasks that should run and have a reservation or a constraint. The oldest
/// task comes first.
fn oldest_first<'a>(round: &Round<'a, '_>, services: &Services<'a>) -> Vec<&'a Task> {
    let needs_check = |task: &&Task| {
        should_run(task)
            && task.status.state >= TaskState::Assigned
            && !has_ended(task)
            && !is_evicted(task)
            && !round.touched.contains(&task.id)
            && (reserved(&task.spec) != (0, 0)
                || !task.generic.is_empty()
                || !task.spec.constraints().is_empty()
                || !effective_spec(round.state, task).0.constraints().is_empty())
    };
    let tasks = services.slots().flat_map(|(_, slot)| slot).copied();
    let mut tasks: Vec<&Task> = tasks.filter(needs_check).collect();
    tasks.sort_by_key(|t| (t.meta.created_at, &t.id));
    tasks
}

impl FreeResources {
    fn new(node: &Node) -> FreeResources {
        let description = node.description.as_ref();
        let capacity = description.map(|d| (d.nano_cpus, d.memory));
        FreeResources {
            capacity: capacity.filter(|c| *c != (0, 0)),
            generic: ResourcePool::new(description.map_or(&[], |d| &d.generic)),
        }
    }

    /// Subtracts the task's reservations. Returns false if the node does not have enough left.
    fn take(&mut self, task: &Task) -> bool {
        let Some((nano_cpus, memory)) = self.capacity else {
            return true;
        };
        let (reserved_cpus, reserved_memory) = reserved(&task.spec);
        if reserved_cpus > nano_cpus.max(0)
            || reserved_memory > memory.max(0)
            || !self.generic.has(&task.generic)
        {
            return false;
        }
        self.capacity = Some((nano_cpus - reserved_cpus, memory - reserved_memory));
        self.generic.take(&task.generic);
        true
    }
}
