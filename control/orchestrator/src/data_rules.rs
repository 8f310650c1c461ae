//! The one interface of the scheduler and the planners to data: which nodes a task's volumes and databases allow,
//! which they prefer, and why the task waits. `volume_data/` holds the rules. A migration from Swarm pins tasks to
//! their old nodes, so `imported_services.rs` enters here too.

use skep_model::*;

use crate::constraint::Constraint;
pub use crate::imported_services::{
    creates_pinned_task as creates_task_with_priority, has_priority, is_available, is_pinned as ignores_pause,
};
use crate::state::{ClusterState, node_name};
pub use crate::volume_data::clusters::is_cluster;
use crate::volume_data::directory_pins::{self, PinnedDirectory};
pub use crate::volume_data::local_volumes::{Wait, is_unpinned, nodes_by_slot};
pub use crate::volume_data::pin_advice::{Obstacle, give_up_advice};
use crate::volume_data::records::group::VolumeGroup;
pub use crate::volume_data::records::lookup::slot_of;
use crate::volume_data::records::lookup::{self, LocalMount};
pub use crate::volume_data::records::pins::{is_pinned, owner_slots, slot_rank};
use crate::volume_data::records::placement::{self, DataPlacement, DataPreference};
use crate::volume_data::records::start_decision::Reason;
use crate::volume_data::records::{pins, service_groups};
use crate::volume_data::{local_volumes, pin_advice};
use crate::{imported_services, kept_tasks};

pub struct DataRules<'a> {
    state: &'a ClusterState,
    task: &'a Task,
    placement: DataPlacement<'a>,
    pub preference: DataPreference<'a>,
    /// The node with the task's data, if `skep.volume.ignore-constraints` exempts it from the constraints.
    pub exempt_node: Option<&'a NodeId>,
}

impl<'a> DataRules<'a> {
    /// `constraints` are those of the task, or `None` if they are invalid.
    pub fn for_task(
        state: &'a ClusterState,
        task: &'a Task,
        constraints: Option<&[Constraint]>,
    ) -> DataRules<'a> {
        let placement = DataPlacement::for_task(state, task);
        let previous = state.nodes.get(&task.volume_node);
        let with_data = constraints.zip(previous.or_else(|| state.nodes.get(placement.node_id()?)));
        let exempt = with_data.filter(|(all, node)| is_unpinned(state, task, all, node));
        DataRules {
            state,
            task,
            placement,
            preference: DataPreference::for_task(state, task),
            exempt_node: exempt.map(|(_, node)| &node.id),
        }
    }

    /// The only node that the task may use, if its data or a migration pins it.
    pub fn only_node(&self) -> Option<&'a NodeId> {
        (self.placement.node_id()).or_else(|| imported_services::pinned_node(self.state, self.task))
    }

    /// Why the data rules out all nodes, if it does.
    pub fn wait(&self) -> Option<&Wait> {
        self.placement.blocked.as_ref()
    }

    /// Why the data rules out this node, if it does. A pin to another node does not count.
    pub fn wait_on(&self, node_id: &NodeId) -> Option<&Wait> {
        let mut exclusions = self.placement.exclusions.iter();
        self.wait()
            .or_else(|| Some(&exclusions.find(|exclusion| exclusion.node_id == node_id)?.wait))
    }

    /// The reason for an excluded node that says more than "no suitable node", because the user must act.
    pub fn main_exclusion(&self) -> Option<&Wait> {
        let mut waits = self.placement.exclusions.iter().map(|exclusion| &exclusion.wait);
        waits.find(|wait| wait.reason == ErrorReason::Duplicate)
    }

    /// The bind-mounted database that the task is pinned to.
    pub fn directory(&self) -> Option<PinnedDirectory<'a>> {
        self.placement.directory
    }

    fn volume(&self) -> Option<&'a VolumeRecord> {
        self.placement.record.filter(|_| !self.task.preassigned)
    }

    /// The task's error if its data pins it to `node`, which cannot take it.
    pub fn pin_error(&self, node: &Node, obstacle: &Obstacle) -> Option<String> {
        // The directory comes first, because a volume's advice would not release it.
        match self.directory() {
            Some(directory) => Some(pin_advice::directory_error(self.state, directory, obstacle)),
            None => Some(pin_advice::error(
                self.state,
                self.task,
                self.volume()?,
                node,
                obstacle,
            )),
        }
    }

    /// The user's choices if a volume pins the task to `node`, which cannot take it.
    pub fn pin_choices(&self, node: &Node, obstacle: &Obstacle) -> Option<String> {
        Some(pin_advice::choices(
            self.state,
            self.task,
            self.volume()?,
            node,
            obstacle,
        ))
    }

    /// Says which data pins the task to `node`, and lists the user's choices.
    pub fn describe_pin(&self, node: &Node) -> Option<(String, String)> {
        if let Some(directory) = self.directory() {
            let (path, name) = (&directory.pin.directory, node_name(directory.node));
            let text = format!("the database in directory {path} is on {name}");
            return Some((text, pin_advice::directory_choices(self.state, directory)));
        }
        let text = format!("volume {} is on {}", self.volume()?.name, node_name(node));
        Some((text, self.pin_choices(node, &Obstacle::Unavailable)?))
    }
}

