//! The swarm's state in memory, which is the same on all managers. Also has the basic predicates on specs
//! and tasks, such as whether a task should run, has ended, or gets connections.
//!
//! The state is the result of applying all commands in the Raft log.

use std::collections::BTreeMap;
use std::sync::Arc;

pub use crate::address_quarantine::{
    LOST_QUARANTINE_PERIOD, QUARANTINE_PERIOD, Quarantine, QuarantinedAddresses,
};
pub use crate::indexed_table::{By, Table};
use crate::response_cache::ResponseCache;
pub use crate::shared_map::{RecordKey, Records};
pub use crate::subnet_cache::SubnetCache;
use skep_model::shell::quote;
use skep_model::*;

/// The whole state of the swarm at one Raft index. Copies of the state share their memory, so the state is
/// cheap to clone and publish after every batch of log entries. Use [`Table::by`] to find objects without
/// reading all others.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ClusterState {
    /// Raft index of the last entry that was applied.
    pub index: u64,
    /// The record of the swarm itself. `None` until the swarm has been initialized.
    pub cluster: Option<Arc<Cluster>>,
    pub nodes: Records<Node, NodeId>,
    /// The nodes that were last removed without having left, oldest first. They may still run tasks.
    pub removed_nodes: Arc<Vec<NodeId>>,
    pub services: Table<Service, ServiceId>,
    pub tasks: Table<Task, TaskId>,
    pub networks: Table<Network, NetworkId>,
    pub attachments: Table<Attachment, AttachmentId>,
    pub floating_ips: Records<FloatingIp, FloatingIpId>,
    /// The shards of the deny list of published ports. No shard is empty.
    pub deny_list: Records<DenyShard>,
    pub secrets: Records<SecretOrConfig, SecretOrConfigId>,
    pub configs: Records<SecretOrConfig, SecretOrConfigId>,
    /// The last node index that was assigned. It never decreases.
    pub last_node_index: u32,
    /// The last Raft id that was assigned. It never decreases.
    pub last_raft_id: u64,
    /// The last VNI that was assigned. The VNI of a removed network is not reused until the numbers wrap
    /// around, because the network's tasks may still be stopping.
    pub last_vni: u32,
    /// The last index that was assigned to a floating IP. It never decreases.
    pub last_floating_ip_index: u32,
    /// Recently freed addresses, by network id. [`Quarantine`] says when each may be reused. Subnets of
    /// removed networks are listed here too, with an empty network id.
    pub quarantined: QuarantinedAddresses,
    /// A cache of parsed subnets, which may be out of date. Read it through `ipam::ranges_to_avoid`.
    pub subnet_cache: SubnetCache,
    /// The responses to recent commands, so that a retried command is not applied twice.
    pub responses: ResponseCache,
    pub volume_moves: BTreeMap<MoveId, Arc<VolumeMove>>,
    pub volumes: Table<VolumeRecord, VolumeId>,
    /// The nodes that have not reported their volumes yet, each with the Raft index at which the scan was
    /// requested.
    pub volume_scans: BTreeMap<NodeId, u64>,
    /// The volumes that each node has reported by name. No list is empty.
    pub volume_names: Records<VolumeNames, NodeId>,
    pub directory_pins: Table<DirectoryPin>,
    pub backup_repository: Option<Arc<BackupRepository>>,
    pub volume_jobs: BTreeMap<VolumeJobId, Arc<VolumeJob>>,
    /// The default replication interval, for services without a label. 0 disables replication.
    pub replication_interval: Nanos,
    pub volume_replications: BTreeMap<ReplicationId, Arc<VolumeReplication>>,
    pub volume_leases: BTreeMap<LeaseId, Arc<VolumeLease>>,
}

impl ClusterState {
    /// The swarm's feature level, which selects the rules for applying commands ([`crate::feature_level`]).
    /// It is 0 until the swarm has been initialized.
    pub fn level(&self) -> u32 {
        self.cluster.as_ref().map_or(0, |cluster| cluster.level)
    }

