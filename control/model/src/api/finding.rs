//! A finding is a problem that a check found. It has a severity, a one-sentence description and advice. The
//! swarm's conditions (`condition.rs`), the agent and `skep doctor` all report findings.

mod id;

use serde::{Deserialize, Serialize};

pub use self::id::FindingId;
use super::advice::Advice;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// The node works, but slower or less safely than it could.
    Warning,
    /// Something that users requested does not work.
    Error,
}

impl Severity {
    pub fn as_str(self) -> &'static str {
        match self {
            Severity::Warning => "warning",
            Severity::Error => "error",
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finding {
    pub id: FindingId,
    /// The name of the object that the finding concerns, as `skep silence add` takes it. Empty if it concerns
    /// the whole swarm. A node's checks leave it empty if the finding concerns that node.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub object: String,
    pub severity: Severity,
    /// Says what is wrong and where, in one sentence without a full stop.
    pub text: String,
    /// Empty if nothing can be done.
    #[serde(default)]
    pub advice: Advice,
    /// This node's blocked ports. Empty unless the finding is about blocked ports.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ports: Vec<u16>,
}

/// The summary of a node's or a swarm's findings.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Health {
    Healthy,
    /// The worst finding is a warning.
    Degraded,
    /// The worst finding is an error.
    Failing,
    /// Nothing is known to fail, but evidence is missing. Unrecognized states also decode to this one.
    #[default]
    #[serde(other)]
    Unknown,
}

impl Health {
    pub fn as_str(self) -> &'static str {
        match self {
            Health::Healthy => "healthy",
            Health::Degraded => "degraded",
            Health::Failing => "failing",
            Health::Unknown => "unknown",
        }
    }
}

/// Summarizes the findings. A finding with the id `unknown` stands for missing evidence.
pub fn health(findings: &[Finding]) -> Health {
    let failures = findings.iter().filter(|finding| finding.id != FindingId::Unknown);
    match failures.map(|finding| finding.severity).max() {
        None if findings.is_empty() => Health::Healthy,
        None => Health::Unknown,
        Some(Severity::Warning) => Health::Degraded,
        Some(Severity::Error) => Health::Failing,
    }
}

impl Finding {
    pub fn to_line(&self) -> String {
        match self.advice.is_empty() {
            true => self.text.clone(),
            false => format!("{}: {}", self.text, self.advice),
        }
    }

    pub fn error(id: FindingId, text: impl Into<String>, advice: impl Into<Advice>) -> Finding {
        Finding {
            id,
            object: String::new(),
            severity: Severity::Error,
            text: text.into(),
            advice: advice.into(),
            ports: Vec::new(),
        }
    }

    pub fn warning(id: FindingId, text: impl Into<String>, advice: impl Into<Advice>) -> Finding {
        Finding {
            severity: Severity::Warning,
            ..Finding::error(id, text, advice)
        }
    }
}
