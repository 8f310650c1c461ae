//! Tracks the identity of this node's volumes, and reports to the managers which data the node has. The
//! managers' rules are in `control/orchestrator/src/volume_data/records.rs`.
//!
//! - `local/marker.rs` stores a volume's id and generation beside its data, and `local/verify.rs` compares
//!   them with the managers' record.
//! - `prepare.rs` gives a task's volumes their data before the task starts.
//! - `removal.rs` tells the managers of `docker volume rm`. `seen_volumes.rs` tells a volume that was removed
//!   from one whose disk may not be mounted. `local/last_seen.rs` does so for a directory that is empty, or has
//!   older files.
//! - `names.rs` tells the managers the names of the node's volumes, including those without a record.
//! - `choose_command.rs` serves `skep volume choose` on a manager.

pub mod choose_command;
mod names;
pub mod prepare;
pub mod removal;
mod seen_volumes;

use std::time::Duration;

use async_trait::async_trait;
use futures_util::stream::BoxStream;
use parking_lot::Mutex;
use skep_common::blocking::{blocking, in_place};
use skep_host::error_format::chain;
use skep_model::desired_state::{DesiredState, Statuses};
use skep_model::{
    Assignments, NodeId, ReportVolumes, TaskId, TaskState, VolumeAssignment, VolumeMarker, VolumeReportKind,
    VolumeSource, VolumeState, VolumeStatus,
};
use skep_orchestrator::volume_data::records::verify_on_node::{self, Step};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use self::seen_volumes::SeenVolumes;
use crate::context::NodeContext;
use crate::error::VolumeError;
use crate::local::data_dirs::Store;
use crate::local::last_seen::LastSeen;
use crate::replication;

/// The time between two scans while all volumes are in place.
const SCAN_INTERVAL: Duration = Duration::from_secs(60);
/// The time between two scans while a volume lacks its data. The data may reappear, for example when a disk
/// is mounted late.
const RESCAN_INTERVAL: Duration = Duration::from_secs(10);
/// The delay after an error, and while the managers' records differ from the report.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// The max number of volume markers (id and generation) in one report.
const MAX_MARKERS: usize = 1024;

/// The I/O operations of [`report_loop`].
#[async_trait]
trait Host: Sync {
    async fn scan(&self, assignments: &Assignments) -> Result<ReportVolumes, VolumeError>;
    async fn send(&self, report: ReportVolumes) -> Result<(), VolumeError>;
}

/// Runs while the node is in a swarm.
pub async fn run(context: NodeContext) {
    let desired = context.desired.clone();
    let statuses = context.statuses.clone();
    let node = Node {
        store: Store::new(&context),
        context,
        seen: Mutex::default(),
    };
    tokio::select! {
        biased;
        () = report_loop(&node, desired, statuses) => {}
        () = names::report_loop(&node) => {}
    }
}

/// A change in these values triggers an early scan: the node's volumes, and the progress of the tasks that
/// have mounts.
#[derive(PartialEq)]
struct Trigger {
    is_complete: bool,
    volumes: Vec<VolumeAssignment>,
    scan: u64,
    tasks: Vec<(TaskId, Option<(TaskState, String)>)>,
}

impl Trigger {
    fn new(desired: &DesiredState, statuses: &Statuses) -> Trigger {
        let assignments = &desired.assignments;
        let tasks = assignments.tasks.values();
        let tasks =
            tasks.filter(|task| !assignments.volumes.is_empty() && !task.spec.container.mounts.is_empty());
        let progress = |id: &TaskId| {
            statuses
                .get(id)
                .map(|status| (status.state(), status.err.clone()))
        };
        // The version rises with each recovery point, and the node itself has raised it.
        let without_version = |assignment: &VolumeAssignment| {
            let mut assignment = assignment.clone();
            assignment.expected.version = 0;
            assignment
        };
        Trigger {
            is_complete: desired.complete,
            volumes: assignments.volumes.values().map(without_version).collect(),
            scan: scan_index(assignments),
            tasks: tasks.map(|task| (task.id.clone(), progress(&task.id))).collect(),
        }
    }
}

