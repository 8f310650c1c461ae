//! The state of a multi-host migration: its record, the connections to the hosts, and the observed state of
//! both swarms. Whenever the command waits, it polls the swarms and keeps the hosts' port forwarding table up
//! to date.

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
use skep_host::say_error;
use skep_model::volume_inventory::is_anonymous;
use skep_model::{Node, NodeId, NodeSpec};
use skep_network::port_forwarding::core::table::ForwardingTable;
use skep_orchestrator::snapshot;
use skep_orchestrator::state::{ClusterState, is_job};
use tokio::time::sleep;

use super::connection::HostConnection;
use super::progress_record::{Host, MigrationRecord, Phase};
use super::protocol::{HostRequest, HostStatus, Method, Swarm};
use crate::core::firewall::HostRules;
use crate::core::inventory::Inventory;
use crate::core::multi_host_steps::MigrationState;
use crate::core::service_routing::{self, Side};
use crate::core::swarmkit::OldSwarm;
use crate::core::translate::{Translation, node_named};
use crate::engine::docker_daemon::{is_in_docker_swarm, saved_swarm_dir};
use crate::engine::prune_holds::service_images;
use crate::engine::retry::retry;
use crate::engine::swarm_dir_reader::SwarmReader;

/// How long a swarm may take for an election, a join or a change of roles.
pub const SWARM_TIMEOUT: Duration = Duration::from_secs(120);
/// How long tasks may take to stop, or to get their images and start.
pub const TASK_TIMEOUT: Duration = Duration::from_secs(600);
/// How long in-flight requests get to finish after their port has switched to the other swarm.
pub const REQUEST_DRAIN_DELAY: Duration = Duration::from_secs(2);

pub struct Migrator {
    /// Docker's `swarm` directory on this host.
    pub swarm_dir: PathBuf,
    pub record: MigrationRecord,
    pub reader: SwarmReader,
    connections: BTreeMap<NodeId, HostConnection>,
    /// The port forwarding table that all hosts have.
    table: Option<ForwardingTable>,
    warnings: BTreeSet<String>,
}

/// The state of all hosts and of both swarms, as read in one round.
pub struct ObservedState {
    /// The status of each host, by node id.
    pub statuses: BTreeMap<NodeId, HostStatus>,
    pub old: OldSwarm,
    /// The old swarm's objects, as Skep would store them.
    pub docker: Translation,
    /// Empty until the first host is migrated.
    pub skep: ClusterState,
}

impl ObservedState {
    /// The node id of a working manager of Skep's swarm.
    pub fn manager(&self) -> Option<&NodeId> {
        manager(&self.statuses)
    }

    pub fn hosts_in(&self, swarm: Swarm) -> BTreeSet<NodeId> {
        let hosts = self
            .statuses
            .iter()
            .filter(|(_, status)| status.swarm == Some(swarm));
        hosts.map(|(id, _)| id.clone()).collect()
    }

    /// Returns the input for planning the next steps.
    pub fn migration_state(&self, record: &MigrationRecord) -> MigrationState<'_> {
        let node = |host: &Host| {
            let mut node: Node = node_named(&self.old, &host.id)?.clone();
            (node.spec.role, node.spec.availability) = (host.spec.role, host.spec.availability);
            Some(node)
        };
        MigrationState {
            state: &self.docker.backup.state,
            tasks: &self.old.tasks,
            nodes: record.hosts.iter().filter_map(node).collect(),
            migrated: record.moved.clone(),
            imported: self.skep.services.keys().cloned().collect(),
            last_node: record.local_id.clone(),
        }
    }
}

fn manager(statuses: &BTreeMap<NodeId, HostStatus>) -> Option<&NodeId> {
    let found = statuses
        .iter()
        .find(|(_, status)| status.is_active_in(Swarm::Skep) && status.is_manager);
    found.map(|(id, _)| id)
}

impl Migrator {
    /// Connects to one host after the other, because SSH may prompt for a password.
    pub async fn connect(
        swarm_dir: PathBuf,
        record: MigrationRecord,
        reader: SwarmReader,
    ) -> anyhow::Result<Migrator> {
        let mut connections = BTreeMap::new();
        for host in &record.hosts {
            let ssh = (host.id != record.local_id).then_some(record.ssh.as_str());
            connections.insert(host.id.clone(), HostConnection::open(host, ssh).await?);
        }
        Ok(Migrator {
            swarm_dir,
            record,
            reader,
            connections,
            table: None,
            warnings: BTreeSet::new(),
        })
    }

    pub fn connection(&self, id: &NodeId) -> &HostConnection {
        &self.connections[id]
    }

