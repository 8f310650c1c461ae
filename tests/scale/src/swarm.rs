//! The processes of one run: three managers, and the processes with the nodes. Chooses their cores, and adds
//! up what they use.

use std::net::Ipv4Addr;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use crate::api::{Api, serve_engine};
use crate::child::{Child, cores};
use crate::manager::{self, ControlRequest, Invitation, StateCounts};
use crate::nodes::{self, NodeCredentials, NodeStats};
use crate::usage::{Usage, load_average, percentiles};

const MANAGERS: usize = 3;
const NODES_PER_PROCESS: usize = 2500;
/// A run gives up if one wait takes longer.
const WAIT_TIMEOUT: Duration = Duration::from_secs(300);

pub struct Manager {
    pub process: Child,
    pub api: Api,
    pub address: String,
}

pub struct Swarm {
    /// The first manager leads at the start.
    pub managers: Vec<Manager>,
    nodes: Vec<Child>,
    /// The cores of the managers, and the cores of the nodes. Empty lists mean all cores.
    pub cores: [Vec<usize>; 2],
    /// What the nodes have received in this phase.
    tally: NodeStats,
}

/// The beginning of a phase of a run.
pub struct Phase {
    pub started: Instant,
    managers: Vec<Usage>,
    nodes_cpu_s: f64,
}

impl Swarm {
    /// Starts the managers on `host`. If `is_pinned`, managers and nodes get half of the cores each.
    pub async fn start(dir: &Path, host: Ipv4Addr, is_pinned: bool) -> Result<Swarm> {
        let all = cores()?;
        let (low, high) = all.split_at(all.len() / 2);
        let cores = match is_pinned && !low.is_empty() {
            true => [low.to_vec(), high.to_vec()],
            false => Default::default(),
        };
        let mut managers = Vec::new();
        let mut invitation = None;
        for number in 0..MANAGERS {
            let dir = dir.join(number.to_string());
            std::fs::create_dir(&dir)?;
            serve_engine(&dir)?;
            let api = Api(dir.join(manager::SOCKET));
            let mut process = Child::start(manager::ROLE, &cores[0])?;
            let own: Invitation = process
                .request(&manager::Start {
                    dir,
                    host,
                    invitation,
                })
                .await?;
            managers.push(Manager {
                process,
                api,
                address: own.address.clone(),
            });
            invitation = Some(own);
        }
        Ok(Swarm {
            managers,
            nodes: Vec::new(),
            cores,
            tally: NodeStats::default(),
        })
    }

    /// Adds workers, and waits until each has its assignments.
    pub async fn add_nodes(&mut self, count: u32) -> Result<()> {
        let papers: Vec<NodeCredentials> = self.managers[0]
            .process
            .request(&ControlRequest::Enroll(count))
            .await?;
        for share in papers.chunks(NODES_PER_PROCESS) {
            let start = nodes::Start {
                managers: self
                    .managers
                    .iter()
                    .map(|manager| manager.address.clone())
                    .collect(),
                nodes: share.to_vec(),
            };
            let mut process = Child::start(nodes::ROLE, &self.cores[1])?;
            let tally = process.request(&start).await?;
            self.add(tally);
            self.nodes.push(process);
        }
        self.until_complete_sets(count).await
    }

    fn add(&mut self, tally: NodeStats) {
        self.tally.complete_sets += tally.complete_sets;
        self.tally.bytes += tally.bytes;
        self.tally.delays_ms.extend(tally.delays_ms);
    }

    async fn collect_node_stats(&mut self) -> Result<()> {
        for number in 0..self.nodes.len() {
            let tally = self.nodes[number].request(&()).await?;
            self.add(tally);
        }
        Ok(())
    }

    /// Waits until the nodes have received the given number of complete sets in this phase.
    pub async fn until_complete_sets(&mut self, count: u32) -> Result<()> {
        let start = Instant::now();
        while self.tally.complete_sets < u64::from(count) {
            let got = self.tally.complete_sets;
            ensure!(
                start.elapsed() < WAIT_TIMEOUT,
                "only {got} of {count} nodes have got their items"
            );
            tokio::time::sleep(Duration::from_millis(100)).await;
            self.collect_node_stats().await?;
        }
        Ok(())
    }

