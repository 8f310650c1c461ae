//! The swarm's state in memory, which is the same on all managers. Also decides how long a freed address is held back, when the tasks of a
//! node that is down are given up, when a task gets connections, and what tasks are called.
//!
//! The state is the result of applying all commands in the Raft log.

use std::collections::BTreeMap;
use std::sync::Arc;

use ipnet::IpNet;

use super::answers::Answers;
use crate::model::*;

/// For this long, a freed address is reused only as a last resort. Old flows, DNS caches and lagging nodes may still refer to it.
pub const REST: Nanos = 120_000_000_000;
/// How long an address is held back if its task may still run on a node that is down. Swarm waits equally long before it gives up a lost
/// task (swarmkit manager/dispatcher, `defaultNodeDownPeriod`).
pub const LOST_REST: Nanos = 24 * 3600 * 1_000_000_000;

/// The restrictions on reusing a freed address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rested {
    /// Until this time, the address is reused only as a last resort.
    pub until: Timestamp,
    /// The id of a node on which a container may still use the address, or empty. If set, the address is never reused before `until`.
    pub held_on: String,
}

impl Rested {
    /// The restrictions for an address that no container uses any more.
    pub fn free(now: Timestamp) -> Rested {
        Rested {
            until: now + REST,
            held_on: String::new(),
        }
    }

    /// The restrictions for an address whose last container may still run on the given node.
    pub fn held(node_id: &str, until: Timestamp) -> Rested {
        Rested {
            until,
            held_on: node_id.to_string(),
        }
    }

    pub fn is_held(&self) -> bool {
        !self.held_on.is_empty()
    }
}

/// Everything the swarm knows, at one Raft index. Records are shared, so a clone is cheap enough to publish
/// after every batch of entries.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ClusterState {
    /// Raft index of the last entry that was applied.
    pub index: u64,
    /// Absent before the first command.
    pub cluster: Option<Arc<Cluster>>,
    pub nodes: BTreeMap<String, Arc<Node>>,
    pub services: BTreeMap<String, Arc<Service>>,
    pub tasks: BTreeMap<String, Arc<Task>>,
    pub networks: BTreeMap<String, Arc<Network>>,
    pub attachments: BTreeMap<String, Arc<Attachment>>,
    pub ingress_addresses: BTreeMap<String, Arc<IngressAddress>>,
    pub secrets: BTreeMap<String, Arc<Payload>>,
    pub configs: BTreeMap<String, Arc<Payload>>,
    /// The last node index that was assigned. It only rises.
    pub last_node_index: u32,
    /// The last Raft id that was assigned. It only rises.
    pub last_raft_id: u64,
    /// The last VNI that was assigned. The VNI of a removed network is not reused until the numbers wrap around, because the network's
    /// tasks may still be stopping.
    pub last_vni: u32,
    /// The last index that was assigned to an ingress address. It only rises.
    pub last_ingress_index: u32,
    /// Recently freed addresses, by network id. [`Rested`] says when each may be reused. Subnets of removed networks are listed here
    /// too, with an empty network id.
    pub resting: BTreeMap<(String, IpNet), Rested>,
    pub answers: Answers,
}

impl ClusterState {
    /// The level whose rules apply to commands ([`crate::core::level`]); 0 before the first command.
    pub fn level(&self) -> u32 {
        self.cluster.as_ref().map_or(0, |cluster| cluster.level)
    }

    /// The service with this name. Case is ignored, as in DNS.
    pub fn service_named(&self, name: &str) -> Option<&Arc<Service>> {
        self.services
            .values()
            .find(|s| s.spec.name.eq_ignore_ascii_case(name))
    }

    /// The network with this name. Case is ignored.
    pub fn network_named(&self, name: &str) -> Option<&Arc<Network>> {
        self.networks
            .values()
            .find(|n| n.spec.name.eq_ignore_ascii_case(name))
    }

    pub fn payloads(&self, kind: PayloadKind) -> &BTreeMap<String, Arc<Payload>> {
        match kind {
            PayloadKind::Secret => &self.secrets,
            PayloadKind::Config => &self.configs,
        }
    }

    pub(crate) fn payloads_mut(&mut self, kind: PayloadKind) -> &mut BTreeMap<String, Arc<Payload>> {
        match kind {
            PayloadKind::Secret => &mut self.secrets,
            PayloadKind::Config => &mut self.configs,
        }
    }

    /// The routing mesh's network.
    pub fn ingress(&self) -> Option<&Arc<Network>> {
        self.networks.values().find(|n| n.spec.ingress)
    }

    /// Whether the node exists and is not known to be down.
    pub fn may_run(&self, node_id: &str) -> bool {
        self.nodes
            .get(node_id)
            .is_some_and(|n| n.state() != NodeState::Down)
    }

    /// Whether the network is local to each node, so that the managers allocate no addresses in it.
    pub fn is_node_local(&self, network_id: &str) -> bool {
        let network = self.networks.get(network_id);
        predefined_name(network_id).is_some() || network.is_some_and(|network| network.spec.is_node_local())
    }

