//! Tests random faults of all kinds at once. An address must never have two holders, and must have one again
//! after the faults end.

use std::collections::BTreeSet;

use super::seeds;
use super::sim::{ADDRESS, Sim, State, ms};

#[test]
fn at_most_one_holder_under_random_faults() {
    for seed in seeds(12) {
        let mut sim = start(seed);
        let count = sim.machines.len() as u32;
        for _ in 0..14 {
            inject_fault(&mut sim, count);
            let wait = sim.rng.below(900);
            sim.run(ms(wait));
        }
        recover(&mut sim);
    }
}

fn start(seed: u64) -> Sim {
    let mut sim = Sim::new(seed, 0, &[], &[]);
    let count = 3 + sim.rng.below(4) as u32;
    let mut nodes: Vec<u32> = (1..=count).collect();
    sim.rng.shuffle(&mut nodes);
    let observers = if count >= 5 && sim.rng.percent(50) { 5 } else { 3 };
    let observers = nodes[..observers].to_vec();
    sim.rng.shuffle(&mut nodes);
    let owners = 1 + sim.rng.below(count.into()) as usize;
    let mut sim = Sim::new(seed, count, &nodes[..owners], &observers);
    sim.run(ms(1500));
    sim
}

/// Injects a random fault, or ends one.
fn inject_fault(sim: &mut Sim, count: u32) {
    let node = 1 + sim.rng.below(count.into()) as u32;
    let other = 1 + sim.rng.below(count.into()) as u32;
    let state = sim.machines[&node].state;
    match sim.rng.below(14) {
        0 if state == State::Up => sim.set(node, State::Dead),
        1 | 2 if state == State::Up => sim.set(node, State::Killed),
        3 | 4 if state == State::Up => sim.set(node, State::Stopped),
        0..=5 if state != State::Up => sim.set(node, State::Up),
        0..=6 => {
            let group: BTreeSet<u32> = (1..=count).filter(|_| sim.rng.percent(50)).collect();
            sim.split(&group);
        }
        7 => {
            sim.note(format!("{node} does not reach {other}"));
            sim.cut.insert((node, other));
        }
        8 => sim.heal(),
        9 => {
            sim.loss_percent = sim.rng.below(50);
            sim.duplicate_percent = sim.rng.below(20);
        }
        10 => {
            let slowest = 1000 + sim.rng.below(250_000);
            sim.delay = (100, slowest);
        }
        11 => {
            let mut owners: Vec<u32> = (1..=count).filter(|_| sim.rng.percent(60)).collect();
            sim.rng.shuffle(&mut owners);
            let observers = sim.lease.observers.clone();
            sim.commit(&owners, &observers);
            for index in 1..=count {
                if sim.rng.percent(60) {
                    sim.inform(index);
                }
            }
        }
        12 => {
            let able = sim.rng.percent(50);
            sim.set_can_hold(node, able);
        }
        _ => {
            let latest = sim.rng.below(60_000);
            sim.late = (0, latest);
        }
    }
}

fn recover(sim: &mut Sim) {
    sim.heal();
    sim.loss_percent = 0;
    sim.delay = (100, 1500);
    sim.late = (0, 1500);
    let all: Vec<u32> = sim.machines.keys().copied().collect();
    for &index in &all {
        if sim.machines[&index].state != State::Up {
            sim.set(index, State::Up);
        }
        sim.set_can_hold(index, true);
    }
    sim.inform_all();
    sim.run(ms(2000));
    let has_owners = !sim.lease.owners.is_empty();
    assert_eq!(
        sim.holders().len(),
        usize::from(has_owners),
        "seed {}\n{}",
        sim.seed,
        sim.log.join("\n")
    );
    // Wait long enough for the highest-ranked owner to get the address back. If it refused a transfer, it
    // gets another offer after five seconds. The failback delay has passed by then.
    let first: Vec<u32> = sim.lease.owners.iter().copied().take(1).collect();
    sim.until_held_by(&first, ms(12_000));
    sim.run(ms(1500));
    for &index in &all {
        let held = sim.machine(index).node.lease_statuses()[&ADDRESS].holder;
        let seed = sim.seed;
        let log = sim.log.join("\n");
        assert_eq!(held, first.first().copied(), "seed {seed}: node {index}\n{log}");
        assert!(sim.machine(index).marks.is_empty(), "seed {seed}: node {index}");
    }
}
