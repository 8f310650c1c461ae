//! Decides on a node whether a container must wait until another one has stopped writing to its volumes. The
//! managers cannot decide this, because they forget a removed task while its node is down.
//!
//! A container's *predecessor* writes to one of the same volumes, and is being stopped. It is the earlier
//! task of the same slot, a task of another service, or a task that a scale-down has removed.

use std::collections::{BTreeMap, BTreeSet};

use skep_model::volume_writer::Writer;
use skep_model::*;

use super::bind_mounts::{is_dir, is_within};

/// The services that have run beside each container, by the container's task and the shared volume. These
/// services need not wait for that container. A restarted agent knows only those that still run, so the others
/// wait.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Neighbors(BTreeMap<TaskId, BTreeMap<String, BTreeSet<ServiceId>>>);

impl Neighbors {
    /// Records which of the running containers share a volume, and forgets all other containers.
    pub fn observe(&mut self, assignments: &Assignments, running: &[&Writer]) {
        let ids = BTreeSet::from_iter(running.iter().map(|writer| &writer.task_id));
        self.0.retain(|id, _| ids.contains(id));
        let mut by_volume: BTreeMap<&str, Vec<&Writer>> = BTreeMap::new();
        for writer in running {
            for volume in volumes(assignments, writer) {
                by_volume.entry(volume).or_default().push(writer);
            }
        }
        for (volume, writers) in by_volume.iter().filter(|(_, writers)| writers.len() > 1) {
            for writer in writers {
                let shared = self.0.entry(writer.task_id.clone()).or_default();
                let services = shared.entry(volume.to_string()).or_default();
                // The overlap of a `start-first` update permits no later overlap in that slot.
                for other in writers.iter().filter(|other| other.slot != writer.slot) {
                    if !services.contains(&other.service_id) {
                        services.insert(other.service_id.clone());
                    }
                }
            }
        }
    }

    fn has_run_beside(&self, service_id: &ServiceId, old: &Writer, volume: &str) -> bool {
        let services = self.0.get(&old.task_id).and_then(|shared| shared.get(volume));
        services.is_some_and(|services| services.contains(service_id))
    }
}

/// Returns the user-facing reason why the container `new` must not start yet. `active` lists the containers
/// that run or may be starting.
pub fn wait_reason(
    assignments: &Assignments,
    new: &Writer,
    active: &[&Writer],
    neighbors: &Neighbors,
) -> Option<String> {
    let others = || active.iter().filter(|old| old.task_id != new.task_id);
    let task_of = |writer: &Writer| assignments.tasks.get(&writer.task_id);
    let keeps_running = |writer: &Writer| task_of(writer).is_some_and(|task| !task.should_stop());
    let is_start_first = others().any(|old| old.slot == new.slot && keeps_running(old));
    others().filter(|old| !keeps_running(old)).find_map(|old| {
        let is_removed = task_of(old).is_none_or(|task| task.desired_state >= TaskState::Remove);
        let is_foreign = old.service_id != new.service_id;
        let must_wait = |volume: &str| match old.slot == new.slot {
            true => !is_start_first,
            false => (is_removed || is_foreign) && !neighbors.has_run_beside(&new.service_id, old, volume),
        };
        let mut shared = volumes(assignments, new)
            .filter(|volume| volumes(assignments, old).any(|other| other == *volume));
        let volume = shared.find(|volume| must_wait(volume))?;
        Some(format!(
            "waiting for container {}.{} to stop, because it writes to volume {volume}",
            old.slot, old.task_id
        ))
    })
}

/// The volumes that the container writes to. A bind mount counts only if it is in a directory that the
/// managers treat as a volume.
fn volumes<'a>(assignments: &'a Assignments, writer: &'a Writer) -> impl Iterator<Item = &'a str> {
    let name = |source: &'a String| match is_dir(source) {
        true => assignments.volumes.keys().find(|dir| is_within(source, dir)),
        false => Some(source),
    };
    writer.sources.iter().filter_map(name).map(String::as_str)
}

#[cfg(test)]
mod tests {
    use skep_model::TaskState::{Remove, Running, Shutdown};

    use super::*;

    /// `name` is `SERVICE.SLOT.TASK`.
    fn writer(name: &str, source: &str) -> Writer {
        let (slot, task_id) = name.rsplit_once('.').unwrap();
        Writer {
            task_id: task_id.into(),
            service_id: slot.split('.').next().unwrap().into(),
            slot: slot.to_string(),
            sources: vec![source.to_string()],
        }
    }

    fn assigned(tasks: &[(&str, TaskState)]) -> Assignments {
        let mut assignments = Assignments::default();
        for (id, desired) in tasks {
            assignments.put(TaskAssignment {
                id: (*id).into(),
                desired_state: (*desired).into(),
                ..TaskAssignment::default()
            });
        }
        let mut directory = VolumeAssignment::default();
        directory.expected.name = "/srv/db".to_string();
        assignments.put(directory);
        assignments
    }

    #[test]
    fn a_writer_waits_for_a_container_that_is_being_stopped() {
        let old = writer("db.1.old", "data");
        let waits = |new: &str, source: &str, tasks: &[(&str, TaskState)]| {
            wait_reason(
                &assigned(tasks),
                &writer(new, source),
                &[&old],
                &Neighbors::default(),
            )
        };
        assert_eq!(
            waits("postgres.1.new", "data", &[("old", Remove)]).unwrap(),
            "waiting for container db.1.old to stop, because it writes to volume data"
        );
        assert!(waits("postgres.1.new", "data", &[]).is_some());
        assert!(waits("db.1.new", "data", &[("old", Shutdown)]).is_some());
        assert_eq!(waits("postgres.1.new", "other", &[]), None);
        assert!(waits("postgres.1.new", "data", &[("old", Shutdown)]).is_some());
        assert_eq!(waits("db.2.new", "data", &[("old", Shutdown)]), None);
        assert_eq!(waits("dump.1.new", "data", &[("old", Running)]), None);
        assert_eq!(waits("db.1.new", "data", &[("old", Running)]), None);
    }

    #[test]
    fn only_a_labelled_directory_counts_as_a_volume() {
        let waits = |old: &str, new: &str| {
            let (old, new) = (writer("a.1.old", old), writer("b.1.new", new));
            wait_reason(&assigned(&[]), &new, &[&old], &Neighbors::default()).is_some()
        };
        assert!(waits("/srv/db", "/srv/db/data"));
        assert!(!waits("/run/docker.sock", "/run/docker.sock"));
    }

    #[test]
    fn a_service_that_ran_beside_the_container_does_not_wait() {
        let [nginx, php, replaced] = ["nginx.1.a", "php.1.b", "nginx.1.c"].map(|name| writer(name, "www"));
        let assignments = assigned(&[]);
        let mut neighbors = Neighbors::default();
        neighbors.observe(&assignments, &[&nginx, &php, &replaced]);
        neighbors.observe(&assignments, &[&nginx]);
        let waits = |new| wait_reason(&assignments, &writer(new, "www"), &[&nginx], &neighbors).is_some();
        assert_eq!(
            ["php.1.d", "proxy.1.d", "nginx.2.d"].map(waits),
            [false, true, true]
        );
    }

    #[test]
    fn a_start_first_update_does_not_wait_for_an_earlier_one() {
        let [first, second, third] = ["web.1.a", "web.1.b", "web.1.c"].map(|name| writer(name, "data"));
        let assignments = assigned(&[("a", Shutdown), ("b", Running)]);
        let reason = wait_reason(&assignments, &third, &[&first, &second], &Neighbors::default());
        assert_eq!(reason, None);
    }
}
