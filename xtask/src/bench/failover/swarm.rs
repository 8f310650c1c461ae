//! Runs the Skep swarm for `bench failover`, and decides which connections count as lost. Depending on the
//! variant, the killed node is the leader, runs a task, or dies just after the service was scaled.

use std::cell::RefCell;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use clap::ValueEnum;
use serde_json::Value;
use skep_tests::client::unix_ms;
use skep_tests::swarm::{self, TaskContainer};
use skep_tests::{Cluster, Node, Session, command, http, until};

use super::detection;
use super::traffic::{SMOKE_DURATION, Traffic, TrafficResults};

pub const FLOATING_IP: Ipv4Addr = Ipv4Addr::new(192, 168, 50, 100);
const TIMEOUT: Duration = Duration::from_secs(90);
/// Divides evenly between two nodes, so scaling up and down again removes the newest task.
const REPLICAS: usize = 4;
/// The port of the service with a task on every node. The service without a task on node N uses this port +
/// N.
const BASE_PORT: u16 = 8080;
const TRAFFIC_DURATION: Duration = Duration::from_secs(5);
/// Longer, because the service is scaled while the sessions run.
const TRAFFIC_DURATION_SCALED: Duration = Duration::from_secs(12);
const KILL_DELAY: Duration = Duration::from_millis(1000);
/// The traffic must continue this long after the kill, or it may miss the end of the gap.
const MIN_DURATION_AFTER_KILL: Duration = Duration::from_secs(3);

/// Which node is killed, and which service receives the traffic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Variant {
    /// The active node runs no task of the service and is not the leader.
    Plain,
    /// The active node runs a task of the service.
    Backend,
    /// The active node is the swarm's leader.
    Leader,
    /// The active node is the leader and runs a task of the service.
    LeaderBackend,
    /// Like plain, but the service is scaled up and down while the sessions run.
    Scaled,
}

impl Variant {
    pub const ALL: [Self; 5] = [
        Self::Plain,
        Self::Backend,
        Self::Leader,
        Self::LeaderBackend,
        Self::Scaled,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Self::Plain => "plain",
            Self::Backend => "backend",
            Self::Leader => "leader",
            Self::LeaderBackend => "leader-backend",
            Self::Scaled => "scaled",
        }
    }

    fn kills_leader(self) -> bool {
        matches!(self, Self::Leader | Self::LeaderBackend)
    }

    fn has_backend(self) -> bool {
        matches!(self, Self::Backend | Self::LeaderBackend)
    }
}

/// The results of one kill.
pub struct Kill {
    pub variant: Variant,
    pub traffic: TrafficResults,
    pub killed_ms: u128,
    /// The time until all live nodes had marked the dead one.
    pub detection_ms: Option<f64>,
    /// The time until the first live node learned of a new active node.
    pub takeover_ms: Option<f64>,
    pub false_positives: usize,
    /// Sessions that failed although their task survived.
    pub lost: Vec<Session>,
    /// Sessions whose task ran on the dead node or had stopped earlier.
    pub ended: Vec<Session>,
}

/// A swarm with its floating IP and services.
pub struct Swarm {
    pub cluster: Cluster,
    binary: PathBuf,
    smoke: bool,
    replicas: usize,
    /// The Unix time of each node's last restart, or 0.
    restarted_ms: RefCell<Vec<u128>>,
}

impl Swarm {
    pub fn start(binary: &Path, smoke: bool) -> Result<Self> {
        let cluster = Cluster::builder("bench")
            .nodes(3)
            .agent(binary.to_path_buf())
            .build()?;
        swarm::form(&cluster)?;
        let this = Self {
            smoke,
            replicas: if smoke { 1 } else { REPLICAS },
            restarted_ms: RefCell::new(vec![0; cluster.nodes.len()]),
            cluster,
            binary: binary.to_path_buf(),
        };
        this.skep(
            this.cluster.node(1),
            &["floating-ip", "add", &format!("{FLOATING_IP}/24")],
        )?;
        let spread = ["--replicas", "3", "--replicas-max-per-node", "1"];
        this.create_service("everywhere", &spread, BASE_PORT)?;
        for node in &this.cluster.nodes {
            let name = service_name(node);
            let constraint = format!("node.hostname!={}", node.name());
            let replicas = this.replicas.to_string();
            this.create_service(
                &name,
                &["--replicas", &replicas, "--constraint", &constraint],
                port(node),
            )?;
        }
        this.wait_until_healthy()?;
        Ok(this)
    }

