//! Builds the swarm that the ingress tests share. Has helpers to move addresses and create services. Also
//! tests that a node takes each new address, and that invalid addresses are refused.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use serde::Deserialize;
use skep_tests::arp_watcher::ArpWatcher;
use skep_tests::suite::{Test, gate};
use skep_tests::swarm::{self, TaskContainer};
use skep_tests::{Cluster, Node, until};

use super::DEFAULT_TIMEOUT;

/// The floating IP that serves all published ports.
pub const ADDRESS: &str = "192.168.50.100";

/// The port of the service that may run on any node.
pub const PORT: u16 = 8080;

pub const TESTS: &[Test<Fixture>] = &[
    gate(
        "floating_ip_is_assigned_and_responds",
        floating_ip_is_assigned_and_responds,
    ),
    gate("invalid_floating_ip_is_refused", invalid_floating_ip_is_refused),
];

/// A swarm with a floating IP and a service, and an ARP watcher.
pub struct Fixture {
    pub cluster: Cluster,
    pub watcher: ArpWatcher,
}

/// The state of a floating IP, as `skep floating-ip ls --format json` reports it on one node.
#[derive(Clone, Debug, Deserialize)]
pub struct Entry {
    pub address: String,
    pub active_node: Option<String>,
    pub previous: Option<String>,
    pub since: Option<String>,
    pub reason: Option<String>,
}

/// The CLI watches a service for this long after the service has converged.
const SHORT_MONITOR: &str = "--update-monitor=1s";

impl Fixture {
    pub fn build(label: &str, nodes: usize, managers: usize) -> Result<Self> {
        let cluster = Cluster::builder(label).nodes(nodes).build()?;
        println!("{}", cluster.summary());
        // This swarm uses a non-default port.
        swarm::form_with_options(&cluster, managers, &["--data-path-port", "5789"])?;
        let watcher = ArpWatcher::start(&cluster)?;
        Ok(Self { cluster, watcher })
    }

    pub fn node(&self, number: usize) -> &Node {
        self.cluster.node(number)
    }

    pub fn named(&self, name: &str) -> Result<&Node> {
        let mut nodes = self.cluster.nodes.iter();
        nodes
            .find(|node| node.name() == name)
            .with_context(|| format!("no node {name:?}"))
    }

    /// The first living node that is none of these.
    pub fn other_than(&self, numbers: &[usize]) -> Result<&Node> {
        let mut living = self.cluster.live_nodes();
        living
            .find(|node| !numbers.contains(&node.number()))
            .context("no other node lives")
    }

    pub fn leader(&self) -> Result<&Node> {
        let rows = swarm::nodes(self.other_than(&[])?)?;
        let leader = rows.iter().find(|[_, _, role]| role == "Leader");
        self.named(&leader.with_context(|| format!("no leader: {rows:?}"))?[0])
    }

    /// Returns the node that holds the address, as `observer` sees it. Fails if no node does.
    pub fn active_node(&self, observer: &Node, address: &str) -> Result<&Node> {
        let entry = entry(observer, address)?;
        self.named(entry.active_node.as_deref().context("no active node")?)
    }

    /// Moves the address and waits until everybody knows.
    pub fn move_address(&self, address: &str, to: &Node) -> Result<()> {
        let observer = self.leader()?;
        observer.skep(&["floating-ip", "move", address, "--to", to.name()])?;
        self.wait_for_agreement(address, to.number())
    }

    /// Waits until every living node sees `number` as the active node.
    pub fn wait_for_agreement(&self, address: &str, number: usize) -> Result<()> {
        until("agreement on the active node", DEFAULT_TIMEOUT, || {
            for node in self.cluster.live_nodes() {
                let active = self.active_node(node, address)?;
                if active.number() != number {
                    bail!("{} sees {}", node.name(), active.name());
                }
            }
            Ok(Some(()))
        })?;
        Ok(())
    }

