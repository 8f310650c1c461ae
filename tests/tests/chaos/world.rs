//! Tracks the expected state of the swarm in the chaos test, and checks the invariants after each round.

use std::collections::VecDeque;
use std::net::Ipv4Addr;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use skep_tests::{Cluster, Node, until};

/// A new manager copies the state over a slow link in this time.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(180);
/// The state has this many large configs. Each round replaces the oldest config.
const CONFIGS: usize = 16;
const CONFIG_BYTES: usize = 900 << 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    Outside,
    Worker,
    Manager,
}

pub struct World<'a> {
    pub cluster: &'a Cluster,
    /// The role and the address of each node, in the order of `cluster.nodes`.
    pub roles: Vec<Role>,
    pub addresses: Vec<Ipv4Addr>,
    chance: u64,
    /// The numbers of the configs whose creation was acknowledged.
    configs: VecDeque<usize>,
}

impl<'a> World<'a> {
    pub fn new(cluster: &'a Cluster, seed: u64) -> Result<World<'a>> {
        let mut world = World {
            cluster,
            roles: Vec::new(),
            addresses: cluster.nodes.iter().map(Node::address).collect(),
            chance: seed,
            configs: VecDeque::new(),
        };
        std::fs::write(world.file("config"), vec![b'x'; CONFIG_BYTES])?;
        world.settle()?;
        (0..CONFIGS).try_for_each(|_| world.write())?;
        Ok(world)
    }

    pub fn file(&self, name: &str) -> String {
        self.cluster.logs().join(name).display().to_string()
    }

    pub fn node(&self, at: usize) -> &'a Node {
        &self.cluster.nodes[at]
    }

    pub fn below(&mut self, limit: usize) -> usize {
        self.chance = self
            .chance
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        (self.chance >> 33) as usize % limit
    }

    /// The nodes that have one of the roles, in random order.
    pub fn with(&mut self, roles: &[Role]) -> Vec<usize> {
        let mut found = Vec::new();
        for at in 0..self.roles.len() {
            if roles.contains(&self.roles[at]) {
                let index = self.below(found.len() + 1);
                found.insert(index, at);
            }
        }
        found
    }

    pub fn id(&self, at: usize) -> Result<String> {
        self.node(at)
            .docker_ok(&["info", "--format", "{{.Swarm.NodeID}}"])
    }

    /// Waits until the swarm has a leader, and each node is what the managers say.
    pub fn settle(&mut self) -> Result<()> {
        let (roles, took) = until("a settled swarm", SETTLE_TIMEOUT, || {
            sleep(Duration::from_secs(1));
            self.observed_roles().map(Some)
        })?;
        println!("    settled after {took:.0?}");
        self.roles = roles;
        Ok(())
    }

    fn observed_roles(&self) -> Result<Vec<Role>> {
        let format =
            "{{.Swarm.LocalNodeState}} {{.Swarm.ControlAvailable}} {{.Swarm.NodeID}} {{.Swarm.Error}}";
        let mut nodes = Vec::new();
        for node in &self.cluster.nodes {
            let output = node.docker_ok(&["info", "--format", format])?;
            nodes.push(match output.split_whitespace().collect::<Vec<_>>()[..] {
                ["inactive", ..] => (Role::Outside, String::new()),
                ["active", "false", id] => (Role::Worker, id.to_string()),
                ["active", "true", id] => (Role::Manager, id.to_string()),
                _ => bail!("{} says: {output}", node.name()),
            });
        }
        let first = nodes.iter().position(|(role, _)| *role == Role::Manager);
        let manager = self.node(first.context("no node is a manager")?);
        let ids = manager.docker_ok(&["node", "ls", "--quiet"])?;
        let format = "{{.ID}} {{.Status.State}} {{.Status.Addr}} {{.Spec.Role}}{{with .ManagerStatus}} {{.Reachability}} {{.Addr}}{{end}}";
        let inspect = ["node", "inspect", "--format", format].into_iter();
        let rows = manager.docker_ok(&inspect.chain(ids.lines()).collect::<Vec<_>>())?;
        for ((role, id), address) in nodes.iter().zip(&self.addresses) {
            let wanted = match role {
                Role::Outside => continue,
                Role::Worker => format!("{id} ready {address} worker"),
                Role::Manager => format!("{id} ready {address} manager reachable {address}:2377"),
            };
            ensure!(rows.lines().any(|row| row == wanted), "no `{wanted}` in\n{rows}");
        }
        // The removal is refused while a node that is gone still counts as a manager.
        for gone in ids.lines().filter(|id| nodes.iter().all(|(_, own)| own != id)) {
            manager.docker_ok(&["node", "rm", "--force", gone])?;
        }
        Ok(nodes.into_iter().map(|(role, _)| role).collect())
    }

    /// Replaces the oldest config, and checks on another manager that no config is missing.
    pub fn write(&mut self) -> Result<()> {
        let managers = self.with(&[Role::Manager]);
        let writer = self.node(managers[0]);
        let reader = self.node(managers[managers.len() - 1]);
        let number = self.configs.back().map_or(0, |last| last + 1);
        writer.docker_ok(&["config", "create", &format!("c{number}"), &self.file("config")])?;
        self.configs.push_back(number);
        if self.configs.len() > CONFIGS {
            let oldest = self.configs.pop_front().context("no config")?;
            writer.docker_ok(&["config", "rm", &format!("c{oldest}")])?;
            let names: Vec<String> = self.configs.iter().map(|number| format!("c{number}")).collect();
            let listed = reader.docker_ok(&["config", "ls", "--format", "{{.Name}}"])?;
            let has = |name: &String| listed.lines().any(|line| line == name);
            ensure!(
                names.iter().all(has),
                "{names:?} were written, but there are:\n{listed}"
            );
        }
        Ok(())
    }
}
