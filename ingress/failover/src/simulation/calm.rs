//! Tests that relaxed probes save datagrams, and notice faults as well as the probes of every round do.

use std::collections::BTreeSet;
use std::time::Duration;

use super::seeds;
use super::sim::{Sim, State, ms};
use crate::core::detector::UNREST;
use crate::core::detector::observers::ring;

const NODES: u32 = 12;

/// A swarm that has been healthy for long enough to relax. The nodes in `old` know no relaxed probes.
fn settled(seed: u64, old: impl IntoIterator<Item = u32>) -> Sim {
    let mut sim = Sim::new(seed, NODES, &[], &[]);
    sim.old.extend(old);
    let phase = ms(sim.rng.below(500));
    sim.run(UNREST + ms(1000) + phase);
    sim
}

fn sent_per_second(sim: &mut Sim) -> u64 {
    let before = sim.sent;
    sim.run(ms(2000));
    (sim.sent - before) / u64::from(2 * NODES)
}

/// Kills the nodes, and returns the time until all others have marked them.
fn time_to_mark(sim: &mut Sim, dead: &[u32]) -> Duration {
    dead.iter().for_each(|node| sim.set(*node, State::Dead));
    let (start, dead) = (sim.now, BTreeSet::from_iter(dead.iter().copied()));
    while sim
        .machines
        .iter()
        .any(|(index, machine)| !dead.contains(index) && machine.marks != dead)
    {
        assert!(sim.now < start + ms(2000), "seed {}", sim.seed);
        sim.run(ms(5));
    }
    assert_eq!(sim.marked_ever, dead);
    sim.now - start
}

#[test]
fn calm_swarm_sends_a_third_and_returns_to_that() {
    let mut sim = settled(1, []);
    let wakeups = sim.machines[&1].wakeups;
    assert!(sent_per_second(&mut sim) <= 40);
    // Probes that cross cause a few checks.
    let wakeups = sim.machines[&1].wakeups - wakeups;
    assert!(wakeups <= 30, "{wakeups}");
    time_to_mark(&mut sim, &[5]);
    sim.set(5, State::Up);
    sim.run(ms(2000));
    assert!(sent_per_second(&mut sim) >= 100);
    sim.run(UNREST);
    assert!(sent_per_second(&mut sim) <= 40);
}

#[test]
fn dead_nodes_are_marked_as_soon_as_without_relaxed_probes() {
    let ring = ring(&(1..=NODES).collect());
    // In a run of three, no close peer of the middle node survives.
    for dead in [&ring[..1], &ring[..3]] {
        let (mut relaxed, mut regular, mut count) = (Duration::ZERO, Duration::ZERO, 0);
        for seed in seeds(4) {
            relaxed += time_to_mark(&mut settled(seed, []), dead);
            regular += time_to_mark(&mut settled(seed, 1..=NODES), dead);
            count += 1;
        }
        assert!(
            relaxed <= regular + ms(25) * count,
            "{relaxed:?} against {regular:?}"
        );
    }
}

#[test]
fn pauses_and_sudden_losses_mark_no_node() {
    for seed in seeds(4) {
        let mut sim = settled(seed, []);
        sim.set(1, State::Stopped);
        sim.run(ms(300));
        sim.set(1, State::Up);
        sim.run(UNREST + ms(1000));
        sim.loss_percent = 30;
        sim.run(ms(2000));
        assert!(sim.marked_ever.is_empty(), "seed {seed}");
    }
}

#[test]
fn broken_link_between_relaxed_peers_is_avoided_within_a_second() {
    let ring = ring(&(1..=NODES).collect());
    for seed in seeds(2) {
        let mut sim = settled(seed, []);
        sim.cut.extend([(ring[0], ring[5]), (ring[5], ring[0])]);
        sim.run(ms(1000));
        assert_eq!(sim.avoided(ring[0]), BTreeSet::from([ring[5]]), "seed {seed}");
        assert_eq!(sim.avoided(ring[5]), BTreeSet::from([ring[0]]), "seed {seed}");
        assert!(sim.marked_ever.is_empty());
    }
}

#[test]
fn node_that_only_sends_is_marked() {
    let mut sim = settled(1, []);
    sim.cut.extend((2..=NODES).map(|other| (other, 1)));
    sim.run(ms(700));
    assert!((2..=NODES).all(|index| sim.machines[&index].marks == BTreeSet::from([1])));
}

#[test]
fn swarm_with_older_nodes_suspects_nobody_and_marks_the_dead() {
    let ring = ring(&(1..=NODES).collect());
    let mut sim = settled(1, [ring[0], ring[2]]);
    for _ in 0..100 {
        sim.run(ms(20));
        assert!((1..=NODES).all(|index| sim.avoided(index).is_empty()));
    }
    // Neither close peer of this node raises an alarm.
    assert!(time_to_mark(&mut sim, &[ring[1]]) <= ms(900));
}