    /// Creates a service of test servers with `port`, TCP and UDP, and waits for its tasks.
    pub fn create(
        &self,
        name: &str,
        replicas: usize,
        port: u16,
        options: &[&str],
    ) -> Result<Vec<TaskContainer>> {
        let tcp = format!("{port}:80");
        let udp = format!("{port}:80/udp");
        let count = replicas.to_string();
        let arguments = [
            "service",
            "create",
            "--quiet",
            "--detach",
            "--name",
            name,
            "--replicas",
            &count,
            "--publish",
            &tcp,
            "--publish",
            &udp,
            "--restart-delay",
            "0s",
            SHORT_MONITOR,
        ];
        let manager = self.leader()?;
        manager.docker_ok(&[&arguments[..], options, &["skep-test"]].concat())?;
        self.wait_for_tasks(name, replicas)
    }

    /// Waits until the service runs as many tasks as it should, and all nodes know them. Returns the tasks.
    pub fn wait_for_tasks(&self, name: &str, replicas: usize) -> Result<Vec<TaskContainer>> {
        let wanted = format!("{replicas}/{replicas}");
        let (tasks, _) = until(&format!("{name} at {wanted}"), DEFAULT_TIMEOUT, || {
            let manager = self.leader()?;
            let now = swarm::replicas(manager, name)?;
            let tasks = swarm::containers(&self.cluster, name)?;
            // A per-node limit may follow the replica count.
            if now.split(' ').next() == Some(&wanted) && tasks.len() == replicas {
                return Ok(Some(tasks));
            }
            bail!("{now}, {} containers", tasks.len())
        })?;
        self.other_than(&[])?.wait_until_all_applied()?;
        Ok(tasks)
    }

    pub fn remove(&self, services: &[&str]) -> Result<()> {
        self.leader()?
            .docker_ok(&[&["service", "rm"], services].concat())?;
        until("removal of the services' containers", DEFAULT_TIMEOUT, || {
            for service in services {
                let left = swarm::containers(&self.cluster, service)?;
                ensure!(left.is_empty(), "{left:?}");
            }
            Ok(Some(()))
        })?;
        Ok(())
    }

    /// Starts the nodes that are dead, and waits until the swarm is as it was.
    pub fn revive(&self) -> Result<()> {
        let dead: Vec<&Node> = self
            .cluster
            .nodes
            .iter()
            .filter(|node| !node.is_alive())
            .collect();
        std::thread::scope(|scope| {
            let starts: Vec<_> = dead.iter().map(|node| scope.spawn(|| node.revive())).collect();
            let results = starts.into_iter().map(|start| {
                start
                    .join()
                    .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
            });
            results.collect::<Vec<_>>().into_iter().collect::<Result<()>>()
        })?;
        self.wait_until_healthy()
    }

    /// Waits until all nodes are Ready and each sees that the address is held.
    pub fn wait_until_healthy(&self) -> Result<()> {
        let observer = self.other_than(&[])?;
        swarm::wait_for_nodes(observer, self.cluster.nodes.len(), DEFAULT_TIMEOUT)?;
        until("an active node that all nodes see", DEFAULT_TIMEOUT, || {
            let active = self.active_node(observer, ADDRESS)?.number();
            for node in self.cluster.live_nodes() {
                ensure!(
                    self.active_node(node, ADDRESS)?.number() == active,
                    "{}",
                    node.name()
                );
            }
            Ok(Some(()))
        })?;
        Ok(())
    }

    /// Waits until the client gets a response from `address:port`.
    pub fn wait_for_response(&self, address: &str, port: u16) -> Result<()> {
        let url = format!("http://{address}:{port}/");
        until(&format!("a response from {url}"), DEFAULT_TIMEOUT, || {
            let reply = &self.cluster.client.get(&url, 1)?[0];
            reply.server_info().map(|_| Some(()))
        })?;
        Ok(())
    }
}

/// Returns the address's entry as the node `observer` reports it.
pub fn entry(observer: &Node, address: &str) -> Result<Entry> {
    let text = observer.skep(&["floating-ip", "ls", "--format", "json"])?;
    let entries: Vec<Entry> = serde_json::from_str(&text).with_context(|| text.clone())?;
    let found = entries
        .into_iter()
        .find(|entry| entry.address.split('/').next() == Some(address));
    found.with_context(|| format!("{address} is not in {text}"))
}