    fn create_service(&self, name: &str, placement: &[&str], port: u16) -> Result<()> {
        let tcp = format!("{port}:80");
        let udp = format!("{port}:80/udp");
        let prefix = ["service", "create", "--detach", "--name", name];
        let end = [
            "--publish",
            &tcp,
            "--publish",
            &udp,
            "--restart-delay",
            "0s",
            // Otherwise, busy connections would keep a task that is scaled away until the traffic has ended.
            "--label=skep.drain=5s",
            "--no-resolve-image",
            "skep-test",
        ];
        let arguments = [&prefix[..], placement, &end[..]].concat();
        self.cluster.node(1).docker_ok(&arguments)?;
        Ok(())
    }

    fn skep(&self, node: &Node, arguments: &[&str]) -> Result<String> {
        let mut command = std::process::Command::new(&self.binary);
        command.args(arguments).env("DOCKER_HOST", node.docker_host());
        command::run(&mut command, Duration::from_secs(30))?.ok()
    }

    fn any_live_node(&self) -> Result<&Node> {
        let mut nodes = self.cluster.nodes.iter();
        nodes.find(|node| node.is_alive()).context("no node is alive")
    }

    /// Returns the name of the floating IP's active node, as `node` sees it.
    pub fn active_node(&self, node: &Node) -> Result<Option<String>> {
        let text = self.skep(node, &["floating-ip", "ls", "--format", "json"])?;
        let list: Value = serde_json::from_str(&text).with_context(|| text.clone())?;
        let wanted = FLOATING_IP.to_string();
        let mut entries = list.as_array().into_iter().flatten();
        let entry = entries
            .find(|entry| entry["address"].as_str().and_then(|text| text.split('/').next()) == Some(&wanted));
        let entry = entry.with_context(|| format!("{FLOATING_IP} is not in {text}"))?;
        Ok(entry["active_node"].as_str().map(ToString::to_string))
    }

    fn wait_until_active(&self, name: &str) -> Result<()> {
        let (_, _) = until(&format!("{name} holds {FLOATING_IP}"), TIMEOUT, || {
            for node in &self.cluster.nodes {
                let active_node = self.active_node(node)?;
                if active_node.as_deref() != Some(name) {
                    bail!("{} sees {active_node:?}", node.name());
                }
            }
            Ok(Some(()))
        })?;
        Ok(())
    }

    /// Waits for three Ready nodes, a leader, an active node and all tasks, and until no node is marked as
    /// dead.
    pub fn wait_until_healthy(&self) -> Result<()> {
        let node = self.any_live_node()?;
        swarm::wait_for_nodes(node, self.cluster.nodes.len(), TIMEOUT)?;
        let all = self.cluster.nodes.len();
        let spread = format!("{all}/{all} (max 1 per node)");
        swarm::wait_for_replicas(node, "everywhere", &spread, TIMEOUT)?;
        for member in &self.cluster.nodes {
            swarm::wait_for_replicas(
                node,
                &service_name(member),
                &format!("{0}/{0}", self.replicas),
                TIMEOUT,
            )?;
        }
        until("no mark on any node", TIMEOUT, || {
            Ok(detection::all_cleared(&self.cluster, &self.restarted_ms.borrow())?.then_some(()))
        })?;
        until("an active node", TIMEOUT, || self.active_node(node))?;
        // The published port must respond through every node before one is killed.
        for member in &self.cluster.nodes {
            until("a response through the node", TIMEOUT, || {
                let url = format!("http://{}:{BASE_PORT}/", member.address());
                Ok(self.cluster.client.get(&url, 1)?[0].ok.then_some(()))
            })?;
        }
        Ok(())
    }

    fn choose_victim(&self, variant: Variant) -> Result<&Node> {
        let node = self.any_live_node()?;
        let rows = swarm::nodes(node)?;
        let active_node = self.active_node(node)?;
        let fits = |name: &str| {
            let leads = rows.iter().any(|[row, _, role]| row == name && role == "Leader");
            leads == variant.kills_leader()
        };
        let mut all = self.cluster.nodes.iter().filter(|node| fits(node.name()));
        let held = all
            .clone()
            .find(|node| active_node.as_deref() == Some(node.name()));
        held.or_else(|| all.next()).context("no node to kill")
    }

    /// Moves the floating IP to a node that fits the variant, and returns that node as the victim.
    pub fn prepare(&self, variant: Variant) -> Result<&Node> {
        let (victim, _) = until("a node to kill", TIMEOUT, || {
            self.choose_victim(variant).map(Some)
        })?;
        let other = self.other_node(victim)?;
        // Move it even if the victim is already active. Otherwise the address fails back to a preferred node
        // that was killed earlier.
        self.skep(
            other,
            &[
                "floating-ip",
                "move",
                &FLOATING_IP.to_string(),
                "--to",
                victim.name(),
            ],
        )?;
        self.wait_until_active(victim.name())?;
        if variant == Variant::Scaled {
            self.rebalance(other, &service_name(victim))?;
        }
        Ok(victim)
    }

