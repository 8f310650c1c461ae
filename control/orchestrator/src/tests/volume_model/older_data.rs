//! The model's hosts that return with older data, and its deliberate removals. Also the fixed histories for
//! both.

use std::collections::BTreeMap;

use skep_model::*;

use super::Model;
use super::events::Event::{self, *};
use super::host::Contents;
use crate::volume_data::local_volumes;

impl Model {
    /// The host raises the volumes' versions before it stores a copy of them, unless `is_changed` is false.
    /// Returns the markers, if the managers allow the copy.
    pub fn announce_copy(
        &mut self,
        host: usize,
        items: &Assignments,
        names: &[String],
        is_changed: bool,
    ) -> Option<Vec<VolumeMarker>> {
        let mut markers = Vec::new();
        for item in names.iter().filter_map(|name| items.volumes.get(name)) {
            let dir = self.hosts[host].disk.get_mut(&item.expected.name);
            let marker = dir?.marker.as_mut()?;
            let advanced = marker.advanced(&item.expected)?;
            if is_changed {
                *marker = advanced;
            }
            markers.push(marker.clone());
        }
        self.report(host, VolumeReportKind::Copying, markers.clone())
            .then_some(markers)
    }

    fn report(&mut self, host: usize, kind: VolumeReportKind, markers: Vec<VolumeMarker>) -> bool {
        self.apply(Change::ReportVolumes(ReportVolumes {
            node_id: self.hosts[host].node_id.clone().into(),
            kind: kind.into(),
            markers,
            ..ReportVolumes::default()
        }))
    }

    fn is_up(&self, host: usize) -> bool {
        !self.hosts[host].is_off && self.is_member(host)
    }

    pub fn take_snapshot(&mut self, host: usize) {
        self.hosts[host].snapshot = Some(self.hosts[host].disk.clone());
    }

    /// The host restarts with the volumes of its snapshot. Tasks may start on that data only if no backup and
    /// no standby has newer data.
    pub fn roll_back(&mut self, host: usize) {
        self.settle();
        let Some(snapshot) = self.hosts[host].snapshot.clone().filter(|_| self.is_up(host)) else {
            return;
        };
        self.handle(&PowerOff(host));
        let lost = std::mem::replace(&mut self.hosts[host].disk, snapshot.clone());
        self.hosts[host].was_rolled_back = true;
        self.note_losses();
        let standbys = self.world.state.volume_replications.keys();
        let standbys = standbys.filter_map(|id| self.copy_contents(id));
        let in_standbys = Vec::from_iter(standbys.flat_map(Contents::into_values).flatten());
        for (name, dir) in snapshot {
            let Some(old) = dir.data else { continue };
            // The snapshot may bring back a volume whose newest data was deleted.
            let newest = self.oracle.newest(old);
            let is_deleted = self.hosts.iter().all(|host| host.data(&name) != Some(newest));
            let replaced = lost.get(&name).and_then(|dir| dir.data);
            if let Some(new) = replaced.or(is_deleted.then_some(newest)) {
                self.oracle.rolled_back(old, new, &in_standbys);
            }
        }
        self.handle(&PowerOn(host));
    }

    pub fn snapshot_then_roll_back(&mut self, host: usize) {
        for event in [Snapshot(host), WaitMinutes(2), RollBack(host)] {
            self.handle(&event);
        }
    }

    pub fn restore_volumes_then_swarm(&mut self, host: usize) {
        for event in [SaveSwarm, Restore(host), Settle, RestoreSwarm] {
            self.handle(&event);
        }
    }

    /// `docker volume rm`. The managers must forget the volume if, and only if, the removal is deliberate.
    pub fn remove_volume(&mut self, host: usize, name: &str) {
        self.settle();
        let is_in_use = self.hosts[host]
            .running
            .values()
            .flatten()
            .any(|used| used == name);
        if is_in_use || !self.is_up(host) {
            return;
        }
        let state = self.world.state.clone();
        let removed = self.hosts[host].disk.remove(name);
        let markers = Vec::from_iter(removed.and_then(|dir| dir.marker));
        self.report(host, VolumeReportKind::Removed, markers);
        if let Some(record) = local_volumes::record(&state, &self.hosts[host].node_id.as_str().into(), name) {
            let mut mounts = state
                .services
                .values()
                .flat_map(|service| &service.spec.task.container.mounts);
            let is_deliberate =
                record.state() == VolumeState::InPlace && mounts.all(|mount| mount.source != name);
            let is_forgotten = !self.world.state.volumes.contains_key(&record.id);
            let is_busy = !state.volume_scans.is_empty()
                || state.volume_moves.values().any(|of| !of.phase().is_decided());
            if is_forgotten != is_deliberate && (is_forgotten || !is_busy) {
                let text = format!("the removal of {record:?} counts as deliberate: {is_forgotten}");
                self.oracle.violations.push(text);
            }
            if is_forgotten {
                self.oracle.give_up(&record.users, name);
            }
        }
        self.note_losses();
    }

