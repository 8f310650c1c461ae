//! Tests swarms in which most nodes do not probe each other, and are not in contact most of the time.

use std::collections::BTreeSet;
use std::time::Duration;

use super::seeds;
use super::sim::{Sim, State, ms};
use crate::core::detector::observers::{observers, ring};
use crate::core::detector::timeout::MAX_TIMEOUT;

/// In a swarm of this size, two nodes that do not probe each other can be out of contact for over 6 s.
const NODES: u32 = 80;
/// The time to mark a dead node whose observers live: the longest timeout, and the reports' way.
const MAX_DETECTION_TIME: Duration = MAX_TIMEOUT.saturating_add(Duration::from_millis(100));

/// A healthy swarm in which the acknowledgements from the nodes' start have expired.
fn quiet_swarm(seed: u64) -> Sim {
    let mut sim = Sim::new(seed, NODES, &[], &[]);
    sim.run(ms(4500));
    assert!(sim.marked_ever.is_empty(), "seed {seed}");
    sim
}

fn kill(sim: &mut Sim, nodes: &BTreeSet<u32>) {
    nodes.iter().for_each(|node| sim.set(*node, State::Dead));
}

/// Checks that every survivor marks all of `dead`, and that no other node was ever marked.
fn assert_marked(sim: &Sim, dead: &BTreeSet<u32>) {
    for (index, machine) in sim.machines.iter().filter(|(index, _)| !dead.contains(*index)) {
        assert_eq!(machine.marks, *dead, "seed {}: node {index}", sim.seed);
    }
    assert_eq!(sim.marked_ever, *dead, "seed {}", sim.seed);
}

#[test]
fn nodes_without_any_living_observer_are_marked() {
    let mut sim = Sim::new(1, 40, &[], &[]);
    sim.run(ms(1000));
    let nodes: BTreeSet<u32> = (1..=40).collect();
    let dead: BTreeSet<u32> = ring(&nodes).into_iter().take(20).collect();
    assert!(
        observers(&nodes)
            .values()
            .any(|observers| observers.is_subset(&dead))
    );
    kill(&mut sim, &dead);
    sim.run(ms(7000));
    assert_marked(&sim, &dead);
}

#[test]
fn quiet_swarm_marks_a_lost_half() {
    for seed in seeds(2) {
        let mut sim = quiet_swarm(seed);
        let mut nodes: Vec<u32> = (1..=NODES).collect();
        sim.rng.shuffle(&mut nodes);
        let dead: BTreeSet<u32> = nodes.into_iter().step_by(2).collect();
        kill(&mut sim, &dead);
        // The last votes of the dead observers must expire first.
        sim.run(ms(3500));
        assert_marked(&sim, &dead);
    }
}

#[test]
fn quiet_swarm_sends_little_and_spreads_news_at_once() {
    let mut sim = quiet_swarm(1);
    let before = sim.sent;
    sim.run(ms(1000));
    // Each round has 16 probes, and a query with up to two replies.
    let per_node = (sim.sent - before) / u64::from(NODES);
    assert!(per_node <= 10 * (16 + 3), "{per_node}");

    sim.machine(1).config.withdrawn = BTreeSet::from([5]);
    sim.inform(1);
    sim.run(ms(20));
    for index in 2..=NODES {
        assert!(
            sim.machines[&index].node.withdrawn().contains_key(&1),
            "node {index}"
        );
    }

    let dead = BTreeSet::from([17]);
    kill(&mut sim, &dead);
    sim.run(MAX_DETECTION_TIME);
    assert_marked(&sim, &dead);
    sim.set(17, State::Up);
    sim.run(ms(1000));
    assert!(sim.machines.values().all(|machine| machine.marks.is_empty()));
}

#[test]
fn quiet_swarm_does_not_believe_an_observer_that_others_cannot_contradict() {
    let mut sim = quiet_swarm(1);
    let nodes: BTreeSet<u32> = (1..=NODES).collect();
    // The accuser is the farthest observer, so most of its own observers still reach it.
    let ring = ring(&nodes);
    let (accused, accuser) = (ring[0], ring[8]);
    // The other observers never hear the accusation.
    for other in observers(&nodes)[&accused].iter().copied().chain([accused]) {
        sim.cut.extend([(accuser, other), (other, accuser)]);
    }
    for _ in 0..250 {
        sim.run(ms(20));
        for (index, machine) in &sim.machines {
            assert!(
                *index == accuser || !machine.marks.contains(&accused),
                "node {index}"
            );
        }
    }
}

#[test]
fn quiet_swarm_has_an_isolated_node_that_marks_nobody() {
    let mut sim = quiet_swarm(1);
    sim.split(&BTreeSet::from([1]));
    sim.run(ms(6000));
    assert_marked(&sim, &BTreeSet::from([1]));
    sim.heal();
    sim.run(ms(2000));
    assert_eq!(sim.marked_ever, BTreeSet::from([1]));
    assert!(sim.machines.values().all(|machine| machine.marks.is_empty()));
}
