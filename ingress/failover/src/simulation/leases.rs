//! Tests that a floating IP is taken over quickly, handed over without a gap, and given up in time. Also
//! tests two-node swarms.

use std::collections::BTreeSet;
use std::time::Duration;

use super::seeds;
use super::sim::{ADDRESS, Sim, State, ms};
use crate::core::lease::LEASE;
use crate::core::lease_status::Reason;

/// The max duration of a failover.
const MAX_FAILOVER_TIME: Duration = LEASE.saturating_add(ms100());

const fn ms100() -> Duration {
    Duration::from_millis(100)
}

/// A swarm in which the first owner holds the address.
pub fn settled(seed: u64, count: u32, owners: &[u32], observers: &[u32]) -> Sim {
    let mut sim = Sim::new(seed, count, owners, observers);
    sim.until_held_by(&owners[..1], ms(1500));
    let lead = sim.rng.below(700);
    sim.run(ms(6000 + lead));
    assert_eq!(sim.holders(), owners[..1]);
    sim
}

fn reason(sim: &mut Sim, node: u32) -> Reason {
    sim.machine(node).node.lease_statuses()[&ADDRESS].reason
}

#[test]
fn best_owner_becomes_first_holder_on_all_nodes() {
    for seed in seeds(6) {
        let mut sim = settled(seed, 5, &[3, 1, 2], &[1, 2, 3]);
        for index in 1..=5 {
            let held = sim.machine(index).node.lease_statuses().remove(&ADDRESS).unwrap();
            assert_eq!(
                (held.holder, held.previous, held.reason),
                (Some(3), None, Reason::FirstHolder)
            );
            assert!(held.since_unix_ms > 0);
        }
    }
}

#[test]
fn best_live_owner_takes_over_after_lease_expiry() {
    for seed in seeds(12) {
        let mut sim = settled(seed, 5, &[3, 1, 2], &[1, 2, 3]);
        sim.set(3, State::Dead);
        let time = sim.until_held_by(&[1], MAX_FAILOVER_TIME);
        assert!(time > ms(300), "seed {seed}: {time:?}");
        sim.run(ms(300));
        for index in [1, 2, 4, 5] {
            let held = sim.machine(index).node.lease_statuses().remove(&ADDRESS).unwrap();
            let reason = Reason::LeaseEnded(3);
            assert_eq!(
                (held.holder, held.previous, held.reason),
                (Some(1), Some(3), reason)
            );
        }
        // Once the first owner is stable again, it gets the address back without a gap.
        sim.set(3, State::Up);
        let start = sim.now;
        sim.until_held_by(&[3], ms(7000));
        assert_eq!(sim.longest_gap(start), Duration::ZERO, "seed {seed}");
        sim.run(ms(200));
        assert_eq!(reason(&mut sim, 4), Reason::HandedOver(1));
    }
}

#[test]
fn holder_and_another_node_die_at_once() {
    for seed in seeds(12) {
        let mut sim = settled(seed, 5, &[2, 4, 5, 1, 3], &[1, 2, 3, 4, 5]);
        let other = sim.rng.pick(&[1, 3, 4, 5]).unwrap();
        sim.set(2, State::Dead);
        sim.set(other, State::Dead);
        let next = if other == 4 { 5 } else { 4 };
        // The peers detect the failure at different times. Two may claim at once, and the lower-ranked one
        // may win first.
        sim.until_held(MAX_FAILOVER_TIME + ms(50));
        sim.until_held_by(&[next], ms(200));
    }
}

#[test]
fn dead_holder_goes_silent_before_successor_starts() {
    for seed in seeds(12) {
        let mut sim = settled(seed, 3, &[1, 2, 3], &[1, 2, 3]);
        let state = if seed % 2 == 0 {
            State::Killed
        } else {
            State::Stopped
        };
        sim.set(1, state);
        sim.until_held_by(&[2], MAX_FAILOVER_TIME);
        sim.run(ms(2000));
        sim.set(1, State::Up);
        sim.until_held_by(&[1], ms(8000));
    }
}

#[test]
fn isolated_holder_steps_down_at_lease_expiry() {
    for seed in seeds(12) {
        let mut sim = settled(seed, 3, &[1, 2, 3], &[1, 2, 3]);
        sim.split(&BTreeSet::from([1]));
        sim.run(LEASE);
        assert!(!sim.holders().contains(&1), "seed {seed}");
        sim.until_held_by(&[2], ms(100));
        // Wait until the peers suspect the node.
        sim.run(ms(700));
        sim.heal();
        sim.run(ms(2000));
        assert_eq!(sim.holders(), [2], "seed {seed}: not before it has settled");
        sim.until_held_by(&[1], ms(6000));
    }
}

#[test]
fn move_hands_over_without_gap() {
    for seed in seeds(12) {
        let mut sim = settled(seed, 5, &[1, 2, 3], &[1, 2, 3]);
        sim.loss_percent = seed % 4 * 10;
        let start = sim.now;
        sim.commit(&[2, 1, 3], &[1, 2, 3]);
        // Nodes receive the change in random order, some much later.
        let mut order = [1, 2, 3, 4, 5];
        sim.rng.shuffle(&mut order);
        for index in order {
            sim.inform(index);
            let wait = sim.rng.below(600);
            sim.run(ms(wait));
        }
        sim.until_held_by(&[2], ms(6000));
        sim.loss_percent = 0;
        sim.run(ms(1500));
        assert_eq!(sim.longest_gap(start), Duration::ZERO, "seed {seed}");
        assert_eq!(reason(&mut sim, 5), Reason::HandedOver(1));
    }
}

