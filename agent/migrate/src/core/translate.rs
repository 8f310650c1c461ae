//! Builds Skep's state from the old Docker swarm, keeping all ids. Every object is validated and applied like
//! an API request, so all invariants hold. Rejected objects are reported. `translate/services.rs` translates
//! the services.
//!
//! The result is a backup, which the agent restores. The local host is then the only manager, and waits for
//! the other nodes (`control/orchestrator/src/unmigrated_nodes.rs`).

mod builder;
mod first_start;
mod history;
mod idle_services;
mod preparation;
mod services;

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;

use skep_migrate_common::loss::Loss;
use skep_model::feature_level;
use skep_model::*;
use skep_orchestrator::backup_file::Backup;
use skep_orchestrator::state::{ClusterState, is_global, networks_of, node_name};
use skep_orchestrator::{labels, unmigrated_nodes};

pub use self::builder::TranslateOptions;
use self::builder::{Builder, builtin};
pub use self::preparation::restore_tasks;
pub(crate) use self::services::with_allocated_ports;
use super::firewall::{self, Firewall};
use super::inventory::note_missing_files;
use super::loss_notes::Notes;
use super::network_differences;
use super::swarmkit::OldSwarm;
use super::ufw;

/// The network drivers that Skep knows. With any other driver, each node creates its own local network.
const DRIVERS: [&str; 6] = [OVERLAY, "bridge", "macvlan", "ipvlan", "host", "null"];

pub struct Translation {
    pub backup: Backup,
    pub notes: Notes,
    pub firewall: Firewall,
    /// The services whose failed update is rolled back, each with the task whose template it gets.
    pub rolled_back: Vec<(ServiceId, TaskId)>,
    /// The services that might lose tasks if the scheduler chose their nodes.
    pub needing_old_nodes: BTreeSet<ServiceId>,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum TranslateError {
    #[error("Skep refuses {what}: {reason}")]
    Refused { what: String, reason: String },
    #[error("{option} names the service {name}, which the old swarm does not have")]
    NoService { option: &'static str, name: String },
}

/// Finds the old node with this host name or id. If a host joined several times and has several nodes, the
/// one in use is preferred.
pub fn node_named<'a>(old: &'a OldSwarm, name: &str) -> Option<&'a Node> {
    let named = old
        .nodes
        .iter()
        .filter(|node| node.id == name || node_name(node) == name);
    named.max_by_key(|node| {
        let is_up = node.state() != NodeState::Down;
        (node.id == old.read_from, is_up, node.meta.created_at)
    })
}

/// # Errors
/// Skep rejects the swarm's settings or a node, or an option names an unknown service. Other rejected objects
/// are only noted as lost.
pub fn translate(old: &OldSwarm, options: &TranslateOptions) -> Result<Translation, TranslateError> {
    check_service_names(old, options)?;
    let mut old = preparation::with_original_availability(old);
    let rolled_back = preparation::roll_back_failed_updates(&mut old);
    Ok(Translation {
        rolled_back,
        ..build(&old, options)?
    })
}

/// Returns those of the swarm's objects that Skep accepts, with the specs that Docker has now.
///
/// # Errors
/// Skep rejects the swarm's settings or a node.
pub fn migratable(old: &OldSwarm) -> Result<ClusterState, TranslateError> {
    let options = TranslateOptions {
        node_id: old.read_from.clone(),
        ..TranslateOptions::default()
    };
    Ok(build(old, &options)?.backup.state)
}

/// Whether Skep's swarm has a service from Docker Swarm, or waits for one of its hosts.
pub fn has_migrated_objects(state: &ClusterState) -> bool {
    state.services.values().any(|service| service.import.is_some())
        || state.nodes.values().any(|node| node.imported_role.is_some())
}

fn check_service_names(old: &OldSwarm, options: &TranslateOptions) -> Result<(), TranslateError> {
    let allowed = options
        .allowed
        .iter()
        .filter_map(|allowed| allowed.service.as_ref());
    let allowed = allowed.map(|name| ("--allow", name));
    let mut named = allowed.chain(options.no_affinity.iter().map(|name| ("--no-affinity", name)));
    match named.find(|(_, name)| !old.services.iter().any(|service| service.spec.name == **name)) {
        Some((option, name)) => Err(TranslateError::NoService {
            option,
            name: name.clone(),
        }),
        None => Ok(()),
    }
}

