//! Decides which volumes are backed up, which of them must be saved at the same point in time, and why a
//! volume is excluded.

use std::collections::{BTreeMap, BTreeSet};

use skep_model::*;

use crate::state::ClusterState;
use crate::volume::moves::VolumeUsers;
use crate::volume_data::backup_labels::{self, exclusion};
use crate::volume_data::local_volumes;

/// A group of volumes on one node that are backed up at the same point in time. Volumes are grouped if one
/// task writes to several of them.
#[derive(Default)]
pub struct ConsistencyGroup<'a> {
    pub volumes: BTreeSet<String>,
    /// The tasks that write to the volumes, with their services.
    pub writers: Vec<(&'a Service, &'a Task)>,
}

/// The backup policy for the volumes that tasks use on one node.
#[derive(Default)]
pub struct Policy<'a> {
    pub groups: Vec<ConsistencyGroup<'a>>,
    /// The volumes that are not backed up, each with the reason.
    pub excluded: BTreeMap<String, String>,
}

impl<'a> Policy<'a> {
    pub fn for_node(state: &'a ClusterState, node_id: &'a NodeId) -> Policy<'a> {
        let mut policy = Policy::default();
        let mut writers = Vec::new();
        let mut cluster_volumes = BTreeMap::new();
        for task in VolumeUsers::on_node(state, node_id).tasks() {
            let Some(service) = state.services.get(&task.service_id) else {
                continue;
            };
            let written = local_volumes::written_by(state, task);
            let reason = exclusion(state, service, task);
            if reason.is_none() {
                writers.push((&**service, task, written.clone()));
            }
            let reason = reason.unwrap_or_else(|| "no task writes to it".to_string());
            if backup_labels::is_excluded_cluster(state, service) {
                cluster_volumes.extend(written.iter().map(|volume| (volume.clone(), reason.clone())));
            }
            let all = local_volumes::task_volumes(state, task).into_iter();
            policy.excluded.extend(all.map(|volume| (volume, reason.clone())));
        }
        for (service, task, mut volumes) in writers {
            // Clustered software replicates its own data. Its volumes are not backed up, even if another task
            // writes to them too.
            volumes.retain(|volume| !cluster_volumes.contains_key(volume));
            let writers = vec![(service, task)];
            policy.add(ConsistencyGroup { volumes, writers });
        }
        policy.excluded.extend(cluster_volumes);
        for volume in policy.groups.iter().flat_map(|group| &group.volumes) {
            policy.excluded.remove(volume);
        }
        policy
    }

    /// Adds a group, and merges it with all groups that share one of its volumes.
    fn add(&mut self, mut new: ConsistencyGroup<'a>) {
        while let Some(at) = self
            .groups
            .iter()
            .position(|group| !group.volumes.is_disjoint(&new.volumes))
        {
            let linked = self.groups.remove(at);
            new.volumes.extend(linked.volumes);
            new.writers.extend(linked.writers);
        }
        if !new.volumes.is_empty() {
            self.groups.push(new);
        }
    }

    pub fn group_of(&self, volume: &str) -> Option<&ConsistencyGroup<'a>> {
        self.groups.iter().find(|group| group.volumes.contains(volume))
    }
}
