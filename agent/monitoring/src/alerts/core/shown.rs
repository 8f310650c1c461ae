//! The output of `skep alert ls`, and the text about alerts in `skep status`. The column names are in `cli/alert.rs`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use skep_host::time::time;
use skep_model::api::finding::{Finding, Severity};
use skep_orchestrator::faults::Fault;
use skep_orchestrator::state::ClusterState;

use super::memory::{Known, key};
use super::webhook::{Stored, host, stored};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Shown {
    /// The server's name; `None`: alerts are off.
    pub server: Option<String>,
    /// Seconds that an issue must last before an alert is sent.
    pub after: i64,
    /// The error of the last failed delivery.
    pub error: String,
    /// Time of the next retry, in RFC 3339.
    pub next: Option<String>,
    pub faults: Vec<Row>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Row {
    pub check: String,
    pub severity: Severity,
    pub text: String,
    pub remedy: String,
    /// RFC 3339; `None`: the issue has just begun.
    pub since: Option<String>,
    /// RFC 3339; `None`: nothing was sent yet.
    pub sent: Option<String>,
}

/// `found` holds the current issues, except those that only the leader checks for.
pub fn shown(state: &ClusterState, found: Vec<Fault>) -> Shown {
    let stored = stored(state);
    let known = stored.as_ref().map(|stored| &stored.memory.faults);
    let mut faults: BTreeMap<String, Row> = found
        .into_iter()
        .map(|fault| {
            let key = key(&fault);
            let known = known.and_then(|known| known.get(&key));
            (key, row(&fault.finding, known))
        })
        .collect();
    for (key, known) in known.into_iter().flatten() {
        if is_told(known) {
            faults
                .entry(key.clone())
                .or_insert_with(|| row(&known.finding, Some(known)));
        }
    }
    let (webhook, memory) = stored.map(|stored| (stored.webhook, stored.memory)).unzip();
    let memory = memory.unwrap_or_default();
    Shown {
        server: webhook.as_ref().and_then(|webhook| host(&webhook.url).ok()),
        after: webhook.map_or(0, |webhook| webhook.after),
        next: (memory.failures > 0).then(|| time(memory.next_at)),
        error: memory.error,
        faults: faults.into_values().collect(),
    }
}

fn is_told(known: &Known) -> bool {
    !known.finding.text.is_empty()
}

fn row(finding: &Finding, known: Option<&Known>) -> Row {
    Row {
        check: finding.id.clone(),
        severity: finding.severity,
        text: finding.text.clone(),
        remedy: finding.remedy.clone(),
        since: known.map(|known| time(known.since)),
        sent: known.and_then(|known| known.sent_at).map(time),
    }
}

/// The issues that only the leader detects, and records for the other managers: full disks and failed alert deliveries.
pub fn recorded(state: &ClusterState) -> Vec<Fault> {
    let Some(Stored { webhook, memory, .. }) = stored(state) else {
        return Vec::new();
    };
    let disks = memory.faults.into_iter().filter_map(|(key, known)| {
        let node_id = key.strip_prefix("disk-full/")?;
        (known.gone_at.is_none() && is_told(&known)).then(|| Fault::new(node_id, known.finding))
    });
    let mut found: Vec<Fault> = disks.collect();
    if memory.failures > 0 {
        let server = host(&webhook.url).unwrap_or_default();
        let text = format!("alerts cannot be sent to {server}: {}", memory.error);
        let remedy = "skep alert test tries it now; skep alert set gives another address";
        found.push(Fault::new("", Finding::warning("alerts", text, remedy)));
    }
    found
}
