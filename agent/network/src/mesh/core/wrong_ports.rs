//! Decides when a service publishes only ports on which it does not listen.
//!
//! Many servers open some of their ports only on demand, or only with a plugin. So a task is reported only if
//! all its target ports have been closed for five minutes.

use std::collections::BTreeSet;
use std::time::Duration;

use skep_ebpf_loader::Protocol;
use skep_model::api::advice::Advice;
use skep_model::api::finding::FindingId;
use skep_model::{PublishedServiceAssignment, TaskAssignment};

use crate::core::ports::{Port, protocol_name, ranges};
use crate::core::problems::Problem;

/// The normal time to start, as for the conditions of services.
pub const START_PERIOD: Duration = Duration::from_secs(5 * 60);

/// Whether the task gets new connections, and cannot redirect them to another port. A task that waits for its
/// health check gets none, so it may start as slowly as that check allows.
pub fn is_checked(task: &TaskAssignment, service: &PublishedServiceAssignment) -> bool {
    let mut listed = service.tasks.iter();
    !task.spec.container.has_net_admin() && listed.any(|listed| listed.task_id == task.id && !listed.draining)
}

/// The results of the checks of one task's listening ports.
#[derive(Default)]
pub struct History {
    targets: BTreeSet<Port>,
    /// Since when every check has found all `targets` closed.
    closed_since: Option<Duration>,
}

impl History {
    /// Records the ports on which the task accepts clients, and returns the problem if there is one. `now`
    /// counts from any fixed time.
    pub fn observe(
        &mut self,
        service: &PublishedServiceAssignment,
        targets: BTreeSet<Port>,
        listening: &BTreeSet<Port>,
        now: Duration,
    ) -> Option<Problem> {
        if targets != self.targets {
            self.targets = targets;
            self.closed_since = None;
        }
        if self.targets.is_empty() || !self.targets.is_disjoint(listening) {
            self.closed_since = None;
            return None;
        }
        let closed_for = now.saturating_sub(*self.closed_since.get_or_insert(now));
        (closed_for >= START_PERIOD).then(|| problem(service, &self.targets, listening))
    }
}

fn problem(
    service: &PublishedServiceAssignment,
    targets: &BTreeSet<Port>,
    listening: &BTreeSet<Port>,
) -> Problem {
    let name = &service.service_name;
    let list = port_ranges(targets).join(" or ");
    // A UDP socket is no hint at the right port, because it may belong to a client.
    let cause = match listening.iter().find(|port| port.protocol == Protocol::Tcp) {
        Some(other) => format!("it listens on port {other}, but not on {list}"),
        None => format!("it does not listen on port {list}, or only on localhost"),
    };
    // The command changes nothing, because the service's other tasks may serve these ports.
    let advice = Advice::new(
        "make it listen on 0.0.0.0 and publish that port, or publish none; on a manager, see its ports",
        format!("docker service inspect --pretty {name}"),
    );
    let text = format!("service {name} refuses its clients: {cause}");
    Problem::warning(FindingId::WrongPort, text, advice).of_service(name)
}

/// Formats ports as ranges, such as `5000-5099/udp`.
fn port_ranges(ports: &BTreeSet<Port>) -> Vec<String> {
    let mut texts = Vec::new();
    for protocol in [Protocol::Tcp, Protocol::Udp] {
        let matching = ports.iter().filter(|port| port.protocol == protocol);
        for range in ranges(matching.map(|port| port.number)) {
            texts.push(format!("{range}/{}", protocol_name(protocol)));
        }
    }
    texts
}

#[cfg(test)]
mod tests {
    use skep_model::{NetworkAttachment, PortConfig, PublishedTask, TaskSpec};

    use super::*;

    const fn tcp(number: u16) -> Port {
        Port {
            protocol: Protocol::Tcp,
            number,
        }
    }

    const fn udp(number: u16) -> Port {
        Port {
            protocol: Protocol::Udp,
            number,
        }
    }

    fn service() -> PublishedServiceAssignment {
        let port = PortConfig {
            published_port: 8081,
            target_port: 81,
            protocol: skep_model::Protocol::Tcp.into(),
            publish_mode: skep_model::PublishMode::Ingress.into(),
            ..PortConfig::default()
        };
        PublishedServiceAssignment {
            service_name: "web".to_string(),
            ports: vec![port],
            tasks: vec![PublishedTask::default()],
            ..PublishedServiceAssignment::default()
        }
    }

    /// Checks a task once for each start period, and returns the result of the last check.
    fn problem_after(targets: &[Port], checks: &[&[Port]]) -> Option<Problem> {
        let mut history = History::default();
        let mut problem = None;
        for (number, ports) in (0u32..).zip(checks) {
            let targets = targets.iter().copied().collect();
            let listening = ports.iter().copied().collect();
            problem = history.observe(&service(), targets, &listening, START_PERIOD * number);
        }
        problem
    }

    #[test]
    fn a_task_that_listens_only_on_another_port_is_reported_after_the_start_period() {
        assert_eq!(problem_after(&[tcp(81)], &[&[tcp(80)]]), None);
        let problem = problem_after(&[tcp(81)], &[&[tcp(80)], &[tcp(80)]]).unwrap();
        assert_eq!(
            problem.text,
            "service web refuses its clients: it listens on port 80/tcp, but not on 81/tcp"
        );
        assert_eq!(problem.service, "web");
    }

    #[test]
    fn a_task_that_listens_nowhere_is_reported_with_all_its_ports() {
        let problem = problem_after(&[tcp(81), tcp(82), udp(53)], &[&[], &[udp(81)]]).unwrap();
        assert_eq!(
            problem.text,
            "service web refuses its clients: it does not listen on port 81-82/tcp or 53/udp, or only on \
             localhost"
        );
    }

    #[test]
    fn one_open_port_is_enough() {
        let targets = [tcp(81), tcp(82), udp(81)];
        for open in targets {
            assert_eq!(problem_after(&targets, &[&[open], &[open]]), None);
        }
    }

    #[test]
    fn the_start_period_begins_again_when_the_ports_close() {
        let open: &[Port] = &[tcp(81)];
        assert_eq!(problem_after(open, &[&[], &[], open]), None);
        assert_eq!(problem_after(open, &[&[], open, &[]]), None);
        assert!(problem_after(open, &[open, &[], &[]]).is_some());
    }

    #[test]
    fn the_start_period_begins_again_when_the_target_ports_change() {
        let mut history = History::default();
        let mut observe = |target, now| history.observe(&service(), [target].into(), &BTreeSet::new(), now);
        assert_eq!(observe(tcp(81), Duration::ZERO), None);
        assert_eq!(observe(tcp(82), START_PERIOD), None);
        assert!(observe(tcp(82), START_PERIOD * 2).is_some());
    }

    #[test]
    fn a_task_is_checked_if_it_gets_connections_and_cannot_redirect_them() {
        let is_checked_after = |change: fn(&mut TaskAssignment, &mut PublishedServiceAssignment)| {
            let mut task = TaskAssignment {
                networks: vec![NetworkAttachment::default(); 2],
                ..TaskAssignment::default()
            };
            let mut service = service();
            change(&mut task, &mut service);
            is_checked(&task, &service)
        };
        assert!(is_checked_after(|_, _| ()));
        assert!(!is_checked_after(|task, _| task.id = "starting".into()));
        assert!(!is_checked_after(|_, service| service.tasks[0].draining = true));
        assert!(!is_checked_after(|task, _| {
            let mut spec = TaskSpec::default();
            spec.container.capability_add.push("NET_ADMIN".to_string());
            task.spec = spec.into();
        }));
    }
}
