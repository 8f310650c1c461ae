//! Tests which nodes are marked as dead, how soon, and by which peers.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use proptest::prelude::*;

use super::sim::{Sim, State, ms};
use crate::core::detector::timeout::{MAX_TIMEOUT, MIN_TIMEOUT};
use crate::core::path_fault::Silence;

/// The max time to mark a dead node with the shortest timeout: 450 ms, plus up to two rounds of probes and
/// the peers' reports.
const MAX_DETECTION_TIME: Duration = Duration::from_millis(700);

const NOBODY: [u32; 0] = [];

/// A swarm without faults in which all links have the same delay.
fn healthy_swarm(count: u32, delay_ms: u64, lead_ms: u64) -> Sim {
    let mut sim = Sim::new(u64::from(count) * 1000 + delay_ms, count, &[], &[]);
    sim.delay = (delay_ms * 1000 + 100, delay_ms * 1000 + 2000);
    sim.run(ms(lead_ms));
    sim
}

fn marks(sim: &Sim, index: u32) -> Vec<u32> {
    sim.machines[&index].marks.iter().copied().collect()
}

fn cut_both_ways(sim: &mut Sim, one: u32, other: u32) {
    sim.cut.extend([(one, other), (other, one)]);
}

#[test]
fn idle_node_wakes_once_a_round() {
    let mut sim = healthy_swarm(12, 1, 1000);
    let before = sim.machines[&1].wakeups;
    sim.run(ms(2000));
    let wakeups = sim.machines[&1].wakeups - before;
    // These nodes have started together. When their probes cross, a peer seems late until its datagram is read.
    assert!((19..=24).contains(&wakeups), "{wakeups}");
}

#[test]
fn single_link_failure_marks_no_node() {
    let mut sim = healthy_swarm(3, 1, 1000);
    cut_both_ways(&mut sim, 1, 2);
    sim.run(ms(3000));
    for index in 1..=3 {
        assert_eq!(marks(&sim, index), NOBODY, "node {index}");
    }
}

#[test]
fn send_only_node_is_marked() {
    let mut sim = healthy_swarm(3, 1, 1000);
    sim.cut.extend([(1, 3), (2, 3)]);
    sim.run(MAX_DETECTION_TIME);
    assert_eq!((marks(&sim, 1), marks(&sim, 2)), (vec![3], vec![3]));
    assert_eq!(marks(&sim, 3), NOBODY, "the one that is cut off marks nobody");
}

#[test]
fn both_ends_detect_direction_of_packet_loss() {
    for count in [3, 18] {
        let mut sim = healthy_swarm(count, 1, 7000);
        assert!((1..=count).all(|index| sim.silences(index).is_empty()));
        // In the larger swarm, the two ends do not probe each other.
        let is_probed = |index: &u32| sim.machines[&1].node.probes(*index);
        let last = (2..=count).find(|index| !is_probed(index)).unwrap_or(count);
        let third = if last == 2 { 3 } else { 2 };
        sim.cut.insert((1, last));
        sim.run(ms(10_000));
        assert_eq!(sim.silences(1), BTreeMap::from([(last, Silence::Outbound)]));
        assert_eq!(sim.silences(last), BTreeMap::from([(1, Silence::Inbound)]));
        assert!(sim.silences(third).is_empty());
        sim.cut.clear();
        sim.run(ms(3000));
        assert!((1..=count).all(|index| sim.silences(index).is_empty()));
    }
}

#[test]
fn survivor_of_two_marks_peer_alone() {
    let mut sim = healthy_swarm(3, 1, 1000);
    sim.set(3, State::Dead);
    sim.run(MAX_DETECTION_TIME);
    sim.set(2, State::Dead);
    sim.run(MAX_DETECTION_TIME);
    assert_eq!(marks(&sim, 1), [2, 3]);
}

#[test]
fn a_node_that_is_removed_loses_its_mark() {
    let mut sim = healthy_swarm(3, 1, 1000);
    sim.set(3, State::Dead);
    sim.run(MAX_DETECTION_TIME);
    assert_eq!(marks(&sim, 1), [3]);
    sim.machine(1).config.peers.retain(|peer| peer.index != 3);
    sim.inform(1);
    sim.run(ms(10));
    assert_eq!(marks(&sim, 1), NOBODY);
}

#[test]
fn large_swarm_marks_and_unmarks_dead_nodes() {
    let mut sim = healthy_swarm(40, 1, 2500);
    sim.set(17, State::Dead);
    sim.run(MAX_DETECTION_TIME);
    let others = || (1..=40).filter(|index| *index != 17);
    for index in others() {
        assert_eq!(marks(&sim, index), [17], "node {index}");
    }
    sim.set(17, State::Up);
    sim.run(ms(1000));
    for index in 1..=40 {
        assert_eq!(marks(&sim, index), NOBODY, "node {index}");
    }
}