    /// A host that was never rolled back must not be told that the newest data is older data.
    pub fn check_mismatches(&mut self) {
        let records = self.world.state.volumes.values();
        for record in records.filter(|record| record.has_data() && record.state() == VolumeState::Mismatch) {
            let host = self.host_of(&record.node_id).filter(|host| self.is_up(*host));
            let host = host
                .map(|host| &self.hosts[host])
                .filter(|host| !host.was_rolled_back);
            let data = host.and_then(|host| host.data(&record.name));
            if data.is_some_and(|data| self.oracle.is_newest(data)) {
                let text = format!("the newest data counts as older data: {record:?}");
                self.oracle.violations.push(text);
            }
        }
    }
}

/// `db` runs on the first host. The swarm settles after each event.
fn after(has_backups: bool, has_copies: bool, history: &[Event]) -> Model {
    let mut model = Model::new(true);
    let protect = Protect {
        has_backups,
        has_copies,
    };
    for event in [protect, Deploy(0)].iter().chain(history) {
        model.handle(event);
        model.settle();
    }
    model
}

#[test]
fn a_restored_swarm_finds_the_data_of_a_restored_volume() {
    let mut model = after(true, false, &[Backup(0), RestoreVolumesThenSwarm(0)]);
    assert_eq!((model.waiting().len(), model.oracle.violations.len()), (0, 0));

    // The oracle notices a record that expects the version of the replaced data.
    for id in Vec::from_iter(model.world.state.volumes.keys().cloned()) {
        model.world.state.volumes.edit(&id).unwrap().version += 1;
    }
    model.settle();
    assert!(model.oracle.violations[0].contains("the newest data counts as older data"));
}

#[test]
fn a_host_that_returns_from_a_snapshot_waits() {
    let history = [
        Snapshot(0),
        WaitMinutes(2),
        Backup(0),
        RollBack(0),
        WaitMinutes(2),
    ];
    for (has_backups, has_copies) in [(true, false), (false, true), (true, true)] {
        let model = after(has_backups, has_copies, &history);
        let errors = Vec::from_iter(model.waiting().into_values());
        assert!(
            errors.len() == 1 && errors[0].contains("has older data"),
            "{errors:?}"
        );
        assert_eq!(model.play(&[]), [""; 0]);
    }
}

#[test]
fn the_oracle_notices_a_rollback_that_the_managers_miss() {
    let mut model = after(false, true, &[Snapshot(0), WaitMinutes(2)]);
    let current = model.hosts[0].disk.clone();
    for (name, dir) in model.hosts[0].snapshot.iter_mut().flatten() {
        dir.marker.clone_from(&current[name].marker);
    }
    assert_ne!(model.play(&[RollBack(0)]), [""; 0]);
}

fn standbys(model: &Model) -> Vec<BTreeMap<String, Contents>> {
    model.hosts.iter().map(|host| host.received.clone()).collect()
}

fn standby_host(model: &Model) -> usize {
    let mut hosts = model.hosts.iter();
    hosts.position(|host| !host.received.is_empty()).unwrap()
}

fn has_older_data(model: &Model) -> bool {
    let mut records = model.world.state.volumes.values();
    records.any(|record| record.state() == VolumeState::Mismatch)
}

#[test]
fn a_standby_reveals_a_snapshot_that_is_not_older_than_the_restored_swarm() {
    let rollback = [SnapshotThenRollBack(0)];
    let same_version = [&[SaveSwarm][..], &rollback].concat();
    let later_version = [&[SaveSwarm, WaitMinutes(2)][..], &rollback].concat();
    let host_is_off = [&same_version[..], &[PowerOff(0)]].concat();
    for history in [same_version, later_version, host_is_off] {
        let mut model = after(false, true, &history);
        let before = standbys(&model);
        for event in [RestoreSwarm, PowerOn(0), Settle, WaitMinutes(2), Settle] {
            model.handle(&event);
        }
        assert!(has_older_data(&model), "{history:?}");
        assert_eq!(model.waiting().len(), 1, "{history:?}");
        assert_eq!(standbys(&model), before, "{history:?}");
        assert_eq!(model.play(&[]), [""; 0], "{history:?}");
    }
}

#[test]
fn a_standby_that_was_down_during_the_restore_is_not_overwritten() {
    let mut model = after(false, true, &[SaveSwarm, SnapshotThenRollBack(0)]);
    let (standby, before) = (standby_host(&model), standbys(&model));
    for event in [PowerOff(standby), RestoreSwarm, Settle, PowerOn(standby), Settle] {
        model.handle(&event);
    }
    assert!(has_older_data(&model));
    assert_eq!(standbys(&model), before);
}

