//! The model's hosts that start without their disks, and its check that `skep status` reports a task that starts
//! empty after the removal of its node. Also the fixed histories for both.

use std::collections::{BTreeMap, BTreeSet};

use skep_model::*;

use super::Model;
use super::events::Event::{self, *};
use super::host::Contents;
use super::oracle::{Data, Users};
use crate::conditions::{Evidence, evaluate, issues};
use crate::volume_data::records::lookup;

/// The data that was lost with a node, since a person last chose any data.
#[derive(Default)]
pub struct Losses {
    /// The slots of existing services, and the names under which they have lost their data.
    users: Users,
    /// The tasks that have then started empty.
    tasks: BTreeSet<TaskId>,
}

impl Model {
    pub fn start_without_disk(&mut self, host: usize) {
        self.settle();
        let disk = std::mem::take(&mut self.hosts[host].disk);
        self.run_unmounted(host);
        let host = &mut self.hosts[host];
        // Unpinned tasks do not wait for the disk. When it returns, it hides what they have written since.
        host.was_rolled_back |= disk.keys().any(|name| host.data(name).is_some());
        host.disk.extend(disk);
    }

    pub fn start_without_data(&mut self, host: usize) {
        self.settle();
        self.uncover(host, &Contents::new());
    }

    pub fn start_on_older_files(&mut self, host: usize) {
        self.settle();
        let dirs = self.hosts[host].disk.iter();
        let older = Contents::from_iter(dirs.map(|(name, dir)| (name.clone(), dir.data)));
        self.settle();
        self.uncover(host, &older);
    }

    /// Runs the host for a while on the contents that lie below its mounts.
    fn uncover(&mut self, host: usize, below: &Contents) {
        let mut hidden = BTreeMap::new();
        for (name, dir) in &mut self.hosts[host].disk {
            hidden.insert(name.clone(), dir.data);
            dir.data = below.get(name).copied().flatten();
            dir.is_other_dir = true;
            dir.is_former_dir = dir.data.is_some();
        }
        self.run_unmounted(host);
        for (name, dir) in &mut self.hosts[host].disk {
            if let Some(data) = hidden.remove(name) {
                dir.data = data;
                dir.is_other_dir = false;
                dir.is_former_dir = false;
            }
        }
    }

    /// Restarts Docker, waits until a sync is due, and stops Docker again.
    fn run_unmounted(&mut self, host: usize) {
        for events in [&[Settle, WaitMinutes(2), Settle][..], &[]] {
            self.hosts[host].running.clear();
            self.hosts[host].seen.clear();
            events.iter().for_each(|event| self.handle(event));
        }
    }

    /// `known` has the slots that had data before the removal.
    pub fn note_node_removal(&mut self, mut known: Users) {
        let left = self.oracle.users_with_data();
        known
            .retain(|key, _| !left.contains_key(key) && lookup::slot_of(&self.world.state, &key.0).is_some());
        self.losses.users.extend(known);
    }

    pub fn note_start(&mut self, task: &TaskAssignment, name: &str, found: Option<Data>) {
        let user = format!("{}.{}", task.service.name, task.slot);
        let lineage = self.oracle.lineage(&user, name);
        let lost = self.losses.users.remove(&(user, name.to_string()));
        if lost.is_some() && lost == lineage && found.is_none() {
            self.losses.tasks.insert(task.id.clone());
        }
    }

    pub fn check_losses_are_reported(&mut self) {
        for id in std::mem::take(&mut self.losses.tasks) {
            let is_running = self
                .hosts
                .iter()
                .any(|host| host.running.contains_key(id.as_str()));
            if is_running && self.fresh_findings().is_empty() {
                self.oracle
                    .violations
                    .push(format!("task {id} has started empty in silence"));
            }
        }
    }

    pub fn fresh_findings(&self) -> Vec<String> {
        let evidence = Evidence {
            now: self.world.now / SECOND,
            ..Evidence::default()
        };
        let all = issues(&evaluate(&self.world.state, &evidence)).into_iter();
        let fresh = all.filter(|issue| issue.finding.id.as_str() == "volume-fresh");
        fresh.map(|issue| issue.finding.text).collect()
    }
}

