//! The swarm of three managers that these tests share. Has helpers to create and remove services.

use anyhow::{Context, Result, ensure};
use skep_tests::suite::{Test, gate};
use skep_tests::swarm::{self, TaskContainer};
use skep_tests::{Cluster, Node};

pub const TESTS: &[Test<Fixture>] = &[gate("a_service_comes_and_goes", a_service_comes_and_goes)];

/// Three managers.
pub struct Fixture {
    pub cluster: Cluster,
}

impl Fixture {
    pub fn build() -> Result<Self> {
        let cluster = Cluster::builder("swarm").nodes(3).build()?;
        println!("{}", cluster.summary());
        swarm::form(&cluster)?;
        Ok(Self { cluster })
    }

    pub fn node(&self, number: usize) -> &Node {
        self.cluster.node(number)
    }

    /// Runs `docker ARGUMENTS` on the first node, and returns its output.
    pub fn docker(&self, arguments: &[&str]) -> Result<String> {
        self.node(1).docker_ok(arguments)
    }

    /// Runs `docker ARGUMENTS` on the first node, which must fail. Returns the error.
    pub fn refused(&self, arguments: &[&str]) -> Result<String> {
        self.node(1).docker(arguments)?.refused()
    }

    /// Creates a service of test servers in the background and waits until it shows `wanted`, such as `3/3`.
    pub fn create(&self, name: &str, options: &[&str], wanted: &str) -> Result<Vec<TaskContainer>> {
        swarm::create(&self.cluster, name, options, wanted)
    }

    /// Removes the services and waits until none of their containers is left.
    pub fn remove(&self, services: &[&str]) -> Result<()> {
        swarm::remove(&self.cluster, services)
    }
}

fn a_service_comes_and_goes(fixture: &Fixture) -> Result<()> {
    let containers = fixture.create("web", &["--replicas", "3"], "3/3")?;
    let nodes: std::collections::BTreeSet<usize> = containers.iter().map(|c| c.node).collect();
    ensure!(nodes.len() == 3, "not spread: {containers:?}");
    let error = fixture.refused(&["service", "create", "--name", "web", "skep-test"])?;
    ensure!(
        error.contains("name conflicts with an existing object"),
        "{error}"
    );
    fixture.remove(&["web"])?;
    let left = fixture.docker(&["service", "ls", "--quiet"])?;
    ensure!(left.is_empty(), "{left}");
    fixture
        .node(2)
        .docker(&["service", "inspect", "web"])?
        .refused()
        .context("it is gone")?;
    Ok(())
}
