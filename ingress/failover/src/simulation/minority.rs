//! Tests addresses that a node may hold without a majority. The simulation fails a test as soon as two nodes
//! hold the address, unless the test allows that.

use std::collections::BTreeSet;

use super::leases::settled;
use super::seeds;
use super::sim::{ADDRESS, Sim, State, ms};
use crate::core::lease_status::Reason;

/// A swarm whose nodes are ranked by their indexes. Node 1 holds the address.
fn swarm(seed: u64, count: u32) -> Sim {
    let nodes: Vec<u32> = (1..=count).collect();
    let mut sim = settled(seed, count, &nodes, &nodes);
    sim.allows_minority = true;
    sim
}

fn kill(sim: &mut Sim, nodes: &[u32]) {
    for &node in nodes {
        sim.set(node, State::Dead);
    }
}

fn reason(sim: &mut Sim, node: u32) -> Reason {
    sim.machine(node).node.lease_statuses()[&ADDRESS].reason
}

#[test]
fn survivor_holds_until_and_after_the_majority_returns() {
    for seed in seeds(4) {
        let mut sim = swarm(seed, 3);
        kill(&mut sim, &[1, 2]);
        let time = sim.until_held_by(&[3], ms(6500));
        assert!(time > ms(5000), "seed {seed}: out of turn after {time:?}");
        let start = sim.now;
        sim.run(ms(2000));
        assert_eq!(reason(&mut sim, 3), Reason::NoMajority, "seed {seed}");
        sim.set(2, State::Up);
        sim.run(ms(2000));
        assert_eq!(reason(&mut sim, 2), Reason::LeaseEnded(1), "seed {seed}");
        sim.until_held_by(&[2], ms(5000));
        assert_eq!(sim.longest_gap(start), ms(0), "seed {seed}");
    }
}

#[test]
fn survivor_needs_the_option_and_its_router() {
    for seed in seeds(2) {
        let mut sim = swarm(seed, 3);
        sim.allows_minority = false;
        kill(&mut sim, &[2, 3]);
        sim.run(ms(6000));
        assert_eq!(sim.holders(), [0; 0], "seed {seed}");
        sim.allows_minority = true;
        sim.connected(1, false);
        sim.run(ms(6000));
        assert_eq!(sim.holders(), [0; 0], "seed {seed}");
        sim.connected(1, true);
        sim.until_held_by(&[1], ms(4000));
        sim.connected(1, false);
        sim.until_held_by(&[], ms(200));
    }
}

#[test]
fn survivor_that_cannot_probe_gives_up() {
    for seed in seeds(2) {
        let mut sim = swarm(seed, 3);
        kill(&mut sim, &[1, 3]);
        sim.until_held_by(&[2], ms(5500));
        sim.fail_probes(2);
        sim.until_held_by(&[], ms(2000));
        sim.run(ms(6000));
        assert_eq!(sim.holders(), [0; 0], "seed {seed}");
    }
}

#[test]
fn node_that_booted_from_its_cache_never_claims() {
    for seed in seeds(2) {
        let mut sim = swarm(seed, 5);
        kill(&mut sim, &[1, 3, 4, 5]);
        sim.until_held_by(&[2], ms(5500));
        // A holder without a majority does not prove that the cache is current.
        sim.set(1, State::Up);
        sim.run(ms(1000));
        kill(&mut sim, &[2]);
        sim.run(ms(6000));
        assert_eq!(sim.holders(), [0; 0], "seed {seed}");
    }
}

#[test]
fn isolated_node_waits_while_the_majority_answers() {
    for seed in seeds(4) {
        let mut sim = swarm(seed, 3);
        sim.split(&BTreeSet::from([1]));
        sim.run(ms(6000));
        assert_eq!(sim.holders(), [2], "seed {seed}");
    }
}

#[test]
fn isolated_owners_take_the_address_in_rank_order() {
    for seed in seeds(3) {
        let mut sim = swarm(seed, 3);
        sim.split(&BTreeSet::from([1]));
        sim.split(&BTreeSet::from([2]));
        sim.run(ms(7000));
        assert_eq!(sim.holders(), [1], "seed {seed}");
        // Only the unanswered probes tell the others that the holder is gone.
        kill(&mut sim, &[1]);
        sim.run(ms(7000));
        assert_eq!(sim.holders(), [2], "seed {seed}");
    }
}

#[test]
fn minority_yields_when_either_arp_or_datagrams_return() {
    for seed in seeds(6) {
        let mut sim = swarm(seed, 3);
        sim.allow_two_holders = true;
        sim.cuts_arp = true;
        sim.split(&BTreeSet::from([1]));
        sim.run(ms(4500));
        assert_eq!(sim.holders(), [1, 2], "seed {seed}");
        let start = sim.now;
        if seed % 2 == 0 {
            sim.cuts_arp = false;
        } else {
            sim.heal();
        }
        sim.until_held_by(&[2], ms(800));
        sim.allow_two_holders = false;
        sim.run(ms(2000));
        assert_eq!(sim.longest_gap(start), ms(0), "seed {seed}");
    }
}

#[test]
fn one_holder_remains_after_each_random_partition() {
    for seed in seeds(3) {
        let mut sim = swarm(seed, 3);
        sim.allow_two_holders = true;
        for _ in 0..3 {
            sim.heal();
            for _ in 0..sim.rng.below(4) {
                let node = 1 + sim.rng.below(3) as u32;
                sim.split(&BTreeSet::from([node]));
            }
            sim.run(ms(7000));
            let log = sim.log.join("\n");
            assert_eq!(sim.holders().len(), 1, "seed {seed}\n{log}");
        }
    }
}
