//! Lists the problems among the conditions, for `skep status`, alerts and metrics.

use skep_model::Timestamp;
use skep_model::api::condition::{Condition, Reporting, State};
use skep_model::api::finding::{Finding, FindingId};

use super::silences::{is_silenced, object_name};
use crate::state::ClusterState;

/// The result from which `skep status`, `skep doctor`, alerts, metrics and the dashboard derive.
#[derive(Clone, Debug, Default)]
pub struct Assessment {
    pub conditions: Vec<Condition>,
    /// The issues that are not silenced.
    pub issues: Vec<HealthIssue>,
    pub silenced: Vec<HealthIssue>,
}

impl Assessment {
    pub(super) fn new(state: &ClusterState, conditions: Vec<Condition>, now: Timestamp) -> Assessment {
        let mut all = issues(&conditions);
        for issue in &mut all {
            issue.finding.object = object_name(state, &issue.object).to_string();
        }
        let (silenced, issues) = all
            .into_iter()
            .partition(|issue| is_silenced(state, &issue.finding.id, &issue.object, now));
        Assessment {
            conditions,
            issues,
            silenced,
        }
    }
}

/// One reason why an object is failing or unknown.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HealthIssue {
    pub finding: Finding,
    /// See [`Condition::object`]. Together with the id of the finding, this value identifies the issue.
    pub object: String,
    /// See [`Condition::progress`].
    pub progress: u64,
    /// Whether the issue is minor. A minor issue is shown but triggers no alert.
    pub is_minor: bool,
}

impl HealthIssue {
    pub fn new(object: &str, finding: Finding) -> HealthIssue {
        HealthIssue {
            finding,
            object: object.to_string(),
            progress: 0,
            is_minor: false,
        }
    }

    pub fn matches(&self, id: &FindingId, object: &str) -> bool {
        self.finding.id == *id && self.object == object
    }
}

/// Lists the issues. A cause is listed once, and not again for each object that it affects.
pub fn issues(conditions: &[Condition]) -> Vec<HealthIssue> {
    let mut all = Vec::new();
    for condition in conditions {
        let findings = match &condition.state {
            _ if condition.reporting == Reporting::ByCause => continue,
            State::Working | State::Starting => continue,
            State::Failing { findings } => findings.clone(),
            State::Unknown { reason, advice } => {
                vec![Finding::warning(FindingId::Unknown, reason, advice.clone())]
            }
        };
        all.extend(findings.into_iter().map(|finding| HealthIssue {
            progress: condition.progress,
            is_minor: condition.reporting == Reporting::WithoutAlert,
            ..HealthIssue::new(&condition.object, finding)
        }));
    }
    all
}
