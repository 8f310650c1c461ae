//! Asks systemd whether the last nightly backup (`skep-backup.timer`) failed.

use std::time::Duration;

use tokio::time::timeout;

use crate::core::finding::Finding;
use crate::io::systemd::property;

/// How long `skep status` waits for systemd.
const ANSWER: Duration = Duration::from_secs(2);

/// `None` also where systemd does not run or does not answer.
pub async fn failure() -> Option<Finding> {
    sd_notify::booted().ok().filter(|is_booted| *is_booted)?;
    let asked = timeout(ANSWER, property("skep-backup.service", "ActiveState")).await;
    let state = asked.unwrap_or_else(|late| Err(late.into()));
    let state = state.inspect_err(|error| tracing::debug!("the state of the backup is unknown: {error:#}"));
    let text = "the last nightly backup on this node failed";
    let remedy = "journalctl -u skep-backup says why; then systemctl start skep-backup";
    (state.ok()? == "failed").then(|| Finding::warning("backup", text, remedy))
}
