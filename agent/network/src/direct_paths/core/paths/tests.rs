//! Tests when paths are tested, opened and closed, on a simulated segment.

use super::*;
use crate::direct_paths::core::segment::{Obstacle, Peer};

struct Node {
    paths: Paths,
    segment: Segment,
    now: Duration,
    is_on: bool,
    has_traffic: bool,
    /// The end of the last permission for any path.
    permitted_until: Duration,
    sent: usize,
}

impl Node {
    fn new(peers: u32) -> Self {
        let peer = Peer::example(1450);
        Self {
            paths: Paths::new(1, 4789),
            segment: Segment {
                peers: (2..2 + peers).map(|index| (index, Ok(peer))).collect(),
                ..Segment::default()
            },
            now: Duration::from_secs(100),
            is_on: true,
            has_traffic: true,
            permitted_until: Duration::ZERO,
            sent: 0,
        }
    }

    /// Runs rounds, in which the packets that `passes` accepts return at once.
    fn run(&mut self, rounds: u32, passes: impl Fn(&TestPacket) -> bool) {
        for _ in 0..rounds {
            self.now += ROUND_INTERVAL;
            if self.has_traffic {
                self.paths.record_traffic(2, DirectTraffic::Ipv4, self.now);
            }
            let id = self.now.as_millis() as u64;
            for packet in self.paths.poll(&self.segment, self.now, || id) {
                self.sent += 1;
                if passes(&packet)
                    && let Some(until) = self.paths.record_echo(&packet.echo(true), self.is_on, self.now)
                {
                    self.permitted_until = until;
                }
            }
        }
    }

    fn is_direct(&self) -> bool {
        self.now < self.permitted_until
    }

    fn list(&self) -> Vec<PathInfo> {
        self.paths.list(&self.segment, self.now, |node| node.to_string())
    }
}

#[test]
fn a_path_opens_after_three_rounds_and_closes_within_a_second() {
    let mut node = Node::new(1);
    node.run(2, |_| true);
    assert!(!node.is_direct());
    node.run(1, |_| true);
    assert!(node.is_direct() && node.list()[0].direct);
    // Only TCP is dropped.
    node.run(4, |packet| packet.number != 0);
    assert!(!node.is_direct());
    assert!(node.list()[0].reason.contains("dropped"));
    node.run(20, |_| true);
    assert!(node.is_direct());
}

#[test]
fn an_open_path_survives_two_failed_rounds() {
    let mut node = Node::new(1);
    node.run(3, |_| true);
    for _ in 0..5 {
        node.run(2, |_| false);
        assert!(node.is_direct());
        node.run(1, |_| true);
    }
}

#[test]
fn an_unreliable_path_stays_closed_and_is_seldom_tested() {
    let mut node = Node::new(1);
    for _ in 0..1200 {
        node.run(1, |_| true);
        node.run(1, |_| false);
    }
    assert_eq!(node.permitted_until, Duration::ZERO);
    assert!(node.sent < 400, "{} packets in ten minutes", node.sent);
}

#[test]
fn only_a_path_with_traffic_and_without_an_obstacle_is_tested() {
    let mut node = Node::new(2);
    node.run(4, |packet| packet.round.receiver == 2);
    assert_eq!(node.sent, 12);
    node.has_traffic = false;
    node.run(20, |_| true);
    node.sent = 0;
    node.run(20, |_| true);
    assert!(!node.is_direct());
    node.has_traffic = true;
    node.segment.peers.insert(2, Err(Obstacle::Router));
    node.run(20, |_| true);
    assert_eq!(node.sent, 0);
    assert_eq!(node.list()[0].reason, Obstacle::Router.text());
}

#[test]
fn a_repeated_or_old_echo_completes_no_round() {
    let mut node = Node::new(1);
    node.run(3, |_| true);
    let old = node.paths.poll(&node.segment, node.now, || 1);
    let new = node.paths.poll(&node.segment, node.now, || 2);
    for packet in [old[0], old[1], old[2], new[0], new[0], new[2]] {
        assert_eq!(node.paths.record_echo(&packet.echo(true), true, node.now), None);
    }
    assert!(
        node.paths
            .record_echo(&new[1].echo(true), true, node.now)
            .is_some()
    );
}

#[test]
fn a_request_tests_all_paths_in_batches_and_permits_nothing_while_off() {
    let mut node = Node::new(40);
    (node.is_on, node.has_traffic) = (false, false);
    node.segment.subnets.push("fd00::/64".parse().unwrap());
    node.paths.request_all(&node.segment);
    let passes = |packet: &TestPacket| packet.round.traffic != DirectTraffic::Mesh;
    node.run(4, passes);
    assert!(node.paths.has_requests());
    node.run(8, passes);
    assert!(!node.paths.has_requests());
    assert_eq!(node.permitted_until, Duration::ZERO);
    let list = node.list();
    assert_eq!(list.len(), 80);
    for path in list {
        let expected = if path.reason.contains("dropped") {
            "routing mesh"
        } else {
            "IPv4, IPv6"
        };
        assert_eq!(path.traffic, expected);
    }
}

#[test]
fn a_path_repeats_a_few_addresses_and_ports() {
    let seen = std::cell::RefCell::new(std::collections::BTreeSet::new());
    Node::new(1).run(1000, |packet| {
        seen.borrow_mut().insert((packet.source, packet.destination));
        true
    });
    assert_eq!(seen.borrow().len(), 9);
}
