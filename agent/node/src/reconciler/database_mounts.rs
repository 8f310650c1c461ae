//! Reports the running databases of tasks that write to a directory of the host. The managers pin those that
//! are on a local file system (`control/orchestrator/src/volume_data/directory_pins.rs`).

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::time::Duration;

use skep_docker::core::container::{Container, Phase};
use skep_host::error_format::chain;
use skep_model::database::{Database, Storage};
use skep_model::desired_state::DesiredState;
use skep_model::{DatabaseMount, TaskId, feature_level};
use skep_orchestrator::volume_data::directory_pins::written_path;
use tokio::task::spawn_blocking;
use tokio_util::task::AbortOnDropHandle;

use crate::io::file_system::is_local;
use crate::state::SelfReporter;

const RETRY_DELAY: Duration = Duration::from_secs(10);

/// One check for each data directory of each task. The checks run outside the reconciler's loop, because they
/// hang while an NFS server does not respond.
#[derive(Default)]
pub struct DatabaseMounts(BTreeMap<(TaskId, String), AbortOnDropHandle<()>>);

impl DatabaseMounts {
    /// Checks the databases that have started, and withdraws those that have stopped.
    pub fn sync(
        &mut self,
        containers: &BTreeMap<String, Container>,
        desired: &DesiredState,
        reporter: &SelfReporter,
    ) {
        let running = containers.values().filter(|one| {
            !one.databases.is_empty()
                && matches!(one.phase, Phase::Running { .. })
                && may_be_pinned(desired, &one.task_id)
        });
        let mut task_ids = BTreeSet::new();
        for container in running {
            task_ids.insert(&container.task_id);
            let on_host = container.databases.iter();
            for database in on_host.filter(|one| one.storage == Storage::HostDirectory) {
                let key = (container.task_id.clone(), database.directory.clone());
                self.0.entry(key).or_insert_with(|| {
                    let check = check(container.task_id.clone(), database.clone(), reporter.clone());
                    AbortOnDropHandle::new(tokio::spawn(check))
                });
            }
        }
        self.0.retain(|(task_id, _), _| task_ids.contains(task_id));
        reporter.update(|self_report| {
            self_report
                .databases
                .retain(|one| task_ids.contains(&one.task_id))
        });
    }
}

/// The managers ignore the report below a feature level. So the node waits for that level, and its report then
/// counts as a change.
fn may_be_pinned(desired: &DesiredState, task_id: &TaskId) -> bool {
    let level = desired.assignments.swarm.as_ref().map_or(0, |swarm| swarm.level);
    let mut mounts = desired
        .task(task_id)
        .into_iter()
        .flat_map(|task| &task.spec.container.mounts);
    level >= feature_level::DATABASES && mounts.any(|mount| written_path(mount, level).is_some())
}

/// Adds the database to the node's report, as soon as the type of its file system is known.
async fn check(task_id: TaskId, database: Database, reporter: SelfReporter) {
    let is_local = loop {
        let directory = database.directory.clone();
        let checked = spawn_blocking(move || is_local(Path::new(&directory))).await;
        match checked.unwrap_or_else(|error| Err(io::Error::other(error))) {
            Ok(is_local) => break is_local,
            Err(error) => {
                tracing::warn!(task = %task_id, directory = database.directory, error = %chain(&error), "cannot read the type of a database's file system");
            }
        }
        tokio::time::sleep(RETRY_DELAY).await;
    };
    reporter.update(|self_report| {
        self_report.databases.insert(DatabaseMount {
            task_id,
            source: database.source,
            is_local,
        });
    });
}
