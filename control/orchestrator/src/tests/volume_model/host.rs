//! The simulated agents. Each step of theirs is that of `agent/volume/src/identity/`, `backups/`,
//! `replication/` or `agent/volume/src/moves/`, on a disk in memory.

use std::collections::{BTreeMap, BTreeSet};

use skep_model::*;

use super::Model;
use super::oracle::Data;
use super::rule::volume_name;
use super::writers::Containers;
use crate::assign::assign;
use crate::volume_data::records::verify_on_node::{self, DiskState, Step};

/// The data of some volumes at one point in time, by name.
pub type Contents = BTreeMap<String, Option<Data>>;

pub struct Snapshot {
    pub reference: BackupRef,
    pub contents: Contents,
    pub volume_ids: Vec<VolumeId>,
}

#[derive(Clone, Default)]
pub struct VolumeDir {
    pub data: Option<Data>,
    pub marker: Option<VolumeMarker>,
    pub is_other_dir: bool,
    pub is_former_dir: bool,
}

#[derive(Default)]
pub struct Host {
    pub node_id: String,
    pub is_off: bool,
    pub disk: BTreeMap<String, VolumeDir>,
    /// The volumes of each running container, by task id.
    pub running: BTreeMap<String, Vec<String>>,
    pub containers: Containers,
    /// The volumes that the agent has seen since Docker started.
    pub seen: BTreeSet<VolumeId>,
    /// By the id of the copy or the move.
    pub received: BTreeMap<String, Contents>,
    /// The markers of the data in each standby, by the id of the copy.
    standby_markers: BTreeMap<String, Vec<VolumeMarker>>,
    /// The volumes in the last snapshot of the host.
    pub snapshot: Option<BTreeMap<String, VolumeDir>>,
    pub was_rolled_back: bool,
    last_report: ReportVolumes,
}

impl Host {
    pub fn data(&self, name: &str) -> Option<Data> {
        self.disk.get(name)?.data
    }

    fn on_disk(&self, name: &str) -> DiskState {
        let dir = self.disk.get(name);
        DiskState {
            is_external: false,
            exists: dir.is_some(),
            has_data: self.data(name).is_some(),
            marker: dir.and_then(|dir| dir.marker.clone()),
            is_other_dir: dir.is_some_and(|dir| dir.is_other_dir),
            is_former_dir: dir.is_some_and(|dir| dir.is_former_dir),
            // Every container of the model writes to its volumes.
            was_empty: false,
            was_seen: false,
        }
    }

    fn mark(&mut self, marker: VolumeMarker) {
        let dir = self.disk.entry(marker.name.clone()).or_default();
        dir.marker = Some(marker);
        dir.is_other_dir = false;
        dir.is_former_dir = false;
    }

    fn install(&mut self, contents: Contents) {
        self.disk.extend(contents.into_iter().map(|(name, data)| {
            (
                name,
                VolumeDir {
                    data,
                    ..VolumeDir::default()
                },
            )
        }));
    }

    fn is_in_use(&self, name: &String) -> bool {
        self.running.values().any(|names| names.contains(name))
    }

    /// The data for a backup, a copy or a move. `None` if a volume does not have its valid data.
    fn read(&mut self, items: &Assignments, names: &[String]) -> Option<Contents> {
        for item in names.iter().filter_map(|name| items.volumes.get(name)) {
            match verify_on_node::step(item, &self.on_disk(&item.expected.name)) {
                Step::Use => {}
                Step::Mark => self.mark(item.expected.clone()),
                _ => return None,
            }
        }
        Some(names.iter().map(|name| (name.clone(), self.data(name))).collect())
    }
}

impl Model {
    pub fn host_of(&self, node_id: &str) -> Option<usize> {
        self.hosts.iter().position(|host| host.node_id == node_id)
    }

    pub fn is_member(&self, host: usize) -> bool {
        let node = self.world.state.nodes.get(self.hosts[host].node_id.as_str());
        node.is_some_and(|node| !node.has_left)
    }

