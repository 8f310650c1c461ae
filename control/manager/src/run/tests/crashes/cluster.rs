//! Lets the n-th write fail on the leader, on a follower or on all of three managers, while clients write
//! through every manager. A manager must stop and name its disk, and must come back when the disk works. At
//! the end, all managers lose their power at once.

use parking_lot::Mutex;
use skep_orchestrator::state::ClusterState;
use skep_sim::{Crash, Failure, Fault, Image, SeededRng, search};
use tokio::task::JoinSet;

use super::*;

/// The failing write is one of the next 24. These writes cover two commits and a snapshot.
const WRITES: u64 = 24;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Victim {
    Leader,
    Follower,
    All,
}

struct Host {
    disk: Arc<SimDisk>,
    running: RunningManager,
}

impl Host {
    async fn start(disk: Arc<SimDisk>) -> Host {
        let running = start_on(&disk).await;
        Host { disk, running }
    }

    async fn stop(self) -> Arc<SimDisk> {
        self.running.stop().await;
        self.disk
    }

    /// Waits until the manager has halted because of its disk, in a way that lets the agent restart it.
    async fn stops_with(&self, expected: &str) {
        let group = self.running.group();
        until("the manager stops", || group.is_waiting_for_disk()).await;
        let reason = group.halted().borrow().clone().unwrap();
        assert!(reason.starts_with(expected), "{reason}");
    }
}

struct Swarm {
    hosts: Vec<Host>,
    /// The names of the networks whose creation was acknowledged.
    acknowledged: Arc<Mutex<Vec<String>>>,
}

/// Returns whether the write was acknowledged.
async fn write(manager: &crate::manager::Manager, acknowledged: &Mutex<Vec<String>>) -> bool {
    let name = object_id(rand::random());
    let is_written = manager.propose(network(&name)).await.is_ok();
    if is_written {
        acknowledged.lock().push(name);
    }
    is_written
}

impl Swarm {
    async fn new() -> Swarm {
        let disk = SimDisk::new(Image::default());
        let running = init_on(&disk).await;
        let mut hosts = vec![Host { disk, running }];
        for _ in 0..2 {
            let disk = SimDisk::new(Image::default());
            let running = join_on(&disk, &hosts[0].running).await;
            hosts.push(Host { disk, running });
        }
        Swarm {
            hosts,
            acknowledged: Arc::default(),
        }
    }

    async fn write_through(&self, at: usize) {
        let written = async {
            while !write(&self.hosts[at].running.manager, &self.acknowledged).await {
                sleep(Duration::from_millis(50)).await;
            }
        };
        timeout(2 * TIMEOUT, written)
            .await
            .expect("the swarm takes writes");
    }

    /// The swarm takes writes, and all managers have the same state with every acknowledged write.
    async fn check(&self) {
        self.write_through(0).await;
        let state = |host: &Host| host.running.manager.state().borrow().clone();
        let mut states: Vec<Arc<ClusterState>> = Vec::new();
        until("all managers have applied the same entries", || {
            states = self.hosts.iter().map(state).collect();
            states.iter().all(|state| state.index == states[0].index)
        })
        .await;
        assert!(
            states.iter().all(|state| *state == states[0]),
            "the states differ"
        );
        for name in self.acknowledged.lock().iter() {
            assert!(
                states[0].network_named(name).is_some(),
                "{name} was acknowledged and is gone"
            );
        }
    }

    async fn leader(&self) -> usize {
        let mut leader = None;
        until("a manager leads", || {
            leader = self
                .hosts
                .iter()
                .position(|host| host.running.group().is_leader());
            leader.is_some()
        })
        .await;
        leader.unwrap()
    }

    /// One client for each manager writes until the set is dropped.
    fn clients(&self) -> JoinSet<()> {
        let mut clients = JoinSet::new();
        for host in &self.hosts {
            let manager = host.running.manager.clone();
            let acknowledged = self.acknowledged.clone();
            clients.spawn(async move {
                loop {
                    write(&manager, &acknowledged).await;
                    sleep(Duration::from_millis(200)).await;
                }
            });
        }
        clients
    }