    /// The service with this name. Case is ignored, as in DNS.
    pub fn service_named(&self, name: &str) -> Option<&Arc<Service>> {
        self.services.by(By::Name, &name.to_ascii_lowercase()).next()
    }

    /// The network with this name. Case is ignored.
    pub fn network_named(&self, name: &str) -> Option<&Arc<Network>> {
        self.networks.by(By::Name, &name.to_ascii_lowercase()).next()
    }

    pub fn secrets_or_configs(&self, kind: SecretOrConfigKind) -> &Records<SecretOrConfig, SecretOrConfigId> {
        match kind {
            SecretOrConfigKind::Secret => &self.secrets,
            SecretOrConfigKind::Config => &self.configs,
        }
    }

    pub(crate) fn secrets_or_configs_mut(
        &mut self,
        kind: SecretOrConfigKind,
    ) -> &mut Records<SecretOrConfig, SecretOrConfigId> {
        match kind {
            SecretOrConfigKind::Secret => &mut self.secrets,
            SecretOrConfigKind::Config => &mut self.configs,
        }
    }

    /// The ingress network, which the routing mesh uses.
    pub fn ingress(&self) -> Option<&Arc<Network>> {
        self.networks.marked(By::Ingress).next()
    }

    /// The networks that a new task of the service joins, without addresses.
    pub(crate) fn task_networks(&self, service: &Service) -> Vec<NetworkAttachment> {
        let ingress = self.ingress().filter(|_| uses_ingress(&service.ports));
        let ingress = ingress.map(|n| NetworkAttachment {
            network_id: n.id.clone(),
            ..Default::default()
        });
        let requested = networks_of(&service.spec).iter().map(|n| NetworkAttachment {
            network_id: n.target.clone(),
            addresses: Vec::new(),
            aliases: n.aliases.clone(),
        });
        ingress.into_iter().chain(requested).collect()
    }

    /// Returns the swarm's default log driver, or `None` if the service specifies a log driver.
    pub(crate) fn default_log_driver(&self, service: &Service) -> Option<Driver> {
        let cluster = self.cluster.as_ref()?;
        let driver = cluster.spec.task_defaults.log_driver.clone();
        driver.filter(|_| service.spec.task.log_driver.is_none())
    }

    /// Whether the node exists and is not known to be down.
    pub fn may_run(&self, node_id: &NodeId) -> bool {
        self.nodes
            .get(node_id)
            .is_some_and(|n| n.state() != NodeState::Down)
    }

    /// The node's name, or the id itself if the node was removed.
    pub fn name_of_node<'a>(&'a self, node_id: &'a NodeId) -> &'a str {
        self.nodes
            .get(node_id)
            .map_or(node_id.as_str(), |node| node_name(node))
    }

    /// Whether the task runs although its node is down. See [`crate::kept_tasks`].
    pub fn is_kept(&self, task: &Task) -> bool {
        let node = self.nodes.get(&task.node_id);
        node.is_some_and(|node| node.state() == NodeState::Down && node.kept_tasks.contains(&task.id))
    }

    /// Whether the task counts as lost with its node.
    pub fn is_task_lost(&self, task: &Task) -> bool {
        !self.may_run(&task.node_id) && !self.is_kept(task)
    }

    /// The outage of a removed node is total.
    pub fn outage(&self, node_id: &NodeId) -> Outage {
        self.nodes
            .get(node_id)
            .map_or(Outage::Total, |node| node.outage())
    }

    pub fn is_ready(&self, node_id: &NodeId) -> bool {
        self.nodes
            .get(node_id)
            .is_some_and(|node| node.state() == NodeState::Ready)
    }

    pub fn ready_nodes(&self) -> impl Iterator<Item = &Arc<Node>> + Clone {
        self.nodes
            .values()
            .filter(|node| node.state() == NodeState::Ready)
    }

