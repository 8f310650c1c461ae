//! Chooses the hosts that get the connections of a forwarded port, and lists the tests that this choice needs. `passing/test.rs` runs them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use super::host::{HostTable, TEST_PORT};
use crate::core::forwarding::table::{PassedPort, Transport};

/// A test counts as failed after this many consecutive timeouts.
const MISSES: u8 = 2;

/// An attempt to open a TCP connection to another host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Test {
    pub host: Ipv4Addr,
    pub port: u16,
    /// Whether the attempt uses a spoofed source address, as a transparently forwarded connection would.
    pub is_foreign: bool,
}

/// Better results compare as greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Answer {
    Silence,
    Refused,
    Accepted,
}

/// The results of the tests so far.
#[derive(Clone, Debug, Default)]
pub struct Health {
    /// The last result of each test, and the number of timeouts since.
    answers: BTreeMap<Test, (Answer, u8)>,
    /// The hosts that have responded to a spoofed source address. That depends only on the network, so the test is not repeated.
    keep_addresses: BTreeSet<Ipv4Addr>,
}

impl Health {
    /// The tests that are due. Ports with the same targets share their tests.
    pub fn tests(&self, host: &HostTable) -> BTreeSet<Test> {
        let mut tests = BTreeSet::new();
        for port in host.leaving() {
            for &target in &port.to {
                tests.extend(tests_of(host, port, target));
                if port.needs_address && !self.keep_addresses.contains(&target) {
                    tests.insert(Test {
                        host: target,
                        port: TEST_PORT,
                        is_foreign: true,
                    });
                }
            }
        }
        tests
    }

    /// Records the results of one round, and forgets the tests that are no longer run.
    pub fn note(&mut self, results: impl IntoIterator<Item = (Test, Answer)>) {
        let before = std::mem::take(&mut self.answers);
        for (test, answer) in results {
            let now = match before.get(&test) {
                Some(&(last, misses)) if answer == Answer::Silence && misses + 1 < MISSES => {
                    (last, misses + 1)
                }
                _ => (answer, 0),
            };
            if test.is_foreign && answer != Answer::Silence {
                self.keep_addresses.insert(test.host);
            }
            self.answers.insert(test, now);
        }
    }

    /// The hosts with the best test results. If all time out, all are returned, because a firewall may drop only the tests.
    ///
    /// The result can be empty for a port that needs the client's address: no host can receive that address, or none serves the port. This host then serves the port itself, because the task may have moved here since the table was built.
    pub fn targets(&self, host: &HostTable, port: &PassedPort) -> Vec<Ipv4Addr> {
        let rank = |target: Ipv4Addr| {
            let answer = |test: Test| {
                self.answers
                    .get(&test)
                    .map_or(Answer::Silence, |(answer, _)| *answer)
            };
            let [of_service, of_host] = tests_of(host, port, target).map(answer);
            // Docker Swarm itself may accept on the test port, which says nothing about the service.
            of_service.max(of_host.min(Answer::Refused))
        };
        let is_fit = |target: &Ipv4Addr| {
            let may_serve = port.protocol == Transport::Udp || rank(*target) == Answer::Accepted;
            !port.needs_address || (self.keep_addresses.contains(target) && may_serve)
        };
        let fit = Vec::from_iter(port.to.iter().copied().filter(is_fit));
        let best = fit.iter().copied().map(rank).max();
        fit.into_iter()
            .filter(|target| Some(rank(*target)) == best)
            .collect()
    }

    /// Returns a warning for each port that this host cannot forward.
    pub fn warnings(&self, host: &HostTable) -> Vec<String> {
        let closed = host
            .leaving()
            .filter(|port| port.needs_address && port.to.is_disjoint(&self.keep_addresses));
        let warning = |port: &PassedPort| {
            let targets = Vec::from_iter(port.to.iter().map(ToString::to_string)).join(", ");
            format!(
                "port {port} is not passed on: its service sees clients' addresses, and packets with such addresses get no answer \
                 from {targets}"
            )
        };
        closed.map(warning).collect()
    }
}

/// The test of the service and the test of its host. In a routing mesh, one TCP port stands for all ports that have the same targets.
fn tests_of(host: &HostTable, port: &PassedPort, target: Ipv4Addr) -> [Test; 2] {
    let own = Some(port).filter(|port| port.needs_address);
    let mut similar = own
        .into_iter()
        .chain(host.leaving().filter(|other| other.to == port.to));
    let first = similar.find(|other| other.protocol == Transport::Tcp);
    [first.map_or(TEST_PORT, |first| first.number), TEST_PORT].map(|port| Test {
        host: target,
        port,
        is_foreign: false,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::samples::passed_ports;

    const ONE: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 2);
    const OTHER: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 3);

    fn round(health: &mut Health, host: &HostTable, answer: impl Fn(Test) -> Answer) {
        let tests = health.tests(host);
        health.note(tests.into_iter().map(|test| (test, answer(test))));
    }

    #[test]
    fn a_host_is_skipped_after_two_time_outs_or_one_refusal() {
        let (host, mut health) = (passed_ports(), Health::default());
        let targets = |health: &Health| health.targets(&host, &host.table.ports[0]);
        let only_one = |other| move |test: Test| if test.host == ONE { Answer::Accepted } else { other };
        assert_eq!(targets(&health), [ONE, OTHER]);
        round(&mut health, &host, |_| Answer::Accepted);
        round(&mut health, &host, only_one(Answer::Silence));
        assert_eq!(targets(&health), [ONE, OTHER]);
        round(&mut health, &host, only_one(Answer::Silence));
        assert_eq!(targets(&health), [ONE]);
        round(&mut health, &host, |_| Answer::Accepted);
        assert_eq!(targets(&health), [ONE, OTHER]);
        round(&mut health, &host, only_one(Answer::Refused));
        assert_eq!(targets(&health), [ONE]);
    }

    #[test]
    fn a_port_that_needs_addresses_goes_only_where_they_arrive() {
        let (host, mut health) = (passed_ports(), Health::default());
        let port = &host.table.ports[1];
        let carried_to = |target| {
            move |test: Test| match test.is_foreign && Some(test.host) != target {
                true => Answer::Silence,
                false => Answer::Refused,
            }
        };
        round(&mut health, &host, carried_to(None));
        assert!(health.targets(&host, port).is_empty());
        assert!(
            health
                .warnings(&host)
                .concat()
                .contains("port 53/udp is not passed on")
        );
        round(&mut health, &host, carried_to(Some(OTHER)));
        assert_eq!(health.targets(&host, port), [OTHER]);
        assert!(health.warnings(&host).is_empty());
    }

    #[test]
    fn a_port_in_host_mode_stays_here_if_its_task_is_not_there() {
        let (mut host, mut health) = (passed_ports(), Health::default());
        host.table.ports[1].protocol = Transport::Tcp;
        let port = &host.table.ports[1];
        round(&mut health, &host, |_| Answer::Accepted);
        assert_eq!(health.targets(&host, port), [ONE, OTHER]);
        round(&mut health, &host, |test| {
            if test.port == 53 {
                Answer::Refused
            } else {
                Answer::Accepted
            }
        });
        assert!(health.targets(&host, port).is_empty() && health.warnings(&host).is_empty());
    }
}
