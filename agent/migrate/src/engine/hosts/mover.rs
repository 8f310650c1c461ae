//! The state of a multi-host migration: its record, the connections to the hosts, and the observed state of both swarms. Whenever the command waits, it polls the swarms and keeps the hosts' port forwarding table up to date.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures_util::future::join_all;
use serde::de::DeserializeOwned;
use serde_json::json;
use skep_host::say;
use skep_model::{Node, NodeSpec};
use skep_network::core::forwarding::table::Passing;
use skep_orchestrator::snapshot;
use skep_orchestrator::state::{ClusterState, is_job};
use tokio::time::sleep;

use super::link::Link;
use super::orders::{Facts, Method, Order, Swarm};
use super::record::{Host, Ids, Phase, Record};
use crate::core::firewall::{self, HostRules};
use crate::core::inventory::{Inventory, is_anonymous};
use crate::core::old::OldSwarm;
use crate::core::served::{self, Side};
use crate::core::steps::Sides;
use crate::core::translate::{Translated, node_named};
use crate::engine::holds::images_of;
use crate::engine::in_place::saved;
use crate::engine::reading::{Reader, is_in_docker_swarm};
use crate::engine::retry::retry;

/// How long a swarm may take for an election, a join or a change of roles.
pub const PATIENCE: Duration = Duration::from_secs(120);
/// How long tasks may take to stop, or to get their images and start.
pub const TASK_PATIENCE: Duration = Duration::from_secs(600);
/// How long in-flight requests get to finish after their port has switched to the other swarm.
pub const LAST_REQUESTS: Duration = Duration::from_secs(2);

pub struct Mover {
    /// Docker's `swarm` directory on this host.
    pub folder: PathBuf,
    pub record: Record,
    pub reader: Reader,
    links: BTreeMap<String, Link>,
    /// The port forwarding table that all hosts have.
    table: Option<Passing>,
    warnings: BTreeSet<String>,
}

/// The state of all hosts and of both swarms, as read in one round.
pub struct World {
    /// The facts of each host, by node id.
    pub facts: BTreeMap<String, Facts>,
    pub old: OldSwarm,
    /// The old swarm's objects, as Skep would store them.
    pub docker: Translated,
    /// Empty until the first host is migrated.
    pub skep: ClusterState,
}

impl World {
    /// The node id of a working manager of Skep's swarm.
    pub fn manager(&self) -> Option<&String> {
        manager(&self.facts)
    }

    pub fn hosts_in(&self, swarm: Swarm) -> Ids {
        let hosts = self.facts.iter().filter(|(_, facts)| facts.swarm == Some(swarm));
        hosts.map(|(id, _)| id.clone()).collect()
    }

    /// Returns the input for planning the next steps.
    pub fn sides(&self, record: &Record) -> Sides<'_> {
        let node = |host: &Host| {
            let mut node: Node = node_named(&self.old, &host.id)?.clone();
            (node.spec.role, node.spec.availability) = (host.spec.role, host.spec.availability);
            Some(node)
        };
        Sides {
            state: &self.docker.backup.state,
            tasks: &self.old.tasks,
            nodes: record.hosts.iter().filter_map(node).collect(),
            moved: record.moved.clone(),
            imported: self.skep.services.keys().cloned().collect(),
            last: record.own.clone(),
        }
    }
}

fn manager(facts: &BTreeMap<String, Facts>) -> Option<&String> {
    let found = facts
        .iter()
        .find(|(_, facts)| facts.works_in(Swarm::Skep) && facts.is_manager);
    found.map(|(id, _)| id)
}

impl Mover {
    /// Connects to one host after the other, because SSH may ask for a password.
    pub async fn connect(folder: PathBuf, record: Record, reader: Reader) -> anyhow::Result<Mover> {
        let mut links = BTreeMap::new();
        for host in &record.hosts {
            let ssh = (host.id != record.own).then_some(record.ssh.as_str());
            links.insert(host.id.clone(), Link::open(host, ssh).await?);
        }
        Ok(Mover {
            folder,
            record,
            reader,
            links,
            table: None,
            warnings: BTreeSet::new(),
        })
    }

    pub fn link(&self, id: &str) -> &Link {
        &self.links[id]
    }

    pub fn enter(&mut self, phase: Phase) -> anyhow::Result<()> {
        self.record.phase = phase;
        self.record.store(&self.folder)
    }

