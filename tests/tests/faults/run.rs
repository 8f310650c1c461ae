//! Runs the waves of one seed on a new cluster. Each wave starts the clients, injects its faults, waits until
//! the cluster has healed, and checks what the clients saw.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{ScopedJoinHandle, scope, sleep};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use skep_sim::SeededRng;
use skep_tests::{Cluster, Node, client, swarm, until, wait};

use crate::RECOVERY_TIMEOUT;
use crate::counters::Counters;
use crate::health_checks::{self, Healthy};
use crate::inject::inject;
use crate::linearizability::{Event, Outcome};
use crate::registers::{CLIENT_TIMEOUTS, Registers};
use crate::schedule::{Fault, spares_a_majority};
use crate::services::Services;
use crate::traffic::{AffectedNodes, Traffic};

/// The name in the tally of the reads and writes with a definite result.
pub const OPERATIONS: &str = "operations";
/// If healing takes longer, the output says what took so long.
const SLOW_THRESHOLD: Duration = Duration::from_secs(10);

pub struct Run {
    pub cluster: Cluster,
    pub registers: Registers,
    pub services: Services,
    /// The cluster as it was before the current wave.
    pub healthy: Healthy,
    /// Why this run does not count. Empty if it does.
    pub void: Vec<String>,
    managers: usize,
    chance: SeededRng,
    tally: Counters,
}

/// What became of a fault.
struct Injected {
    has_effect: bool,
    took: Duration,
}

impl Run {
    pub fn start(managers: usize, workers: usize, seed: u64) -> Result<Run> {
        let cluster = Cluster::builder("faults")
            .nodes(managers + workers)
            .own_hardware()
            .build()?;
        println!("{}", cluster.summary());
        println!("  logs in {}", cluster.logs().display());
        // Docker does not sync its images. On a real host, they would have been written long before a power
        // cut.
        cluster.nodes.iter().try_for_each(Node::sync_disk)?;
        swarm::form_with_managers(&cluster, managers)?;
        // Faults should also meet snapshots.
        let update = ["swarm", "update", "--snapshot-interval", "25"];
        cluster.node(1).docker_ok(&update)?;
        let mut run = Run {
            services: Services::create(cluster.node(1))?,
            registers: Registers::create(cluster.node(1))?,
            cluster,
            healthy: Healthy::default(),
            void: Vec::new(),
            managers,
            chance: SeededRng::new(seed),
            tally: Counters::default(),
        };
        let second = client::unix_ms() / 1000 % 86_400;
        let hour = second / 3600;
        let minute = second / 60 % 60;
        let second = second % 60;
        println!("  times count from {hour:02}:{minute:02}:{second:02} UTC");
        run.healthy = run.wait_until_healthy()?;
        Ok(run)
    }

    pub fn managers(&self) -> &[Node] {
        &self.cluster.nodes[..self.managers]
    }

    /// Runs one wave. `planted` runs beside the faults, and the checks know nothing of it.
    pub fn wave(&mut self, wave: &[Fault], planted: impl FnOnce(&Run) -> Result<()>) -> Result<()> {
        let seed = self.chance.next_u64();
        let began = self.registers.now();
        let traffic = Traffic::start(&self.cluster)?;
        let injected = self.with_clients(seed, || {
            self.wait_for_writes(self.managers).context("before the faults")?;
            let injected = self.inject_all(wave, seed, planted)?;
            self.wait_for_writes(self.managers).context("after the faults")?;
            Ok(injected)
        });
        let read = self
            .managers()
            .iter()
            .try_for_each(|manager| self.registers.read_all(manager));
        std::fs::write(self.cluster.logs().join("history.txt"), self.registers.text()?)?;
        // A broken history or a crash explains the other errors best.
        self.registers.check()?;
        self.check_panics()?;
        let injected = injected?;
        read?;
        let healthy = self.wait_until_healthy();
        self.check_panics()?;
        let healthy = healthy?;
        let mut touched = AffectedNodes::default();
        for (fault, Injected { has_effect, took }) in wave.iter().zip(injected) {
            for position in fault.positions() {
                touched.add(fault.kind, self.nodes_by_position()[position].number(), took);
            }
            self.tally.add(&fault.kind.name(), 1);
            self.void
                .extend((!has_effect).then(|| format!("this fault had no effect: {fault}")));
        }
        let checked = traffic.check(&self.healthy, &touched);
        self.healthy = healthy;
        let (connections, requests) = checked?;
        self.tally.add("spared connections", connections);
        self.tally.add("spared requests", requests);
        self.tally.add("waves", 1);
        self.count_operations(began);
        Ok(())
    }

    pub fn into_tally(self) -> Counters {
        self.tally
    }

    /// Returns the nodes, ordered by their positions.
    fn nodes_by_position(&self) -> Vec<&Node> {
        let mut nodes: Vec<&Node> = self.cluster.nodes.iter().collect();
        nodes.swap(0, self.healthy.leader - 1);
        nodes
    }

