//! Tells the managers the names of this node's volumes. A service's first task then starts on the node to which a
//! user has copied its data (`control/orchestrator/src/volume_data/records/unrecorded.rs`).

use std::cmp::Reverse;
use std::path::Path;
use std::time::Duration;

use async_trait::async_trait;
use futures_util::stream::BoxStream;
use futures_util::{StreamExt, future, stream};
use skep_common::{FileContext, FileError, disk, if_found};
use skep_docker::engine::Engine;
use skep_model::VolumeNames;
use skep_model::volume_inventory::is_anonymous;
use tokio::time::{sleep, timeout};

use crate::error::VolumeError;

/// The time after which an unchanged list is sent again. The managers may have been restored from an older state.
const RESEND_INTERVAL: Duration = Duration::from_secs(600);
/// The delay after an error, and while Docker is down.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// The min time between two reports, because each new list is an entry in the Raft log.
const MIN_INTERVAL: Duration = Duration::from_millis(250);
/// The max number of queued changes that one report covers.
const MAX_BATCH: usize = 1024;

/// The I/O operations of [`report_loop`].
#[async_trait]
pub(super) trait NameReporter: Sync {
    /// Yields an item whenever a named volume is created or removed. Ends when Docker stops.
    fn changes(&self) -> BoxStream<'static, ()>;
    async fn report_names(&self) -> Result<(), VolumeError>;
}

/// Reports the names now, after each change, and after each start of Docker. Never returns.
pub(super) async fn report_loop(node: &impl NameReporter) {
    loop {
        let mut changes = node.changes().ready_chunks(MAX_BATCH);
        loop {
            let delay = match node.report_names().await {
                Ok(()) => RESEND_INTERVAL,
                Err(error) => {
                    tracing::debug!(
                        error = error.text,
                        "cannot report the names of the node's volumes"
                    );
                    RETRY_INTERVAL
                }
            };
            let (change, ()) = tokio::join!(timeout(delay, changes.next()), sleep(MIN_INTERVAL));
            if change == Ok(None) {
                break;
            }
        }
        sleep(RETRY_INTERVAL).await;
    }
}

/// Implements [`NameReporter::changes`].
pub(super) fn changes(engine: &Engine) -> BoxStream<'static, ()> {
    // An error means that Docker has stopped, which the task reconciler reports.
    let events = stream::iter(engine.volume_events()).flatten();
    let events = events.take_while(|event| future::ready(event.is_ok()));
    let named = events.filter(|event| future::ready(event.as_ref().is_ok_and(|name| !is_anonymous(name))));
    named.map(drop).boxed()
}

/// Returns [`VolumeNames::names`]. Reads the disk, because Docker's own list waits for every volume plugin. Blocks.
pub(super) fn list(data_root: &Path) -> Result<Vec<String>, FileError> {
    let dir = data_root.join("volumes");
    let paths = if_found(disk::list(&dir)).on_file("list", &dir)?;
    let mut volumes = Vec::new();
    for path in paths.unwrap_or_default() {
        let name = path.file_name().and_then(|name| name.to_str());
        let Some(name) = name.filter(|name| !is_anonymous(name)) else {
            continue;
        };
        let metadata = if_found(path.metadata()).on_file("inspect", &path)?;
        // A volume with options, such as an NFS mount, does not keep its data here.
        if let Some(metadata) = metadata.filter(|found| found.is_dir() && !path.join("opts.json").exists()) {
            volumes.push((Reverse(metadata.modified().ok()), name.to_string()));
        }
    }
    volumes.sort();
    let mut names = Vec::from_iter(volumes.into_iter().take(VolumeNames::MAX).map(|(_, name)| name));
    names.sort();
    Ok(names)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use parking_lot::Mutex;
    use tokio::time::Instant;

    use super::*;

    /// A Docker that creates three volumes after 100 s, and stops after 1000 s. The first report fails.
    struct Scripted {
        start: Instant,
        reports: Mutex<Vec<u64>>,
    }

    #[async_trait]
    impl NameReporter for Scripted {
        fn changes(&self) -> BoxStream<'static, ()> {
            if !self.start.elapsed().is_zero() {
                return stream::pending().boxed();
            }
            let start = self.start;
            let at = move |seconds| tokio::time::sleep_until(start + Duration::from_secs(seconds));
            stream::iter([100; 3])
                .then(at)
                .chain(stream::pending())
                .take_until(at(1000))
                .boxed()
        }

        async fn report_names(&self) -> Result<(), VolumeError> {
            let mut reports = self.reports.lock();
            reports.push(self.start.elapsed().as_secs());
            match reports.len() {
                1 => Err(VolumeError::transient("no leader")),
                _ => Ok(()),
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn names_are_reported_after_a_failure_a_change_a_long_time_and_a_restart() {
        let node = Scripted {
            start: Instant::now(),
            reports: Mutex::default(),
        };
        timeout(Duration::from_secs(1100), report_loop(&node))
            .await
            .unwrap_err();
        assert_eq!(*node.reports.lock(), [0, 2, 100, 700, 1002]);
    }

    #[test]
    fn only_named_volumes_without_options_are_listed() {
        let root = tempfile::tempdir().unwrap();
        assert_eq!(list(root.path()).unwrap(), [""; 0]);
        let dir = root.path().join("volumes");
        for name in ["db", "cache", "nfs", &"a".repeat(64)] {
            fs::create_dir_all(dir.join(name)).unwrap();
        }
        for file in ["nfs/opts.json", "metadata.db"] {
            fs::write(dir.join(file), "").unwrap();
        }
        assert_eq!(list(root.path()).unwrap(), ["cache", "db"]);
    }
}
