//! Builds a swarm of two nodes on a topology, with one task of the service `web` on each node.

use std::time::Duration;

use anyhow::Result;
use skep_tests::namespaces::Namespaces;
use skep_tests::swarm::{self, TaskContainer};
use skep_tests::{Cluster, Node, Output, command, wait};

pub const TIMEOUT: Duration = Duration::from_secs(60);
/// The service's TCP and UDP port in the routing mesh.
pub const MESH_PORT: u16 = 8080;
pub const HOST_PORT: u16 = 8081;

/// Addresses of nodes are given as prefixes: see [`address`].
pub struct Topology {
    /// Changes the flat network before the swarm exists.
    pub connect: fn(&Fixture) -> Result<()>,
    pub advertise: &'static str,
    /// An address of the client that stands for the internet.
    pub internet: &'static str,
    /// The addresses under which the internet sees the nodes' tasks.
    pub egress: &'static str,
    pub paths: &'static [Path],
    /// Whether the network itself encrypts the traffic between nodes.
    pub is_encrypted: bool,
    /// Whether the nodes can send each other packets without VXLAN.
    pub is_one_segment: bool,
    /// A script that each node runs before direct paths are turned on.
    pub before_direct_paths: &'static str,
    pub agent_options: &'static [&'static str],
    /// Checks that only this topology needs.
    pub extra: fn(&Fixture) -> Result<()>,
}

impl Topology {
    pub fn is_ipv6(&self) -> bool {
        self.advertise.contains(':')
    }
}

/// Appends a node's number to three octets, or to an IPv6 prefix that ends with `::`.
pub fn address(prefix: &str, node: usize) -> String {
    let separator = if prefix.ends_with(':') { "" } else { "." };
    format!("{prefix}{separator}{node}")
}

/// Returns [`address`] in the form that a port may follow.
pub fn host(prefix: &str, node: usize) -> String {
    match address(prefix, node) {
        address if address.contains(':') => format!("[{address}]"),
        address => address,
    }
}

/// The client has the source address `client` when it dials the addresses `nodes`.
pub struct Path {
    pub client: &'static str,
    pub nodes: &'static str,
}

pub struct Fixture {
    pub topology: &'static Topology,
    pub cluster: Cluster,
    /// In the order of their nodes.
    pub tasks: Vec<TaskContainer>,
}

impl Fixture {
    pub fn build(topology: &'static Topology) -> Result<Self> {
        let builder = Cluster::builder("topology").nodes(2);
        let cluster = builder.agent_options(topology.agent_options).build()?;
        let mut fixture = Self {
            topology,
            cluster,
            tasks: Vec::new(),
        };
        (topology.connect)(&fixture)?;
        fixture.join()?;
        fixture.docker("network create --driver overlay plain")?;
        fixture.docker("network create --driver overlay --opt encrypted secret")?;
        let options = format!(
            "--mode global --network name=plain,alias=plain --network name=secret,alias=secret \
            -p {MESH_PORT}:80 -p {MESH_PORT}:80/udp -p mode=host,published={HOST_PORT},target=80"
        );
        let manager = fixture.cluster.node(1);
        if topology.is_ipv6() {
            manager.skep(&words("ingress ipv6 on"))?;
        }
        fixture.docker(&format!(
            "service create --quiet --detach --name web {options} skep-test skep-testbox serve --address ::"
        ))?;
        swarm::wait_for_replicas(manager, "web", "2/2", TIMEOUT)?;
        fixture.tasks = swarm::containers(&fixture.cluster, "web")?;
        Ok(fixture)
    }

    fn join(&self) -> Result<()> {
        let prefix = self.topology.advertise;
        self.docker(&format!("swarm init --advertise-addr {}", address(prefix, 1)))?;
        let token = self.docker("swarm join-token -q worker")?;
        let join = format!(
            "swarm join --token {token} --advertise-addr {} {}:2377",
            address(prefix, 2),
            host(prefix, 1)
        );
        self.cluster.node(2).docker_ok(&words(&join))?;
        swarm::wait_for_nodes(self.cluster.node(1), 2, TIMEOUT).map(drop)
    }

    /// Runs a docker command on the manager.
    pub fn docker(&self, line: &str) -> Result<String> {
        self.cluster.node(1).docker_ok(&words(line))
    }

    pub fn on_client(&self, script: &str) -> Result<String> {
        sh(self.cluster.client.space(), script)
    }

    /// Runs the script on each node, with the node's number in `$N`.
    pub fn on_nodes(&self, script: &str) -> Result<()> {
        for node in &self.cluster.nodes {
            sh(&*node.space()?, &format!("N={}; {script}", node.number()))?;
        }
        Ok(())
    }

    pub fn in_task(&self, node: &Node, script: &str) -> Result<Output> {
        node.engine(&["exec", &self.tasks[node.number() - 1].id, "sh", "-ec", script])
    }
}

pub fn words(line: &str) -> Vec<&str> {
    line.split_whitespace().collect()
}

pub fn sh(space: &Namespaces, script: &str) -> Result<String> {
    command::run(space.command("sh").args(["-ec", script]), TIMEOUT)?.ok()
}

/// Waits until `check` passes.
pub fn eventually(what: &str, mut check: impl FnMut() -> Result<()>) -> Result<()> {
    wait::every(Duration::from_millis(200), what, TIMEOUT, || check().map(Some)).map(drop)
}
