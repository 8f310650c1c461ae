//! Chooses the hosts that get the connections of a forwarded port, and lists the health checks (TCP
//! connection tests) that this choice needs. `agent/migrate-common/src/port_forwarding/health_check.rs` runs them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use crate::port_forwarding::core::host::{HostTable, TEST_PORT};
use crate::port_forwarding::core::table::{ForwardedPort, Transport};

/// A test counts as failed after this many consecutive timeouts.
const MAX_TIMEOUTS: u8 = 2;

/// An attempt to open a TCP connection to another host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ConnectTest {
    pub host: Ipv4Addr,
    pub port: u16,
    /// Whether the attempt uses a spoofed source address, as a transparently forwarded connection would.
    pub is_spoofed: bool,
}

/// The result of a connection test. Better results compare as greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ConnectResult {
    TimedOut,
    Refused,
    Accepted,
}

/// The results of the tests so far.
#[derive(Clone, Debug, Default)]
pub struct TargetHealth {
    /// The last result of each test, and the number of timeouts since.
    results: BTreeMap<ConnectTest, (ConnectResult, u8)>,
    /// The hosts that have responded to a test with a spoofed source address. The test is not repeated for
    /// these hosts, because its result depends only on the network.
    transparent_hosts: BTreeSet<Ipv4Addr>,
}

impl TargetHealth {
    /// The tests that are due. Ports with the same targets share their tests.
    pub fn tests(&self, host: &HostTable) -> BTreeSet<ConnectTest> {
        let mut tests = BTreeSet::new();
        for port in host.forwarded_ports() {
            for &target in &port.to {
                tests.extend(tests_for(host, port, target));
                if port.needs_address && !self.transparent_hosts.contains(&target) {
                    tests.insert(ConnectTest {
                        host: target,
                        port: TEST_PORT,
                        is_spoofed: true,
                    });
                }
            }
        }
        tests
    }

    /// Records the results of one round, and forgets the tests that are no longer run.
    pub fn record(&mut self, results: impl IntoIterator<Item = (ConnectTest, ConnectResult)>) {
        let before = std::mem::take(&mut self.results);
        for (test, result) in results {
            let state = match before.get(&test) {
                Some(&(last, misses)) if result == ConnectResult::TimedOut && misses + 1 < MAX_TIMEOUTS => {
                    (last, misses + 1)
                }
                _ => (result, 0),
            };
            if test.is_spoofed && result != ConnectResult::TimedOut {
                self.transparent_hosts.insert(test.host);
            }
            self.results.insert(test, state);
        }
    }

    /// Returns the port's target hosts that have the best results in the connection tests. If the tests time
    /// out for every host, all hosts are returned, because a firewall may drop the tests but not real
    /// traffic.
    ///
    /// The result can be empty for a port that needs the client's address. That happens if no host both
    /// serves the port and receives packets with a client's source address. This host then serves the port
    /// itself, because the task may have moved here since the table was built.
    pub fn targets(&self, host: &HostTable, port: &ForwardedPort) -> Vec<Ipv4Addr> {
        let rank = |target: Ipv4Addr| {
            let result = |test: ConnectTest| {
                self.results
                    .get(&test)
                    .map_or(ConnectResult::TimedOut, |(result, _)| *result)
            };
            let [service_result, host_result] = tests_for(host, port, target).map(result);
            // A successful connection to `TEST_PORT` shows only that the host is up, because Docker Swarm
            // itself may listen on that port. So this success ranks no higher than `Refused`.
            service_result.max(host_result.min(ConnectResult::Refused))
        };
        let is_eligible = |target: &Ipv4Addr| {
            let may_serve = port.protocol == Transport::Udp || rank(*target) == ConnectResult::Accepted;
            !port.needs_address || (self.transparent_hosts.contains(target) && may_serve)
        };
        let eligible = Vec::from_iter(port.to.iter().copied().filter(is_eligible));
        let best = eligible.iter().copied().map(rank).max();
        eligible
            .into_iter()
            .filter(|target| Some(rank(*target)) == best)
            .collect()
    }