    pub fn enter_phase(&mut self, phase: Phase) -> anyhow::Result<()> {
        self.record.phase = phase;
        self.record.store(&self.swarm_dir)
    }

    /// Sends a request to these hosts concurrently. Waits for all of them before returning the first error.
    pub async fn call_all<'a, T: DeserializeOwned>(
        &self,
        hosts: impl IntoIterator<Item = &'a Host>,
        request: impl Fn(&Host) -> HostRequest,
    ) -> anyhow::Result<Vec<T>> {
        let request = &request;
        let calls = hosts
            .into_iter()
            .map(|host| async move { self.connection(&host.id).call(&request(host)).await });
        join_all(calls).await.into_iter().collect()
    }

    /// Sends all hosts the same request, and returns the responses by node id.
    pub async fn query_all<T: DeserializeOwned>(
        &self,
        request: HostRequest,
    ) -> anyhow::Result<BTreeMap<NodeId, T>> {
        let responses: Vec<T> = self.call_all(&self.record.hosts, |_| request.clone()).await?;
        let ids = self.record.hosts.iter().map(|host| host.id.clone());
        Ok(ids.zip(responses).collect())
    }

    /// Sends all hosts the same request, whose response is empty.
    pub async fn broadcast(&self, request: HostRequest) -> anyhow::Result<()> {
        self.query_all::<()>(request).await.map(drop)
    }

    pub async fn inventories(&self) -> anyhow::Result<BTreeMap<NodeId, Inventory>> {
        self.query_all(HostRequest::Inventory).await
    }

    pub async fn fetch_statuses(&self) -> anyhow::Result<BTreeMap<NodeId, HostStatus>> {
        let statuses = self.query_all::<HostStatus>(HostRequest::Status).await?;
        for host in &self.record.hosts {
            let node_id = &statuses[&host.id].node_id;
            ensure!(
                node_id.is_empty() || *node_id == host.id,
                "the host reached for {} is the node {node_id}, not {}",
                host.name,
                host.id
            );
        }
        Ok(statuses)
    }

    /// Protects all hosts' volumes, and the images of the services in `state`, from pruning. Every host needs
    /// the protection, because a service stops on all hosts at once.
    pub async fn hold(&self, state: &ClusterState) -> anyhow::Result<BTreeMap<NodeId, Inventory>> {
        self.query_all(HostRequest::Hold(service_images(state))).await
    }

    /// Records the hosts' named volumes, images and tasks, for later translations.
    pub fn set_inventories(&mut self, inventories: BTreeMap<NodeId, Inventory>) {
        let mut inputs = self.record.inputs.clone();
        inputs.inventories.clone_from(&inventories);
        for (id, mut inventory) in inventories {
            inventory.local_volumes.retain(|volume| !is_anonymous(volume));
            inputs.volumes.insert(id, inventory.local_volumes);
        }
        self.record.inputs = self.reader.follow(inputs);
    }

    /// Reads the old swarm from this manager's files. After this host has left Docker Swarm, reads the
    /// renamed `swarm` directory.
    pub fn read_old(&mut self) -> anyhow::Result<OldSwarm> {
        match is_in_docker_swarm(&self.swarm_dir) {
            true => self.reader.read_quietly(&self.swarm_dir),
            false => self.reader.read_quietly(&saved_swarm_dir(&self.swarm_dir)),
        }
    }

    pub async fn observe(&mut self) -> anyhow::Result<ObservedState> {
        let statuses = self.fetch_statuses().await?;
        let skep = match manager(&statuses) {
            Some(id) => {
                let state: String = self.connection(id).call(&HostRequest::State).await?;
                snapshot::decode(&STANDARD.decode(state)?)?
            }
            None => {
                let mut hosts = self.record.hosts.iter();
                let in_skep = hosts.find(|host| {
                    statuses[&host.id].swarm == Some(Swarm::Skep)
                        && !statuses[&host.id].error_state.is_empty()
                });
                if let Some(host) = in_skep {
                    bail!(
                        "no manager of Skep's swarm responds. {} is {}",
                        host.name,
                        statuses[&host.id].error_state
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
        let mut docker = self
            .reader
            .translate(&old, node_named(&old, &self.record.local_id))?;
        // Leave out the jobs that Skep has imported, so that they count as migrated. Such a finished job
        // stays in Docker Swarm only because an undo would otherwise have to recreate it, which would run it
        // again.
        let services = &mut docker.backup.state.services;
        services.retain(|id, service| !(is_job(&service.spec) && skep.services.contains_key(id)));
        for (id, placements) in service_routing::service_nodes_in_docker(&old) {
            self.record
                .service_nodes
                .entry(id)
                .or_default()
                .extend(placements);
        }
        Ok(ObservedState {
            statuses,
            old,
            docker,
            skep,
        })
    }

    /// Polls until `missing` returns `None`. `missing` describes what has not happened yet.
    pub async fn wait_until(
        &mut self,
        timeout: Duration,
        missing: impl Fn(&ObservedState, &MigrationRecord) -> Option<String>,
    ) -> anyhow::Result<ObservedState> {
        retry(timeout, async || {
            let observed = self.observe().await?;
            self.update_forwarding(&observed).await?;
            match missing(&observed, &self.record) {
                Some(text) => bail!(text),
                None => Ok(observed),
            }
        })
        .await
    }

    /// Observes both swarms, and updates the hosts' port forwarding table.
    pub async fn refresh(&mut self) -> anyhow::Result<ObservedState> {
        self.wait_until(SWARM_TIMEOUT, |_, _| None).await
    }

    /// Reads `DOCKER-USER` again on the hosts that are still in Docker Swarm. If a host has lost all rules,
    /// for example in a reboot, its earlier rules are kept.
    pub async fn read_firewalls(&mut self) -> anyhow::Result<()> {
        let mut inputs = self.record.inputs.clone();
        let switching = self.record.switching();
        for (host, saved) in self.record.hosts.iter().zip(&mut inputs.firewalls) {
            if !self.record.moved.contains(&host.id) && !switching.contains(&host.id) {
                let current: HostRules = self.connection(&host.id).call(&HostRequest::Firewall).await?;
                if !current.user_rules().is_empty() {
                    *saved = current;
                }
            }
        }
        self.record.inputs = self.reader.follow(inputs);
        self.record.store(&self.swarm_dir)
    }

    /// Removes the port forwarding tables, which ends the forwarded connections.
    pub async fn stop_forwarding(&self) -> anyhow::Result<()> {
        sleep(REQUEST_DRAIN_DELAY).await;
        self.broadcast(HostRequest::StopForwarding).await
    }

    /// Sends all hosts the port forwarding table for the observed state.
    pub async fn update_forwarding(&mut self, observed: &ObservedState) -> anyhow::Result<()> {
        let ipv4 = |host: &Host| match host.address {
            IpAddr::V4(address) => Some((host.id.clone(), address)),
            IpAddr::V6(_) => None,
        };
        let addresses: BTreeMap<_, _> = self.record.hosts.iter().filter_map(ipv4).collect();
        let docker = Side {
            state: &observed.docker.backup.state,
            hosts: &observed.hosts_in(Swarm::Docker) - &self.record.switching(),
            service_nodes: service_routing::service_nodes_in_docker(&observed.old),
        };
        let skep = Side {
            state: &observed.skep,
            hosts: &observed.hosts_in(Swarm::Skep) - &self.record.switching(),
            service_nodes: service_routing::service_nodes_in_skep(&observed.skep),
        };
        let table = ForwardingTable {
            steered_from: self.record.local_host()?.name.clone(),
            ..service_routing::forwarding_table(&addresses, &docker, &skep, &self.record.service_nodes)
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
        let request = |host: &Host| HostRequest::ForwardPorts {
            table: table.clone(),
            own: addresses[&host.id],
        };
        let warnings: Vec<Vec<String>> = self.call_all(hosts.clone(), request).await?;
        for (host, warnings) in hosts.zip(warnings) {
            for warning in warnings.iter().map(|warning| format!("{}: {warning}", host.name)) {
                if self.warnings.insert(warning.clone()) {
                    say_error!("    {warning}");
                }
            }
        }
        self.table = Some(table);
        Ok(())
    }

    /// Changes a node of a swarm through that swarm's `manager`. Does nothing if `change` leaves the node as
    /// it is.
    pub async fn update_node(
        &self,
        (swarm, manager): (Swarm, &NodeId),
        id: &NodeId,
        change: impl Fn(&mut NodeSpec),
    ) -> anyhow::Result<()> {
        let connection = self.connection(manager);
        retry(SWARM_TIMEOUT, async || {
            let node = connection
                .call_api(swarm, Method::Get, &format!("/nodes/{id}"), None)
                .await?;
            let before: NodeSpec = serde_json::from_value(node["Spec"].clone()).context("read a node")?;
            let mut spec = before.clone();
            change(&mut spec);
            if spec != before {
                let path = format!("/nodes/{id}/update?version={}", node["Version"]["Index"]);
                connection
                    .call_api(swarm, Method::Post, &path, Some(json!(spec)))
                    .await?;
            }
            Ok(())
        })
        .await
    }
}