fn build(old: &OldSwarm, options: &TranslateOptions) -> Result<Translation, TranslateError> {
    let firewall = firewall::check(old, &options.firewalls, &options.allowed);
    let needing_old_nodes = options.needing_old_nodes.clone();
    let needing_old_nodes: BTreeSet<ServiceId> =
        needing_old_nodes.unwrap_or_else(|| first_start::needing_old_nodes(old, &options.inventories));
    let mut notes = old.notes.clone();
    let mut builder = Builder {
        old,
        options,
        pinned_tasks: first_start::pinned_tasks(old, &needing_old_nodes, &mut notes),
        state: ClusterState::default(),
        now: options.now,
        notes,
    };
    builder.create_swarm()?;
    builder.create_networks();
    builder.create_secrets_and_configs();
    builder.create_services();
    for (object, warning) in labels::stored_warnings(&builder.state) {
        builder.notes.differences.push(format!("{object}: {warning}"));
    }
    builder.note_standalone_containers();
    note_missing_files(&builder.state, &options.inventories, &mut builder.notes);
    builder.await_nodes()?;
    builder.remove_superseded_nodes()?;
    let differences = network_differences::differences(&builder.state, &options.firewalls);
    builder.notes.differences.extend(differences);
    ufw::note_closed_ports(&builder.state, &options.firewalls, &mut builder.notes);
    for note in firewall::closed_host_ports(old, &builder.state, &options.firewalls) {
        builder.notes.add_loss(Loss::Ports, note);
    }
    let backup = Backup {
        created_at: old.last_changed_at,
        node_id: options.node_id.clone(),
        state: builder.state,
    };
    let notes = builder.notes;
    Ok(Translation {
        backup,
        notes,
        firewall,
        rolled_back: Vec::new(),
        needing_old_nodes,
    })
}