    pub fn run_host(&mut self, host: usize) {
        if self.hosts[host].is_off || !self.is_member(host) {
            self.hosts[host].seen.clear();
            return self.hosts[host].running.clear();
        }
        let node_id = self.hosts[host].node_id.clone();
        if !self.world.state.is_ready(&node_id.as_str().into()) {
            self.world.set_state(&node_id, NodeState::Ready);
        }
        let released = BTreeSet::from_iter(self.world.state.tasks.keys().cloned());
        let items = assign(&self.world.state, &node_id.as_str().into(), &released);
        self.stop_containers(host, &items);
        items
            .tasks
            .values()
            .for_each(|task| self.run_task(host, &items, task));
        items
            .volume_jobs
            .values()
            .for_each(|job| self.run_job(host, &items, job));
        items
            .moves
            .values()
            .for_each(|of| self.run_move(host, &items, of));
        items
            .replications
            .values()
            .for_each(|copy| self.run_copy(host, &items, copy));
        self.report_volumes(host, &items);
        self.report_names(host);
        self.write_volumes(host);
    }

    /// Each running container writes to its volumes.
    fn write_volumes(&mut self, host: usize) {
        let pinned = self.running_pinned();
        let Host { running, disk, .. } = &mut self.hosts[host];
        for name in running.values().flatten() {
            let dir = disk.entry(name.clone()).or_default();
            let is_pinned = |data| pinned.iter().any(|(_, _, other)| *other == data);
            dir.data = dir
                .data
                .map(|data| match self.oracle.is_newest(data) || is_pinned(data) {
                    true => self.oracle.write(data),
                    // Another host has newer data, so an unpinned task's copy begins a new lineage.
                    false => self.oracle.start_unpinned(name, None, None),
                });
        }
    }

    fn run_task(&mut self, host: usize, items: &Assignments, task: &TaskAssignment) {
        let names = Vec::from_iter(
            task.spec
                .container
                .mounts
                .iter()
                .map(|mount| volume_name(mount, task.slot)),
        );
        let is_running = self.hosts[host].running.contains_key(task.id.as_str());
        let state = if task.should_stop() {
            if is_running {
                TaskState::Running
            } else {
                TaskState::Shutdown
            }
        } else if is_running && task.desired_state == TaskState::Complete {
            self.hosts[host].running.remove(task.id.as_str());
            TaskState::Complete
        } else if is_running {
            TaskState::Running
        } else if task.observed_state == TaskState::Complete {
            TaskState::Complete
        } else if task.observed_state >= TaskState::Running {
            TaskState::Failed
        } else if !names.iter().all(|name| self.prepare(host, items, name)) {
            TaskState::Preparing
        } else if task.desired_state == TaskState::Ready || !self.start_container(host, items, task, &names) {
            TaskState::Ready
        } else {
            for name in &names {
                // Docker creates the volume with the container, and the agent then marks it.
                self.hosts[host].disk.entry(name.clone()).or_default();
                assert!(self.prepare(host, items, name));
                let (service, found) = (&task.service.name, self.hosts[host].data(name));
                let data = if self.is_pinned(service, task.slot, name) {
                    self.note_start(task, name, found);
                    self.oracle
                        .start(&format!("{service}.{}", task.slot), name, found)
                } else {
                    let shared = self.job_lineage.as_ref().filter(|(job, _)| job == service);
                    self.oracle
                        .start_unpinned(name, found, shared.map(|(_, lineage)| *lineage))
                };
                self.hosts[host].disk.entry(name.clone()).or_default().data = Some(data);
            }
            self.hosts[host].running.insert(task.id.to_string(), names);
            TaskState::Running
        };
        if task.observed_state < state {
            self.world.report(&task.id, state);
        }
    }

    /// Returns whether a task may use the volume.
    fn prepare(&mut self, host: usize, items: &Assignments, name: &String) -> bool {
        let host = &mut self.hosts[host];
        let is_swapped = |item: &VolumeJobAssignment| {
            item.job.phase() == VolumeJobPhase::Swapping && item.job.volumes.contains(name)
        };
        if items.volume_jobs.values().any(is_swapped) {
            return false;
        }
        let Some(item) = items.volumes.get(name) else {
            return true;
        };
        let step = verify_on_node::step(item, &host.on_disk(name));
        let data = match step {
            Step::Use | Step::Create => return true,
            Step::Wait(_) => return false,
            Step::Reset | Step::Restore if host.is_in_use(name) => return false,
            Step::Mark => host.data(name),
            Step::Reset => None,
            Step::Restore => {
                assert!(!items.repositories.is_empty());
                if !self.rule.was_pinned(name) {
                    self.oracle
                        .violations
                        .push(format!("{name} is restored, and is not pinned"));
                }
                let mut snapshots = self.repository.iter();
                snapshots
                    .find(|snapshot| snapshot.reference.id == item.backup)
                    .unwrap()
                    .contents[name]
            }
        };
        let marker = verify_on_node::marker(item, &host.on_disk(name));
        host.install([(name.clone(), data)].into());
        host.mark(VolumeMarker {
            is_restored: step == Step::Restore,
            ..marker
        });
        true
    }

