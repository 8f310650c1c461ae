//! Describes mistakes in labels, in the words that `skep gateway ls` shows to users.

use serde::{Deserialize, Serialize};

/// Why a label cannot be used, as a message for users.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct LabelError(pub(crate) String);

/// Builds a [`LabelError`] from the arguments of `format!`.
macro_rules! invalid {
    ($($message:tt)*) => { $crate::label_problem::LabelError(format!($($message)*)) };
}
pub(crate) use invalid;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Problem {
    pub severity: Severity,
    /// The name of the service that has the label. Empty for a label of the gateway.
    pub service: String,
    /// The label's key as the user wrote it.
    pub label: String,
    /// The description, as a sentence without a full stop.
    pub text: String,
    /// Labels to write instead, as `KEY=VALUE`.
    pub suggestions: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// Everything works. The label is not needed, or does less than it does in Traefik.
    Note,
    /// The label works for now, but should be written in another way.
    Warning,
    /// The label does not have its intended effect.
    Error,
}

impl Problem {
    pub fn new(severity: Severity, label: impl Into<String>, text: impl ToString) -> Problem {
        Problem {
            severity,
            service: String::new(),
            label: label.into(),
            text: text.to_string(),
            suggestions: Vec::new(),
        }
    }

    pub fn for_service(mut self, service: &str) -> Problem {
        self.service = service.to_string();
        self
    }

    pub fn with_suggestions(mut self, lines: impl IntoIterator<Item = String>) -> Problem {
        self.suggestions.extend(lines);
        self
    }
}
