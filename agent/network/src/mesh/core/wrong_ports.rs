//! Decides when a service publishes the wrong target ports.
//!
//! A closed port alone proves nothing. The server may start slowly, open a port only sometimes, or redirect
//! it with its own NAT. So a task is reported only if it listens on another port that no client can reach,
//! and has not listened on any of its published ports for the whole start period.

use std::collections::BTreeSet;
use std::time::Duration;

use skep_ebpf_loader::Protocol;
use skep_model::api::advice::Advice;
use skep_model::{PublishMode, PublishedServiceAssignment, TaskAssignment};

use crate::core::ports::{Port, protocol_of};
use crate::core::problems::{Affected, Problem};

/// The normal time to start, as for the conditions of services.
const START_PERIOD: Duration = Duration::from_secs(5 * 60);

/// Whether clients reach the task only through TCP ports of the routing mesh, and the task cannot redirect
/// them.
pub fn is_checked(task: &TaskAssignment) -> bool {
    let mut ports = task.ports.iter();
    task.networks.len() == 1
        && !task.spec.container.has_net_admin()
        && ports.all(|port| {
            port.publish_mode() == PublishMode::Ingress && protocol_of(port.protocol) == Some(Protocol::Tcp)
        })
}

/// The results of the checks of one task's listening ports.
#[derive(Default)]
pub struct History {
    has_listened: bool,
    /// The time of the first check that found only other ports.
    wrong_since: Option<Duration>,
}

impl History {
    /// Records the TCP ports on which the task listens, and returns the problem if there is one. `now` counts
    /// from any fixed time.
    pub fn observe(
        &mut self,
        service: &PublishedServiceAssignment,
        listening: &BTreeSet<u16>,
        now: Duration,
    ) -> Option<Problem> {
        let is_open = |number: u32| u16::try_from(number).is_ok_and(|number| listening.contains(&number));
        self.has_listened |= service.ports.iter().any(|port| is_open(port.target_port));
        let other = listening.first().filter(|_| !self.has_listened)?;
        if now.saturating_sub(*self.wrong_since.get_or_insert(now)) < START_PERIOD {
            return None;
        }
        let name = &service.service_name;
        let target = service.ports.first()?.target_port;
        let text =
            format!("service {name} refuses its clients: it listens on port {other}, but not on {target}");
        let advice = Advice::new(
            "publish the port on which it listens; see its ports",
            format!("docker service inspect --pretty {name}"),
        );
        let affected = service.ports.iter().filter_map(|port| {
            Some(Affected::Port(Port {
                protocol: Protocol::Tcp,
                number: port.published_port.try_into().ok()?,
            }))
        });
        Some(Problem::warning("wrong-port", text, advice).affecting(affected))
    }
}

#[cfg(test)]
mod tests {
    use skep_model::{NetworkAttachment, PortConfig, TaskSpec};

    use super::*;

    fn port() -> PortConfig {
        PortConfig {
            published_port: 8081,
            target_port: 81,
            protocol: skep_model::Protocol::Tcp.into(),
            publish_mode: PublishMode::Ingress.into(),
            ..PortConfig::default()
        }
    }

    /// Checks a task once for each start period, and returns the result of the last check.
    fn problem_after(checks: &[&[u16]]) -> Option<Problem> {
        let service = PublishedServiceAssignment {
            service_name: "web".to_string(),
            ports: vec![port()],
            ..PublishedServiceAssignment::default()
        };
        let mut history = History::default();
        let mut problem = None;
        for (number, ports) in (0u32..).zip(checks) {
            let listening = ports.iter().copied().collect();
            problem = history.observe(&service, &listening, START_PERIOD * number);
        }
        problem
    }

    #[test]
    fn a_task_that_listens_only_on_another_port_is_reported_after_the_start_period() {
        assert_eq!(problem_after(&[&[80]]), None);
        let problem = problem_after(&[&[80], &[80]]).unwrap();
        assert_eq!(
            problem.text,
            "service web refuses its clients: it listens on port 80, but not on 81"
        );
        let port = Port {
            protocol: Protocol::Tcp,
            number: 8081,
        };
        assert_eq!(problem.affected, [Affected::Port(port)]);
    }

    #[test]
    fn a_port_that_opens_late_or_only_sometimes_is_not_reported() {
        assert_eq!(problem_after(&[&[], &[], &[]]), None);
        assert_eq!(problem_after(&[&[80], &[80], &[80, 81]]), None);
        assert_eq!(problem_after(&[&[81], &[80], &[80]]), None);
    }

    #[test]
    fn a_task_that_may_serve_in_another_way_is_not_checked() {
        let is_checked_after = |change: fn(&mut TaskAssignment)| {
            let mut task = TaskAssignment {
                networks: vec![NetworkAttachment::default()],
                ports: vec![port()],
                ..TaskAssignment::default()
            };
            change(&mut task);
            is_checked(&task)
        };
        assert!(is_checked_after(|_| ()));
        assert!(!is_checked_after(|task| task
            .networks
            .push(NetworkAttachment::default())));
        assert!(!is_checked_after(
            |task| task.ports[0].protocol = skep_model::Protocol::Udp.into()
        ));
        assert!(!is_checked_after(
            |task| task.ports[0].publish_mode = PublishMode::Host.into()
        ));
        assert!(!is_checked_after(|task| {
            let mut spec = TaskSpec::default();
            spec.container.capability_add.push("NET_ADMIN".to_string());
            task.spec = spec.into();
        }));
    }
}
