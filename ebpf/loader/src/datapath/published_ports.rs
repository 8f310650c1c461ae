//! Writes published ports with their tasks and rows to the eBPF maps. Each new task list is written beside
//! the old one, so that clients notice nothing. Reports each port that could not be written in the requested
//! form. `core/backend_rows.rs` decides which task a client gets, and `core/slot_allocator.rs` allocates the
//! space in the arrays.

use std::collections::BTreeSet;
use std::sync::Arc;

use skep_ebpf_common::{
    LAST_REPLY_TIME_S, MAX_PUBLISHED, NO_ROWS, PublishedFlags, PublishedKey, PublishedValue, TaskFlags,
    is_recent,
};

use super::{Datapath, DatapathError};
use crate::core::port_groups::{Group, KeyedPort, PublishError, groups};
use crate::core::slot_allocator::{Slot, SlotAllocator};
use crate::core::{backend_rows, task_list_history};
use crate::tables::{SyncReport, Tables};

/// Where the eBPF arrays store the lookup table and the task list that a group of ports shares.
#[derive(Debug, Clone, Copy)]
struct GroupLocation {
    rows_base: u32,
    tasks_base: u32,
    tasks: u32,
    retired: u16,
    version: u32,
}

impl Datapath {
    /// Writes the published ports. A packet sees either the old or the new tasks of a port.
    ///
    /// Returns the keys that [`Self::withdraw`] must keep. If [`groups`] refuses a port, the port's key is
    /// left out, so that the port is withdrawn. Otherwise, its old entry would keep sending clients to
    /// removed tasks.
    pub(super) fn publish(
        &mut self,
        tables: &Tables,
        report: &mut SyncReport,
    ) -> Result<BTreeSet<PublishedKey>, DatapathError> {
        let mut groups = groups(tables, &mut report.refused);
        self.add_history(&mut groups)?;
        // Move the cached contents of `TASKS` and `ROWS` out of `self`. If this sync fails, the cache thus
        // stays empty, and the next sync rewrites all task lists and lookup tables.
        let written = std::mem::take(&mut self.written);
        let mut slots = SlotAllocator::new(written, self.maps.published.actual.values(), &groups);
        for group in &groups {
            let location = match self.write_group(group, &mut slots)? {
                Some(location) => location,
                None => self.overwrite(group, &mut slots, report)?,
            };
            let is_shared =
                |(_, first): &KeyedPort, (_, other): &KeyedPort| Arc::ptr_eq(&first.allowed, &other.allowed);
            for ports in group.ports.chunk_by(is_shared) {
                let allowed = self.maps.allowed.intern(&ports[0].1.allowed)?;
                for port in ports {
                    self.write_port(*port, location, allowed, report)?;
                }
            }
        }
        self.written = slots.written;
        let ports = groups.iter().flat_map(|group| &group.ports);
        Ok(ports.map(|(key, _)| *key).collect())
    }