    /// Earlier kills may have left all tasks on one node. Scaling down would then remove one of the old
    /// tasks.
    fn rebalance(&self, node: &Node, name: &str) -> Result<()> {
        for replicas in [0, self.replicas] {
            self.scale(node, name, replicas)?;
        }
        Ok(())
    }

    /// Scales the service, and waits until exactly `replicas` containers run.
    fn scale(&self, node: &Node, name: &str, replicas: usize) -> Result<()> {
        node.docker_ok(&["service", "scale", "--detach", &format!("{name}={replicas}")])?;
        swarm::wait_for_replicas(node, name, &format!("{replicas}/{replicas}"), TIMEOUT)?;
        until("as many containers", TIMEOUT, || {
            let running = swarm::containers(&self.cluster, name)?;
            Ok((running.len() == replicas).then_some(()))
        })?;
        Ok(())
    }

    /// Kills the active node under load.
    pub fn kill(&self, variant: Variant, victim: &Node) -> Result<Kill> {
        let other = self.other_node(victim)?;
        let (port, name) = if variant.has_backend() {
            (BASE_PORT, "everywhere".to_string())
        } else {
            (port(victim), service_name(victim))
        };
        let index = Self::node_index(other, victim)?;
        let begin_ms = unix_ms();
        let scaled = variant == Variant::Scaled;
        let duration = if scaled {
            TRAFFIC_DURATION_SCALED
        } else if self.smoke {
            SMOKE_DURATION
        } else {
            TRAFFIC_DURATION
        };
        let start = Instant::now();
        let generator = Traffic::start(&self.cluster.client, FLOATING_IP, port, duration)?;
        std::thread::sleep(KILL_DELAY);
        if scaled {
            for replicas in [self.replicas + 1, self.replicas] {
                self.scale(other, &name, replicas)?;
            }
        }
        let survivors: Vec<TaskContainer> = swarm::containers(&self.cluster, &name)?
            .into_iter()
            .filter(|task| task.node != victim.number())
            .collect();
        let left = duration.saturating_sub(start.elapsed());
        ensure!(
            self.smoke || left > MIN_DURATION_AFTER_KILL,
            "only {left:.1?} of watching are left before the kill: the machine is too slow"
        );
        let killed_ms = victim.kill_now()?;
        let traffic = generator.finish()?;
        let task_survived = |session: &&Session| survivors.iter().any(|task| task.hostname() == session.task);
        let failed = traffic.sessions.iter().filter(|session| !session.ok);
        let (lost, ended): (Vec<&Session>, Vec<&Session>) = failed.partition(task_survived);
        Ok(Kill {
            variant,
            killed_ms,
            detection_ms: detection::detection_ms(&self.cluster, index, killed_ms)?,
            takeover_ms: detection::takeover_ms(&self.cluster, index, killed_ms)?,
            false_positives: detection::count_false_positives(&self.cluster, Some(index), begin_ms)?,
            lost: lost.into_iter().cloned().collect(),
            ended: ended.into_iter().cloned().collect(),
            traffic,
        })
    }

    /// Restarts a killed node and waits until the swarm is healthy.
    pub fn restart(&self, victim: &Node) -> Result<()> {
        self.restarted_ms.borrow_mut()[victim.number() - 1] = unix_ms();
        victim.revive()?;
        self.wait_until_healthy()
    }

    fn other_node(&self, victim: &Node) -> Result<&Node> {
        let mut nodes = self.cluster.nodes.iter();
        nodes
            .find(|node| node.number() != victim.number())
            .context("no other node")
    }

    /// Returns the index that identifies `node` in the agents' logs.
    fn node_index(via: &Node, node: &Node) -> Result<u32> {
        let status = http::get(via, "/skep/status")?;
        let mut nodes = status["swarm"]["nodes"].as_array().into_iter().flatten();
        let entry = nodes.find(|entry| entry["hostname"] == node.name());
        let index = entry.and_then(|entry| entry["index"].as_u64());
        let index = index.with_context(|| format!("{} has no index in {status}", node.name()))?;
        Ok(u32::try_from(index)?)
    }
}

fn service_name(node: &Node) -> String {
    format!("not-on-{}", node.name())
}

fn port(node: &Node) -> u16 {
    BASE_PORT + u16::try_from(node.number()).unwrap_or(0)
}