/// Whether the task's data and the node's availability allow the assignment.
pub fn allows(state: &ClusterState, task: &Task, node: &Node) -> bool {
    is_available(state, node, task) && DataPlacement::for_task(state, task).allows(&node.id)
}

/// Returns a key that is equal for two tasks of one spec only if they have the same [`DataRules`].
pub fn key<'a>(state: &'a ClusterState, task: &'a Task) -> impl Ord + use<'a> {
    let records = pins::task_records(state, task).into_iter();
    (
        &task.volume_node,
        local_volumes::task_volumes(state, task),
        Vec::from_iter(records.map(|record| &record.id)),
        directory_pins::of_task(state, task).map(|pin| &pin.id),
        imported_services::pinned_node(state, task),
    )
}

/// The order in which a round schedules tasks, according to their data.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Turn {
    /// The task has data on a node. Other tasks must not take its place there. The number is the slot's position
    /// among the volume's users, so a service that joined later does not displace an earlier one.
    Pinned(usize),
    /// The task needs no volume of another service.
    Independent,
    /// The task places a volume, and may follow a service that places another one in this round.
    Mixed,
    /// The task places no volume, but may follow one.
    Following,
}

impl Turn {
    pub fn of(state: &ClusterState, task: &Task) -> Turn {
        let mounts = lookup::mounts(state, task);
        let mut own = (mounts.iter()).filter_map(|mount| lookup::slot_volume(state, task, mount));
        if let Some(record) = own.find(|record| lookup::is_pinned(state, record)) {
            let user = local_volumes::user_of(task);
            Turn::Pinned(record.users.iter().take_while(|other| **other != user).count())
        } else if has_pinned_directory(state, task) {
            Turn::Pinned(0)
        } else if mounts.iter().all(LocalMount::creates_pin) {
            Turn::Independent
        } else if mounts.iter().any(LocalMount::creates_pin) {
            Turn::Mixed
        } else {
            Turn::Following
        }
    }
}

/// Whether the task's slot is pinned to a volume.
pub fn has_pinned_slot(state: &ClusterState, task: &Task) -> bool {
    slot_rank(state, task) > 0
}

/// Whether the task is pinned to a bind-mounted database.
pub fn has_pinned_directory(state: &ClusterState, task: &Task) -> bool {
    directory_pins::find(state, task).is_some()
}

/// Whether a user must choose the task's data, or the data is on a node that `is_away`.
pub fn is_unreachable(state: &ClusterState, task: &Task, is_away: impl Fn(&Node) -> bool) -> bool {
    if task.spec.container.mounts.is_empty() {
        return false;
    }
    let group = VolumeGroup::for_task(state, task);
    if let Some((_, reason)) = placement::failed_precondition(&group) {
        // New mounts can cause a split, and would cause it in every slot.
        return !matches!(reason, Reason::Split(_));
    }
    let mut records = group.volumes.iter();
    let record = records.find(|record| lookup::is_pinned(state, record));
    let node = record.and_then(|record| state.nodes.get(&record.node_id).map(|node| &**node));
    node.or_else(|| Some(directory_pins::find(state, task)?.node))
        .is_some_and(is_away)
}

/// Whether the service's constraints rule out the node with the data that the task's slot is pinned to.
pub fn is_ruled_out(state: &ClusterState, service: &Service, task: &Task) -> bool {
    let spec = &service.spec.task;
    if task.preassigned || spec.container.mounts.is_empty() || spec.constraints().is_empty() {
        return false;
    }
    let new = Task {
        spec: spec.clone(),
        ports: service.ports.clone(),
        ..task.clone()
    };
    let mut records = pins::task_records(state, &new).into_iter();
    records.any(|record| lookup::is_pinned(state, record) && !pins::may_run_on(state, &new, &record.node_id))
}

/// The node with the task's pinned directory, or else the node with the local volumes of its slot.
pub fn last_node<'a>(state: &'a ClusterState, task: &'a Task) -> &'a NodeId {
    directory_pins::find(state, task).map_or(&task.volume_node, |found| &found.node.id)
}

/// Whether the task must run beside other services, because they use the same volumes.
pub fn shares_data(state: &ClusterState, task: &Task) -> bool {
    service_groups::of_task(state, task).is_some()
}

/// Like [`has_pinned_slot`], for a task that is yet to be created.
pub fn creates_pinned_task(state: &ClusterState, create: &CreateTask) -> bool {
    let service = state.services.get(&create.service_id);
    let with_mounts = service.filter(|service| !service.spec.task.container.mounts.is_empty());
    with_mounts.is_some_and(|service| has_pinned_slot(state, &lookup::placeholder(service, create.slot)))
}

/// Takes from `pending` the tasks whose data a removed task may still write to, on a node without its agent.
/// This is no part of [`DataRules`], because it visits all nodes.
pub fn take_held<'a>(state: &ClusterState, pending: &mut Vec<&'a Task>) -> Vec<(&'a Task, Wait)> {
    let mut held = Vec::new();
    if pending.iter().all(|task| task.spec.container.mounts.is_empty()) {
        return held;
    }
    for old in kept_tasks::removed(state) {
        let node = state.name_of_node(&old.node_id);
        let text = format!("waiting for the agent of node {node}, where the slot's old task still runs");
        let successors = pending.extract_if(.., |task| kept_tasks::succeeds(task, old));
        held.extend(successors.map(|task| (task, text.clone().into())));
    }
    held
}
