//! Decides which tasks start on their old nodes, so that every task that runs today runs again. Notes the
//! tasks for which that is uncertain.
//!
//! A pin makes a service move together with its hosts, which takes downtime. So a task without data is pinned
//! only if it might find no other node.

use std::collections::{BTreeMap, BTreeSet};

use skep_migrate_common::loss::Loss;
use skep_model::*;
use skep_orchestrator::placement_labels::has_local_data;
use skep_orchestrator::state::{is_global, is_job, node_name};

use super::history::latest_tasks;
use crate::core::capacity::{Workload, is_eligible, is_sure_to_fit, unschedulable_reason};
use crate::core::inventory::{Inventories, has_undistributed_image};
use crate::core::loss_notes::Notes;
use crate::core::service_requirements::has_host_data;
use crate::core::swarmkit::{OldService, OldSwarm, OldTask};

/// Returns the services that might lose tasks if the scheduler chose their nodes.
pub fn needing_old_nodes(old: &OldSwarm, hosts: &Inventories) -> BTreeSet<ServiceId> {
    let accepts_tasks =
        |node: &&Node| node.spec.availability() == Availability::Active && node.state() != NodeState::Down;
    let nodes = Vec::from_iter(old.nodes.iter().filter(accepts_tasks));
    let all = Vec::from_iter(old.services.iter().map(|service| {
        let running = latest_tasks(old, service).filter(|task| task.is_running());
        Workload {
            spec: &service.spec,
            running_on: running.map(|task| &task.node_id).collect(),
        }
    }));
    let at_risk = old.services.iter().zip(&all).filter(|(service, workload)| {
        !is_job(&service.spec)
            && (!is_sure_to_fit(workload, &all, &nodes)
                || has_undistributed_image(&service.id, &service.spec, hosts))
    });
    at_risk.map(|(service, _)| service.id.clone()).collect()
}

/// Returns the tasks whose successors start on the same node. `needing_old_nodes` is the result of
/// [`needing_old_nodes`].
pub fn pinned_tasks(
    old: &OldSwarm,
    needing_old_nodes: &BTreeSet<ServiceId>,
    notes: &mut Notes,
) -> BTreeSet<TaskId> {
    let node_of = |task: &OldTask| old.nodes.iter().find(|node| node.id == task.node_id);
    let mut candidates = Vec::new();
    let mut by_node: BTreeMap<&NodeId, Vec<&ServiceSpec>> = BTreeMap::new();
    for service in &old.services {
        let spec = &service.spec;
        let is_needed = needing_old_nodes.contains(&service.id);
        for task in latest_tasks(old, service) {
            let node = node_of(task);
            if !should_pin(service, task, node, is_needed) {
                continue;
            }
            candidates.push((service, task, is_needed));
            if !is_job(spec) && node.is_some_and(|node| is_eligible(spec, node)) {
                by_node.entry(&task.node_id).or_default().push(spec);
            }
        }
    }
    let mut pinned = BTreeSet::new();
    let mut texts = BTreeSet::new();
    for (service, task, is_needed) in candidates {
        let spec = &service.spec;
        let neighbors = by_node.get(&task.node_id).map_or(&[][..], Vec::as_slice);
        let refusal =
            node_of(task).and_then(|node| Some((node, unschedulable_reason(spec, node, neighbors)?)));
        let has_no_other_node = has_host_data(spec) || is_global(spec);
        // A pin would make the task wait for a node that refuses it.
        if refusal.is_none() || has_no_other_node {
            pinned.insert(task.id.clone());
        }
        if let Some((node, reason)) = refusal
            && task.is_running()
            && !is_job(spec)
            && (has_no_other_node || is_needed)
        {
            let (service, node) = (&spec.name, node_name(node));
            texts.insert(format!(
                "service {service}: a task may not start again, because its node {node} {reason}"
            ));
        }
    }
    for text in texts {
        notes.add_uncertainty(Loss::Tasks, text);
    }
    pinned
}

/// Whether the successor of `task` should start on the same node.
fn should_pin(service: &OldService, task: &OldTask, node: Option<&Node>, needs_old_nodes: bool) -> bool {
    let spec = &service.spec;
    if has_host_data(spec) {
        return true;
    }
    if is_global(spec) {
        // The pin lets the task start on a paused node. A drained node may be a paused node that the
        // migration has drained.
        return task.is_running()
            || node.is_some_and(|node| node.spec.availability() != Availability::Active);
    }
    // A task without volume affinity may leave its volume, but the migration is no reason to.
    task.is_running() && (needs_old_nodes || has_local_data(&spec.task))
}
