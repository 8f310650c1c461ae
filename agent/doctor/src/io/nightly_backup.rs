//! Checks with systemd whether the last nightly backup (`skep-backup.timer`) failed.

use std::time::Duration;

use skep_host::io::systemd::property;
use skep_model::api::advice::Advice;
use skep_model::api::finding::{Finding, FindingId};
use tokio::time::timeout;

const UNIT: &str = "skep-backup.service";
/// How long `skep status` waits for systemd.
const SYSTEMD_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns a finding if the last backup failed. Returns `None` if systemd does not run or does not respond.
pub async fn check() -> Option<Finding> {
    sd_notify::booted().ok().filter(|is_booted| *is_booted)?;
    check_state(property(UNIT, "ActiveState")).await
}

/// Returns a finding if the backup unit has failed. `query` yields the unit's `ActiveState`.
async fn check_state(query: impl Future<Output = anyhow::Result<String>>) -> Option<Finding> {
    let result = timeout(SYSTEMD_TIMEOUT, query).await;
    let state = result.unwrap_or_else(|elapsed| Err(elapsed.into()));
    let state = state.inspect_err(|error| tracing::debug!("the state of the backup is unknown: {error:#}"));
    let text = "the last nightly backup on this node failed";
    let explanation = "fix the error, and repeat the backup with 'systemctl start skep-backup'. See its log";
    let advice = Advice::new(explanation, "journalctl -u skep-backup -n 50");
    (state.ok()? == "failed").then(|| Finding::warning(FindingId::Backup, text, advice))
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};
    use std::path::Path;

    use super::*;

    #[tokio::test]
    async fn only_a_failed_backup_is_a_finding() {
        let in_state = |state: &str| check_state(ready(Ok(state.to_string())));
        assert_eq!(in_state("failed").await.unwrap().id, FindingId::Backup);
        for state in ["inactive", "activating", ""] {
            assert_eq!(in_state(state).await, None, "{state}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_systemd_that_fails_or_hangs_gives_no_finding() {
        assert_eq!(
            check_state(ready(Err(anyhow::anyhow!("no systemctl")))).await,
            None
        );
        assert_eq!(
            timeout(2 * SYSTEMD_TIMEOUT, check_state(pending())).await,
            Ok(None)
        );
    }

    /// systemd.service(5): `ExecStart=-...` hides a failure, and a unit with `Restart=` leaves the state
    /// `failed` by itself.
    #[test]
    fn the_packaged_unit_stays_failed() {
        let packaging = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../packaging");
        let unit = std::fs::read_to_string(packaging.join(UNIT)).unwrap();
        assert!(
            unit.contains("\nExecStart=/") && !unit.contains("\nRestart="),
            "{unit}"
        );
    }
}