    /// Whether the network is local to each node. The managers allocate no addresses in such a network.
    pub fn is_node_local(&self, network_id: &NetworkId) -> bool {
        let network = self.networks.get(network_id);
        predefined_name(network_id).is_some() || network.is_some_and(|network| network.spec.is_node_local())
    }

    pub(crate) fn quarantine(&mut self, network_id: &NetworkId, address: Address, quarantine: Quarantine) {
        let key = (network_id.clone(), address.ip().into());
        self.quarantined.insert(key, quarantine);
    }
}

/// Returns the networks in the service's task template. If the template has no networks, uses the older field
/// `spec.networks`.
pub fn networks_of(spec: &ServiceSpec) -> &[NetworkAttachmentConfig] {
    if spec.task.networks.is_empty() {
        &spec.networks
    } else {
        &spec.task.networks
    }
}

/// The number of replicas: 1 if the spec gives none, and 0 for global services and jobs.
pub fn replicas_of(spec: &ServiceSpec) -> u64 {
    match &spec.mode {
        Some(ServiceMode::Replicated(mode)) => mode.replicas.unwrap_or(1),
        Some(ServiceMode::Global(_) | ServiceMode::ReplicatedJob(_) | ServiceMode::GlobalJob(_)) => 0,
        None => 1,
    }
}

/// The name of the service's mode, as written in a filter of `docker service ls`.
pub fn mode_of(spec: &ServiceSpec) -> &'static str {
    match &spec.mode {
        Some(ServiceMode::Replicated(_)) | None => "replicated",
        Some(ServiceMode::Global(_)) => "global",
        Some(ServiceMode::ReplicatedJob(_)) => "replicated-job",
        Some(ServiceMode::GlobalJob(_)) => "global-job",
    }
}

/// Whether the service or job has one task on each node that qualifies.
pub fn is_global(spec: &ServiceSpec) -> bool {
    matches!(
        spec.mode,
        Some(ServiceMode::Global(_) | ServiceMode::GlobalJob(_))
    )
}

/// Whether the service's tasks run to completion.
pub fn is_job(spec: &ServiceSpec) -> bool {
    matches!(
        spec.mode,
        Some(ServiceMode::ReplicatedJob(_) | ServiceMode::GlobalJob(_))
    )
}

/// Whether the service's name resolves to a virtual IP (the default). With `dnsrr`, the name resolves to the
/// tasks' addresses.
pub fn is_vip_mode(endpoint: Option<&EndpointSpec>) -> bool {
    endpoint.is_none_or(|e| e.mode() == EndpointMode::Vip)
}

pub fn uses_ingress(ports: &[PortConfig]) -> bool {
    ports.iter().any(|p| p.publish_mode() == PublishMode::Ingress)
}

/// The name that users see for a node. This is its host name, or its id if the node has not reported a host
/// name yet.
pub fn node_name(node: &Node) -> &str {
    let name = node.description.as_ref().map_or("", |d| d.hostname.as_str());
    if name.is_empty() { &node.id } else { name }
}

/// Returns the shell command that removes a node that is down. Swarm refuses to remove a manager.
/// The command calls the node `name`.
pub fn node_removal_advice(node: &Node, name: &str) -> String {
    let name = quote(name);
    match node.raft_id != 0 && !node.manager_address.is_empty() {
        true => format!("docker node demote {name} && docker node rm {name}"),
        false => format!("docker node rm {name}"),
    }
}

/// Builds the container's name as Swarm does (swarmkit api/naming/naming.go). If the slot is 0, the node's id
/// replaces the slot number. Tasks of global services have slot 0, and so does the first task of a replicated
/// job.
pub fn task_name(task: &Task) -> String {
    let slot = task.slot.to_string();
    let slot_or_node = if task.slot == 0 {
        task.node_id.as_str()
    } else {
        &slot
    };
    format!("{}.{slot_or_node}.{}", task.service.name, task.id)
}

