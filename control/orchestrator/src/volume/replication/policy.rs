//! Decides which volumes are replicated, how often, and why a volume is excluded. Volumes that move together
//! are replicated together.

use std::collections::BTreeSet;

use skep_model::*;

use crate::state::ClusterState;
use crate::volume::moves::{MoveGroup, VolumeUsers};
use crate::volume_data::backup_labels::{OFF, get};
use crate::volume_data::clusters::replicates_itself;
use crate::volume_data::local_volumes;
use crate::volume_data::replication_labels as labels;

/// A group of volumes on one node that are replicated together. Volumes are grouped if one task mounts
/// several of them.
pub struct ConsistencyGroup<'a> {
    pub node_id: &'a NodeId,
    /// The volume names, sorted.
    pub volumes: Vec<String>,
    /// The same volumes, with the tasks that use them.
    pub linked: MoveGroup<'a>,
    pub settings: Result<Settings, Exclusion>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Settings {
    pub interval: Nanos,
    pub max_pause: Nanos,
    /// The timeout for automatic failover, if that is enabled.
    pub failover_timeout: Option<Nanos>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Exclusion {
    pub reason: String,
    /// Whether the volumes are excluded because a label explicitly disables replication. Other exclusions may
    /// be temporary, or result from removing the service that requested replication.
    pub is_disabled: bool,
}

/// Returns the consistency groups of all nodes. Empty if replication is not requested anywhere and no standby
/// copy is left.
pub fn all_groups(state: &ClusterState) -> Vec<ConsistencyGroup<'_>> {
    let wants_replication =
        |spec: &ServiceSpec| labels::is_enabled(spec) || labels::failover_timeout(spec).is_some();
    let is_requested = state.replication_interval != 0
        || state
            .services
            .values()
            .any(|service| wants_replication(&service.spec));
    if !is_requested && state.volume_replications.is_empty() {
        return Vec::new();
    }
    let tasks = state
        .tasks
        .values()
        .filter(|task| !task.spec.container.mounts.is_empty());
    let tasks = tasks.filter(|task| !local_volumes::task_volumes(state, task).is_empty());
    let nodes: BTreeSet<&NodeId> = tasks.map(|task| local_volumes::node_with_data(task)).collect();
    let nodes = nodes.into_iter().filter(|id| state.nodes.contains_key(*id));
    nodes.flat_map(|id| groups_on_node(state, id)).collect()
}

/// Returns the consistency groups of one node.
pub fn groups_on_node<'a>(state: &'a ClusterState, node_id: &'a NodeId) -> Vec<ConsistencyGroup<'a>> {
    let users = VolumeUsers::on_node(state, node_id);
    let mut groups = Vec::<ConsistencyGroup>::new();
    let mut seen = BTreeSet::new();
    for volume in users.volumes().into_iter().map(str::to_string) {
        if !seen.contains(&volume) {
            let linked = users.group(&[volume]);
            seen.extend(linked.volumes.iter().cloned());
            groups.push(ConsistencyGroup {
                node_id,
                volumes: linked.volumes.iter().cloned().collect(),
                settings: settings(state, node_id, &linked),
                linked,
            });
        }
    }
    groups
}

impl ConsistencyGroup<'_> {
    /// Whether all services of the group let this node store their data.
    pub fn allows(&self, state: &ClusterState, node: &Node) -> bool {
        self.linked.tasks().iter().all(|task| {
            let label = local_volumes::labels_of(state, task).get(labels::NODES);
            labels::allows(label.map_or(labels::default_nodes(state), String::as_str), node)
        })
    }

    /// Whether the standby copy is on a node that the group does not allow.
    pub fn forbids(&self, state: &ClusterState, replication: &VolumeReplication) -> bool {
        state
            .nodes
            .get(&replication.to)
            .is_some_and(|node| !self.allows(state, node))
    }

    /// Returns the group's replications: those that have exactly its volumes, and an allowed standby node. A
    /// copy of a removed volume of the same name is not among them.
    pub fn replications<'s>(&self, state: &'s ClusterState) -> Vec<&'s VolumeReplication> {
        let all = state
            .volume_replications
            .values()
            .map(|replication| &**replication);
        all.filter(|replication| replication.from == self.node_id && replication.volumes == self.volumes)
            .filter(|replication| replication.removed_volumes.is_empty() && !self.forbids(state, replication))
            .collect()
    }

    /// Returns the standby copy with the newest recovery point.
    pub fn best_standby<'s>(&self, state: &'s ClusterState) -> Option<&'s VolumeReplication> {
        self.replications(state)
            .into_iter()
            .max_by_key(|replication| (replication.newest_at(), replication.created_at))
    }

    /// Explains to users why the group has no standby copy.
    pub fn no_standby_reason(&self) -> String {
        let exclusion = self.settings.as_ref().err();
        exclusion
            .map_or("no other node has become its standby yet", |exclusion| {
                &exclusion.reason
            })
            .to_string()
    }

    /// Returns the group's lease. Ignores a lease whose standby has already taken over.
    pub fn lease<'s>(&self, state: &'s ClusterState) -> Option<&'s VolumeLease> {
        let mut all = state.volume_leases.values().map(|lease| &**lease);
        all.find(|lease| !lease.is_lost && lease.covers(self.node_id, &self.volumes))
    }
}