#[test]
fn large_swarm_detects_mass_failure() {
    let mut sim = healthy_swarm(40, 1, 2500);
    let dead: Vec<u32> = (1..=40).filter(|index| index % 3 == 0).collect();
    for &index in &dead {
        sim.set(index, State::Dead);
    }
    sim.run(MAX_DETECTION_TIME);
    for index in (1..=40).filter(|index| index % 3 != 0) {
        assert_eq!(marks(&sim, index), dead, "node {index}");
    }
}

#[test]
fn ended_tasks_are_broadcast_and_resent() {
    let mut sim = healthy_swarm(20, 1, 2500);
    // Use a fixed delay, because reordered datagrams are dropped and only resent later.
    sim.delay = (1000, 1000);
    sim.split(&BTreeSet::from([9]));
    sim.machine(1).config.withdrawn = (0..300).collect();
    sim.inform(1);
    sim.run(ms(50));
    let received = |sim: &Sim, index: u32| sim.machines[&index].node.withdrawn().remove(&1);
    for index in (2..=20).filter(|index| *index != 9) {
        assert_eq!(received(&sim, index).unwrap().len(), 300, "node {index}");
    }
    assert_eq!(received(&sim, 9), None);
    sim.heal();
    sim.run(ms(2500));
    assert_eq!(received(&sim, 9).unwrap().len(), 300);
    sim.machine(1).config.withdrawn.clear();
    sim.inform(1);
    sim.run(ms(50));
    for index in 2..=20 {
        assert_eq!(received(&sim, index), None, "node {index}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(12))]

    #[test]
    fn healthy_nodes_are_not_marked(count in 2u32..7, delay in 0u64..100, late in 0u64..80) {
        let mut sim = healthy_swarm(count, delay, 0);
        // Occasional scheduling delays must not cause a node to be marked as dead.
        sim.late = (0, late * 1000);
        for _ in 0..20 {
            sim.run(ms(200));
            for index in 1..=count {
                prop_assert_eq!(marks(&sim, index), NOBODY);
            }
        }
    }

    #[test]
    fn dead_node_is_marked_in_time_and_recovers(
        count in 2u32..7, delay in 0u64..50, dead in 1u32..7, lead in 1000u64..1400, restart: bool,
    ) {
        prop_assume!(dead <= count);
        let mut sim = healthy_swarm(count, delay, lead);
        sim.set(dead, if restart { State::Dead } else { State::Stopped });
        // Allow for the longest timeout. Acknowledgements arrive irregularly if two nodes send their probes
        // at the same moment, and the adaptive timeout then grows.
        sim.run(MAX_DETECTION_TIME + (MAX_TIMEOUT - MIN_TIMEOUT));
        for index in (1..=count).filter(|index| *index != dead) {
            prop_assert_eq!(marks(&sim, index), vec![dead]);
        }
        sim.set(dead, State::Up);
        sim.run(ms(500));
        for index in 1..=count {
            prop_assert_eq!(marks(&sim, index), NOBODY);
        }
    }

    #[test]
    fn pause_of_300_ms_marks_no_node(
        count in 2u32..7, delay in 0u64..20, lead in 1000u64..1400, stops in 1usize..4,
    ) {
        let mut sim = healthy_swarm(count, delay, lead);
        for _ in 0..stops {
            sim.set(1, State::Stopped);
            sim.run(ms(300));
            sim.set(1, State::Up);
            sim.run(ms(300));
        }
        prop_assert!(sim.marked_ever.is_empty(), "{:?}", sim.marked_ever);
    }

    #[test]
    fn quick_restart_is_not_marked(count in 2u32..6, delay in 0u64..100, lead in 1000u64..1400) {
        let mut sim = healthy_swarm(count, delay, lead);
        sim.set(1, State::Dead);
        sim.set(1, State::Up);
        for _ in 0..30 {
            sim.run(ms(100));
            for index in 1..=count {
                prop_assert_eq!(marks(&sim, index), NOBODY);
            }
        }
    }

    #[test]
    fn isolated_node_marks_no_peer(count in 3u32..7, delay in 0u64..50, lead in 1000u64..1400) {
        let mut sim = healthy_swarm(count, delay, lead);
        sim.split(&BTreeSet::from([1]));
        for _ in 0..30 {
            sim.run(ms(100));
            prop_assert_eq!(marks(&sim, 1), NOBODY);
        }
        for index in 2..=count {
            prop_assert_eq!(marks(&sim, index), vec![1]);
        }
    }

    #[test]
    fn resumed_node_marks_no_peer(
        count in 2u32..7, delay in 0u64..50, lead in 1000u64..1400, pause in 100u64..5000,
    ) {
        let mut sim = healthy_swarm(count, delay, lead);
        sim.set(1, State::Stopped);
        sim.run(ms(pause));
        sim.set(1, State::Up);
        for _ in 0..20 {
            sim.run(ms(50));
            prop_assert_eq!(marks(&sim, 1), NOBODY);
        }
        for index in 2..=count {
            prop_assert_eq!(marks(&sim, index), NOBODY);
        }
    }
}