    /// Counting costs CPU time, so this queries the last manager, whose metrics are not reported.
    async fn state_counts(&mut self) -> Result<StateCounts> {
        let last = self.managers.len() - 1;
        self.managers[last].process.request(&ControlRequest::Count).await
    }

    /// Waits until `tasks` tasks run with the newest specs, and all other tasks have ended.
    pub async fn until_settled(&mut self, tasks: usize) -> Result<()> {
        let start = Instant::now();
        loop {
            let polled_at = Instant::now();
            let census = self.state_counts().await?;
            if (census.current, census.in_transit) == (tasks, 0) {
                return Ok(());
            }
            ensure!(
                start.elapsed() < WAIT_TIMEOUT,
                "the swarm does not converge: {census:?}"
            );
            tokio::time::sleep(
                (polled_at.elapsed() * 4).clamp(Duration::from_millis(100), Duration::from_secs(2)),
            )
            .await;
        }
    }

    /// The position of the leader in [`Swarm::managers`].
    pub async fn leader(&mut self) -> Result<usize> {
        let start = Instant::now();
        loop {
            for (number, manager) in self.managers.iter_mut().enumerate() {
                if manager
                    .process
                    .request::<StateCounts>(&ControlRequest::Count)
                    .await?
                    .leads
                {
                    return Ok(number);
                }
            }
            ensure!(start.elapsed() < WAIT_TIMEOUT, "no manager leads");
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }

    fn usage(&self) -> Result<(Vec<Usage>, f64)> {
        let managers = self
            .managers
            .iter()
            .map(|manager| Usage::for_pid(manager.process.pid));
        let nodes = self
            .nodes
            .iter()
            .map(|process| Ok(Usage::for_pid(process.pid)?.cpu_s));
        Ok((managers.collect::<Result<_>>()?, nodes.sum::<Result<f64>>()?))
    }

    pub fn begin(&mut self, name: &str) -> Result<Phase> {
        eprintln!("    {name}");
        self.tally = NodeStats::default();
        let (managers, nodes_cpu_s) = self.usage()?;
        Ok(Phase {
            started: Instant::now(),
            managers,
            nodes_cpu_s,
        })
    }

    /// The metrics that all phases have.
    pub async fn end(&mut self, phase: Phase) -> Result<Value> {
        let seconds = phase.started.elapsed().as_secs_f64();
        let (managers, nodes_cpu_s) = self.usage()?;
        self.collect_node_stats().await?;
        let used = |number: usize| {
            let (before, now): (Usage, Usage) = (phase.managers[number], managers[number]);
            json!({
                "cpu_s": now.cpu_s - before.cpu_s,
                "written_mib": (now.written_bytes - before.written_bytes) / 1048576.0,
                "memory_mib": now.memory_mib,
                "peak_memory_mib": now.peak_memory_mib,
            })
        };
        let leader = self.leader().await?;
        let census = self.state_counts().await?;
        let metrics = json!({
            "seconds": seconds,
            "load": load_average()?,
            "leader": used(leader),
            "follower": used(usize::from(leader == 0)),
            "nodes_cpu_s": nodes_cpu_s - phase.nodes_cpu_s,
            "sent_mib": self.tally.bytes as f64 / 1048576.0,
            "new_sessions": self.tally.complete_sets,
            "task_delay_ms": percentiles(std::mem::take(&mut self.tally.delays_ms)),
            "nodes_down": census.nodes_down,
            "stored_tasks": census.tasks,
        });
        eprintln!(
            "        {seconds:.1} s; CPU of the leader: {:.1} s; memory: {:.0} MiB",
            managers[leader].cpu_s - phase.managers[leader].cpu_s,
            managers[leader].memory_mib
        );
        Ok(metrics)
    }
}
