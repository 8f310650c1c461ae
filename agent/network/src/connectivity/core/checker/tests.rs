//! Tests the detection of faults with several nodes on a simulated network that drops chosen packets.

use skep_model::api::finding::Finding;
use skep_model::{ManagerId, SwarmAssignment};

use super::*;
use crate::connectivity::core::messages::FaultFormatter;

fn seconds(n: u64) -> Duration {
    Duration::from_secs(n)
}

fn address(index: u32) -> IpAddr {
    IpAddr::from([10, 0, 0, index as u8])
}

fn items(count: u32) -> Assignments {
    let peers = (1..=count).map(|index| {
        Assignments::single(PeerAssignment {
            node_id: format!("id{index}").into(),
            index,
            underlay: address(index).to_string(),
            hostname: format!("host{index}"),
            ready: true,
            mtu: 1450,
            ..PeerAssignment::default()
        })
    });
    let swarm = SwarmAssignment {
        manager_ids: vec![ManagerId {
            node_id: "id1".into(),
            raft_id: 1,
        }],
        ..SwarmAssignment::default()
    };
    peers.chain([Assignments::single(swarm)]).collect()
}

struct Net {
    items: Assignments,
    nodes: Vec<ConnectivityChecker>,
    now: Duration,
    sent: usize,
}

impl Net {
    fn new(count: u32) -> Net {
        let items = items(count);
        let mut nodes: Vec<ConnectivityChecker> = (1..=count)
            .map(|own| ConnectivityChecker::new(own, true, u64::from(own) << 32))
            .collect();
        for node in &mut nodes {
            node.set_peers(&items, &TunnelAddresses::new(), 1450, Duration::ZERO);
        }
        Net {
            items,
            nodes,
            now: Duration::ZERO,
            sent: 0,
        }
    }

    fn run(&mut self, time: Duration, is_lost: impl Fn(u32, u32, bool) -> bool) {
        let end = self.now + time;
        while self.now < end {
            let mut packets: Vec<Packet> = self
                .nodes
                .iter_mut()
                .flat_map(|node| node.poll(self.now))
                .collect();
            while let Some(packet) = packets.pop() {
                self.sent += 1;
                let test = packet.test;
                assert_eq!(
                    (packet.to, packet.size),
                    (
                        address(test.receiver),
                        if test.kind.is_large() { 1450 } else { 0 }
                    )
                );
                if !is_lost(test.sender, test.receiver, test.kind.is_large()) {
                    packets.extend(self.nodes[test.receiver as usize - 1].handle_packet(&test, self.now));
                }
            }
            self.now += Duration::from_millis(100);
        }
    }

    fn findings(&self, own: u32) -> Vec<Finding> {
        let hosts = FaultFormatter {
            assignments: &self.items,
            self_index: own,
        };
        hosts.findings(&self.nodes[own as usize - 1].faults(self.now))
    }

    fn texts(&self, own: u32) -> Vec<String> {
        self.findings(own)
            .into_iter()
            .map(|finding| finding.text)
            .collect()
    }
}

#[test]
fn healthy_paths_send_few_packets() {
    let mut net = Net::new(3);
    net.run(seconds(1), |_, _, _| false);
    assert!(
        net.nodes
            .iter()
            .all(|node| node.is_complete() && node.faults(net.now).is_empty())
    );
    // Each of the three node pairs is tested from both ends. One test takes two requests and three responses.
    assert_eq!(net.sent, 3 * 2 * 5);
    // Neighbours are tested four times a minute.
    net.run(seconds(59), |_, _, _| false);
    assert_eq!(net.sent, 4 * 3 * 2 * 5);
}

#[test]
fn in_a_large_swarm_a_node_tests_two_others_often() {
    let mut net = Net::new(12);
    net.run(seconds(1), |_, _, _| false);
    let before = net.sent;
    net.run(seconds(15), |_, _, _| false);
    assert_eq!(net.sent - before, 12 * 2 * 5);
}

