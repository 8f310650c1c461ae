//! Problems of this node's network, and their advice. `skep status` and `skep doctor` show them, by default
//! with the id `network-problem`.

use std::collections::BTreeSet;

use skep_ebpf_loader::Protocol;
use skep_model::Unenforced;
use skep_model::api::advice::Advice;
use skep_model::api::finding::{Finding, FindingId, Severity};

use crate::core::ports::Port;

/// With more failed ports than this, the node reports that all are affected. That limits the report's size.
const MAX_REPORTED_PORTS: usize = 1000;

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

/// Something that a user has declared, and that a problem keeps from working on this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Affected {
    Port(Port),
    AllPorts,
    Encryption,
    Policy,
}

/// Summarizes what is affected, for the managers. Returns `None` if nothing is.
pub fn unenforced(affected: &BTreeSet<Affected>) -> Option<Unenforced> {
    let mut summary = Unenforced::default();
    for one in affected {
        match one {
            Affected::Port(port)
                if summary.tcp_ports.len() + summary.udp_ports.len() < MAX_REPORTED_PORTS =>
            {
                match port.protocol {
                    Protocol::Tcp => summary.tcp_ports.push(port.number.into()),
                    Protocol::Udp => summary.udp_ports.push(port.number.into()),
                }
            }
            Affected::Port(_) | Affected::AllPorts => summary.all_ports = true,
            Affected::Encryption => summary.encryption = true,
            Affected::Policy => summary.policy = true,
        }
    }
    (!affected.is_empty()).then_some(summary)
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Problem {
    pub text: String,
    pub affected: Vec<Affected>,
    advice: Advice,
    /// The id of this problem's [`Finding`].
    id: FindingId,
    severity: Severity,
    /// The name of the service that this problem concerns. Empty if it concerns the node.
    pub service: String,
}

impl Problem {
    pub fn new(text: impl Into<String>, advice: impl Into<Advice>) -> Problem {
        Problem {
            text: text.into(),
            affected: Vec::new(),
            advice: advice.into(),
            id: FindingId::NetworkProblem,
            severity: Severity::Error,
            service: String::new(),
        }
    }

    /// Creates a warning, which is a problem that has not broken anything yet.
    pub fn warning(id: FindingId, text: String, advice: impl Into<Advice>) -> Problem {
        Problem {
            id,
            severity: Severity::Warning,
            ..Problem::new(text, advice)
        }
    }

    pub fn affecting(mut self, affected: impl IntoIterator<Item = Affected>) -> Problem {
        self.affected.extend(affected);
        self
    }

    /// Marks the problem as a fault of one service. The node is then not reported for it.
    pub fn of_service(mut self, name: &str) -> Problem {
        self.service = name.to_string();
        self
    }

    pub fn finding(&self) -> Finding {
        Finding {
            object: self.service.clone(),
            severity: self.severity,
            ..Finding::error(self.id.clone(), &self.text, self.advice.clone())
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn too_many_ports_count_as_all_ports() {
        let summary = |count: u16| {
            let protocol = Protocol::Udp;
            let ports = (1..=count).map(|number| Affected::Port(Port { protocol, number }));
            unenforced(&ports.collect())
        };
        assert_eq!(summary(0), None);
        let few = Unenforced {
            udp_ports: vec![1, 2],
            ..Unenforced::default()
        };
        assert_eq!(summary(2), Some(few));
        let many = summary(u16::MAX).unwrap();
        assert!(many.all_ports && many.udp_ports.len() == MAX_REPORTED_PORTS);
    }
}
