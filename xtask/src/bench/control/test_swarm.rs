//! Drives one of the two swarms that `bench control` compares, Docker Swarm or Skep. Creates, removes and
//! counts tasks.

use std::cell::RefCell;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use skep_tests::{Cluster, Node, swarm};

use super::api;
use super::size::Size;

/// How long any operation may take before it counts as stuck.
pub const TIMEOUT: Duration = Duration::from_secs(180);
/// The poll interval is short compared with all measured times, but long enough that polling adds little
/// load.
const POLL_INTERVAL: Duration = Duration::from_millis(25);

/// The results of the last overload run that have not been reported yet.
#[derive(Default)]
pub struct OverloadResults {
    pub leader_changes: Option<f64>,
    pub failures: Option<f64>,
    pub p99_write_time: Option<f64>,
}

pub struct TestSwarm {
    pub cluster: Cluster,
    /// The agent binary, or `None` for Docker's Swarm mode.
    binary: Option<PathBuf>,
    pub size: Size,
    pub overload_results: RefCell<OverloadResults>,
}

impl TestSwarm {
    /// Starts a swarm that uses Docker's Swarm mode.
    pub fn swarm(size: Size) -> Result<Self> {
        Self::form("peer", None, size)
    }

    pub fn skep(binary: PathBuf, size: Size) -> Result<Self> {
        Self::form("bench", Some(binary), size)
    }

    /// Starts a temporary swarm of the same kind, for services that would take long to remove. They all end
    /// at once with the swarm.
    pub fn new_temporary(&self) -> Result<Self> {
        Self::form("crowd", self.binary.clone(), self.size)
    }

    /// Starts a single node of the same kind that is not in a swarm.
    pub fn standalone_node(&self) -> Result<Cluster> {
        build("alone", 1, self.binary.as_ref())
    }

    fn form(label: &str, binary: Option<PathBuf>, size: Size) -> Result<Self> {
        let cluster = build(label, 3, binary.as_ref())?;
        swarm::form(&cluster)?;
        std::thread::sleep(size.settle);
        Ok(Self {
            cluster,
            binary,
            size,
            overload_results: RefCell::default(),
        })
    }

    /// Returns the first live node.
    pub fn any_node(&self) -> Result<&Node> {
        self.cluster.live_nodes().next().context("no node lives")
    }

    /// Returns the leader, waiting for any election to finish.
    pub fn leader(&self) -> Result<&Node> {
        let (leader, _) = skep_tests::until("a leader", TIMEOUT, || self.current_leader().map(Some))?;
        Ok(leader)
    }

    fn current_leader(&self) -> Result<&Node> {
        let rows = swarm::nodes(self.any_node()?)?;
        let leader = rows.iter().find(|[_, _, role]| role == "Leader");
        let name = &leader.with_context(|| format!("no leader: {rows:?}"))?[0];
        let mut nodes = self.cluster.nodes.iter();
        nodes
            .find(|node| node.name() == name)
            .with_context(|| format!("no node {name}"))
    }

    pub fn follower(&self) -> Result<&Node> {
        let leader = self.leader()?.number();
        let mut live_nodes = self.cluster.live_nodes();
        live_nodes
            .find(|node| node.number() != leader)
            .context("no follower")
    }

    /// Creates a detached service without a restart delay. Retries on errors, because Docker's Swarm mode may
    /// lose its leader a second time after a fault.
    pub fn create(&self, name: &str, replicas: usize) -> Result<()> {
        let replicas = replicas.to_string();
        let arguments = [
            "service",
            "create",
            "--quiet",
            "--detach",
            "--name",
            name,
            "--replicas",
            &replicas,
            "--restart-delay",
            "0s",
            "skep-test",
        ];
        until(&format!("creation of {name}"), Instant::now(), || {
            self.any_node()?.docker_ok(&arguments).map(|_| true)
        })
        .map(drop)
    }

    /// Returns the node number and id of each running container of the service, according to the Engines of
    /// the live nodes.
    pub fn running(&self, service: &str) -> Result<Vec<(usize, String)>> {
        let label = api::filter("label", &format!("com.docker.swarm.service.name={service}"));
        let mut found = Vec::new();
        for node in self.cluster.live_nodes() {
            let listed = api::engine_get(node, &format!("/containers/json?{label}"))?;
            let ids = listed.as_array().into_iter().flatten();
            found.extend(ids.map(|container| {
                let id = container["Id"].as_str().unwrap_or_default();
                (node.number(), id.to_string())
            }));
        }
        Ok(found)
    }

    /// Counts the service's tasks that the managers consider running.
    pub fn running_task_count(&self, service: &str) -> Result<usize> {
        let filter = api::filter("service", service);
        let tasks = api::get(self.any_node()?, &format!("/tasks?{filter}"))?;
        let runs = |task: &&serde_json::Value| {
            task["Status"]["State"] == "running" && task["DesiredState"] == "running"
        };
        Ok(tasks.as_array().into_iter().flatten().filter(runs).count())
    }

    /// Waits until exactly `replicas` containers run and the managers know it. Returns the time since
    /// `begin`.
    pub fn wait_converged(&self, service: &str, replicas: usize, start: Instant) -> Result<Duration> {
        until(&format!("{service} at {replicas}"), start, || {
            Ok(self.running_task_count(service)? == replicas && self.running(service)?.len() == replicas)
        })
    }

    /// Removes the service, and waits until its last container has stopped. Returns the time since the
    /// request.
    pub fn remove(&self, service: &str) -> Result<Duration> {
        let start = Instant::now();
        self.any_node()?.docker_ok(&["service", "rm", service])?;
        until(&format!("removal of {service}"), start, || {
            Ok(self.running(service)?.is_empty())
        })
    }

    /// Revives dead nodes, and waits until all nodes are Ready and there is a leader.
    pub fn ensure_healthy(&self) -> Result<()> {
        for node in &self.cluster.nodes {
            if !node.is_alive() {
                node.revive()?;
            }
        }
        swarm::wait_for_nodes(self.any_node()?, self.cluster.nodes.len(), TIMEOUT).map(drop)
    }
}

fn build(label: &str, nodes: usize, binary: Option<&PathBuf>) -> Result<Cluster> {
    let builder = Cluster::builder(label).nodes(nodes);
    let builder = match binary {
        Some(binary) => builder.agent(binary.clone()),
        None => builder.without_agent(),
    };
    builder.build()
}

/// Polls until `done` returns true, and returns the time since `begin`. An error from `done` means "not yet".
pub fn until(what: &str, start: Instant, done: impl FnMut() -> Result<bool>) -> Result<Duration> {
    until_within(what, start, TIMEOUT, done)
}

/// Like [`until`], but with a custom timeout.
pub fn until_within(
    what: &str,
    start: Instant,
    timeout: Duration,
    mut done: impl FnMut() -> Result<bool>,
) -> Result<Duration> {
    loop {
        let result = done();
        if let Ok(true) = result {
            return Ok(start.elapsed());
        }
        if start.elapsed() > timeout {
            match result {
                Err(error) => bail!("{what}: not within {timeout:?}; last: {error:#}"),
                Ok(_) => bail!("{what}: not within {timeout:?}"),
            }
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}