    /// Returns a warning for each port that this host cannot forward.
    pub fn warnings(&self, host: &HostTable) -> Vec<String> {
        let closed = host
            .forwarded_ports()
            .filter(|port| port.needs_address && port.to.is_disjoint(&self.transparent_hosts));
        let warning = |port: &ForwardedPort| {
            let targets = Vec::from_iter(port.to.iter().map(ToString::to_string)).join(", ");
            format!(
                "port {port} is not passed on: its service sees clients' addresses, and packets with such addresses get no response \
                 from {targets}"
            )
        };
        closed.map(warning).collect()
    }
}

/// Returns two connection tests of `target`: one for the service's port, and one for the host's `TEST_PORT`.
/// If several ports of the routing mesh have the same target hosts, only one TCP port among them is tested,
/// and its result counts for all.
fn tests_for(host: &HostTable, port: &ForwardedPort, target: Ipv4Addr) -> [ConnectTest; 2] {
    let this_port = Some(port).filter(|port| port.needs_address);
    let mut similar = this_port
        .into_iter()
        .chain(host.forwarded_ports().filter(|other| other.to == port.to));
    let first = similar.find(|other| other.protocol == Transport::Tcp);
    [first.map_or(TEST_PORT, |first| first.number), TEST_PORT].map(|port| ConnectTest {
        host: target,
        port,
        is_spoofed: false,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::firewall::core::samples::forwarding_table;

    const ONE: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 2);
    const OTHER: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 3);

    fn round(health: &mut TargetHealth, host: &HostTable, outcome: impl Fn(ConnectTest) -> ConnectResult) {
        let tests = health.tests(host);
        health.record(tests.into_iter().map(|test| (test, outcome(test))));
    }

    #[test]
    fn host_is_skipped_after_two_timeouts_or_one_refusal() {
        let host = forwarding_table();
        let mut health = TargetHealth::default();
        let targets = |health: &TargetHealth| health.targets(&host, &host.table.ports[0]);
        let only_one = |other| {
            move |test: ConnectTest| {
                if test.host == ONE {
                    ConnectResult::Accepted
                } else {
                    other
                }
            }
        };
        assert_eq!(targets(&health), [ONE, OTHER]);
        round(&mut health, &host, |_| ConnectResult::Accepted);
        round(&mut health, &host, only_one(ConnectResult::TimedOut));
        assert_eq!(targets(&health), [ONE, OTHER]);
        round(&mut health, &host, only_one(ConnectResult::TimedOut));
        assert_eq!(targets(&health), [ONE]);
        round(&mut health, &host, |_| ConnectResult::Accepted);
        assert_eq!(targets(&health), [ONE, OTHER]);
        round(&mut health, &host, only_one(ConnectResult::Refused));
        assert_eq!(targets(&health), [ONE]);
    }

    #[test]
    fn port_needing_client_addresses_uses_only_transparent_hosts() {
        let host = forwarding_table();
        let mut health = TargetHealth::default();
        let port = &host.table.ports[1];
        let carried_to = |target| {
            move |test: ConnectTest| match test.is_spoofed && Some(test.host) != target {
                true => ConnectResult::TimedOut,
                false => ConnectResult::Refused,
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
    fn host_mode_port_is_not_forwarded_to_host_without_task() {
        let mut host = forwarding_table();
        let mut health = TargetHealth::default();
        host.table.ports[1].protocol = Transport::Tcp;
        let port = &host.table.ports[1];
        round(&mut health, &host, |_| ConnectResult::Accepted);
        assert_eq!(health.targets(&host, port), [ONE, OTHER]);
        round(&mut health, &host, |test| {
            if test.port == 53 {
                ConnectResult::Refused
            } else {
                ConnectResult::Accepted
            }
        });
        assert!(health.targets(&host, port).is_empty() && health.warnings(&host).is_empty());
    }
}
