//! Tests that a node avoids exactly the peers that it cannot reach, even if no vote marks them as dead.

use std::collections::BTreeSet;

use super::sim::{Sim, State, ms};

fn swarm(count: u32) -> Sim {
    let mut sim = Sim::new(u64::from(count), count, &[], &[]);
    sim.run(ms(1500));
    assert_avoids_nobody(&sim);
    sim
}

fn assert_avoids_nobody(sim: &Sim) {
    for index in sim.machines.keys() {
        assert_eq!(sim.avoided(*index), BTreeSet::new(), "node {index}");
    }
}

#[test]
fn survivors_avoid_all_nodes_that_die_at_once() {
    for (count, survivors, time) in [(3, 1, 1000), (5, 1, 1000), (5, 2, 1000), (30, 1, 2000)] {
        let mut sim = swarm(count);
        let dead: BTreeSet<u32> = (survivors + 1..=count).collect();
        for &node in &dead {
            sim.set(node, State::Dead);
        }
        sim.run(ms(time));
        for index in 1..=survivors {
            assert_eq!(sim.avoided(index), dead, "node {index} of {count}");
        }
    }
}

#[test]
fn minority_avoids_the_majority_until_the_partition_heals() {
    for (count, size, time, to_heal) in [(3, 1, 1000, 500), (5, 2, 1000, 500), (24, 2, 7000, 2500)] {
        let mut sim = swarm(count);
        sim.split(&(1..=size).collect());
        sim.run(ms(time));
        let majority: BTreeSet<u32> = (size + 1..=count).collect();
        for index in 1..=size {
            assert_eq!(sim.avoided(index), majority, "node {index} of {count}");
        }
        sim.heal();
        sim.run(ms(to_heal));
        assert_avoids_nobody(&sim);
    }
}

#[test]
fn only_the_ends_of_a_broken_link_avoid_each_other() {
    let mut sim = swarm(3);
    sim.cut.insert((1, 2));
    sim.run(ms(2000));
    let avoided = [1, 2, 3].map(|index| Vec::from_iter(sim.avoided(index)));
    assert_eq!(avoided, [vec![2], vec![1], vec![]]);
    assert!(sim.marked_ever.is_empty());
}

#[test]
fn resumed_or_restarted_node_avoids_nobody() {
    for (count, state) in [(3, State::Stopped), (3, State::Killed), (20, State::Stopped)] {
        let mut sim = swarm(count);
        sim.set(1, state);
        sim.run(ms(3000));
        sim.set(1, State::Up);
        for _ in 0..40 {
            sim.run(ms(50));
            assert_eq!(sim.avoided(1), BTreeSet::new(), "{state:?}, {count} nodes");
        }
    }
}
