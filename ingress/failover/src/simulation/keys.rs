//! Tests the rotation of the probes' key, in the same steps as the managers use
//! (`skep_orchestrator::network::probe_key`). A step begins when all running nodes have completed the
//! previous step.

use std::time::Duration;

use super::seeds;
use super::sim::{Sim, State, ms};
use crate::core::keys::Keys;
use crate::core::lease::LEASE;

const OLD: [u8; 32] = [0; 32];
const NEW: [u8; 32] = [1; 32];

/// The steps of a key rotation, each as the list of keys that the nodes receive. Nodes sign with the first
/// key of a list.
const STEPS: [&[[u8; 32]]; 3] = [&[OLD, NEW], &[NEW, OLD], &[NEW]];

/// Creates a simulation of five nodes, in which the first node holds the address.
fn settled(seed: u64) -> Sim {
    let mut sim = Sim::new(seed, 5, &[1, 2, 3], &[1, 2, 3]);
    sim.until_held_by(&[1], ms(1500));
    let lead = sim.rng.below(700);
    sim.run(ms(6000 + lead));
    sim
}

fn set_keys(sim: &mut Sim, index: u32, keys: &[[u8; 32]]) {
    sim.machine(index).config.keys = Keys::new(keys.iter().copied());
    sim.inform(index);
}

/// Runs all rotation steps. The nodes receive each step in random order, up to 300 ms apart.
fn rotate_keys(sim: &mut Sim, nodes: &[u32]) {
    for keys in STEPS {
        let mut order = nodes.to_vec();
        sim.rng.shuffle(&mut order);
        for index in order {
            set_keys(sim, index, keys);
            let wait = sim.rng.below(300);
            sim.run(ms(wait));
        }
    }
}

#[test]
fn key_rotation_keeps_nodes_and_leases_alive() {
    for seed in seeds(12) {
        let mut sim = settled(seed);
        // Simulate an intercontinental link, and scheduling delays.
        sim.delay = (100, [1500, 60_000][seed as usize % 2]);
        sim.late = (0, [1500, 20_000][seed as usize / 2 % 2]);
        sim.run(ms(2000));
        let start = sim.now;
        let changes = sim.history.len();
        rotate_keys(&mut sim, &[1, 2, 3, 4, 5]);
        sim.run(ms(2000));
        assert!(sim.marked_ever.is_empty(), "seed {seed}: {:?}", sim.marked_ever);
        assert_eq!(sim.longest_gap(start), Duration::ZERO, "seed {seed}");
        assert_eq!(sim.history.len(), changes, "seed {seed}: the holder stays");
    }
}

#[test]
fn node_dying_during_rotation_is_marked_and_rejoins_with_old_key() {
    for seed in seeds(6) {
        let mut sim = settled(seed);
        sim.set(1, State::Dead);
        sim.until_held_by(&[2], LEASE + ms(100));
        let start = sim.now;
        rotate_keys(&mut sim, &[2, 3, 4, 5]);
        assert_eq!(Vec::from_iter(sim.marked_ever.clone()), [1], "seed {seed}");
        // The node restarts with the old key, so it and its peers reject each other's packets.
        sim.set(1, State::Up);
        sim.run(ms(3000));
        assert_eq!(sim.holders(), [2], "seed {seed}");
        assert!(sim.machines[&2].marks.contains(&1), "seed {seed}");
        assert!(
            sim.machines[&1].marks.is_empty(),
            "seed {seed}: it is the one that is cut off"
        );
        // The node receives the new key through its session with the managers.
        set_keys(&mut sim, 1, &[NEW]);
        sim.run(ms(1000));
        for index in 1..=5 {
            assert!(sim.machines[&index].marks.is_empty(), "seed {seed}: node {index}");
        }
        assert_eq!(sim.longest_gap(start), Duration::ZERO, "seed {seed}");
    }
}

#[test]
fn old_key_is_accepted_until_last_step() {
    let mut sim = settled(1);
    for (step, keys) in STEPS.iter().enumerate() {
        for index in 1..=4 {
            set_keys(&mut sim, index, keys);
        }
        sim.run(ms(100));
        // Node 5 accepts its peers' packets as long as they sign with the old key.
        sim.run(ms(1500));
        let is_marked = sim.machines[&1].marks.contains(&5);
        assert_eq!(is_marked, step > 0, "step {step}");
    }
}
