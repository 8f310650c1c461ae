//! Lists the problems among the conditions, for `skep status`, alerts and metrics.

use skep_model::api::condition::{Condition, Reporting, State};
use skep_model::api::finding::Finding;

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

    pub fn matches(&self, id: &str, object: &str) -> bool {
        self.finding.id == id && self.object == object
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
            State::Unknown { reason, advice } => vec![Finding::warning("unknown", reason, advice.clone())],
        };
        all.extend(findings.into_iter().map(|finding| HealthIssue {
            progress: condition.progress,
            is_minor: condition.reporting == Reporting::WithoutAlert,
            ..HealthIssue::new(&condition.object, finding)
        }));
    }
    all
}
