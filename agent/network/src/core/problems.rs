//! Problems of this node's network, and their remedies. `skep status` and `skep doctor` show them, by default
//! with the id `network-problem`.

use skep_model::api::finding::{Finding, Severity};

/// The remedy for problems that only the agent can fix, or that the agent's log explains in more detail.
const RETRY_REMEDY: &str = "the agent retries automatically; see journalctl -u skep";

pub const PORT_REMEDY: &str = "stop what has the port (ss -tulnp names it), or publish another one";
/// The remedy for disabled IP forwarding. Skep does not enable forwarding if dockerd's firewall rules are
/// missing, because the host would then be an open router.
pub const FORWARDING_REMEDY: &str = "sysctl -w net.ipv4.ip_forward=1, and write net.ipv4.ip_forward=1 into /etc/sysctl.d/99-skep.conf for the next boot";
pub const ADDRESS_REMEDY: &str = "give an interface of this host that address again, or run docker swarm leave --force and join with the new one";

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Problem {
    pub text: String,
    pub remedy: String,
    /// The id of this problem's [`Finding`].
    id: &'static str,
    severity: Severity,
}

impl Problem {
    pub fn new(text: impl Into<String>, remedy: impl Into<String>) -> Problem {
        Problem {
            text: text.into(),
            remedy: remedy.into(),
            id: "network-problem",
            severity: Severity::Error,
        }
    }

    /// Creates a warning, which is a problem that has not broken anything yet.
    pub fn warning(id: &'static str, text: String, remedy: &str) -> Problem {
        Problem {
            id,
            severity: Severity::Warning,
            ..Problem::new(text, remedy)
        }
    }

    pub fn finding(&self) -> Finding {
        Finding {
            severity: self.severity,
            ..Finding::error(self.id, &self.text, &self.remedy)
        }
    }
}

impl From<String> for Problem {
    fn from(text: String) -> Problem {
        Problem::new(text, RETRY_REMEDY)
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