fn settings(state: &ClusterState, node_id: &NodeId, linked: &MoveGroup) -> Result<Settings, Exclusion> {
    let tasks = linked.tasks().iter().filter(|task| !task.id.is_empty());
    let users: Vec<(&Service, &Task)> = tasks
        .filter_map(|task| Some((&**state.services.get(&task.service_id)?, &**task)))
        .collect();
    let specs = || users.iter().map(|(service, _)| &service.spec);
    let failover = specs().filter_map(labels::failover_timeout).max();
    if let Some(spec) = specs().find(|spec| get(spec, labels::REPLICATION) == OFF) {
        let reason = format!(
            "service {} has the label {}=false",
            spec.name,
            labels::REPLICATION
        );
        return Err(Exclusion {
            reason,
            is_disabled: true,
        });
    }
    let is_requested =
        state.replication_interval != 0 || failover.is_some() || specs().any(labels::is_enabled);
    let reason = match is_requested {
        true => failed_precondition(state, node_id, linked, &users),
        false => Some("replication is off ('skep volume replication on')".to_string()),
    };
    if let Some(reason) = reason {
        return Err(Exclusion {
            reason,
            is_disabled: false,
        });
    }
    let swarm_interval = Some(state.replication_interval).filter(|interval| *interval != 0);
    Ok(Settings {
        interval: specs()
            .filter_map(labels::interval)
            .min()
            .or(swarm_interval)
            .unwrap_or(labels::DEFAULT_INTERVAL),
        max_pause: specs()
            .filter_map(labels::max_pause)
            .max()
            .unwrap_or(labels::DEFAULT_PAUSE),
        failover_timeout: failover,
    })
}

fn failed_precondition(
    state: &ClusterState,
    node_id: &NodeId,
    linked: &MoveGroup,
    users: &[(&Service, &Task)],
) -> Option<String> {
    let writes = |task: &Task| !local_volumes::written_by(state, task).is_empty();
    let user_reason = |(service, task): &(&Service, &Task)| {
        let name = &service.spec.name;
        if replicates_itself(state, service) && !labels::is_enabled(&service.spec) {
            Some(format!(
                "service {name} is a cluster that replicates its own data, and an old copy could break it"
            ))
        } else {
            task.is_data_non_local
                .then(|| "its data is not on the node".to_string())
        }
    };
    let has_run = users
        .iter()
        .any(|(_, task)| writes(task) && local_volumes::node_with_data(task) == node_id);
    let unused = || (!has_run).then(|| "no task has written to it".to_string());
    linked
        .failed_precondition()
        .or_else(|| users.iter().find_map(user_reason))
        .or_else(unused)
}

/// Whether the standby's recovery point is missing, or older than three intervals plus two minutes at `now`.
pub fn is_too_old(replication: &VolumeReplication, now: Timestamp) -> bool {
    replication
        .newest_at()
        .is_none_or(|at| now.saturating_sub(at) > 3 * replication.interval + 120 * SECOND)
}

/// Returns the reason why replication makes no progress, if one is known.
pub fn stall_reason(state: &ClusterState, replication: &VolumeReplication) -> Option<String> {
    let standby = state.name_of_node(&replication.to);
    if !state.may_run(&replication.to) {
        Some(format!("{standby} is down"))
    } else if !replication.standby.error.is_empty() {
        Some(format!("{standby}: {}", replication.standby.error))
    } else {
        Some(replication.source.error.clone()).filter(|error| !error.is_empty())
    }
}