    fn run_job(&mut self, host: usize, items: &Assignments, item: &VolumeJobAssignment) {
        let job = &item.job;
        let mut status = VolumeJobStatus::default();
        let phase = match job.kind() {
            VolumeJobKind::Backup => match self.save(host, items, job) {
                Some(id) => {
                    status.backup = id;
                    VolumeJobPhase::Done
                }
                None => VolumeJobPhase::Failed,
            },
            VolumeJobKind::Restore => match self.contents_for(job) {
                None => VolumeJobPhase::Failed,
                Some(_) if !item.may_swap => VolumeJobPhase::Swapping,
                Some(contents) => {
                    self.accept(&job.node_id, contents.clone());
                    self.hosts[host].install(contents);
                    VolumeJobPhase::Done
                }
            },
            VolumeJobKind::Test | VolumeJobKind::Prune => VolumeJobPhase::Done,
        };
        if phase != job.phase() {
            self.apply(Change::ReportVolumeJob(ReportVolumeJob {
                id: job.id.clone(),
                node_id: job.node_id.clone(),
                phase: phase.into(),
                status,
            }));
        }
    }

    /// The data that a restore puts in place.
    fn contents_for(&self, job: &VolumeJob) -> Option<Contents> {
        let mut contents = match &job.recovery_point {
            Some(instant) => self.copy_contents(&instant.replication_id)?,
            None => self
                .repository
                .iter()
                .find(|one| one.reference.id == job.backup)?
                .contents
                .clone(),
        };
        contents.retain(|name, _| job.volumes.contains(name));
        Some(contents)
    }

    pub fn copy_contents(&self, id: &str) -> Option<Contents> {
        self.hosts.iter().find_map(|host| host.received.get(id).cloned())
    }

    fn save(&mut self, host: usize, items: &Assignments, job: &VolumeJob) -> Option<String> {
        let contents = self.hosts[host].read(items, &job.volumes)?;
        self.announce_copy(host, items, &job.volumes, true)?;
        let mut volume_ids = Vec::new();
        for (name, data) in &contents {
            if let Some(marker) = &self.hosts[host].disk.get(name)?.marker {
                volume_ids.push(marker.id.clone());
            }
            data.inspect(|data| self.oracle.saved(*data));
        }
        let id = self.new_id("b");
        let reference = BackupRef {
            id: id.clone(),
            at: self.world.now,
            ..BackupRef::default()
        };
        self.repository.push(Snapshot {
            reference,
            contents,
            volume_ids,
        });
        Some(id)
    }

    fn run_move(&mut self, host: usize, items: &Assignments, item: &MoveAssignment) {
        let known = &self.world.state.volume_moves[&item.id];
        let before = if item.is_source {
            &known.source
        } else {
            &known.target
        }
        .clone();
        let mut status = before.clone();
        match (item.is_source, item.phase()) {
            (true, MovePhase::Moved) if item.volumes.iter().any(|name| self.hosts[host].is_in_use(name)) => {}
            (true, MovePhase::Moved) => {
                self.hosts[host]
                    .disk
                    .retain(|name, _| !item.volumes.contains(name));
                status.is_done = true;
            }
            (true, phase) => match (
                self.hosts[host].read(items, &item.volumes),
                self.host_of(&item.peer.node_id),
            ) {
                (Some(contents), Some(target)) if phase == MovePhase::Sending => {
                    self.hosts[target].received.insert(item.id.to_string(), contents);
                }
                (Some(_), _) => status.is_ready = true,
                (None, _) => status.error = "the data is not valid".to_string(),
            },
            (false, MovePhase::Sending) if !status.is_complete => {
                let host = &mut self.hosts[host];
                if let Some(contents) = host
                    .received
                    .get(item.replication_id.as_deref().unwrap_or(&item.id))
                    .cloned()
                {
                    let replaced = contents
                        .keys()
                        .map(|name| (name.clone(), host.data(name)))
                        .collect();
                    host.received.insert(format!("replaced-{}", item.id), replaced);
                    host.install(contents);
                    status.is_complete = true;
                } else if item.replication_id.is_some() {
                    status.error = "the copy is gone".to_string();
                }
            }
            (false, phase @ (MovePhase::Moved | MovePhase::Failed)) => {
                let replaced = self.hosts[host].received.remove(&format!("replaced-{}", item.id));
                replaced
                    .into_iter()
                    .filter(|_| phase == MovePhase::Failed)
                    .for_each(|old| self.hosts[host].install(old));
                status.is_done = true;
            }
            (false, _) => status.is_ready = true,
        }
        if status != before {
            let id = item.id.clone();
            let node_id = self.hosts[host].node_id.clone();
            self.apply(Change::ReportMove(ReportMove {
                id,
                node_id: node_id.into(),
                status,
            }));
        }
    }

