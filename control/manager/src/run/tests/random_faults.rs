//! Tests random stops, network cuts and restored disks. No acknowledged write may be lost silently, and
//! managers that applied the same entries must have the same state. `SKEP_SEED=<number>` repeats a run.

use std::collections::BTreeSet;

use skep_sim::SeededRng;

use super::disk_rollback::Stopped;
use super::*;

const STEPS: usize = 14;
/// At most one manager's disk is rolled back. With two, no manager might still have the lost writes.
const VICTIM: usize = 1;

enum Member {
    Up(Box<Node>),
    Down(Stopped),
}

struct Swarm {
    members: Vec<Member>,
    /// A copy of the disk of [`VICTIM`].
    copy: Option<TempDir>,
    acknowledged: BTreeSet<String>,
    number: usize,
}

impl Swarm {
    fn up(&self) -> impl Iterator<Item = &Node> {
        self.members.iter().filter_map(|member| match member {
            Member::Up(node) => Some(&**node),
            Member::Down(_) => None,
        })
    }

    /// A write that times out may or may not be applied.
    async fn write(&mut self, at: usize) {
        let Member::Up(node) = &self.members[at] else {
            return;
        };
        for _ in 0..3 {
            self.number += 1;
            let name = format!("n{}", self.number);
            if let Ok(Ok(_)) = timeout(Duration::from_secs(2), node.write(&name)).await {
                self.acknowledged.insert(name);
            }
        }
        // A manager learns a moment later that a write which it acknowledged is committed. Only then is it
        // sure to keep the write.
        sleep(Duration::from_millis(400)).await;
    }

    async fn toggle(&mut self, at: usize, sets_back: bool) {
        let member = self.members.remove(at);
        let toggled = match member {
            Member::Up(node) => {
                let stopped = node.halt().await;
                if at == VICTIM && self.copy.is_none() {
                    self.copy = Some(stopped.copy());
                }
                Member::Down(stopped)
            }
            Member::Down(stopped) => {
                if let (VICTIM, true, Some(copy)) = (at, sets_back, &self.copy) {
                    println!("  its disk is set back");
                    stopped.roll_back(copy);
                }
                Member::Up(Box::new(stopped.start().await))
            }
        };
        self.members.insert(at, toggled);
    }

    async fn all_up(&mut self) {
        for at in 0..self.members.len() {
            if let Member::Up(node) = &self.members[at] {
                node.running.cut_off(false);
            } else {
                self.toggle(at, false).await;
            }
        }
    }
}

async fn run_with(seed: u64) {
    println!("SKEP_SEED={seed}");
    let mut rng = SeededRng::new(seed);
    let mut swarm = Swarm {
        members: three_managers()
            .await
            .into_iter()
            .map(|node| Member::Up(Box::new(node)))
            .collect(),
        copy: None,
        acknowledged: BTreeSet::new(),
        number: 0,
    };
    for _ in 0..STEPS {
        let at = rng.below(3);
        let step = rng.below(6);
        println!("step {step} at {at}");
        match step {
            0 | 1 => swarm.write(at).await,
            2 | 3 => swarm.toggle(at, rng.below(2) == 0).await,
            cut => {
                if let Member::Up(node) = &swarm.members[at] {
                    node.running.cut_off(cut == 4);
                }
            }
        }
    }
    swarm.all_up().await;
    let all: Vec<&Node> = swarm.up().collect();
    let is_settled = || {
        let live: Vec<&&Node> = all.iter().filter(|node| node.reason().is_none()).collect();
        let indexes: BTreeSet<u64> = live
            .iter()
            .map(|node| node.running.manager.state().borrow().index)
            .collect();
        live.iter().any(|node| node.leads()) && indexes.len() == 1
    };
    until("the swarm settles", is_settled).await;
    let live: Vec<_> = all
        .iter()
        .filter(|node| node.reason().is_none())
        .map(|node| node.running.manager.state().borrow().clone())
        .collect();
    assert!(
        live.windows(2).all(|pair| pair[0] == pair[1]),
        "their states differ"
    );
    for name in &swarm.acknowledged {
        // A manager that has halted reports the writes that only it has.
        assert!(
            all.iter().any(|node| node.has(name)),
            "{name} was acknowledged and is gone"
        );
    }
    let reasons: Vec<_> = all.iter().filter_map(|node| node.reason()).collect();
    println!("{} writes, stopped: {reasons:?}", swarm.acknowledged.len());
    for member in swarm.members {
        if let Member::Up(node) = member {
            node.running.stop().await;
        }
    }
}

#[skep_sim_kernel::test]
async fn no_acknowledged_write_is_silently_lost() {
    let seed = std::env::var("SKEP_SEED").map(|text| text.parse().unwrap());
    run_with(seed.unwrap_or(7)).await;
}