    /// Runs the clients of the registers for as long as `work` takes.
    fn with_clients<T>(&self, seed: u64, work: impl FnOnce() -> Result<T>) -> Result<T> {
        let stop = &AtomicBool::new(false);
        let mut chance = SeededRng::new(seed);
        scope(|scope| {
            let mut clients = Vec::new();
            for manager in self.managers() {
                for deadline in CLIENT_TIMEOUTS {
                    let seed = chance.next_u64();
                    clients
                        .push(scope.spawn(move || self.registers.run_client(manager, deadline, seed, stop)));
                }
            }
            let done = work();
            stop.store(true, Ordering::Relaxed);
            join_all(clients).and(done)
        })
    }

    /// Injects each fault on a thread of its own, while a client changes services.
    fn inject_all(
        &self,
        wave: &[Fault],
        seed: u64,
        planted: impl FnOnce(&Run) -> Result<()>,
    ) -> Result<Vec<Injected>> {
        let stop = AtomicBool::new(false);
        let has_majority = spares_a_majority(wave, self.managers);
        scope(|scope| {
            scope.spawn(|| self.services.run_client(self.managers(), seed, &stop));
            let faults = wave
                .iter()
                .map(|fault| scope.spawn(move || self.inject_one(fault, has_majority)));
            let faults: Vec<_> = faults.collect();
            let injected = planted(self).and(join_all(faults));
            stop.store(true, Ordering::Relaxed);
            injected
        })
    }

    /// If the wave spares a majority, the fault lasts until that majority has committed new writes.
    fn inject_one(&self, fault: &Fault, has_majority: bool) -> Result<Injected> {
        sleep(fault.at);
        let nodes = self.nodes_by_position();
        let began = self.registers.now();
        let name = format!("{:?} on {}", fault.kind, nodes[fault.position].name());
        let hold = || {
            let end = Instant::now() + fault.length;
            if has_majority {
                self.wait_for_writes(self.managers / 2 + 1)
                    .context("most managers work")?;
            }
            sleep(end.saturating_duration_since(Instant::now()));
            Ok(())
        };
        let has_effect = inject(fault, &nodes, &self.healthy, hold);
        let ended = self.registers.now();
        println!(
            "    {:.1} s to {:.1} s: {name}",
            began.as_secs_f64(),
            ended.as_secs_f64()
        );
        Ok(Injected {
            has_effect: has_effect.context(name)?,
            took: ended - began,
        })
    }

    /// Waits until `count` managers have each committed a write that began after this call.
    pub fn wait_for_writes(&self, count: usize) -> Result<()> {
        let since = self.registers.now();
        let written = until(
            &format!("writes through {count} managers"),
            RECOVERY_TIMEOUT,
            || {
                let writers = self.registers.writers_since(since);
                ensure!(writers.len() >= count, "only the nodes {writers:?} commit writes");
                Ok(Some(()))
            },
        );
        written.map(drop)
    }

    fn wait_until_healthy(&self) -> Result<Healthy> {
        let mut last = String::new();
        let (healthy, took) = wait::every(
            Duration::from_secs(1),
            "a healthy cluster",
            RECOVERY_TIMEOUT,
            || {
                let healthy = health_checks::check_once(&self.cluster, self.managers(), &self.services);
                healthy.map(Some).inspect_err(|error| last = format!("{error:#}"))
            },
        )?;
        println!("    healthy after {took:.1?}, node{} leads", healthy.leader);
        if took > SLOW_THRESHOLD {
            println!("      the last complaint was: {last}");
        }
        Ok(healthy)
    }

    fn check_panics(&self) -> Result<()> {
        for node in &self.cluster.nodes {
            let log = std::fs::read_to_string(node.log("agent"))?;
            let panic = log.lines().find(|line| line.contains("panicked"));
            ensure!(
                panic.is_none(),
                "the agent of {}: {}",
                node.name(),
                panic.unwrap_or_default()
            );
        }
        Ok(())
    }

    /// Counts the operations since `began`. The run is void if its clients were starved.
    fn count_operations(&mut self, began: Duration) {
        let mut operations = self.registers.operations();
        operations.retain(|operation| operation.began >= began);
        let outcomes = operations.iter().filter_map(|operation| match operation.event {
            Event::Swap { outcome, .. } => Some(outcome),
            Event::Read { .. } => None,
        });
        let count = |wanted: Outcome| outcomes.clone().filter(|outcome| *outcome == wanted).count();
        let written = count(Outcome::Done);
        let unknown = count(Outcome::Unknown);
        let definite = operations.len() - unknown;
        self.tally.add(OPERATIONS, definite);
        self.tally.add("acknowledged writes", written);
        self.tally.add("unknown writes", unknown);
        if written == 0 || definite < 10 * self.managers {
            self.void.push(format!(
                "a wave had only {definite} responses and {written} acknowledged writes"
            ));
        }
    }
}

/// Waits for all threads, and returns the first error.
fn join_all<T>(threads: Vec<ScopedJoinHandle<'_, Result<T>>>) -> Result<Vec<T>> {
    let join =
        |thread: ScopedJoinHandle<'_, Result<T>>| thread.join().map_err(|_| anyhow!("a thread panicked"))?;
    let results: Vec<Result<T>> = threads.into_iter().map(join).collect();
    results.into_iter().collect()
}
