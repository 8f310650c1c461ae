//! What a check found: how bad it is, one sentence, and the remedy. The rules for the swarm (`core/faults.rs`), the agent and
//! `skep doctor` all report findings.

use serde::{Deserialize, Serialize};

/// How serious a finding is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// The node works, but slower or less safely than it could.
    Warning,
    /// Something that users asked for does not work.
    Error,
}

impl Severity {
    pub fn word(self) -> &'static str {
        match self {
            Severity::Warning => "warning",
            Severity::Error => "error",
        }
    }
}

/// One fault.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finding {
    /// Names the check, such as `peer-vxlan`. The id never changes, because users look findings up and silence them by it.
    pub id: String,
    pub severity: Severity,
    /// One sentence without a full stop: what is wrong, and where.
    pub text: String,
    /// The command that fixes the fault, or what to do; empty if nobody can do anything.
    pub remedy: String,
    /// Ports of this node that let nothing in, if that is the fault.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ports: Vec<u16>,
}

/// Sums up the findings in one word.
pub fn health(findings: &[Finding]) -> &'static str {
    match findings.iter().map(|finding| finding.severity).max() {
        None => "healthy",
        Some(Severity::Warning) => "degraded",
        Some(Severity::Error) => "failing",
    }
}

impl Finding {
    /// What is wrong and what mends it, in one line.
    pub fn line(&self) -> String {
        match self.remedy.as_str() {
            "" => self.text.clone(),
            remedy => format!("{}: {remedy}", self.text),
        }
    }

    pub fn error(id: &str, text: impl Into<String>, remedy: impl Into<String>) -> Finding {
        Finding {
            id: id.to_string(),
            severity: Severity::Error,
            text: text.into(),
            remedy: remedy.into(),
            ports: Vec::new(),
        }
    }

    pub fn warning(id: &str, text: impl Into<String>, remedy: impl Into<String>) -> Finding {
        Finding {
            severity: Severity::Warning,
            ..Finding::error(id, text, remedy)
        }
    }
}