    /// Makes a round if the last one was a minute ago.
    fn run_copy(&mut self, host: usize, items: &Assignments, item: &ReplicationAssignment) {
        let Some(copy) = self.world.state.volume_replications.get(&item.id).cloned() else {
            return;
        };
        let standby = self
            .host_of(&copy.to)
            .filter(|standby| !self.hosts[*standby].is_off);
        let is_old = |at: Timestamp| self.world.now - at >= item.interval;
        let is_due = item.is_source && !item.is_paused && copy.newest_at().is_none_or(is_old);
        let Some(standby) = standby.filter(|_| is_due) else {
            return;
        };
        let Some(contents) = self.hosts[host].read(items, &item.volumes) else {
            return;
        };
        let stored = self.hosts[standby].received.get(item.id.as_str()).cloned();
        let is_changed = stored.as_ref() != Some(&contents);
        let Some(markers) = self.announce_copy(host, items, &item.volumes, is_changed) else {
            return;
        };
        if is_changed {
            self.hosts[standby]
                .standby_markers
                .insert(item.id.to_string(), markers);
        }
        for (name, old) in stored.into_iter().flatten() {
            self.oracle.replicated(old, contents[&name]);
        }
        self.hosts[standby].received.insert(item.id.to_string(), contents);
        let status = ReplicationStatus {
            port: Some(1),
            times: Some(RecoveryTimes {
                newest_at: self.world.now,
                ..RecoveryTimes::default()
            }),
            ..ReplicationStatus::default()
        };
        let id = item.id.clone();
        let node_id = copy.to.clone();
        self.apply(Change::ReportReplication(ReportReplication {
            id,
            node_id,
            status,
        }));
    }

    fn report_volumes(&mut self, host: usize, items: &Assignments) {
        let host = &mut self.hosts[host];
        let mut report = ReportVolumes {
            node_id: host.node_id.clone().into(),
            scan: items.volume_scans.values().next().map_or(0, |scan| scan.index),
            ..ReportVolumes::default()
        };
        let mut is_recorded = report.scan == 0;
        for (name, item) in &items.volumes {
            if item.source() == VolumeSource::Existing
                && verify_on_node::step(item, &host.on_disk(name)) == Step::Mark
            {
                host.mark(item.expected.clone());
            }
            let disk = DiskState {
                was_seen: host.seen.contains(&item.expected.id),
                ..host.on_disk(name)
            };
            let state = verify_on_node::state(item, &disk);
            if disk.exists && state != VolumeState::Absent {
                host.seen.insert(item.expected.id.clone());
            }
            is_recorded &= state == item.state();
            report.statuses.push(VolumeStatus {
                id: item.expected.id.clone(),
                generation: item.expected.generation,
                state: state.into(),
            });
        }
        report.markers = host.disk.values().filter_map(|dir| dir.marker.clone()).collect();
        if report.scan != 0 {
            let standbys = items.replications.values().filter(|copy| !copy.is_source);
            let markers = standbys.filter_map(|copy| host.standby_markers.get(copy.id.as_str()));
            report
                .markers
                .extend(markers.flatten().map(|marker| VolumeMarker {
                    name: String::new(),
                    ..marker.clone()
                }));
        }
        if report != host.last_report || !is_recorded {
            host.last_report = report.clone();
            self.apply(Change::ReportVolumes(report));
        }
    }
}
