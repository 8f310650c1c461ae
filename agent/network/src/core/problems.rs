//! Problems of this node's network, and their advice. `skep status` and `skep doctor` show them, by default
//! with the id `network-problem`.

use skep_model::api::advice::Advice;
use skep_model::api::finding::{Finding, Severity};

/// The advice for problems that only the agent can fix, or that the agent's log explains in more detail.
pub fn retry_advice() -> Advice {
    Advice::new(
        "the agent retries automatically; see its log",
        "journalctl -u skep -n 50",
    )
}

pub fn port_advice() -> Advice {
    Advice::new(
        "publish another port, or stop the program that has it",
        "ss -tulnp",
    )
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Problem {
    pub text: String,
    advice: Advice,
    /// The id of this problem's [`Finding`].
    id: &'static str,
    severity: Severity,
}

impl Problem {
    pub fn new(text: impl Into<String>, advice: impl Into<Advice>) -> Problem {
        Problem {
            text: text.into(),
            advice: advice.into(),
            id: "network-problem",
            severity: Severity::Error,
        }
    }

    /// Creates a warning, which is a problem that has not broken anything yet.
    pub fn warning(id: &'static str, text: String, advice: impl Into<Advice>) -> Problem {
        Problem {
            id,
            severity: Severity::Warning,
            ..Problem::new(text, advice)
        }
    }

    pub fn finding(&self) -> Finding {
        Finding {
            severity: self.severity,
            ..Finding::error(self.id, &self.text, self.advice.clone())
        }
    }
}

impl From<String> for Problem {
    fn from(text: String) -> Problem {
        Problem::new(text, retry_advice())
    }
}

/// A list of problems, such as those that one step of the reconciler has found.
#[derive(Debug, Default)]
pub struct Problems(Vec<Problem>);

impl Problems {
    pub fn push(&mut self, problem: impl Into<Problem>) {
        self.0.push(problem.into());
    }

    pub fn extend<P: Into<Problem>>(&mut self, problems: impl IntoIterator<Item = P>) {
        self.0.extend(problems.into_iter().map(Into::into));
    }

    pub fn sorted(mut self) -> Vec<Problem> {
        self.0.sort();
        self.0.dedup();
        self.0
    }
}