    pub(crate) fn rest(&mut self, network_id: &str, address: Address, rested: Rested) {
        let key = (network_id.to_string(), address.ip().into());
        self.resting.insert(key, rested);
    }
}

/// The networks of a service. They come from its task template, or else from the older field in the service's spec.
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

/// The name of the service's mode, as filters spell it.
pub fn mode_of(spec: &ServiceSpec) -> &'static str {
    match &spec.mode {
        Some(ServiceMode::Replicated(_)) | None => "replicated",
        Some(ServiceMode::Global(_)) => "global",
        Some(ServiceMode::ReplicatedJob(_)) => "replicated-job",
        Some(ServiceMode::GlobalJob(_)) => "global-job",
    }
}

/// Whether the service's tasks run to completion.
pub fn is_job(spec: &ServiceSpec) -> bool {
    matches!(
        spec.mode,
        Some(ServiceMode::ReplicatedJob(_) | ServiceMode::GlobalJob(_))
    )
}

/// Whether the service's name leads to a virtual IP (the default) rather than to its tasks (`dnsrr`).
pub fn is_vip_mode(endpoint: Option<&EndpointSpec>) -> bool {
    endpoint.is_none_or(|e| e.mode() == EndpointMode::Vip)
}

/// Whether any of the ports is published through the routing mesh.
pub fn uses_ingress(ports: &[PortConfig]) -> bool {
    ports.iter().any(|p| p.publish_mode() == PublishMode::Ingress)
}

/// The node's name for users: its host name, or its id until the node has reported a host name.
pub fn node_name(node: &Node) -> &str {
    let name = node.description.as_ref().map_or("", |d| d.hostname.as_str());
    if name.is_empty() { &node.id } else { name }
}

/// The container's name, as Swarm makes it (swarmkit api/naming/naming.go). If the slot is 0, the name has the node's id instead. This
/// applies to tasks of global services and to the first task of a replicated job.
pub fn task_name(task: &Task) -> String {
    let slot = task.slot.to_string();
    let place = if task.slot == 0 { &task.node_id } else { &slot };
    format!("{}.{place}.{}", task.service.name, task.id)
}

/// The position of a task within its service. A task's replacement takes the same place.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Place<'a> {
    Slot(u64),
    /// Id of the node that the task was made for.
    Node(&'a str),
}

pub fn place_of(task: &Task) -> Place<'_> {
    if task.preassigned {
        Place::Node(&task.node_id)
    } else {
        Place::Slot(task.slot)
    }
}

/// Whether the managers still want the task: its desired state is at most RUNNING, or COMPLETE for the task of a job.
pub fn is_wanted(task: &Task) -> bool {
    task.desired_state <= TaskState::Complete as i32
}

/// Whether the task was assigned to its node. A node id is no proof, because tasks of global services have a node id from the start.
pub fn is_assigned(task: &Task) -> bool {
    !task.node_id.is_empty() && task.status.state >= TaskState::Assigned as i32
}

/// Whether the task belongs to a job and has completed successfully.
pub fn is_completed(task: &Task) -> bool {
    task.job_iteration.is_some() && task.status.state == TaskState::Complete as i32
}

/// Whether the task occupies its place, so that no other task may be created there.
pub fn takes_place(task: &Task) -> bool {
    is_wanted(task) && !is_completed(task)
}

/// Whether the task has ended (observed state above RUNNING).
pub fn has_ended(task: &Task) -> bool {
    observed(task) > TaskState::Running as i32
}

/// Whether the constraint enforcer rejected the task and its node has yet to stop it.
pub fn is_evicted(task: &Task) -> bool {
    task.evicted_from != 0
}

/// The task's state on its node. After an eviction, the task's status says REJECTED at once, although the task may still be running.
pub fn observed(task: &Task) -> i32 {
    if is_evicted(task) {
        task.evicted_from
    } else {
        task.status.state
    }
}

/// Whether the task still holds its addresses. It loses them when it ends, or when it becomes unwanted before it is assigned.
pub fn holds_addresses(task: &Task) -> bool {
    !has_ended(task) && (is_wanted(task) || is_assigned(task))
}

/// Whether the task is in the tables for DNS, virtual IPs and published ports. Returns `None` if it is absent, and `Some(true)` if it
/// is present but draining. The tables hold only running tasks on nodes that are not down. A task that became unwanted before it ran
/// is never added.
pub fn in_tables(state: &ClusterState, task: &Task) -> Option<bool> {
    let runs = observed(task) == TaskState::Running as i32 && state.may_run(&task.node_id);
    let draining = !is_wanted(task) || is_evicted(task);
    let shown = runs && (!draining || task.withdrawn_at != 0);
    // An unhealthy task drains too, because it is about to be stopped.
    shown.then_some(draining || task.status.unhealthy)
}

/// Whether new connections go to the task.
pub fn serves(state: &ClusterState, task: &Task) -> bool {
    in_tables(state, task) == Some(false)
}
