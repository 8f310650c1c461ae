//! Decides when to take a Raft snapshot. A snapshot is due after `--snapshot-interval` entries
//! (`docker swarm update`), or when the new entries are large. openraft then purges the older log. This file
//! sets how many bytes of log are kept for slow managers. `timing.rs` sets how many entries are kept, and the
//! default interval.

use std::sync::Arc;
use std::time::Duration;

use skep_common::chain;
use skep_common::timer_grid;

use super::group::Group;
use super::timing::DEFAULT_SNAPSHOT_INTERVAL;
use super::types::WatchReceiver;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A log smaller than this never triggers a snapshot because of its size.
const MIN_LOG_BYTE_LIMIT: u64 = 16 << 20;

/// Returns the max log size in bytes. The limit applies separately to the entries after the snapshot, and to
/// the older entries that are kept for slow managers.
///
/// The limit grows with the size of the snapshot, so that a large state is not rewritten every few changes.
/// This also lets a slow manager catch up from the log whenever the missing entries are smaller than a
/// snapshot.
fn byte_limit(snapshot_bytes: u64) -> u64 {
    snapshot_bytes.max(MIN_LOG_BYTE_LIMIT)
}

fn is_due(applied: u64, snapshot: u64, interval: u64) -> bool {
    applied.saturating_sub(snapshot) >= interval.max(1)
}

/// Triggers a snapshot whenever one is due. Runs until the Raft core stops.
pub async fn run_snapshot_trigger(group: Arc<Group>) {
    loop {
        timer_grid::sleep(POLL_INTERVAL).await;
        let metrics = group.raft().metrics().borrow_watched().clone();
        if metrics.running_state.is_err() {
            return;
        }
        let configured = group
            .state()
            .borrow()
            .cluster
            .as_ref()
            .map(|cluster| cluster.spec.raft.snapshot_interval)
            .filter(|interval| *interval != 0);
        let interval = configured.unwrap_or(DEFAULT_SNAPSHOT_INTERVAL);
        let applied = metrics.last_applied.map_or(0, |id| id.index);
        let snapshot = metrics.snapshot.map_or(0, |id| id.index);
        let log = &group.history().log;
        let limit = byte_limit(group.history().snapshot_bytes());
        let bytes_since_snapshot = log
            .bytes_from(snapshot + 1)
            .saturating_sub(log.bytes_from(applied + 1));
        let trigger = group.raft().trigger();
        let mut requested = Ok(());
        if is_due(applied, snapshot, interval) || bytes_since_snapshot >= limit {
            requested = trigger.snapshot().await;
        }
        if let Some(index) = log.excess(snapshot, limit) {
            requested = requested.and(trigger.purge_log(index).await);
        }
        if let Err(error) = requested {
            tracing::warn!(error = %chain(&error), "cannot shorten the Raft log");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn due_after_interval_and_only_with_new_entries() {
        assert!(!is_due(0, 0, 0));
        assert!(!is_due(9, 0, 10));
        assert!(is_due(10, 0, 10));
        assert!(!is_due(10, 10, 0));
        assert!(is_due(11, 10, 0));
        assert!(!is_due(5, 10, 3));
    }
}