#[test]
fn newly_closed_port_is_reported_in_time_with_correct_direction() {
    let is_lost = |from: u32, to: u32, is_inward: bool| if is_inward { to == 7 } else { from == 7 };
    for is_inward in [true, false] {
        let mut net = Net::new(12);
        net.run(seconds(100), |_, _, _| false);
        for _ in 0..60 {
            net.run(seconds(1), |from, to, _| is_lost(from, to, is_inward));
            for fault in (1..=12).flat_map(|own| net.nodes[own - 1].faults(net.now)) {
                let ConnectivityFault::Path { from, to, .. } = fault else {
                    panic!("{fault:?}");
                };
                assert!(is_lost(from, to, is_inward), "{fault:?} after {:?}", net.now);
            }
        }
        let of_seven = net.nodes[6].faults(net.now);
        assert_eq!(of_seven.len(), 11, "{of_seven:?}");
        // Node 7's neighbours must report the fault. Other nodes cannot know it yet, unless node 7's test
        // packets reach them.
        let reporter = if is_inward {
            vec![1, 2, 3, 6, 8, 12]
        } else {
            vec![6, 8]
        };
        assert!(
            reporter
                .iter()
                .all(|own| !net.nodes[own - 1].faults(net.now).is_empty())
        );
    }
}

#[test]
fn both_ends_report_closed_port_until_it_opens() {
    let mut net = Net::new(3);
    let closed = |_, to, _| to == 3;
    net.run(seconds(8), closed);
    let expected = "host3 (10.0.0.3) does not receive UDP 4789 from host1 (10.0.0.1)";
    assert_eq!(net.texts(1), [expected]);
    let here = net.findings(3);
    assert_eq!(here.len(), 1);
    assert_eq!(
        here[0].text,
        "host3 (10.0.0.3) does not receive UDP 4789 from host1 (10.0.0.1) and host2 (10.0.0.2)"
    );
    let remedy = "open UDP 4789 from 10.0.0.1 and 10.0.0.2 on host3, also in a firewall";
    assert_eq!(here[0].advice.command, "sudo skep doctor");
    assert!(
        here[0].advice.explanation.starts_with(remedy),
        "{}",
        here[0].advice.explanation
    );
    // The text stays the same for as long as the fault lasts.
    for _ in 0..60 {
        net.run(seconds(1), closed);
        assert_eq!(
            (net.texts(1), net.findings(3)),
            (vec![expected.to_string()], here.clone())
        );
    }
    net.run(seconds(12), |_, _, _| false);
    assert!((1..=3).all(|own| net.findings(own).is_empty()));
}

#[test]
fn both_ends_detect_closed_port_when_one_tests() {
    let mut net = Net::new(2);
    net.run(seconds(100), |_, _, _| false);
    let closed = |_, to, _| to == 2;
    // This simulates a restart of the second node's agent.
    net.nodes[1] = ConnectivityChecker::new(2, false, 7);
    net.nodes[1].set_peers(&net.items, &TunnelAddresses::new(), 1450, net.now);
    net.run(seconds(30), closed);
    let expected = "host2 (10.0.0.2) does not receive UDP 4789 from host1 (10.0.0.1)";
    assert_eq!(
        (net.texts(1), net.texts(2)),
        (vec![expected.to_string()], vec![expected.to_string()])
    );
}

#[test]
fn smaller_path_mtu_is_reported_with_direction() {
    let mut net = Net::new(2);
    net.run(seconds(10), |from, _, is_large| is_large && from == 1);
    for own in [1, 2] {
        let texts = net.texts(own);
        assert_eq!(texts.len(), 1);
        assert!(
            texts[0].starts_with("full-size packets from host1 (10.0.0.1) do not arrive on host2 (10.0.0.2)"),
            "{texts:?}"
        );
    }
}

fn silent(index: u32, silence: Silence) -> BTreeMap<u32, PathFault> {
    let path_fault = PathFault {
        silence: Some(silence),
        ..PathFault::default()
    };
    BTreeMap::from([(index, path_fault)])
}