    /// Sends a request to these hosts concurrently. Waits for all of them before returning the first error.
    pub async fn order_all<'a, T: DeserializeOwned>(
        &self,
        hosts: impl IntoIterator<Item = &'a Host>,
        order: impl Fn(&Host) -> Order,
    ) -> anyhow::Result<Vec<T>> {
        let order = &order;
        let given = hosts
            .into_iter()
            .map(|host| async move { self.link(&host.id).order(&order(host)).await });
        join_all(given).await.into_iter().collect()
    }

    /// Sends all hosts a request whose response is an inventory. Returns the inventories by node id.
    pub async fn inventories(
        &self,
        order: impl Fn(&Host) -> Order,
    ) -> anyhow::Result<BTreeMap<String, Inventory>> {
        let all: Vec<Inventory> = self.order_all(&self.record.hosts, order).await?;
        Ok(self
            .record
            .hosts
            .iter()
            .map(|host| host.id.clone())
            .zip(all)
            .collect())
    }

    /// Protects the volumes of all hosts, and the images of the services in `state`. A service stops on all hosts at once.
    pub async fn hold(&self, state: &ClusterState) -> anyhow::Result<BTreeMap<String, Inventory>> {
        let images = images_of(state);
        self.inventories(|_| Order::Hold(images.clone())).await
    }

    /// Lets later translations know which host has which named volumes.
    pub fn set_volumes(&mut self, inventories: BTreeMap<String, Inventory>) {
        let mut choices = self.record.choices.clone();
        for (id, mut inventory) in inventories {
            inventory.local_volumes.retain(|volume| !is_anonymous(volume));
            choices.volumes.insert(id, inventory.local_volumes);
        }
        self.record.choices = self.reader.follow(choices);
    }

    pub async fn release(&self) -> anyhow::Result<()> {
        self.order_all::<()>(&self.record.hosts, |_| Order::Release)
            .await
            .map(drop)
    }

    pub async fn facts(&self) -> anyhow::Result<BTreeMap<String, Facts>> {
        let all: Vec<Facts> = self.order_all(&self.record.hosts, |_| Order::Look).await?;
        for (host, facts) in self.record.hosts.iter().zip(&all) {
            ensure!(
                facts.node_id.is_empty() || facts.node_id == host.id,
                "the host that answers for {} is the node {}, not {}",
                host.name,
                facts.node_id,
                host.id
            );
        }
        Ok(self
            .record
            .hosts
            .iter()
            .map(|host| host.id.clone())
            .zip(all)
            .collect())
    }

    /// Reads this manager's files, from their saved location once this host has left Docker Swarm.
    pub fn read_old(&mut self) -> anyhow::Result<OldSwarm> {
        match is_in_docker_swarm(&self.folder) {
            true => self.reader.read_quietly(&self.folder),
            false => self.reader.read_quietly(&saved(&self.folder)),
        }
    }

    pub async fn look(&mut self) -> anyhow::Result<World> {
        let facts = self.facts().await?;
        let skep = match manager(&facts) {
            Some(id) => {
                let state: String = self.link(id).order(&Order::State).await?;
                snapshot::decode(&STANDARD.decode(state)?)?
            }
            None => {
                let mut hosts = self.record.hosts.iter();
                let in_skep = hosts.find(|host| {
                    facts[&host.id].swarm == Some(Swarm::Skep) && !facts[&host.id].trouble.is_empty()
                });
                if let Some(host) = in_skep {
                    bail!(
                        "no manager of Skep's swarm answers. {} is {}",
                        host.name,
                        facts[&host.id].trouble
                    );
                }
                ensure!(
                    self.record.moved.is_empty(),
                    "no host is a manager of Skep's swarm"
                );
                ClusterState::default()
            }
        };
        let old = self.read_old()?;
        let mut docker = self.reader.translate(&old, node_named(&old, &self.record.own))?;
        // A finished job counts as migrated, although the old swarm keeps it for an undo.
        let services = &mut docker.backup.state.services;
        services.retain(|id, service| !(is_job(&service.spec) && skep.services.contains_key(id)));
        for (id, places) in served::places_in_docker(&old) {
            self.record.places.entry(id).or_default().extend(places);
        }
        Ok(World {
            facts,
            old,
            docker,
            skep,
        })
    }

    /// Polls until `missing` returns `None`. `missing` describes what has not happened yet.
    pub async fn watch(
        &mut self,
        patience: Duration,
        missing: impl Fn(&World, &Record) -> Option<String>,
    ) -> anyhow::Result<World> {
        retry(patience, async || {
            let world = self.look().await?;
            self.pass_on(&world).await?;
            match missing(&world, &self.record) {
                Some(text) => bail!(text),
                None => Ok(world),
            }
        })
        .await
    }

    /// Observes both swarms, and updates the hosts' port forwarding table.
    pub async fn world(&mut self) -> anyhow::Result<World> {
        self.watch(PATIENCE, |_, _| None).await
    }

    /// Reads `DOCKER-USER` again on the hosts that are still in Docker Swarm. If a host has lost all rules, for example in a reboot, its earlier rules are kept.
    pub async fn read_firewalls(&mut self) -> anyhow::Result<()> {
        let (mut choices, switching) = (self.record.choices.clone(), self.record.switching());
        for (host, known) in self.record.hosts.iter().zip(&mut choices.firewalls) {
            if !self.record.moved.contains(&host.id) && !switching.contains(&host.id) {
                let now: HostRules = self.link(&host.id).order(&Order::Firewall).await?;
                if firewall::has_rules(&now) {
                    *known = now;
                }
            }
        }
        self.record.choices = self.reader.follow(choices);
        self.record.store(&self.folder)
    }

    /// Removes the port forwarding tables, which ends the forwarded connections.
    pub async fn end_passing(&self) -> anyhow::Result<()> {
        sleep(LAST_REQUESTS).await;
        self.order_all::<()>(&self.record.hosts, |_| Order::EndPassing)
            .await
            .map(drop)
    }

    /// Sends all hosts the port forwarding table for the observed state.
    pub async fn pass_on(&mut self, world: &World) -> anyhow::Result<()> {
        let ipv4 = |host: &Host| match host.address {
            IpAddr::V4(address) => Some((host.id.clone(), address)),
            IpAddr::V6(_) => None,
        };
        let addresses: BTreeMap<_, _> = self.record.hosts.iter().filter_map(ipv4).collect();
        let docker = Side {
            state: &world.docker.backup.state,
            hosts: &world.hosts_in(Swarm::Docker) - &self.record.switching(),
            places: served::places_in_docker(&world.old),
        };
        let skep = Side {
            state: &world.skep,
            hosts: &world.hosts_in(Swarm::Skep) - &self.record.switching(),
            places: served::places_in_skep(&world.skep),
        };
        let table = Passing {
            steered_from: self.record.own_host()?.name.clone(),
            ..served::table(&addresses, &docker, &skep, &self.record.places)
        };
        if self.table.as_ref() == Some(&table) {
            return Ok(());
        }
        self.table = None;
        let hosts = self
            .record
            .hosts
            .iter()
            .filter(|host| addresses.contains_key(&host.id));
        let order = |host: &Host| Order::Pass {
            table: table.clone(),
            own: addresses[&host.id],
        };
        let warnings: Vec<Vec<String>> = self.order_all(hosts.clone(), order).await?;
        for (host, warnings) in hosts.zip(warnings) {
            for warning in warnings.iter().map(|warning| format!("{}: {warning}", host.name)) {
                if self.warnings.insert(warning.clone()) {
                    say!("    {warning}");
                }
            }
        }
        self.table = Some(table);
        Ok(())
    }

    /// Changes a node of a swarm through that swarm's `manager`. Does nothing if `change` leaves the node as it is.
    pub async fn update_node(
        &self,
        (swarm, manager): (Swarm, &str),
        id: &str,
        change: impl Fn(&mut NodeSpec),
    ) -> anyhow::Result<()> {
        let link = self.link(manager);
        retry(PATIENCE, async || {
            let node = link
                .ask(swarm, Method::Get, &format!("/nodes/{id}"), None)
                .await?;
            let before: NodeSpec = serde_json::from_value(node["Spec"].clone()).context("read a node")?;
            let mut spec = before.clone();
            change(&mut spec);
            if spec != before {
                let path = format!("/nodes/{id}/update?version={}", node["Version"]["Index"]);
                link.ask(swarm, Method::Post, &path, Some(json!(spec))).await?;
            }
            Ok(())
        })
        .await
    }
}