#[test]
fn a_standby_does_not_question_current_or_chosen_data() {
    let current = [SaveSwarm, WaitMinutes(2), RestoreSwarm];
    let chosen = [SaveSwarm, SnapshotThenRollBack(0), FollowAdvice(0), RestoreSwarm];
    for history in [&current[..], &chosen[..]] {
        let model = after(false, true, history);
        assert!(!has_older_data(&model), "{history:?}");
        assert_eq!(model.waiting().len(), 0, "{history:?}");
    }
}

#[test]
fn only_the_requested_scan_of_the_standby_node_raises_a_record() {
    let mut model = after(false, true, &[SaveSwarm]);
    let standby = standby_host(&model);
    let other = if standby == 1 { 2 } else { 1 };
    model.handle(&RestoreSwarm);
    let recorded = model.world.state.volumes.values().next().unwrap().marker();
    let mut claim = |host: usize, version| {
        let node_id = NodeId::from(model.hosts[host].node_id.as_str());
        let scan = model.world.state.volume_scans.get(&node_id).copied().unwrap_or(0);
        let marker = VolumeMarker {
            name: String::new(),
            version,
            ..recorded.clone()
        };
        assert!(model.apply(Change::ReportVolumes(ReportVolumes {
            node_id,
            scan,
            markers: vec![marker],
            ..ReportVolumes::default()
        })));
        model.world.state.volumes[recorded.id.as_str()].version
    };
    assert_eq!(claim(other, 100), recorded.version);
    assert_eq!(claim(standby, 200), 200);
    assert_eq!(claim(standby, 300), 200);
}

#[test]
fn a_restored_swarm_detects_a_snapshot_that_is_older_than_its_state() {
    let history = [Snapshot(0), WaitMinutes(2), SaveSwarm, RollBack(0)];
    let mut model = after(false, true, &history);
    let before = standbys(&model);
    for event in [RestoreSwarm, Settle, WaitMinutes(2), Settle] {
        model.handle(&event);
    }
    assert_eq!(model.waiting().len(), 1);
    assert_eq!(standbys(&model), before);

    // The oracle would have noticed an overwrite.
    let newest = before.iter().flat_map(|received| received.values()).next();
    let older = model.hosts[0].data("a");
    model.oracle.replicated(newest.unwrap()["a"], older);
    assert!(model.oracle.violations.pop().unwrap().contains("overwrites"));

    // A person may choose the older data.
    assert_eq!(model.play(&[]), [""; 0]);
}

#[test]
fn a_host_does_not_wait_unless_newer_data_exists() {
    let reboot = after(true, true, &[WaitMinutes(2), Backup(0), PowerOff(0), PowerOn(0)]);
    let unprotected = after(false, false, &[Snapshot(0), WaitMinutes(2), RollBack(0)]);
    for model in [reboot, unprotected] {
        assert_eq!(model.waiting().len(), 0);
        assert_eq!(model.play(&[]), [""; 0]);
    }
}

#[test]
fn a_deliberate_removal_starts_afresh_and_a_prune_does_not() {
    let returns = |removal: &[Event]| {
        let model = after(true, false, &[&[Remove(0)], removal, &[Deploy(0)]].concat());
        let saved = model.repository[0].contents["a"].unwrap().lineage;
        let running = model.hosts.iter().find(|host| !host.running.is_empty());
        let is_same = running.unwrap().data("a").unwrap().lineage == saved;
        assert_eq!(model.play(&[]), [""; 0]);
        is_same
    };
    assert!(!returns(&[RemoveVolume(0, "a"), RemoveVolume(0, "b")]));
    assert!(returns(&[Prune(0)]));
}

#[test]
fn a_stale_copy_does_not_become_valid_by_another_rollback() {
    let history = [Move("a", 2), SnapshotThenRollBack(0), RollBack(0)];
    assert_eq!(after(false, false, &history).play(&[PowerOff(2)]), [""; 0]);
}

#[test]
fn a_deliberate_removal_in_a_restored_swarm_waits_for_no_dead_node() {
    let restore = [SaveSwarm, PowerOff(3), RestoreSwarm];
    let recreate = [Remove(0), RemoveVolume(0, "a"), RemoveVolume(0, "b"), Deploy(0)];
    let model = after(false, false, &[&restore[..], &recreate].concat());
    assert_eq!(model.waiting(), BTreeMap::new());
}

#[test]
fn a_snapshot_may_bring_back_a_deleted_volume() {
    let history = [Snapshot(0), StartWithoutDisk(0), Prune(0), RollBack(0)];
    assert_eq!(after(false, true, &[]).play(&history), [""; 0]);
}

#[test]
fn a_task_does_not_wait_for_a_standby_that_was_not_chosen() {
    let history = [
        SnapshotThenRollBack(0),
        Rejoin(0),
        PowerOff(1),
        FollowAdvice(3),
        PowerOff(0),
    ];
    assert_eq!(after(false, true, &[]).play(&history), [""; 0]);
}
