//! Finds the volumes that belong together because tasks mount several of them. They must stay on one node,
//! and their data must be from the same point in time.

use std::collections::{BTreeMap, BTreeSet};

use skep_model::*;

use super::{lookup, pins};
use crate::state::{By, ClusterState, should_run};
use crate::volume_data::backup_labels::{exclusion, is_excluded_cluster};
use crate::volume_data::local_volumes;

pub struct VolumeGroup<'a> {
    pub state: &'a ClusterState,
    pub volumes: Vec<&'a VolumeRecord>,
    /// The tasks that mount the volumes. A task without an id is a placeholder for a slot.
    pub tasks: Vec<Task>,
}

impl<'a> VolumeGroup<'a> {
    pub fn for_task(state: &'a ClusterState, task: &Task) -> VolumeGroup<'a> {
        let mut group = VolumeGroup {
            state,
            volumes: pins::task_records(state, task),
            tasks: Vec::new(),
        };
        if !group.volumes.is_empty() {
            group.tasks.push(task.clone());
            // A slot whose volumes are on different nodes waits, but must not block the tasks that it shares
            // one of them with.
            group.expand(|volumes| !pins::is_split(state, volumes));
        }
        group
    }

    pub fn for_volume(state: &'a ClusterState, record: &'a VolumeRecord) -> VolumeGroup<'a> {
        let mut group = VolumeGroup {
            state,
            volumes: vec![record],
            tasks: Vec::new(),
        };
        group.expand(|_| true);
        group
    }

    /// Returns the groups of these volumes, each once.
    pub fn for_volumes(
        state: &'a ClusterState,
        records: impl IntoIterator<Item = &'a VolumeRecord>,
    ) -> Vec<VolumeGroup<'a>> {
        let mut seen = BTreeSet::new();
        let mut groups = Vec::new();
        for record in records {
            if !seen.contains(&record.id) {
                let group = VolumeGroup::for_volume(state, record);
                seen.extend(group.volumes.iter().map(|&record| &record.id));
                groups.push(group);
            }
        }
        groups
    }

    /// Whether no task is pinned to the group's volumes.
    pub fn is_unpinned(&self) -> bool {
        self.tasks.is_empty() && self.volumes.iter().all(|record| record.users.is_empty())
    }

    /// Transitively adds the other volumes of every task that is pinned to one of the group's volumes. Skips
    /// a slot unless `includes` accepts its volumes.
    fn expand(&mut self, includes: impl Fn(&[&VolumeRecord]) -> bool) {
        let state = self.state;
        let mut ids: BTreeSet<&VolumeId> = self.volumes.iter().map(|&record| &record.id).collect();
        // A slot or a task may have hundreds of volumes, so each is examined only once.
        let mut slots = BTreeMap::new();
        let mut seen_tasks = BTreeSet::new();
        let mut next = 0;
        while let Some(record) = self.volumes.get(next).copied() {
            next += 1;
            for user in &record.users {
                let slot = slots.entry(user).or_insert_with(|| {
                    let (service, slot) = lookup::slot_of(state, user)?;
                    let task = lookup::placeholder(service, slot);
                    let volumes = lookup::slot_volumes(state, &task);
                    includes(&volumes).then_some((task, volumes))
                });
                let slot = slot.take_if(|(_, volumes)| volumes.iter().any(|other| other.id == record.id));
                if let Some((task, volumes)) = slot {
                    self.add(task, volumes, &mut ids);
                }
            }
            let tasks = state.tasks.by(By::LiveOn, &record.node_id);
            for task in tasks.filter(|task| should_run(task) && task.preassigned) {
                if local_volumes::uses(state, task, std::slice::from_ref(&record.name))
                    && seen_tasks.insert(&task.id)
                {
                    let volumes = pins::task_records(state, task);
                    if !volumes.is_empty() {
                        self.add(Task::clone(task), volumes, &mut ids);
                    }
                }
            }
        }
    }

    /// `ids` holds the ids of the group's volumes.
    fn add(&mut self, task: Task, volumes: Vec<&'a VolumeRecord>, ids: &mut BTreeSet<&'a VolumeId>) {
        let is_same = |other: &Task| (&other.service_id, other.slot) == (&task.service_id, task.slot);
        if !self.tasks.iter().any(is_same) {
            self.tasks.push(task);
        }
        self.volumes
            .extend(volumes.into_iter().filter(|&record| ids.insert(&record.id)));
    }

    /// Whether a backup may be restored over the volume's data. False if all tasks that write to the volume
    /// are excluded from backups. Also false if one of them is excluded as clustered software, which stale
    /// data can break.
    pub fn uses_backups(&self, record: &VolumeRecord) -> bool {
        let writers: Vec<(&Service, &Task)> = (self.tasks.iter())
            .filter(|task| local_volumes::writes(self.state, task, &record.name))
            .filter_map(|task| Some((&**self.state.services.get(&task.service_id)?, task)))
            .collect();
        let is_saved = writers
            .iter()
            .any(|(service, task)| exclusion(self.state, service, task).is_none());
        let is_cluster = writers
            .iter()
            .any(|(service, _)| is_excluded_cluster(self.state, service));
        writers.is_empty() || is_saved && !is_cluster
    }

    /// Returns the backup that would replace the volume's data if the data were lost.
    pub fn backup_of(&self, record: &'a VolumeRecord) -> Option<&'a BackupRef> {
        record.backup.as_ref().filter(|_| self.uses_backups(record))
    }
}