fn scan_index(assignments: &Assignments) -> u64 {
    assignments
        .volume_scans
        .values()
        .next()
        .map_or(0, |scan| scan.index)
}

async fn report_loop(
    host: &impl Host,
    mut desired: watch::Receiver<DesiredState>,
    mut statuses: watch::Receiver<Statuses>,
) {
    // A node without volumes has nothing to report.
    let mut sent = ReportVolumes::default();
    loop {
        let current = desired.borrow_and_update().clone();
        let trigger = Trigger::new(&current, &statuses.borrow_and_update());
        // Cached assignments may be out of date, so only assignments from the managers count.
        let delay = match current.complete {
            true => report(host, &current.assignments, &mut sent)
                .await
                .unwrap_or_else(|error| {
                    tracing::debug!(error = error.text, "cannot report the node's volumes");
                    RETRY_INTERVAL
                }),
            false => SCAN_INTERVAL,
        };
        let deadline = Instant::now() + delay;
        loop {
            let changed = tokio::select! {
                () = sleep_until(deadline) => break,
                changed = desired.changed() => changed,
                changed = statuses.changed() => changed,
            };
            if changed.is_err() {
                return;
            }
            let current = desired.borrow_and_update().clone();
            if Trigger::new(&current, &statuses.borrow_and_update()) != trigger {
                break;
            }
        }
    }
}

/// Scans the volumes, and sends a report unless the managers are up to date. Returns the time until the next
/// scan.
async fn report(
    host: &impl Host,
    assignments: &Assignments,
    sent: &mut ReportVolumes,
) -> Result<Duration, VolumeError> {
    let report = host.scan(assignments).await?;
    let mut states = assignments.volumes.values().zip(&report.statuses);
    let is_recorded = report.scan == 0 && states.all(|(assignment, status)| assignment.state == status.state);
    if report != *sent || !is_recorded {
        host.send(report.clone()).await?;
        *sent = report;
    }
    Ok(if !is_recorded {
        RETRY_INTERVAL
    } else if sent.statuses.iter().any(|status| status.state().is_unavailable()) {
        RESCAN_INTERVAL
    } else {
        SCAN_INTERVAL
    })
}

struct Node {
    store: Store,
    context: NodeContext,
    seen: Mutex<SeenVolumes>,
}

impl Node {
    /// Returns the volume's state. If a move or a restore has installed the volume's data, also writes the
    /// marker file that identifies the data. Starting a task would write the marker too, but there may be no
    /// task to start.
    async fn state(&self, assignment: &VolumeAssignment) -> Result<VolumeState, VolumeError> {
        let name = &assignment.expected.name;
        // Leave the volume of a plugin alone, because that plugin may not respond.
        if assignment.state() == VolumeState::External && !self.store.may_be_local(name).await? {
            return Ok(VolumeState::External);
        }
        let found = self.store.find(name).await?;
        let live = found.as_ref().map(|found| found.live.clone());
        let mut disk = match crate::local::verify::read_state(&self.store, name, found).await {
            Ok(disk) => disk,
            Err(error) => {
                if assignment.state() != VolumeState::Unreadable {
                    tracing::warn!(volume = name, error = %chain(&error), "cannot read a volume");
                }
                return Ok(VolumeState::Unreadable);
            }
        };
        disk.was_seen = self.seen.lock().contains(&assignment.expected.id);
        let state = verify_on_node::state(assignment, &disk);
        let should_remember = disk.has_data && (disk.was_empty || state == VolumeState::InPlace);
        if let Some(live) = live.filter(|_| should_remember && !disk.is_former_dir) {
            in_place(|| LastSeen::new(&self.store.state_dir).replace(name, &live));
        }
        if disk.exists && state != VolumeState::Absent {
            self.seen.lock().insert(&assignment.expected.id);
        }
        let marker = match verify_on_node::step(assignment, &disk) {
            Step::Mark if assignment.source() == VolumeSource::Existing => {
                Some(verify_on_node::marker(assignment, &disk))
            }
            // The data has moved to another directory, such as a new disk. The marker must record that one.
            Step::Use if disk.is_other_dir => disk.marker,
            _ => None,
        };
        if let Some(marker) = marker {
            match crate::local::verify::mark(&self.store, marker).await {
                Ok(()) => return Ok(VolumeState::InPlace),
                Err(error) => tracing::warn!(volume = name, error = error.text, "cannot mark a volume"),
            }
        }
        Ok(state)
    }