#[test]
fn ineligible_owner_is_skipped_without_gap() {
    for seed in seeds(6) {
        let mut sim = settled(seed, 3, &[1, 2, 3], &[1, 2, 3]);
        sim.set_can_hold(2, false);
        let start = sim.now;
        sim.commit(&[2, 1, 3], &[1, 2, 3]);
        sim.inform_all();
        sim.run(ms(12_000));
        assert_eq!(sim.holders(), [1], "seed {seed}");
        assert_eq!(sim.longest_gap(start), Duration::ZERO, "seed {seed}");
        sim.set_can_hold(1, false);
        sim.until_held_by(&[3], ms(500));
        assert_eq!(sim.longest_gap(start), Duration::ZERO, "seed {seed}");
    }
}

#[test]
fn removed_owner_hands_over_and_last_owner_releases() {
    for seed in seeds(6) {
        let mut sim = settled(seed, 4, &[1, 2, 3], &[1, 2, 3]);
        let start = sim.now;
        sim.commit(&[4, 3], &[1, 2, 3]);
        sim.inform_all();
        sim.until_held_by(&[4], ms(500));
        assert_eq!(sim.longest_gap(start), Duration::ZERO, "seed {seed}");
        sim.set(3, State::Dead);
        sim.run(ms(2000));
        sim.commit(&[3], &[1, 2, 3]);
        sim.inform_all();
        sim.until_held_by(&[], ms(1000));
        sim.run(ms(1000));
        assert_eq!(reason(&mut sim, 1), Reason::GaveUp(4));
    }
}

#[test]
fn a_planned_stop_hands_over_first() {
    for seed in seeds(12) {
        let mut sim = settled(seed, 3, &[1, 2, 3], &[1, 2, 3]);
        sim.loss_percent = seed % 3 * 10;
        let start = sim.now;
        sim.stop_planned(1);
        sim.until_held_by(&[2], ms(1000));
        assert_eq!(sim.longest_gap(start), Duration::ZERO, "seed {seed}");
        sim.set(1, State::Dead);
        sim.run(ms(1000));
        assert_eq!(sim.holders(), [2], "seed {seed}");
        assert_eq!(reason(&mut sim, 3), Reason::HandedOver(1), "seed {seed}");
    }
}

#[test]
fn new_observers_take_over_from_the_old_ones_without_a_gap() {
    for seed in seeds(12) {
        let mut sim = settled(seed, 6, &[1, 2, 3], &[1, 2, 3]);
        let start = sim.now;
        sim.commit(&[1, 2, 3], &[2, 4, 5]);
        let mut order = [1, 2, 3, 4, 5, 6];
        sim.rng.shuffle(&mut order);
        for index in order {
            sim.inform(index);
            let wait = sim.rng.below(150);
            sim.run(ms(wait));
        }
        sim.run(ms(1000));
        assert_eq!(sim.holders(), [1], "seed {seed}");
        assert_eq!(sim.longest_gap(start), Duration::ZERO, "seed {seed}");
        // The old observers no longer count.
        sim.set(3, State::Dead);
        sim.set(1, State::Dead);
        sim.until_held_by(&[2], MAX_FAILOVER_TIME);
    }
}

#[test]
fn rolling_observer_restart_keeps_lease() {
    for seed in seeds(6) {
        let mut sim = settled(seed, 4, &[4, 1], &[1, 2, 3]);
        let start = sim.now;
        for index in [1, 2, 3] {
            sim.set(index, State::Killed);
            let down = sim.rng.below(300);
            sim.run(ms(down));
            sim.set(index, State::Up);
            sim.run(ms(600));
        }
        assert_eq!(sim.holders(), [4], "seed {seed}");
        assert_eq!(sim.longest_gap(start), Duration::ZERO, "seed {seed}");
    }
}

#[test]
fn survivor_of_two_holds_if_connected() {
    for seed in seeds(12) {
        let mut sim = settled(seed, 2, &[1, 2], &[1, 2]);
        let start = sim.now;
        // The holder keeps the address when the other node dies.
        sim.set(2, State::Dead);
        sim.run(ms(2000));
        assert_eq!(sim.longest_gap(start), Duration::ZERO, "seed {seed}");
        sim.set(2, State::Up);
        sim.run(ms(2000));
        assert_eq!(sim.longest_gap(start), Duration::ZERO, "seed {seed}");
        assert_eq!(sim.holders(), [1]);
        sim.connected(2, seed % 2 == 0);
        sim.set(1, State::Dead);
        if seed % 2 == 0 {
            sim.until_held_by(&[2], MAX_FAILOVER_TIME);
        } else {
            sim.run(ms(5000));
            assert_eq!(sim.holders(), [0; 0], "seed {seed}");
        }
    }
}

#[test]
fn two_nodes_converge_within_a_lease_after_partition() {
    for seed in seeds(12) {
        let mut sim = settled(seed, 2, &[2, 1], &[1, 2]);
        sim.allow_two_holders = true;
        sim.split(&BTreeSet::from([1]));
        let cut = sim.rng.below(4000);
        sim.run(ms(1000 + cut));
        assert_eq!(sim.holders(), [1, 2], "seed {seed}: both are connected");
        sim.heal();
        sim.run(LEASE);
        sim.allow_two_holders = false;
        assert_eq!(sim.holders(), [2], "seed {seed}");
        sim.run(ms(3000));
        assert_eq!(sim.holders(), [2], "seed {seed}");
        for index in [1, 2] {
            assert_eq!(sim.machine(index).node.lease_statuses()[&ADDRESS].holder, Some(2));
        }
    }
}