impl Builder<'_> {
    /// Applies a change whose rejection fails the entire translation. `id` identifies the object for the
    /// error message.
    fn apply_required(&mut self, id: &str, change: Change) -> Result<(), TranslateError> {
        let what = self.title(id);
        self.apply(change).map_err(|error| TranslateError::Refused {
            what,
            reason: error.to_string(),
        })
    }

    /// Creates the swarm and its nodes. All nodes start as ready and active, so that their task history can
    /// be imported.
    fn create_swarm(&mut self) -> Result<(), TranslateError> {
        let old = self.old;
        let local_id = &self.options.node_id;
        let mut cluster = Cluster {
            id: old.cluster.id.clone(),
            spec: old.cluster.spec.clone(),
            default_address_pools: old.cluster.default_address_pools.clone(),
            default_address_pools_set: old.cluster.default_address_pools_set,
            subnet_size: old.cluster.subnet_size,
            data_path_port: old.cluster.data_path_port,
            unlock_key: old.cluster.unlock_key.clone(),
            level: feature_level::LATEST,
            ..self.options.keys.clone()
        };
        self.set_allow_label(None, &mut cluster.spec.labels);
        let new_host = Node {
            id: local_id.clone(),
            ..Node::default()
        };
        let local_node = old.nodes.iter().find(|node| node.id == *local_id);
        // A placeholder ingress network. It is removed right away, and the old swarm's ingress network
        // replaces it.
        let id = NetworkId::from("ingress");
        let init = InitCluster {
            cluster,
            node: ready_node(local_node.unwrap_or(&new_host), Role::Manager),
            ingress_network_id: id.clone(),
            ingress_subnet: String::new(),
        };
        self.apply_required(&old.cluster.id, Change::InitCluster(init.into()))?;
        self.apply_required(&old.cluster.id, Change::RemoveNetwork(RemoveNetwork { id }))?;
        for node in old.nodes.iter().filter(|node| node.id != *local_id) {
            let create = CreateNode {
                node: ready_node(node, Role::Worker),
            };
            self.apply_required(&node.id, Change::CreateNode(create))?;
        }
        Ok(())
    }

    fn create_networks(&mut self) {
        let old = self.old;
        let mut networks: Vec<&Network> = old
            .networks
            .iter()
            .filter(|network| builtin(network).is_none())
            .collect();
        // Docker accepts two networks with the same subnet, but Skep rejects the second. Create the most used
        // networks first, so that Skep rejects the less used one.
        networks.sort_by_cached_key(|network| Reverse(usage(old, network)));
        for network in networks {
            let id = network.id.clone();
            let spec = network.spec.clone();
            if let Err(reason) = self.apply(Change::CreateNetwork(CreateNetwork { id, spec })) {
                self.add_loss(Loss::Objects, &network.id, &reason.to_string());
                continue;
            }
            if let Some(mut created) = self.state.networks.edit(&network.id) {
                created.meta.created_at = network.meta.created_at;
            }
            let driver = &network.spec.driver;
            if !DRIVERS.contains(&driver.as_str()) {
                self.notes.add_uncertainty(Loss::Settings, format!(
                    "{}: each node creates its own network with the plugin {driver}, and the managers allocate no addresses",
                    self.title(&network.id)
                ));
            }
        }
    }

    fn create_secrets_and_configs(&mut self) {
        for (kind, payload) in &self.old.secrets_and_configs {
            let create = CreateSecretOrConfig {
                kind: (*kind).into(),
                id: payload.id.clone(),
                spec: payload.spec.clone(),
            };
            if let Err(reason) = self.apply(Change::CreateSecretOrConfig(create)) {
                self.add_loss(Loss::Objects, &payload.id, &reason.to_string());
            }
            let stored = match kind {
                SecretOrConfigKind::Secret => &mut self.state.secrets,
                SecretOrConfigKind::Config => &mut self.state.configs,
            };
            if let Some(created) = stored.get_mut(&payload.id) {
                Arc::make_mut(created).meta.created_at = payload.meta.created_at;
            }
        }
    }

    fn note_standalone_containers(&mut self) {
        for task in self.old.tasks.iter().filter(|task| task.is_desired()) {
            if let Some(container) = &task.standalone_container {
                self.notes.add_loss(Loss::Containers, format!(
                    "container {container:.12} on {}: it belongs to no service and loses the network {}. Create it again after the move",
                    self.title(&task.node_id),
                    task.networks.join(", ")
                ));
            }
        }
    }

    /// Restores each node's availability. All nodes except this host are marked down until their hosts join.
    fn await_nodes(&mut self) -> Result<(), TranslateError> {
        for old in &self.old.nodes {
            let Some(node) = self.state.nodes.get(&old.id) else {
                continue;
            };
            let update = UpdateNode {
                id: old.id.clone(),
                version: node.meta.version,
                spec: NodeSpec {
                    role: node.spec.role,
                    ..old.spec.clone()
                },
            };
            self.apply_required(&old.id, Change::UpdateNode(update))?;
            if old.id != self.options.node_id {
                let report = ReportNode {
                    id: old.id.clone(),
                    state: Some(NodeState::Down.into()),
                    message: Some(unmigrated_nodes::STATUS_MESSAGE.to_string()),
                    ..ReportNode::default()
                };
                self.apply_required(&old.id, Change::ReportNode(report))?;
            }
        }
        Ok(())
    }

    /// Removes stale nodes. A host that rejoins the swarm leaves a dead node with the same name behind. A
    /// stale node is kept if a task has data on it.
    fn remove_superseded_nodes(&mut self) -> Result<(), TranslateError> {
        let old = self.old;
        for node in old.nodes.iter().filter(|node| node.state() == NodeState::Down) {
            let is_superseded = node_named(old, node_name(node)).is_some_and(|newer| newer.id != node.id);
            let has_data = self.state.services.values().any(|service| {
                let mut pins = service.import.iter().flat_map(|import| &import.pins);
                !is_global(&service.spec) && pins.any(|pin| pin.node_id == node.id && !pin.is_optional)
            });
            if !is_superseded || has_data || node.id == self.options.node_id {
                continue;
            }
            let id = node.id.clone();
            let force = true;
            self.apply_required(&node.id, Change::RemoveNode(RemoveNode { id, force }))?;
            self.notes.differences.push(format!(
                "{} ({}): it is removed, because it is down and a newer node has its name",
                self.title(&node.id),
                node.id
            ));
        }
        Ok(())
    }
}

/// Returns a sort key: whether this is the ingress network, how many tasks have run on it, and how many
/// services use it.
fn usage(old: &OldSwarm, network: &Network) -> (bool, usize, usize) {
    let tasks = old
        .tasks
        .iter()
        .filter(|task| task.has_run() && task.networks.contains(&network.spec.name));
    let attachments = old.services.iter().flat_map(|service| networks_of(&service.spec));
    let services = attachments.filter(|attachment| attachment.target == network.id);
    (network.spec.ingress, tasks.count(), services.count())
}

fn ready_node(old: &Node, role: Role) -> Node {
    Node {
        spec: NodeSpec {
            role: role.into(),
            availability: Availability::Active.into(),
            ..old.spec.clone()
        },
        imported_role: Some(old.spec.role.convert()),
        state: NodeState::Ready.into(),
        manager_address: String::new(),
        max_level: feature_level::LATEST,
        ..old.clone()
    }
}
