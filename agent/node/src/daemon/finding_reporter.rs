//! Copies this node's findings into its self-report, so that the managers show them and send alerts.

use std::sync::Arc;
use std::time::Duration;

use skep_doctor::io::nightly_backup;
use tokio::time::{Instant, sleep, timeout};

use super::{Daemon, node_problems};

/// Some sources of findings, such as files, signal no change.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// Each check of the backup starts a process.
const BACKUP_POLL_INTERVAL: Duration = Duration::from_secs(30);
/// Lets a burst of changes end before the findings are listed again.
const SETTLE_DELAY: Duration = Duration::from_millis(200);

/// Never returns, unless the agent runs without a data plane.
pub async fn run(daemon: Arc<Daemon>) {
    if !daemon.context.has_data_plane {
        return;
    }
    let mut backup = None;
    let mut backup_due = Instant::now();
    loop {
        let Some(channels) = daemon.channels() else {
            sleep(POLL_INTERVAL).await;
            continue;
        };
        if backup_due <= Instant::now() {
            backup = nightly_backup::check().await;
            backup_due = Instant::now() + BACKUP_POLL_INTERVAL;
        }
        let reporter = channels.reporter();
        let mut changes = reporter.subscribe();
        let mut found = node_problems::for_managers(&daemon);
        found.extend(backup.clone());
        reporter.update(|self_report| self_report.node_findings = found);
        // A change and a timeout both start the next round.
        drop(timeout(POLL_INTERVAL, changes.changed()).await);
        sleep(SETTLE_DELAY).await;
    }
}
