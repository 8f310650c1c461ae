//! The condition of an object that a user has declared: whether it works.
//! `control/orchestrator/src/conditions.rs` computes the conditions.

use serde::{Deserialize, Serialize};

use super::advice::Advice;
use super::finding::Finding;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Condition {
    /// The kind of object, such as `service`.
    pub kind: String,
    /// The object's name. For a node and its disks, the node's id.
    pub object: String,
    #[serde(flatten)]
    pub state: State,
    #[serde(skip)]
    pub reporting: Reporting,
    /// A number that changes whenever the swarm makes progress with the object. Progress delays an alert.
    #[serde(skip)]
    pub progress: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "state", rename_all = "lowercase")]
pub enum State {
    Working,
    /// The object does not work yet, but is within its normal time to start.
    Starting,
    /// The object does not work as declared. There is at least one finding.
    Failing {
        findings: Vec<Finding>,
    },
    /// The evidence is missing or out of date.
    Unknown {
        reason: String,
        advice: Advice,
    },
}

/// Where a failing or unknown condition is reported as a problem.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Reporting {
    #[default]
    Everywhere,
    WithoutAlert,
    /// Nowhere, because the condition of another object reports the cause.
    ByCause,
}

impl State {
    pub fn as_str(&self) -> &'static str {
        match self {
            State::Working => "working",
            State::Starting => "starting",
            State::Failing { .. } => "failing",
            State::Unknown { .. } => "unknown",
        }
    }
}

impl Condition {
    /// The kind is left empty, for the caller that knows it.
    fn new(object: &str, state: State) -> Condition {
        Condition {
            kind: String::new(),
            object: object.to_string(),
            state,
            reporting: Reporting::Everywhere,
            progress: 0,
        }
    }

    /// An object counts as working only with evidence.
    pub fn working(object: &str) -> Condition {
        Condition::new(object, State::Working)
    }

    pub fn starting(object: &str) -> Condition {
        Condition::new(object, State::Starting)
    }

    pub fn failing(object: &str, finding: Finding) -> Condition {
        let findings = vec![finding];
        Condition::new(object, State::Failing { findings })
    }

    pub fn unknown(object: &str, reason: impl Into<String>, advice: impl Into<Advice>) -> Condition {
        let state = State::Unknown {
            reason: reason.into(),
            advice: advice.into(),
        };
        Condition::new(object, state)
    }

    /// The condition of an object that is unknown because of another object, which reports the problem.
    pub fn unknown_because(object: &str, cause: impl Into<String>) -> Condition {
        Condition::unknown(object, cause, "").reported(Reporting::ByCause)
    }

    /// Adds findings. If there are any, the object is failing.
    pub fn with_findings(self, new: impl IntoIterator<Item = Finding>) -> Condition {
        let new = Vec::from_iter(new);
        if new.is_empty() {
            return self;
        }
        let findings = match self.state {
            State::Failing { findings } => [findings, new].concat(),
            State::Working | State::Starting | State::Unknown { .. } => new,
        };
        Condition {
            progress: self.progress,
            ..Condition::new(&self.object, State::Failing { findings })
        }
    }

    pub fn reported(self, reporting: Reporting) -> Condition {
        Condition { reporting, ..self }
    }

    /// Whether a healthy swarm may have this condition.
    pub fn is_healthy(&self) -> bool {
        matches!(self.state, State::Working | State::Starting)
    }
}
