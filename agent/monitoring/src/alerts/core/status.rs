//! The output of `skep alert ls`, and the text about alerts in `skep status`. The column names are in
//! `agent/cli/src/commands/alert.rs`.

use std::collections::BTreeMap;

use skep_common::time_format::format_time;
use skep_model::api::alerts::{AlertRow, AlertStatus};
use skep_model::api::finding::Finding;
use skep_orchestrator::conditions::{AlertChannel, HealthIssue};
use skep_orchestrator::state::ClusterState;

use super::tracker::{TrackedIssue, key};
use super::webhook::{StoredAlerts, host, stored_alerts};

/// Builds the status for `skep alert ls`. `found` holds the current issues.
pub fn alert_status(state: &ClusterState, found: Vec<HealthIssue>) -> AlertStatus {
    let stored = stored_alerts(state);
    let tracked = stored.as_ref().map(|stored| &stored.tracker.issues);
    let mut rows: BTreeMap<String, AlertRow> = found
        .into_iter()
        .map(|issue| {
            let key = key(&issue);
            let tracked = tracked.and_then(|tracked| tracked.get(&key));
            (key, row(&issue.finding, tracked))
        })
        .collect();
    for (key, tracked) in tracked.into_iter().flatten() {
        if has_text(tracked) {
            rows.entry(key.clone())
                .or_insert_with(|| row(&tracked.finding, Some(tracked)));
        }
    }
    let (webhook, tracker) = stored.map(|stored| (stored.webhook, stored.tracker)).unzip();
    let tracker = tracker.unwrap_or_default();
    AlertStatus {
        server: webhook.as_ref().and_then(|webhook| host(&webhook.url).ok()),
        after: webhook.map_or(0, |webhook| webhook.after),
        next: (tracker.failures > 0).then(|| format_time(tracker.next_at)),
        error: tracker.error,
        issues: rows.into_values().collect(),
    }
}

fn has_text(issue: &TrackedIssue) -> bool {
    !issue.finding.text.is_empty()
}

fn row(finding: &Finding, issue: Option<&TrackedIssue>) -> AlertRow {
    AlertRow {
        check: finding.id.to_string(),
        object: finding.object.clone(),
        severity: finding.severity,
        text: finding.text.clone(),
        advice: finding.advice.clone(),
        since: issue.map(|issue| format_time(issue.since)),
        sent: issue.and_then(|issue| issue.sent_at).map(format_time),
    }
}

/// The result of the last delivery, as the leader has recorded it. `None` while alerts are off.
pub fn alert_channel(state: &ClusterState) -> Option<AlertChannel> {
    let StoredAlerts { webhook, tracker, .. } = stored_alerts(state)?;
    Some(AlertChannel {
        server: host(&webhook.url).unwrap_or_default(),
        delivered_at: tracker.delivered_at,
        error: (tracker.failures > 0).then_some(tracker.error),
    })
}