#[test]
fn silent_new_node_is_a_fault_but_agent_restart_is_not() {
    let expected = "host1 (10.0.0.1) does not receive UDP 7946 from host2 (10.0.0.2)";
    let mut net = Net::new(2);
    net.run(seconds(1), |_, _, _| false);
    net.nodes[0].handle_probe_faults(&silent(2, Silence::Inbound), net.now);
    net.run(seconds(1), |_, _, _| true);
    assert!(net.findings(1).is_empty());
    net.run(seconds(2), |_, _, _| true);
    assert_eq!(net.texts(1), [expected]);
    // An established node may be silent for longer than a new one. During that grace period, no fault at all
    // is reported for it.
    net.nodes[0].handle_probe_faults(&BTreeMap::new(), net.now);
    net.run(seconds(100), |_, _, _| false);
    net.nodes[0].handle_probe_faults(&silent(2, Silence::Inbound), net.now);
    net.run(seconds(14), |_, _, _| true);
    assert!(net.findings(1).is_empty());
    net.run(seconds(2), |_, _, _| true);
    assert_eq!(net.texts(1), [expected]);
}

#[test]
fn down_node_is_not_reported() {
    let mut net = Net::new(2);
    net.run(seconds(10), |_, _, _| true);
    assert!(!net.findings(2).is_empty());
    let mut down = net.items.clone();
    down.peers.get_mut("id1").unwrap().ready = false;
    net.nodes[1].set_peers(&down, &TunnelAddresses::new(), 1450, net.now);
    assert!(net.findings(2).is_empty());
}

#[test]
fn established_node_gets_time_to_advertise_a_new_address() {
    let fault = PathFault {
        source: Some(address(9)),
        ..PathFault::default()
    };
    let moved = BTreeMap::from([(2, fault)]);
    let mut checker = Net::new(2).nodes.remove(0);
    let mut is_reported = |faults: &BTreeMap<u32, PathFault>, now: Duration| {
        checker.handle_probe_faults(faults, now);
        !checker.faults(now).is_empty()
    };
    assert!(is_reported(&moved, seconds(1)), "the node has just joined");
    assert!(!is_reported(&BTreeMap::new(), seconds(2)));
    assert!(!is_reported(&moved, NEW_NODE_PERIOD));
    assert!(is_reported(&moved, NEW_NODE_PERIOD + ADDRESS_CHANGE_TIMEOUT));
}

#[test]
fn formats_other_faults() {
    let net = Net::new(9);
    let hosts = FaultFormatter {
        assignments: &net.items,
        self_index: 1,
    };
    let away = IpAddr::from([203, 0, 113, 7]);
    let path_faults = (2..=9).map(|to| ConnectivityFault::Path {
        kind: TrafficKind::Tunnel,
        from: 1,
        to,
    });
    let manager = ConnectivityFault::Manager {
        node: 2,
        address: "10.0.0.2:2377".to_string(),
        error: "connection timed out".to_string(),
    };
    let others = [
        ConnectivityFault::Nat {
            node: 2,
            address: away,
        },
        ConnectivityFault::DuplicateNode {
            node: 3,
            address: away,
        },
        manager,
    ];
    let found = hosts.findings(&path_faults.chain(others).collect());
    let lines: Vec<String> = found
        .iter()
        .map(|f| format!("{}: {}: {}", f.id, f.text, f.advice.explanation))
        .collect();
    assert!(lines[0].contains("and 5 more"), "{}", lines[0]);
    assert!(
        lines[1].contains("packets of host2 (10.0.0.2) come to host1 (10.0.0.1) from 203.0.113.7"),
        "{}",
        lines[1]
    );
    assert!(
        lines[2].contains("two hosts take themselves for host3"),
        "{}",
        lines[2]
    );
    assert!(
        lines[3].contains(
            "on TCP 2377: connection timed out: open TCP 2377 from 10.0.0.1 on host2, also in a firewall"
        ),
        "{}",
        lines[3]
    );
}
