//! The course of one seed: makes a swarm, lets clients and operators work under faults, heals all, and waits
//! until everything runs. In some seeds, the disk of a manager then goes back to the beginning, and more
//! faults follow. At the end, one fault lasts until the swarm has noticed it, and the swarm must work during a
//! partial fault.

use std::sync::Arc;
use std::time::Duration;

use skep_sim::SeededRng;
use tokio::sync::Mutex;
use tokio::time::{sleep, timeout};
use tokio_util::task::TaskTracker;

use crate::counter::Counter;
use crate::faults::{self, Fault};
use crate::kernel::{self, HostId};
use crate::services::Services;
use crate::world::World;
use crate::{checks, engine, health, lasting_faults, network, operator, partial_faults};

const FAULT_DURATION: Duration = Duration::from_secs(30);
/// How long the swarm may take to recover, and the operators to finish.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(240);
const YESTERDAY: &str = "yesterday";

/// How much happens in a seed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Length {
    Full,
    /// A few seconds of faults, and then a power cut of all hosts. For the tests of the simulation itself.
    Short,
}

struct Scenario {
    world: Arc<World>,
    counter: Arc<Counter>,
    services: Arc<Services>,
    faults: Vec<Fault>,
    /// What clients and operators have begun.
    work: TaskTracker,
}

/// Returns the number of checked reads and writes.
pub async fn run_scenario(rng: SeededRng, length: Length) -> u64 {
    let world = Arc::new(World::new(rng));
    let faults = faults::choose(&world);
    tracing::info!(plan = ?world.plan, ?faults, "the simulation begins");
    network::start(&world);
    engine::announce_driver();
    for host in &world.hosts {
        kernel::with(|kernel| {
            let disk = &mut kernel.machine(host.id).disk;
            disk.delay = Duration::from_millis(world.plan.disk_ms);
        });
        engine::start(&world, host.id);
        host.start();
    }
    timeout(RECOVERY_TIMEOUT, operator::create_swarm(&world))
        .await
        .expect("the swarm does not form");
    let scenario = Scenario {
        counter: Counter::create(&world).await,
        services: Services::start(&world).await,
        work: TaskTracker::new(),
        faults,
        world,
    };
    match length {
        Length::Full => scenario.run().await,
        Length::Short => scenario.run_short().await,
    }
    let (writes, reads) = scenario.counter.totals();
    tracing::info!(
        writes,
        reads,
        entries = checks::newest_state().index,
        "the simulation ends"
    );
    writes + reads
}

impl Scenario {
    async fn run(&self) {
        let world = &self.world;
        let aged = world.one_in(4).then(|| world.below(world.plan.managers));
        if let Some(host) = aged {
            world.hosts[host].save_state_dir(YESTERDAY);
        }
        if world.plan.has_upgrade {
            let world = world.clone();
            self.work.spawn(async move { operator::upgrade(&world).await });
        }
        self.run_faults(FAULT_DURATION, aged).await;
        self.recover().await;
        if let Some(host) = aged {
            self.roll_back(host).await;
            self.run_faults(FAULT_DURATION / 4, None).await;
            self.recover().await;
        }
        lasting_faults::inject(world, &self.services).await;
        self.recover().await;
        partial_faults::inject(world, world.pick(&partial_faults::ALL).unwrap()).await;
        self.recover().await;
    }

    async fn run_short(&self) {
        self.run_faults(FAULT_DURATION / 6, None).await;
        faults::inject(self.world.clone(), Fault::PowerCutOfAll).await;
        self.recover().await;
    }

    /// The operators leave `spared` alone. Returns when all faults have healed.
    async fn run_faults(&self, time: Duration, spared: Option<HostId>) {
        let world = &self.world;
        let faults = TaskTracker::new();
        let calm_ms = world.pick(&[1500, 3000, 6000]).unwrap();
        let all = async {
            tokio::join!(
                self.every(calm_ms, || {
                    faults.spawn(faults::inject(world.clone(), world.pick(&self.faults).unwrap()));
                }),
                self.every(600, || drop(
                    self.work
                        .spawn(self.counter.clone().read_or_increment(world.clone()))
                )),
                self.every(6000, || drop(
                    self.work.spawn(self.services.clone().change(world.clone()))
                )),
                self.every(1500, || world.hosts[faults::victim(world)]
                    .engine
                    .lock()
                    .raise_stamp()),
                self.every(4000, || drop(self.work.spawn(purge(world.clone())))),
                self.operate(spared),
            )
        };
        timeout(time, all)
            .await
            .expect_err("the storm ends only by its time");
        faults.close();
        faults.wait().await;
    }

    /// Calls `action` repeatedly, after random pauses below `pause_ms`.
    async fn every(&self, pause_ms: u64, action: impl Fn()) {
        loop {
            sleep(self.world.millis(0..pause_ms)).await;
            action();
        }
    }

    /// Changes a minority of the managers at a time, so that the others have a quorum whatever becomes of the
    /// changes.
    async fn operate(&self, spared: Option<HostId>) {
        let world = &self.world;
        if world.one_in(4) {
            return std::future::pending().await;
        }
        let operators = Arc::new(tokio::sync::Semaphore::new(world.plan.managers / 2));
        let hosts: Vec<Arc<Mutex<()>>> = world.hosts.iter().map(|_| Arc::default()).collect();
        let action = || {
            let host = faults::victim(world);
            let turn = (
                operators.clone().try_acquire_owned(),
                hosts[host].clone().try_lock_owned(),
            );
            if let (Ok(operator), Ok(busy)) = turn
                && spared != Some(host)
            {
                let world = world.clone();
                self.work.spawn(async move {
                    operator::change(&world, host).await;
                    drop((operator, busy));
                });
            }
        };
        self.every(6000, action).await;
    }

    async fn recover(&self) {
        tracing::info!("all faults have healed");
        let mut blocker = "a client or an operator cannot finish".to_string();
        let recovered = async {
            self.work.close();
            self.work.wait().await;
            self.work.reopen();
            health::wait(&self.world, &self.services, &self.counter, |reason| {
                if reason != blocker {
                    tracing::info!("not healthy yet: {reason}");
                }
                blocker = reason;
            })
            .await;
        };
        let is_healthy = timeout(RECOVERY_TIMEOUT, recovered).await.is_ok();
        assert!(is_healthy, "the swarm does not recover: {blocker}");
    }

    /// The other managers are up meanwhile. Otherwise, Skep promises only that no write is lost silently
    /// (`docs/guides/disaster-recovery.md`).
    async fn roll_back(&self, host: HostId) {
        tracing::info!(host, "FAULT a disk goes back to yesterday");
        let raft_id = checks::raft_status(host).expect("the manager runs").raft_id;
        let host = &self.world.hosts[host];
        host.cut_power(&mut self.world.chance.lock());
        host.restore(YESTERDAY);
        checks::allow_data_loss(raft_id);
        sleep(self.world.millis(0..3000)).await;
        host.start();
        sleep(self.world.millis(0..3000)).await;
    }
}

async fn purge(world: Arc<World>) {
    for witness in checks::inspectors().iter().filter(|_| world.plan.purges) {
        witness.purge().await;
    }
}
