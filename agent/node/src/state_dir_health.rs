//! Handles a state directory that is full, read-only or unresponsive. The node keeps working, gets no new
//! tasks, and shows the problem in `skep status`. Sets the timeout for a slow disk.
//! `agent/host/src/core/disk_space.rs` decides when a disk counts as full.
//!
//! The assignments are written to disk whenever they change. If the write fails, the node still follows its
//! managers, because the containers that run now matter more than the node's state after its next restart.

use std::path::{Path, PathBuf};
use std::time::Duration;

use skep_host::error_format::chain;
use skep_host::io::system;
use skep_model::AssignmentChanges;
use skep_model::desired_state::DesiredState;
use tokio::task::JoinHandle;
use tokio_util::task::TaskTracker;

use crate::core::self_report::Component;
use crate::io::assignment_cache::{AssignmentCache, ChangesFile};
use crate::state::SelfReporter;

/// The timeout for a write. A busy disk may take this long.
const WRITE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long to keep waiting for a write that has already timed out once.
const STALLED_WRITE_TIMEOUT: Duration = Duration::from_millis(100);

pub struct Storage {
    state_dir: PathBuf,
    /// The newest assignments that are not on disk yet.
    unwritten: Option<DesiredState>,
    /// The changes that lead from the last write to `unwritten`, if they are known.
    changes: Option<AssignmentChanges>,
    /// See [`AssignmentCache::store_changes`]. A write takes this value, and returns it if it succeeds.
    changes_file: Option<ChangesFile>,
    /// The write in flight. There is at most one, even if the disk hangs.
    job: Option<JoinHandle<WriteOutcome>>,
    is_stalled: bool,
    reporter: SelfReporter,
    writes: TaskTracker,
}

struct WriteOutcome {
    unwritten: Option<DesiredState>,
    changes_file: Option<ChangesFile>,
    problem: Option<String>,
}

impl Storage {
    pub fn new(state_dir: &Path, reporter: SelfReporter, writes: TaskTracker) -> Storage {
        Storage {
            state_dir: state_dir.to_path_buf(),
            unwritten: None,
            changes: None,
            changes_file: None,
            job: None,
            is_stalled: false,
            reporter,
            writes,
        }
    }

    /// Writes the assignments to disk. Call this before acting on the assignments, so that they survive a
    /// crash. A failed write is retried by `check`. `changes` lead from the previous call's assignments to
    /// these, and are `None` for a complete set.
    pub async fn store(&mut self, desired: &DesiredState, changes: Option<AssignmentChanges>) {
        self.changes = changes.filter(|_| self.unwritten.is_none());
        self.unwritten = Some(desired.clone());
        self.check().await;
    }

    /// Retries a failed write, and checks the free disk space. Call this periodically.
    pub async fn check(&mut self) {
        loop {
            let job = self.job.get_or_insert_with(|| {
                let state_dir = self.state_dir.clone();
                let desired = self.unwritten.take();
                let (changes, changes_file) = (self.changes.take(), self.changes_file.take());
                let was_low = self.reporter.problem(Component::Storage).is_some();
                self.writes
                    .spawn_blocking(move || write(&state_dir, desired, changes, changes_file, was_low))
            });
            let limit = if self.is_stalled {
                STALLED_WRITE_TIMEOUT
            } else {
                WRITE_TIMEOUT
            };
            let Ok(done) = tokio::time::timeout(limit, job).await else {
                self.is_stalled = true;
                self.report_problem(Some(format!(
                    "{} does not respond",
                    describe_dir(&self.state_dir)
                )));
                return;
            };
            (self.job, self.is_stalled) = (None, false);
            let done = done.unwrap_or_else(|panic| std::panic::resume_unwind(panic.into_panic()));
            self.changes_file = done.changes_file;
            let is_stuck = done.unwritten.is_some();
            self.unwritten = self.unwritten.take().or(done.unwritten);
            self.report_problem(done.problem);
            if is_stuck || self.unwritten.is_none() {
                return;
            }
        }
    }

    fn report_problem(&self, problem: Option<String>) {
        if self.reporter.set_problem(Component::Storage, problem.clone()) {
            match problem {
                Some(problem) => tracing::error!(%problem, "this node cannot write its state"),
                None => tracing::info!("this node can write its state again"),
            }
        }
    }
}

fn describe_dir(state_dir: &Path) -> String {
    format!("the state directory {}", state_dir.display())
}

/// Writes the assignments and checks the disk space. This call blocks. If the disk is full, reports the full
/// disk instead of the write error.
fn write(
    state_dir: &Path,
    desired: Option<DesiredState>,
    changes: Option<AssignmentChanges>,
    mut changes_file: Option<ChangesFile>,
    was_low: bool,
) -> WriteOutcome {
    let cache = AssignmentCache::new(state_dir);
    let mut failed = None;
    if let Some(desired) = &desired {
        match cache.store_changes(desired, changes_file.take().zip(changes)) {
            Ok(next) => changes_file = next,
            Err(error) => failed = Some(error),
        }
    }
    let shortage = match system::disk_space(state_dir) {
        Ok(space) => space
            .shortage(was_low)
            .map(|shortage| format!("{} {shortage}", describe_dir(state_dir))),
        Err(error) => Some(format!("{} cannot be used: {error}", describe_dir(state_dir))),
    };
    WriteOutcome {
        unwritten: desired.filter(|_| failed.is_some()),
        changes_file,
        problem: shortage.or(failed.map(|error| chain(&error))),
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;
    use crate::state::MemberChannels;

    fn set(index: u64) -> DesiredState {
        DesiredState {
            node_id: "n1".into(),
            index,
            ..DesiredState::default()
        }
    }

    #[skep_sim_kernel::test]
    async fn failed_write_is_retried_when_disk_recovers() {
        let dir = tempfile::tempdir().unwrap();
        let state_dir = dir.path().join("skep");
        let channels = MemberChannels::for_tests();
        let problem = || channels.problem(Component::Storage);
        let mut storage = Storage::new(&state_dir, channels.reporter(), channels.writes.clone());
        storage.store(&set(1), None).await;
        assert!(problem().unwrap().contains("cannot be used"), "{:?}", problem());
        storage.store(&set(2), None).await;
        storage.check().await;
        assert!(problem().is_some());
        std::fs::create_dir(&state_dir).unwrap();
        storage.check().await;
        assert_eq!(problem(), None);
        assert_eq!(AssignmentCache::new(&state_dir).load(&"n1".into()).index, 2);
    }

    #[test]
    fn a_write_that_outlives_its_session_can_be_waited_for() {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = runtime.enable_all().max_blocking_threads(1).build().unwrap();
        runtime.block_on(async {
            // The only blocking thread represents a slow disk.
            let (free, slow) = std::sync::mpsc::channel::<()>();
            tokio::task::spawn_blocking(move || slow.recv());
            let dir = tempfile::tempdir().unwrap();
            let channels = MemberChannels::for_tests();
            let writes = channels.writes.clone();
            let mut storage = Storage::new(dir.path(), channels.reporter(), writes.clone());
            assert!(storage.store(&set(1), None).now_or_never().is_none());
            drop(storage);
            writes.close();
            assert!(writes.wait().now_or_never().is_none());
            drop(free);
            writes.wait().await;
            assert_eq!(AssignmentCache::new(dir.path()).load(&"n1".into()).index, 1);
        });
    }
}