    /// Drops the markers of unassigned volumes that Docker does not know, for example because their disk was
    /// mounted after Docker had started. The managers take such a marker for data that a task can use.
    async fn usable(
        &self,
        assignments: &Assignments,
        markers: Vec<VolumeMarker>,
    ) -> Result<Vec<VolumeMarker>, VolumeError> {
        let mut usable = Vec::new();
        for marker in markers {
            if assignments.volumes.contains_key(&marker.name)
                || self.store.find(&marker.name).await?.is_some()
            {
                usable.push(marker);
            }
        }
        Ok(usable)
    }
}

#[async_trait]
impl Host for Node {
    async fn scan(&self, assignments: &Assignments) -> Result<ReportVolumes, VolumeError> {
        self.seen.lock().refresh(&self.store.engine, assignments)?;
        let mut statuses = Vec::new();
        for assignment in assignments.volumes.values() {
            statuses.push(VolumeStatus {
                id: assignment.expected.id.clone(),
                generation: assignment.expected.generation,
                state: self.state(assignment).await?.into(),
            });
        }
        let data_root = self.store.engine.known_data_root().await?;
        let last_seen = LastSeen::new(&self.store.state_dir);
        if let Err(error) = in_place(|| last_seen.prune(&data_root, assignments.volumes.keys())) {
            tracing::warn!(error = %chain(&error), "cannot forget removed volumes");
        }
        let standbys_dir = replication::store::standbys_dir(&data_root, &self.context.cluster_id);
        // A failure to list the markers is not fatal, because the volumes' states must reach the managers
        // even if the disk is dead.
        let mut markers = blocking(move || crate::local::marker::list_all(&data_root))
            .await
            .unwrap_or_else(|error| {
                tracing::warn!(error = %chain(&error), "cannot list the markers of volumes");
                Vec::new()
            });
        markers.sort_by_key(|marker| !assignments.volumes.contains_key(&marker.name));
        markers.truncate(MAX_MARKERS);
        let mut markers = self.usable(assignments, markers).await?;
        if scan_index(assignments) != 0 {
            markers.extend(in_place(|| {
                replication::markers::list(&standbys_dir, assignments)
            }));
        }
        Ok(ReportVolumes {
            node_id: NodeId::new(),
            scan: scan_index(assignments),
            statuses,
            markers,
            kind: VolumeReportKind::Scan.into(),
            names: Vec::new(),
        })
    }

    async fn send(&self, report: ReportVolumes) -> Result<(), VolumeError> {
        let sent = self.context.client.report_volumes(report).await;
        sent.map_err(|error| VolumeError::transient(chain(&error)))
    }
}

#[async_trait]
impl names::NameReporter for Node {
    fn changes(&self) -> BoxStream<'static, ()> {
        names::changes(&self.store.engine)
    }

    async fn report_names(&self) -> Result<(), VolumeError> {
        let data_root = self.store.engine.known_data_root().await?;
        let report = ReportVolumes {
            names: blocking(move || names::list(&data_root)).await?,
            kind: VolumeReportKind::Names.into(),
            ..ReportVolumes::default()
        };
        self.send(report).await
    }
}

#[cfg(test)]
mod tests;
