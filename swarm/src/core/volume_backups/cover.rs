//! Decides which volumes have backups, which of them are saved at one instant, and why a volume is left out.

use std::collections::{BTreeMap, BTreeSet};

use super::labels::{self, exclusion};
use crate::core::moves::Users;
use crate::core::state::ClusterState;
use crate::core::volumes;
use crate::model::*;

/// Volumes on one node that are saved at one instant, because tasks write to several of them.
#[derive(Default)]
pub struct Unit<'a> {
    pub volumes: BTreeSet<String>,
    /// The tasks that write to the volumes, with their services.
    pub writers: Vec<(&'a Service, &'a Task)>,
}

/// The volumes that tasks use on one node.
#[derive(Default)]
pub struct Cover<'a> {
    pub units: Vec<Unit<'a>>,
    /// Why each of the other volumes has no backups.
    pub left_out: BTreeMap<String, String>,
}

impl<'a> Cover<'a> {
    pub fn of(state: &'a ClusterState, node_id: &'a str) -> Cover<'a> {
        let (mut cover, mut writers, mut of_clusters) = (Cover::default(), Vec::new(), BTreeMap::new());
        for task in Users::on(state, node_id).tasks() {
            let Some(service) = state.services.get(&task.service_id) else {
                continue;
            };
            let written = volumes::written_by(state, task);
            let reason = exclusion(service, task);
            if reason.is_none() {
                writers.push((&**service, task, written.clone()));
            }
            let reason = reason.unwrap_or_else(|| "no task writes to it".to_string());
            if labels::copies_itself(&service.spec) {
                of_clusters.extend(written.iter().map(|volume| (volume.clone(), reason.clone())));
            }
            let all = volumes::of_task(state, task).into_iter();
            cover.left_out.extend(all.map(|volume| (volume, reason.clone())));
        }
        for (service, task, mut volumes) in writers {
            // The data of a cluster stays out even if a helper writes to the same volume.
            volumes.retain(|volume| !of_clusters.contains_key(volume));
            let writers = vec![(service, task)];
            cover.add(Unit { volumes, writers });
        }
        cover.left_out.extend(of_clusters);
        for volume in cover.units.iter().flat_map(|unit| &unit.volumes) {
            cover.left_out.remove(volume);
        }
        cover
    }

    fn add(&mut self, mut new: Unit<'a>) {
        while let Some(at) = self
            .units
            .iter()
            .position(|unit| !unit.volumes.is_disjoint(&new.volumes))
        {
            let linked = self.units.remove(at);
            new.volumes.extend(linked.volumes);
            new.writers.extend(linked.writers);
        }
        if !new.volumes.is_empty() {
            self.units.push(new);
        }
    }

    pub fn unit_of(&self, volume: &str) -> Option<&Unit<'a>> {
        self.units.iter().find(|unit| unit.volumes.contains(volume))
    }
}
