//! Runs the Skep swarm for `bench ingress`, and decides which connections count as lost. Depending on the variant, the killed node is
//! the leader, runs a task, or dies just after the service was scaled.

use std::cell::RefCell;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use clap::ValueEnum;
use serde_json::Value;
use skep_tests::client::unix_ms;
use skep_tests::swarm::{self, TaskContainer};
use skep_tests::{Cluster, Node, Session, command, until};

use super::marks;
use super::measure::{SMOKE_LENGTH, Seen, Watch};

pub const ADDRESS: Ipv4Addr = Ipv4Addr::new(192, 168, 50, 100);
const PATIENCE: Duration = Duration::from_secs(90);
/// Divides evenly between two nodes, so scaling up and down again removes the newest task.
const REPLICAS: usize = 4;
/// The port of the service with a task on every node. The service without a task on node N uses this port + N.
const EVERYWHERE: u16 = 8080;
const WATCHED: Duration = Duration::from_secs(5);
/// Longer, because the service is scaled while the sessions run.
const WATCHED_SCALED: Duration = Duration::from_secs(12);
const BEFORE_KILL: Duration = Duration::from_millis(1000);
/// The traffic must continue this long after the kill, or it may miss the end of the gap.
const LEAST_AFTER_KILL: Duration = Duration::from_secs(3);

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

    fn leads(self) -> bool {
        matches!(self, Self::Leader | Self::LeaderBackend)
    }

    fn has_backend(self) -> bool {
        matches!(self, Self::Backend | Self::LeaderBackend)
    }
}

