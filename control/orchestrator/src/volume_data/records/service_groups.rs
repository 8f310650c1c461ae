//! Keeps all tasks of the services with the same label `skep.volume.group` on one node.
//!
//! That node is the one with the group's volumes. The label lists them, so a member finds them even before
//! the services that mount them exist. A group without data runs where its first task runs. `apply` checks
//! each assignment again, so tasks that are scheduled in one round also follow the first.

use skep_model::*;

use super::lookup;
use crate::placement_labels::group;
use crate::state::{By, ClusterState, is_live, node_name, should_run};
use crate::volume_data::directory_pins::{self, PinnedDirectory};
use crate::volume_data::local_volumes::{self, NodeExclusion};

/// Returns the group of the task's service. A task of a global service cannot follow a group.
pub fn of_task<'a>(state: &'a ClusterState, task: &Task) -> Option<&'a str> {
    group(&state.services.get(&task.service_id)?.spec).filter(|_| !task.preassigned)
}

/// Returns a volume on the node with the group's data. Returns `None` if there is no data, or if it is on
/// several nodes.
pub fn volume<'a>(state: &'a ClusterState, group: &str) -> Option<&'a VolumeRecord> {
    let listed = group
        .split(',')
        .flat_map(|name| local_volumes::named(state, name.trim()));
    // The label cannot list the volumes of single slots. It may also list a name that several nodes have.
    let used = tasks(state, group).flat_map(|task| lookup::slot_volumes(state, task));
    on_one_node(state, listed).or_else(|| on_one_node(state, used))
}

/// Returns the directory that another task of the group is pinned to, unless the task may not run there.
pub fn directory<'a>(state: &'a ClusterState, task: &Task) -> Option<PinnedDirectory<'a>> {
    let members = tasks(state, of_task(state, task)?);
    let mut found = members.filter_map(|member| directory_pins::find(state, member));
    found.find(|directory| lookup::allows(state, task, &directory.node.id))
}

/// Excludes all nodes but the one on which another task of the group runs.
pub fn excluded_nodes(state: &ClusterState, task: &Task) -> Vec<NodeExclusion> {
    // Ignore a node that the task's constraints rule out. After a change of the group's constraints, the first
    // member that is updated would otherwise wait for the others, which may in turn wait for it.
    let can_join = |node: &&Node| {
        state.may_run(&node.id)
            && node.spec.availability() != Availability::Drain
            && lookup::allows(state, task, &node.id)
    };
    let members = of_task(state, task)
        .into_iter()
        .flat_map(|group| tasks(state, group));
    let mut live = members.filter(|other| is_live(other));
    let found = live.find_map(|other| {
        let node = state.nodes.get(&other.node_id).map(|node| &**node);
        Some((other, node.filter(can_join)?))
    });
    let Some((other, node)) = found else {
        return Vec::new();
    };
    let reason = format!(
        "the task must run with service {} on {}",
        other.service.name,
        node_name(node)
    );
    let others = state.nodes.keys().filter(|id| **id != node.id);
    others.map(|id| NodeExclusion::new(id, reason.clone())).collect()
}

/// The group's tasks that should run.
fn tasks<'a>(state: &'a ClusterState, group: &str) -> impl Iterator<Item = &'a Task> + use<'a> {
    let services = state.services.by(By::Group, group);
    let tasks = services.flat_map(|service| state.tasks.by(By::Service, &service.id));
    tasks.map(|task| &**task).filter(|task| should_run(task))
}

fn on_one_node<'a>(
    state: &ClusterState,
    records: impl Iterator<Item = &'a VolumeRecord>,
) -> Option<&'a VolumeRecord> {
    let mut placed =
        records.filter(|record| record.state() != VolumeState::External && lookup::is_pinned(state, record));
    let first = placed.next()?;
    placed
        .all(|record| record.node_id == first.node_id)
        .then_some(first)
}