/// Identifies a task's slot within its service. A task's replacement has the same key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SlotKey<'a> {
    Slot(u64),
    /// The id of the node, for a task of a global service or global job.
    Node(&'a NodeId),
}

pub fn slot_key_of(task: &Task) -> SlotKey<'_> {
    if task.preassigned {
        SlotKey::Node(&task.node_id)
    } else {
        SlotKey::Slot(task.slot)
    }
}

/// Whether the task should run, which means that it has not been asked to stop. Its desired state is then at
/// most RUNNING (at most COMPLETE for a job).
pub fn should_run(task: &Task) -> bool {
    task.desired_state <= TaskState::Complete
}

/// Whether the scheduler has assigned the task. Checking `node_id` is not enough, because global tasks have a
/// node id from the start.
pub fn is_assigned(task: &Task) -> bool {
    !task.node_id.is_empty() && task.status.state >= TaskState::Assigned
}

/// Whether the task belongs to a job and has completed successfully.
pub fn is_completed(task: &Task) -> bool {
    task.job_iteration.is_some() && task.status.state == TaskState::Complete
}

/// Whether the task occupies its slot, so that no other task may be created there. In a global service, the
/// task occupies its node.
pub fn occupies_slot(task: &Task) -> bool {
    should_run(task) && !is_completed(task)
}

/// Whether the task's container may exist on its node, and may run there.
pub fn is_live(task: &Task) -> bool {
    is_assigned(task) && !has_ended(task)
}

/// Whether the task has ended, which means that its observed state is past RUNNING.
pub fn has_ended(task: &Task) -> bool {
    observed_state(task) > TaskState::Running
}

/// Whether the task's node has stopped the task although it should run, because Docker was stopped there. That
/// is no failure of the task: it counts like the loss of its node.
pub fn is_stopped_by_node(task: &Task) -> bool {
    should_run(task) && task.status.state == TaskState::Shutdown
}

/// Whether the constraint enforcer has rejected the task, but the task's node has not stopped it yet.
pub fn is_evicted(task: &Task) -> bool {
    task.evicted_from.is_some()
}

/// The task's real state on its node. This differs from `status.state` for an evicted task, which shows
/// REJECTED while it still runs.
pub fn observed_state(task: &Task) -> OpenEnum<TaskState> {
    task.evicted_from.map_or(task.status.state, OpenEnum::convert)
}

/// Whether the task still holds its IP addresses. A task loses them when it ends, or when it is cancelled
/// before it gets a node.
pub fn holds_addresses(task: &Task) -> bool {
    !has_ended(task) && (should_run(task) || is_assigned(task))
}

/// Whether the task is in the tables for DNS, virtual IPs and published ports. Returns `None` if it is
/// absent, `Some(true)` if it is draining, and `Some(false)` otherwise. The tables hold only running tasks that
/// are not lost with their node. A task that was asked to stop before it ran is never added. DNS also has some
/// starting tasks: see [`TaskStatus::resolves_early`].
pub fn in_tables(state: &ClusterState, task: &Task) -> Option<bool> {
    let runs = observed_state(task) == TaskState::Running && !state.is_task_lost(task);
    let draining = !should_run(task) || is_evicted(task);
    let is_listed = runs && (!draining || task.withdrawn_at != 0);
    // An unhealthy task drains too, because it is about to be stopped.
    is_listed.then_some(draining || task.status.unhealthy)
}

/// Whether new connections go to the task.
pub fn serves(state: &ClusterState, task: &Task) -> bool {
    in_tables(state, task) == Some(false)
}

/// The service's tasks to which new connections go, ordered by id.
pub fn serving<'a>(
    state: &'a ClusterState,
    service_id: &ServiceId,
) -> impl Iterator<Item = &'a Task> + use<'a> {
    let tasks = state.tasks.by(By::Service, service_id).map(|task| &**task);
    tasks.filter(|task| serves(state, task))
}