    /// Merges each group's desired tasks into its current task list, so that the list keeps its history of
    /// changes. The current list is in the kernel, so it survives a restart of the agent.
    fn add_history(&self, groups: &mut [Group<'_>]) -> Result<(), DatapathError> {
        let now = Self::now()?;
        let lists = self.written.lists();
        for group in groups {
            let actual = group
                .ports
                .iter()
                .filter_map(|(key, _)| self.maps.published.actual.get(key));
            let Some(port) = actual.max_by_key(|port| port.version) else {
                if self.previous.is_some() {
                    // During an upgrade, the history of the port's task list is in the previous layout's
                    // maps, which this code does not read. So assume that the list has just changed.
                    group.version = task_list_history::next_version(0, now);
                }
                continue;
            };
            let old = match lists.get(&(port.tasks_base, port.records())) {
                Some(list) => list.to_vec(),
                None => self.maps.read_tasks(port)?,
            };
            let next = task_list_history::next_version(port.version, now);
            let new = task_list_history::update(&old, &group.tasks, next, now.as_secs() as u32);
            let changes_affinity = |(key, entry): &KeyedPort| {
                let actual = self.maps.published.actual.get(key);
                actual.is_some_and(|port| (port.flags ^ entry.flags).contains(PublishedFlags::BY_CLIENT))
            };
            let is_changed = new.is_some() || group.ports.iter().any(changes_affinity);
            group.version = if is_changed { next } else { port.version };
            group.tasks = new.unwrap_or(old);
        }
        Ok(())
    }

    /// Writes a group's task list and lookup table, unless they are already written. Returns `None` if the
    /// list does not fit.
    fn write_group(
        &mut self,
        group: &Group<'_>,
        slots: &mut SlotAllocator<'_>,
    ) -> Result<Option<GroupLocation>, DatapathError> {
        let tasks_base = match slots.list(&group.tasks) {
            None => return Ok(None),
            Some(Slot::Existing(base)) => base,
            Some(Slot::New(base)) => {
                self.maps.tasks.write(base, &group.tasks)?;
                base
            }
        };
        let ranked = &group.ranked;
        let rows_base = match slots.table(ranked) {
            None => NO_ROWS,
            Some(Slot::Existing(base)) => base,
            Some(Slot::New(base)) => {
                let rows = backend_rows::build(ranked.seed, ranked.rows_log2, &ranked.candidates);
                self.maps.rows.write(base, &rows)?;
                base
            }
        };
        Ok(Some(GroupLocation {
            rows_base,
            tasks_base,
            tasks: ranked.candidates.len() as u32,
            retired: (group.tasks.len() - ranked.candidates.len()) as u16,
            version: group.version,
        }))
    }

    /// Overwrites the old list in place, truncating the new list to the old list's length. This is the last
    /// resort if the array cannot hold both lists. It ensures that no port keeps removed tasks.
    fn overwrite(
        &mut self,
        group: &Group<'_>,
        slots: &mut SlotAllocator<'_>,
        report: &mut SyncReport,
    ) -> Result<GroupLocation, DatapathError> {
        let (tasks_base, length) = self.exclusive_list(group).unwrap_or_default();
        let mut tasks = task_list_history::current(&group.tasks).to_vec();
        tasks.sort_by_key(|task| task.flags.contains(TaskFlags::DRAINING));
        tasks.truncate(length as usize);
        tasks.sort_unstable();
        slots.forget_list(tasks_base, length);
        self.maps.tasks.write(tasks_base, &tasks)?;
        if tasks.len() < group.ranked.candidates.len() {
            let reason = PublishError::TaskTableFull(tasks.len()).to_string();
            let ports = group.ports.iter();
            let ports = ports.map(|(_, entry)| (entry.published_port, reason.clone()));
            report.refused.extend(ports);
        }
        Ok(GroupLocation {
            rows_base: NO_ROWS,
            tasks_base,
            tasks: tasks.len() as u32,
            retired: 0,
            version: group.version,
        })
    }

    /// Returns the first slot and length of the group's current task list. Returns `None` if a port outside
    /// the group uses the list too.
    fn exclusive_list(&self, group: &Group<'_>) -> Option<(u32, u32)> {
        let actual = &self.maps.published.actual;
        let group_keys: BTreeSet<&PublishedKey> = group.ports.iter().map(|(key, _)| key).collect();
        let list = |port: &PublishedValue| (port.tasks_base, port.records());
        let found = group_keys.iter().find_map(|key| actual.get(*key)).map(list)?;
        let mut users = actual.iter().filter(|(_, port)| list(port) == found);
        users.all(|(key, _)| group_keys.contains(key)).then_some(found)
    }

    fn write_port(
        &mut self,
        (key, entry): KeyedPort<'_>,
        location: GroupLocation,
        allowed: u32,
        report: &mut SyncReport,
    ) -> Result<(), DatapathError> {
        let actual = &self.maps.published.actual;
        let old = actual.get(&key).copied();
        if old.is_none() && actual.len() >= MAX_PUBLISHED as usize {
            let reason = PublishError::PortTableFull.to_string();
            report.refused.push((entry.published_port, reason));
            return Ok(());
        }
        let mut value = PublishedValue {
            seed: entry.seed,
            rows_base: location.rows_base,
            rows_mask: (1 << entry.rows_log2) - 1,
            tasks_base: location.tasks_base,
            tasks: location.tasks,
            network: entry.ingress_vni,
            algorithm: entry.algorithm,
            target_port_be: entry.target_port.to_be(),
            retired: location.retired,
            flags: entry.flags | (old.unwrap_or_default().flags & PublishedFlags::AFFINITY_CHANGED),
            version: location.version,
            allowed,
        };
        if old == Some(value) {
            return Ok(());
        }
        if let Some(old) = old {
            if (old.flags ^ entry.flags).contains(PublishedFlags::BY_CLIENT) {
                value.flags |= PublishedFlags::AFFINITY_CHANGED;
            } else if !is_recent(old.version, Self::now()?.as_secs() as u32) {
                value.flags.remove(PublishedFlags::AFFINITY_CHANGED);
            }
        }
        report.rows_changed |= old.map_or(0, |old| old.version) != value.version;
        self.maps.published.write(key, value)?;
        report.written += 1;
        Ok(())
    }

    /// Removes the ports that are not in `desired`, and the unused allow lists. Returns the number of ports.
    pub(super) fn withdraw(&mut self, desired: &BTreeSet<PublishedKey>) -> Result<usize, DatapathError> {
        let actual = self.maps.published.actual.keys();
        let gone: Vec<PublishedKey> = actual.filter(|key| !desired.contains(key)).copied().collect();
        let until_s = Self::now()?.as_secs() as u32 + LAST_REPLY_TIME_S;
        for key in &gone {
            let flags = self.maps.published.actual[key].flags;
            if !flags.contains(PublishedFlags::HOST) {
                self.maps.withdrawn_ports.insert(*key, until_s)?;
            }
            self.maps.published.remove(key)?;
        }
        let published = self.maps.published.actual.values();
        let used: BTreeSet<u32> = published.map(|port| port.allowed).collect();
        self.maps.allowed.prune(&used)?;
        Ok(gone.len())
    }
}