/// Formats the milliseconds since `killed`, for the tests' output.
pub fn after(unix_ms: u128, killed: u128) -> String {
    format!("{} ms", unix_ms as i128 - killed as i128)
}

/// Builds the shared swarm: three managers and two workers, with [`ADDRESS`] and the service `web` on
/// [`PORT`]. Checks the first assignment of the address, which a test could no longer see.
pub fn build_shared() -> Result<Fixture> {
    let fixture = Fixture::build("ingress", 5, 3)?;
    let node = fixture.node(1);
    node.skep(&["floating-ip", "add", &format!("{ADDRESS}/24")])?;
    let (entry, took) = until("an active node", DEFAULT_TIMEOUT, || {
        let entry = entry(node, ADDRESS)?;
        Ok(entry.active_node.is_some().then_some(entry))
    })?;
    println!("    held after {took:.1?}: {entry:?}");
    let since = entry.since.as_deref().unwrap_or_default();
    ensure!(since.contains('T'), "{entry:?}");
    // In a new swarm, the first active node may hand the address over to its preferred node at any moment.
    let first = match entry.reason.as_deref() {
        Some("first assignment") => entry.active_node.as_deref(),
        reason => reason.and_then(|reason| reason.strip_prefix("handed over by ")),
    };
    fixture.named(first.with_context(|| format!("no first assignment: {entry:?}"))?)?;
    fixture.create("web", 6, PORT, &["--detach=false", "--update-monitor=5s"])?;
    fixture.wait_until_healthy()?;
    Ok(fixture)
}

fn floating_ip_is_assigned_and_responds(fixture: &Fixture) -> Result<()> {
    let node = fixture.node(1);
    until("agreement on the active node", DEFAULT_TIMEOUT, || {
        let active = fixture.active_node(node, ADDRESS)?.name();
        for other in fixture.cluster.live_nodes() {
            let seen = fixture.active_node(other, ADDRESS)?.name();
            ensure!(seen == active, "{} sees {seen}, not {active}", other.name());
        }
        Ok(Some(()))
    })?;
    fixture.wait_for_response(ADDRESS, PORT)?;
    // No other node has the address, and it responds to ping. In a new swarm, the preferred node takes the
    // address after it has responded for five seconds, which may be now.
    let before = fixture.active_node(node, ADDRESS)?.number();
    let watching = fixture.watcher.watch(&[ADDRESS], Duration::from_secs(1))?;
    let ping = ["busybox", "ping", "-c", "2", "-W", "1", ADDRESS];
    ensure!(
        fixture.cluster.client.exec(&ping)?.success(),
        "no echo of {ADDRESS}"
    );
    let claims = watching.finish()?;
    let after = fixture.active_node(node, ADDRESS)?.number();
    ensure!(!claims.is_empty(), "nobody answers ARP");
    for claim in claims {
        ensure!([before, after].contains(&claim.node()?), "{claim:?}");
    }
    Ok(())
}

fn invalid_floating_ip_is_refused(fixture: &Fixture) -> Result<()> {
    let node = fixture.node(2);
    let add = ["floating-ip", "add"];
    for (address, word) in [
        ("192.168.50.100/24", "exists"),
        ("192.168.50.101", "prefix"),
        ("192.168.50.3/24", "address of node node3"),
        (
            "192.168.50.250/24",
            "in use by the host with the MAC address 52:54:00:00:32:fa",
        ),
        ("fe80::1/64", "global"),
    ] {
        let error = node.skep_output(&[&add[..], &[address]].concat())?.refused()?;
        ensure!(error.contains(word), "{address}: {error}");
    }
    let error = node
        .skep_output(&["floating-ip", "move", ADDRESS, "--to", "node9"])?
        .refused()?;
    ensure!(error.contains("node9"), "{error}");
    ensure!(
        node.skep_output(&["floating-ip", "rm", "192.168.50.199"])?
            .refused()?
            .contains("not found")
    );
    Ok(())
}
