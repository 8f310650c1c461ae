//! Gives each database directory one server: a task does not start while another container runs the same
//! server on the same directory. Locks do not prevent that, because those of PostgreSQL name a process id, which
//! means nothing in another container, and Redis has none.
//!
//! If the other container is the old task of a `start-first` update, the waiting task's error makes the managers
//! stop it. The image is on the node by then. That also holds for an old task on another node, unless the directory is
//! in a local volume. Containers that already run are only reported.

use skep_docker::core::container::{Container, PlainContainer};
use skep_model::database::{Database, Storage};
use skep_model::{Assignments, ErrorReason};
use skep_orchestrator::labels;
use skep_orchestrator::placement_labels::SHARED_LABEL;

use super::task_error::TaskError;

/// A container that runs, or is being started.
struct Holder<'a> {
    name: String,
    databases: &'a [Database],
    /// `None` for a plain container.
    task: Option<&'a Container>,
}

impl Holder<'_> {
    fn conflict<'d>(&self, databases: &'d [Database]) -> Option<&'d Database> {
        let conflicts = |one: &&Database| self.databases.iter().any(|other| one.conflicts_with(other));
        databases.iter().find(conflicts)
    }
}

/// Returns the reason why the container `new` must not start yet. `active` lists the other tasks' containers that
/// run or may be starting. `plain` is `None` until the other containers have been listed.
pub fn wait_reason(
    assignments: &Assignments,
    new: &Container,
    active: &[&Container],
    plain: Option<&[PlainContainer]>,
) -> Option<TaskError> {
    if is_shared(assignments, new) {
        return None;
    }
    let is_undecided =
        |one: &Container, other: &Container| !one.is_inspected && uses_mount(one, &other.databases);
    if let Some(old) = (active.iter()).find(|old| is_undecided(old, new) || is_undecided(new, old)) {
        let text = format!(
            "waiting for the Docker Engine to say whether container {} runs the same database server",
            name(old)
        );
        return Some(text.into());
    }
    if new.databases.is_empty() {
        return None;
    }
    let Some(plain) = plain else {
        // The listing takes milliseconds, so the task shows no error.
        return Some(String::new().into());
    };
    let holders = holders(assignments, active, plain);
    let errors = holders.iter().filter_map(|holder| {
        let database = holder.conflict(&new.databases)?;
        let reason = holder
            .task
            .map_or(ErrorReason::DatabaseInUse, |old| reason(assignments, old, new));
        let text = format!(
            "waiting for container {} to stop, because it runs {} on the same directory in {}",
            holder.name, database.server, database.source
        );
        Some(TaskError::new(reason, text))
    });
    let task = assignments.tasks.get(&new.task_id);
    let remote = (new.databases.iter())
        .find(|database| database.storage != Storage::LocalVolume && task.is_some_and(|task| task.is_slot_running_elsewhere))
        .map(|Database { server, source, .. }| {
            let text = format!("waiting for the old task on another node to stop, because it may run {server} on the same directory in {source}");
            TaskError::new(ErrorReason::DatabaseInSlot, text)
        });
    // The old task of the slot keeps serving if its stop would not let the new one start.
    errors.chain(remote).max_by_key(|error| match error.reason {
        ErrorReason::DatabaseInUse => 2,
        ErrorReason::DatabaseInSlot => 1,
        _ => 0,
    })
}

fn reason(assignments: &Assignments, old: &Container, new: &Container) -> ErrorReason {
    let slot = |container: &Container| {
        let task = assignments.tasks.get(&container.task_id);
        task.filter(|task| !task.should_stop())
            .map(|task| (&task.service_id, task.slot))
    };
    match slot(old) {
        None => ErrorReason::Other,
        old_slot if old_slot == slot(new) => ErrorReason::DatabaseInSlot,
        Some(_) => ErrorReason::DatabaseInUse,
    }
}

/// Describes each directory that has several running servers.
pub fn conflicts(assignments: &Assignments, running: &[&Container], plain: &[PlainContainer]) -> Vec<String> {
    let holders = holders(assignments, running, plain);
    // The tasks come first, and two plain containers are not Skep's concern.
    let tasks = holders
        .iter()
        .enumerate()
        .filter(|(_, holder)| holder.task.is_some());
    let describe = |(index, first): (usize, &Holder)| {
        let mut later = holders[index + 1..].iter();
        let (second, database) = later.find_map(|other| Some((other, other.conflict(first.databases)?)))?;
        Some(format!(
            "containers {} and {} both run {} on the same directory in {}, which destroys its data",
            first.name, second.name, database.server, database.source
        ))
    };
    tasks.filter_map(describe).collect()
}

/// Describes each database whose data the next task would lose, although its service has a mount for it.
pub fn missed_mounts(running: &[&Container]) -> Vec<String> {
    let describe = |container: &Container, database: &Database| {
        Some(format!(
            "{} in container {} stores nothing in its mount on {}: the image's VOLUME puts the data into an anonymous \
             volume, so the next task starts empty",
            database.server,
            name(container),
            database.missed_mount.as_ref()?
        ))
    };
    let all = running
        .iter()
        .flat_map(|one| one.databases.iter().map(move |database| (*one, database)));
    all.filter_map(|(container, database)| describe(container, database))
        .collect()
}

fn holders<'a>(
    assignments: &Assignments,
    tasks: &[&'a Container],
    plain: &'a [PlainContainer],
) -> Vec<Holder<'a>> {
    let tasks = (tasks.iter()).filter(|one| !one.databases.is_empty() && !is_shared(assignments, one));
    let tasks = tasks.map(|one| Holder {
        name: name(one),
        databases: &one.databases,
        task: Some(one),
    });
    let plain = (plain.iter()).filter(|one| labels::flag(&one.labels, SHARED_LABEL) != Some(true));
    let plain = plain.map(|one| Holder {
        name: one.name.clone(),
        databases: &one.databases,
        task: None,
    });
    tasks.chain(plain).collect()
}

fn is_shared(assignments: &Assignments, container: &Container) -> bool {
    let task = assignments.tasks.get(&container.task_id);
    task.is_some_and(|task| task.is_volume_shared)
}

fn uses_mount(container: &Container, databases: &[Database]) -> bool {
    let mut sources = container.writer.iter().flat_map(|writer| &writer.sources);
    sources.any(|source| databases.iter().any(|database| database.source == *source))
}

fn name(container: &Container) -> String {
    let slot = container.writer.as_ref().map_or("", |writer| &writer.slot);
    format!("{slot}.{}", container.task_id)
}

#[cfg(test)]
mod tests;