    async fn fail(&mut self, victim: Victim, failure: Failure, after: usize) {
        println!("{victim:?}: {failure:?} after {after} writes");
        let leader = self.leader().await;
        let victims = match victim {
            Victim::Leader => vec![leader],
            Victim::Follower => vec![(leader + 1) % 3],
            Victim::All => vec![0, 1, 2],
        };
        let before: Vec<usize> = self.hosts.iter().map(|host| host.disk.failed().len()).collect();
        for at in &victims {
            let host = &self.hosts[*at];
            // A manager continues without the files outside its store.
            host.disk.fail(Fault {
                failure,
                after,
                path: "raft",
            });
            let triggered = host.running.group().core().trigger().snapshot().await;
            assert!(triggered.is_ok() || host.running.group().is_waiting_for_disk());
        }
        let has_failed = |at: &usize| self.hosts[*at].disk.failed().len() > before[*at];
        let clients = self.clients();
        until("a write fails", || victims.iter().any(has_failed)).await;
        if victim != Victim::All {
            self.write_through((victims[0] + 1) % 3).await;
        }
        self.hosts.iter().for_each(|host| host.disk.heal());
        drop(clients);
        let failed: Vec<usize> = victims.into_iter().filter(has_failed).collect();
        let reason = match failure {
            Failure::Full => "the disk is full",
            Failure::Broken => "the disk does not work",
        };
        for at in failed {
            self.hosts[at].stops_with(reason).await;
            let disk = self.hosts.remove(at).stop().await;
            self.hosts.insert(at, Host::start(disk).await);
        }
        self.check().await;
    }

    async fn cut_power(mut self, rng: &mut SeededRng) -> Swarm {
        let clients = self.clients();
        self.write_through(0).await;
        // No manager may receive something that another manager wrote after its image was taken.
        self.hosts.iter().for_each(|host| host.running.cut_off(true));
        let acknowledged = Arc::new(Mutex::new(self.acknowledged.lock().clone()));
        let vote = |host: &Host| {
            host.running
                .group()
                .core()
                .metrics()
                .borrow_watched()
                .vote
                .leader_id
        };
        let left: Vec<_> = self
            .hosts
            .iter()
            .map(|host| (vote(host), host.disk.image()))
            .collect();
        drop(clients);
        futures_util::future::join_all(self.hosts.drain(..).map(Host::stop)).await;
        let mut hosts = Vec::new();
        for (voted, image) in left {
            let host = Host::start(SimDisk::new(image.after(Crash::Torn, rng))).await;
            assert!(vote(&host) >= voted, "a vote is forgotten");
            hosts.push(host);
        }
        Swarm { hosts, acknowledged }
    }

    async fn stop(self) {
        futures_util::future::join_all(self.hosts.into_iter().map(Host::stop)).await;
    }
}

/// Returns the number of failures. The first 24 seeds let each of the 24 writes fail in both ways.
async fn failures(seed: u64, victim: Victim) -> u64 {
    let mut swarm = Swarm::new().await;
    for (failure, offset) in [(Failure::Full, 3), (Failure::Broken, 14)] {
        swarm
            .fail(victim, failure, ((seed + offset) % WRITES) as usize)
            .await;
    }
    let swarm = swarm.cut_power(&mut SeededRng::new(seed)).await;
    swarm.check().await;
    swarm.stop().await;
    2
}

#[test]
fn search_disks_cluster() {
    isolate(|| {
        search("disks", "cluster", 0..1, |seed| {
            let all = [Victim::Leader, Victim::Follower, Victim::All].map(|victim| failures(seed, victim));
            block_on(futures_util::future::join_all(all)).iter().sum()
        });
    });
}

#[skep_sim_kernel::test]
async fn follower_recovers_from_full_disk_during_snapshot() {
    let mut swarm = Swarm::new().await;
    let disk = swarm.hosts.remove(2).stop().await;
    swarm.write_through(0).await;
    swarm.write_through(0).await;
    swarm.check().await;
    for host in &swarm.hosts {
        let raft = host.running.group().core();
        let index = host.running.manager.state().borrow().index;
        raft.trigger().snapshot().await.unwrap();
        let reaches = |id: Option<crate::raft::types::LogId>| id.is_some_and(|id| id.index >= index);
        until("the snapshot is built", || {
            reaches(raft.metrics().borrow_watched().snapshot)
        })
        .await;
        raft.trigger().purge_log(index).await.unwrap();
        until("the log is purged", || {
            reaches(raft.metrics().borrow_watched().purged)
        })
        .await;
    }
    disk.fail(Fault {
        failure: Failure::Full,
        after: 1,
        path: "raft.snapshot",
    });
    let host = Host::start(disk).await;
    host.stops_with("the disk is full").await;
    let disk = host.stop().await;
    disk.heal();
    swarm.hosts.push(Host::start(disk).await);
    swarm.check().await;
    swarm.stop().await;
}