/// `db` runs on the first host. The swarm settles after each event.
fn after(has_rule: bool, is_protected: bool, history: &[Event]) -> Model {
    let mut model = Model::new(has_rule);
    let protect = Protect {
        has_backups: is_protected,
        has_copies: is_protected,
    };
    for event in [protect, Deploy(0)].iter().chain(history) {
        model.handle(event);
        model.settle();
    }
    model
}

#[test]
fn a_task_waits_for_a_disk_that_is_not_mounted_and_starts_when_it_returns() {
    for event in [StartWithoutDisk(0), StartWithoutData(0), StartOnOlderFiles(0)] {
        let history = [event];
        for is_protected in [false, true] {
            let model = after(true, is_protected, &history);
            assert_eq!((model.waiting().len(), model.hosts[0].running.len()), (0, 1));
            assert_eq!(model.play(&[]), [""; 0]);
        }
        assert_ne!(after(false, false, &history).play(&[]), [""; 0]);
    }
}

#[test]
fn files_that_were_copied_back_are_used_once_they_are_chosen() {
    for is_protected in [false, true] {
        let mut model = after(true, is_protected, &[PowerOff(0)]);
        let data = model.hosts[0].data("a").unwrap();
        model.hosts[0].disk.get_mut("a").unwrap().is_former_dir = true;
        model.handle(&PowerOn(0));
        model.settle();
        let error = String::from_iter(model.waiting().into_values());
        let advice = "you have copied it back, use one of: ";
        let choice = "node:h0 (keeps b, and starts with what is in a now, which may be older files or none)";
        assert!(error.contains(advice) && error.contains(choice), "{error}");
        assert!(model.hosts[0].running.is_empty());

        assert!(model.choose("a", "node:h0"));
        model.settle();
        assert_eq!(model.hosts[0].running.len(), 1);
        assert_eq!(model.hosts[0].data("a").unwrap().lineage, data.lineage);
        assert_eq!(model.play(&[]), [""; 0]);
    }
}

#[test]
fn older_files_keep_no_unpinned_task_waiting() {
    let mut model = after(true, false, &[Scale(0, 2)]);
    let dirs = model.hosts[1].disk.values_mut();
    dirs.for_each(|dir| dir.is_former_dir = true);
    model.hosts[1].running.clear();
    model.settle();
    assert_eq!((model.waiting().len(), model.hosts[1].running.len()), (0, 1));
}

#[test]
fn a_disk_that_returns_late_stops_no_unpinned_task() {
    let late_disk = [Scale(0, 2), StartWithoutDisk(1)];
    let model = after(true, false, &late_disk);
    assert_eq!((model.waiting().len(), model.hosts[1].running.len()), (0, 1));

    // No task asks for the data when the disk returns.
    let mut model = after(true, false, &[]);
    for event in late_disk
        .iter()
        .chain(&[Remove(0), Settle, Deploy(0), Scale(0, 2), Settle])
    {
        model.handle(event);
    }
    assert_eq!((model.waiting().len(), model.hosts[1].running.len()), (0, 1));
    assert_eq!(model.play(&[]), [""; 0]);
}

#[test]
fn a_volume_that_is_missing_after_a_reboot_starts_empty_only_by_choice() {
    let model = after(true, false, &[PowerOff(0), Prune(0), PowerOn(0)]);
    let error = String::from_iter(model.waiting().into_values());
    assert!(model.hosts[0].running.is_empty(), "{error}");
    assert_eq!(model.play(&[]), [""; 0]);
}

#[test]
fn an_empty_start_after_the_removal_of_a_node_is_reported() {
    let mut model = after(true, false, &[PowerOff(0), RemoveNode(0)]);
    let text = "volume a on h1 started without the earlier data from h0";
    assert_eq!(model.fresh_findings()[0], text);
    model.handle(&PowerOn(0));
    assert_eq!(model.fresh_findings()[0], format!("{text}, which h0 has now"));
    assert_eq!(model.play(&[]), [""; 0]);
}

#[test]
fn a_host_that_rejoins_with_the_data_is_no_empty_start() {
    let others = [PowerOff(1), PowerOff(2), PowerOff(3)];
    let mut model = after(
        true,
        false,
        &[&others[..], &[PowerOff(0), RemoveNode(0)]].concat(),
    );
    // The task is assigned before the host has reported its volumes.
    model.hosts[0].is_off = false;
    model.join(0);
    model.settle();
    assert_eq!(model.hosts[0].running.len(), 1);
    assert_eq!(model.fresh_findings(), [""; 0]);
}
