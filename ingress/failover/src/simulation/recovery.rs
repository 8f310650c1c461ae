//! Tests that a floating IP returns after a recovery of the swarm, but not while stale nodes hold it.

use std::collections::BTreeSet;

use super::leases::settled;
use super::seeds;
use super::sim::{ADDRESS, Sim, State, ms};

const NODES: [u32; 3] = [1, 2, 3];

/// Commits a configuration in which all nodes except `survivors` are stale. Only the survivors receive it.
fn recover(sim: &mut Sim, survivors: &[u32]) {
    let nodes = sim.machines.keys().copied();
    sim.lease.stale_nodes = nodes.filter(|node| !survivors.contains(node)).collect();
    sim.lease.is_recovered = true;
    sim.commit(survivors, survivors);
    for &node in survivors {
        sim.inform(node);
    }
}

#[test]
fn survivor_takes_the_address_and_keeps_it_when_stale_nodes_boot() {
    for seed in seeds(6) {
        let mut sim = settled(seed, 3, &NODES, &NODES);
        sim.set(1, State::Dead);
        sim.set(2, State::Dead);
        sim.run(ms(2000));
        assert_eq!(sim.holders(), [0; 0], "seed {seed}");
        recover(&mut sim, &[3]);
        let time = sim.until_held_by(&[3], ms(3000));
        assert!(time > ms(1900), "seed {seed}: no probes in {time:?}");

        // These nodes are a majority of the observers in their cached configuration.
        let changes = sim.history.len();
        sim.set(1, State::Up);
        sim.set(2, State::Up);
        sim.run(ms(3000));
        assert_eq!(sim.history.len(), changes, "seed {seed}: {:?}", sim.history);
    }
}

#[test]
fn holder_without_a_majority_keeps_the_address() {
    for seed in seeds(4) {
        let mut sim = settled(seed, 3, &NODES, &NODES);
        sim.allows_minority = true;
        sim.set(1, State::Dead);
        sim.set(2, State::Dead);
        sim.until_held_by(&[3], ms(6500));
        let start = sim.now;
        // The lost nodes remain observers until the managers find them down.
        sim.lease.stale_nodes = NODES.to_vec();
        sim.commit(&NODES, &NODES);
        sim.inform(3);
        sim.run(ms(2000));
        recover(&mut sim, &[3]);
        sim.run(ms(2000));
        sim.allows_minority = false;
        sim.run(ms(1000));
        assert_eq!(sim.longest_gap(start), ms(0), "seed {seed}");
    }
}

#[test]
fn nobody_claims_while_a_stale_majority_answers() {
    let nodes = [1, 2, 3, 4, 5];
    for seed in seeds(3) {
        let mut sim = settled(seed, 5, &nodes, &nodes);
        sim.split(&BTreeSet::from([5]));
        recover(&mut sim, &[5]);
        sim.run(ms(3000));
        // The gap of a failover among the stale nodes is too short for a claim.
        sim.set(1, State::Dead);
        sim.run(ms(3000));
        assert_eq!(sim.holders(), [2], "seed {seed}");
        sim.set(2, State::Dead);
        sim.until_held_by(&[5], ms(3500));
    }
}

#[test]
fn holder_yields_when_a_stale_holder_answers() {
    for seed in seeds(6) {
        let mut sim = settled(seed, 3, &NODES, &NODES);
        sim.allow_two_holders = true;
        sim.cuts_arp = true;
        sim.split(&BTreeSet::from([3]));
        recover(&mut sim, &[3]);
        sim.until_held_by(&[1, 3], ms(3500));
        sim.cuts_arp = false;
        sim.until_held_by(&[1], ms(800));
        sim.allow_two_holders = false;
        sim.run(ms(3000));
    }
}

#[test]
fn handover_during_a_recovery_has_no_gap() {
    for seed in seeds(6) {
        let mut sim = settled(seed, 4, &NODES, &NODES);
        let start = sim.now;
        recover(&mut sim, &NODES);
        sim.run(ms(1000));
        sim.commit(&[2, 1, 3], &NODES);
        sim.inform_all();
        sim.until_held_by(&[2], ms(1000));
        sim.run(ms(2000));
        assert_eq!(sim.holders(), [2], "seed {seed}");
        assert_eq!(sim.longest_gap(start), ms(0), "seed {seed}");
    }
}

/// Nodes 1 to 3 were lost and removed. Node 4 holds the address, and node 7 has no part in the lease.
fn recovered_without_stale_nodes(seed: u64) -> Sim {
    let mut sim = settled(seed, 7, &NODES, &NODES);
    for node in NODES {
        sim.set(node, State::Dead);
    }
    sim.split(&BTreeSet::from(NODES));
    sim.lease.is_recovered = true;
    sim.commit(&[4, 5, 6], &[4, 5, 6]);
    (4..=7).for_each(|node| sim.inform(node));
    sim.run(ms(2000));
    sim.until_held_by(&[4], ms(6000));
    sim
}

#[test]
fn holder_yields_to_removed_nodes_and_all_nodes_learn_why() {
    let has_conflict = |sim: &mut Sim, node| sim.machine(node).node.lease_statuses()[&ADDRESS].has_conflict();
    for seed in seeds(2) {
        let mut sim = recovered_without_stale_nodes(seed);
        sim.allow_two_holders = true;
        sim.set(1, State::Up);
        sim.set(2, State::Up);
        sim.until_held_by(&[1], ms(4000));
        // No other owner may try the address.
        sim.allow_two_holders = false;
        sim.run(ms(5000));
        assert!((4..=7).all(|node| has_conflict(&mut sim, node)), "seed {seed}");

        sim.set(1, State::Dead);
        sim.set(2, State::Dead);
        sim.until_held(ms(4000));
        sim.run(ms(1500));
        assert!(!(4..=7).any(|node| has_conflict(&mut sim, node)), "seed {seed}");
    }
}

#[test]
fn failover_is_fast_again_without_stale_nodes() {
    for seed in seeds(2) {
        let mut sim = recovered_without_stale_nodes(seed);
        sim.set(4, State::Dead);
        sim.until_held(ms(1000));
    }
}