/// The results of one kill.
pub struct Kill {
    pub variant: Variant,
    pub seen: Seen,
    pub killed_ms: u128,
    /// The time until all live nodes had marked the dead one.
    pub detection_ms: Option<f64>,
    /// The time until the first live node learned of a new active node.
    pub taken_over_ms: Option<f64>,
    pub wrong_marks: usize,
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
        let all = Self {
            smoke,
            replicas: if smoke { 1 } else { REPLICAS },
            restarted_ms: RefCell::new(vec![0; cluster.nodes.len()]),
            cluster,
            binary: binary.to_path_buf(),
        };
        all.skep(
            all.cluster.node(1),
            &["ingress", "address", "add", &format!("{ADDRESS}/24")],
        )?;
        let spread = ["--replicas", "3", "--replicas-max-per-node", "1"];
        all.create("everywhere", &spread, EVERYWHERE)?;
        for node in &all.cluster.nodes {
            let (name, constraint) = (service(node), format!("node.hostname!={}", node.name()));
            let replicas = all.replicas.to_string();
            all.create(
                &name,
                &["--replicas", &replicas, "--constraint", &constraint],
                port(node),
            )?;
        }
        all.whole()?;
        Ok(all)
    }

    fn create(&self, name: &str, placement: &[&str], port: u16) -> Result<()> {
        let (tcp, udp) = (format!("{port}:80"), format!("{port}:80/udp"));
        let begin = ["service", "create", "--detach", "--name", name];
        let end = [
            "--publish",
            &tcp,
            "--publish",
            &udp,
            "--restart-delay",
            "0s",
            "--no-resolve-image",
            "skep-test",
        ];
        let arguments = [&begin[..], placement, &end[..]].concat();
        self.cluster.node(1).docker_ok(&arguments)?;
        Ok(())
    }

    fn skep(&self, node: &Node, arguments: &[&str]) -> Result<String> {
        let mut command = std::process::Command::new(&self.binary);
        command.args(arguments).env("DOCKER_HOST", node.docker_host());
        command::run(&mut command, Duration::from_secs(30))?.ok()
    }

    fn living(&self) -> Result<&Node> {
        let mut nodes = self.cluster.nodes.iter();
        nodes.find(|node| node.is_alive()).context("no node is alive")
    }

    /// Returns the name of the floating IP's active node, as `node` sees it.
    pub fn holder(&self, node: &Node) -> Result<Option<String>> {
        let text = self.skep(node, &["ingress", "ls", "-o", "json"])?;
        let list: Value = serde_json::from_str(&text).with_context(|| text.clone())?;
        let wanted = ADDRESS.to_string();
        let mut entries = list.as_array().into_iter().flatten();
        let entry = entries
            .find(|entry| entry["address"].as_str().and_then(|text| text.split('/').next()) == Some(&wanted));
        let entry = entry.with_context(|| format!("{ADDRESS} is not in {text}"))?;
        Ok(entry["holder"].as_str().map(ToString::to_string))
    }

    fn held_by(&self, name: &str) -> Result<()> {
        let (_, _) = until(&format!("{name} holds {ADDRESS}"), PATIENCE, || {
            for node in &self.cluster.nodes {
                let holder = self.holder(node)?;
                if holder.as_deref() != Some(name) {
                    bail!("{} sees {holder:?}", node.name());
                }
            }
            Ok(Some(()))
        })?;
        Ok(())
    }

    /// Waits for three Ready nodes, a leader, an active node and all tasks, and until no node is marked as dead.
    pub fn whole(&self) -> Result<()> {
        let node = self.living()?;
        swarm::wait_for_nodes(node, self.cluster.nodes.len(), PATIENCE)?;
        let all = self.cluster.nodes.len();
        let spread = format!("{all}/{all} (max 1 per node)");
        swarm::wait_for_replicas(node, "everywhere", &spread, PATIENCE)?;
        for member in &self.cluster.nodes {
            swarm::wait_for_replicas(
                node,
                &service(member),
                &format!("{0}/{0}", self.replicas),
                PATIENCE,
            )?;
        }
        until("no mark on any node", PATIENCE, || {
            Ok(marks::none_left(&self.cluster, &self.restarted_ms.borrow())?.then_some(()))
        })?;
        until("an active node", PATIENCE, || self.holder(node))?;
        // The published port must respond through every node before one is killed.
        for member in &self.cluster.nodes {
            until("a response through the node", PATIENCE, || {
                let url = format!("http://{}:{EVERYWHERE}/", member.address());
                Ok(self.cluster.client.get(&url, 1)?[0].ok.then_some(()))
            })?;
        }
        Ok(())
    }

    fn victim(&self, variant: Variant) -> Result<&Node> {
        let node = self.living()?;
        let rows = swarm::nodes(node)?;
        let holder = self.holder(node)?;
        let fits = |name: &str| {
            let leads = rows.iter().any(|[row, _, role]| row == name && role == "Leader");
            leads == variant.leads()
        };
        let mut all = self.cluster.nodes.iter().filter(|node| fits(node.name()));
        let held = all.clone().find(|node| holder.as_deref() == Some(node.name()));
        held.or_else(|| all.next()).context("no node to kill")
    }

    /// Moves the floating IP to a node that fits the variant, and returns that node as the victim.
    pub fn prepare(&self, variant: Variant) -> Result<&Node> {
        let (victim, _) = until("a node to kill", PATIENCE, || self.victim(variant).map(Some))?;
        let other = self.other(victim)?;
        // Move it even if the victim is already active. Otherwise the address fails back to a preferred node that was killed earlier.
        self.skep(other, &["ingress", "move", &ADDRESS.to_string(), victim.name()])?;
        self.held_by(victim.name())?;
        if variant == Variant::Scaled {
            self.spread_anew(other, &service(victim))?;
        }
        Ok(victim)
    }

    /// Earlier kills may have left all tasks on one node. Scaling down would then remove one of the old tasks.
    fn spread_anew(&self, node: &Node, name: &str) -> Result<()> {
        for replicas in [0, self.replicas] {
            self.scale(node, name, replicas)?;
        }
        Ok(())
    }

    /// Scales the service, and waits until exactly `replicas` containers run.
    fn scale(&self, node: &Node, name: &str, replicas: usize) -> Result<()> {
        node.docker_ok(&["service", "scale", "--detach", &format!("{name}={replicas}")])?;
        swarm::wait_for_replicas(node, name, &format!("{replicas}/{replicas}"), PATIENCE)?;
        until("as many containers", PATIENCE, || {
            let running = swarm::containers(&self.cluster, name)?;
            Ok((running.len() == replicas).then_some(()))
        })?;
        Ok(())
    }

    /// Kills the active node under load.
    pub fn kill(&self, variant: Variant, victim: &Node) -> Result<Kill> {
        let other = self.other(victim)?;
        let (port, name) = if variant.has_backend() {
            (EVERYWHERE, "everywhere".to_string())
        } else {
            (port(victim), service(victim))
        };
        let index = self.index(other, victim)?;
        let begin_ms = unix_ms();
        let scaled = variant == Variant::Scaled;
        let length = if scaled {
            WATCHED_SCALED
        } else if self.smoke {
            SMOKE_LENGTH
        } else {
            WATCHED
        };
        let began = Instant::now();
        let watch = Watch::start(&self.cluster.client, ADDRESS, port, length)?;
        std::thread::sleep(BEFORE_KILL);
        if scaled {
            for replicas in [self.replicas + 1, self.replicas] {
                self.scale(other, &name, replicas)?;
            }
        }
        let survivors: Vec<TaskContainer> = swarm::containers(&self.cluster, &name)?
            .into_iter()
            .filter(|task| task.node != victim.number())
            .collect();
        let left = length.saturating_sub(began.elapsed());
        ensure!(
            self.smoke || left > LEAST_AFTER_KILL,
            "only {left:.1?} of watching are left before the kill: the machine is too slow"
        );
        let killed_ms = victim.kill_now()?;
        let seen = watch.finish()?;
        let lives = |session: &&Session| survivors.iter().any(|task| task.hostname() == session.task);
        let failed = seen.sessions.iter().filter(|session| !session.ok);
        let (lost, ended): (Vec<&Session>, Vec<&Session>) = failed.partition(lives);
        Ok(Kill {
            variant,
            killed_ms,
            detection_ms: marks::detection_ms(&self.cluster, index, killed_ms)?,
            taken_over_ms: marks::taken_over_ms(&self.cluster, index, killed_ms)?,
            wrong_marks: marks::wrong(&self.cluster, Some(index), begin_ms)?,
            lost: lost.into_iter().cloned().collect(),
            ended: ended.into_iter().cloned().collect(),
            seen,
        })
    }

    /// Restarts a killed node and waits until the swarm is healthy.
    pub fn revive(&self, victim: &Node) -> Result<()> {
        self.restarted_ms.borrow_mut()[victim.number() - 1] = unix_ms();
        victim.revive()?;
        self.whole()
    }

    fn other(&self, victim: &Node) -> Result<&Node> {
        let mut nodes = self.cluster.nodes.iter();
        nodes
            .find(|node| node.number() != victim.number())
            .context("no other node")
    }

    /// Returns the index that identifies `node` in the agents' logs.
    fn index(&self, asked: &Node, node: &Node) -> Result<u32> {
        let text = self.skep(asked, &["status", "-o", "json"])?;
        let status: Value = serde_json::from_str(&text).with_context(|| text.clone())?;
        let mut nodes = status["swarm"]["nodes"].as_array().into_iter().flatten();
        let entry = nodes.find(|entry| entry["hostname"] == node.name());
        let index = entry.and_then(|entry| entry["index"].as_u64());
        let index = index.with_context(|| format!("{} has no index in {text}", node.name()))?;
        Ok(u32::try_from(index)?)
    }
}

fn service(node: &Node) -> String {
    format!("not-on-{}", node.name())
}

fn port(node: &Node) -> u16 {
    EVERYWHERE + u16::try_from(node.number()).unwrap_or(0)
}
