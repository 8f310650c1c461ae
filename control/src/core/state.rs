//! The swarm's state in memory, which all managers share. Decides how long an address is held back after its task ended or
//! its node went down, when tasks of a node that is down are given up, and the names of tasks.
//!
//! It is the result of all commands in the Raft log.

use std::collections::BTreeMap;
use std::sync::Arc;

use ipnet::IpNet;

use super::answers::Answers;
use crate::model::*;

/// How long a freed address comes after all others: old flows, caches of names and tables of nodes that lag behind may still
/// name it.
pub const REST: Nanos = 120_000_000_000;
/// How long an address rests whose task may still run unseen, on a node that is down. As long as Swarm waits before it
/// gives a lost task up (swarmkit manager/dispatcher, `defaultNodeDownPeriod`).
pub const LOST_REST: Nanos = 24 * 3600 * 1_000_000_000;

/// What becomes of an address that was freed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rested {
    /// Until then it comes last.
    pub until: Timestamp,
    /// Id of the node where a container may still have it, unseen: until then nobody else is given it. Empty: there is none.
    pub held_on: String,
}

impl Rested {
    /// Nobody has it any more.
    pub fn free(now: Timestamp) -> Rested {
        Rested {
            until: now + REST,
            held_on: String::new(),
        }
    }

    /// Nobody knows whether its last holder still runs on that node.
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
    /// Last numbers handed out; they only rise.
    pub last_node_index: u32,
    pub last_raft_id: u64,
    /// Last VNI handed out: a removed network's is not used again until the numbers wrap round, since its tasks may
    /// still be stopping.
    pub last_vni: u32,
    /// Last number of an ingress address; it only rises.
    pub last_ingress_index: u32,
    /// Addresses that were freed lately, by network: they are given out again last, or not yet. Subnets of removed networks
    /// have an empty network id.
    pub resting: BTreeMap<(String, IpNet), Rested>,
    pub answers: Answers,
}

impl ClusterState {
    /// By which rules commands are applied ([`crate::core::level`]); 0 before the first command.
    pub fn level(&self) -> u32 {
        self.cluster.as_ref().map_or(0, |cluster| cluster.level)
    }

    /// The service of that name. Names are one whatever their case, as DNS has it.
    pub fn service_named(&self, name: &str) -> Option<&Arc<Service>> {
        self.services
            .values()
            .find(|s| s.spec.name.eq_ignore_ascii_case(name))
    }

    /// The network of that name.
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

    /// Whether the node is there and not known to be down.
    pub fn may_run(&self, node_id: &str) -> bool {
        self.nodes
            .get(node_id)
            .is_some_and(|n| n.state() != NodeState::Down)
    }

    /// Whether each node has the network for itself, so that nothing of it is allocated.
    pub fn is_node_local(&self, network_id: &str) -> bool {
        let network = self.networks.get(network_id);
        predefined_name(network_id).is_some() || network.is_some_and(|network| network.spec.is_node_local())
    }

    pub(crate) fn rest(&mut self, network_id: &str, address: Address, rested: Rested) {
        let key = (network_id.to_string(), address.ip().into());
        self.resting.insert(key, rested);
    }
}

/// The networks a service asks for: the template's, else those of the old place in the service's spec.
pub fn networks_of(spec: &ServiceSpec) -> &[NetworkAttachmentConfig] {
    if spec.task.networks.is_empty() {
        &spec.networks
    } else {
        &spec.task.networks
    }
}

/// Replicas asked for; 1 where the spec says nothing.
pub fn replicas_of(spec: &ServiceSpec) -> u64 {
    match &spec.mode {
        Some(ServiceMode::Replicated(mode)) => mode.replicas.unwrap_or(1),
        Some(ServiceMode::Global(_) | ServiceMode::ReplicatedJob(_) | ServiceMode::GlobalJob(_)) => 0,
        None => 1,
    }
}

/// The mode's name, as filters have it.
pub fn mode_of(spec: &ServiceSpec) -> &'static str {
    match &spec.mode {
        Some(ServiceMode::Replicated(_)) | None => "replicated",
        Some(ServiceMode::Global(_)) => "global",
        Some(ServiceMode::ReplicatedJob(_)) => "replicated-job",
        Some(ServiceMode::GlobalJob(_)) => "global-job",
    }
}

/// Whether the service's tasks run to their end.
pub fn is_job(spec: &ServiceSpec) -> bool {
    matches!(
        spec.mode,
        Some(ServiceMode::ReplicatedJob(_) | ServiceMode::GlobalJob(_))
    )
}

/// Whether the service's virtual addresses are wanted (the default) rather than its tasks' own (`dnsrr`).
pub fn is_vip_mode(endpoint: Option<&EndpointSpec>) -> bool {
    endpoint.is_none_or(|e| e.mode() == EndpointMode::Vip)
}

/// Whether any of the ports is published through the routing mesh.
pub fn uses_ingress(ports: &[PortConfig]) -> bool {
    ports.iter().any(|p| p.publish_mode() == PublishMode::Ingress)
}

/// What users call the node: its host's name, or its id before it told one.
pub fn node_name(node: &Node) -> &str {
    let name = node.description.as_ref().map_or("", |d| d.hostname.as_str());
    if name.is_empty() { &node.id } else { name }
}

/// The container's name, as Swarm makes it: with the node's id where there is no slot (swarmkit api/naming/naming.go).
/// The first task of a replicated job has slot 0 and reads so, too.
pub fn task_name(task: &Task) -> String {
    let slot = task.slot.to_string();
    let place = if task.slot == 0 { &task.node_id } else { &slot };
    format!("{}.{place}.{}", task.service.name, task.id)
}

/// Where a task of its service stands: successors take the same place.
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

/// Whether the managers still want the task: desired state up to RUNNING, or COMPLETE, which is what tasks of jobs are
/// wanted to reach.
pub fn is_wanted(task: &Task) -> bool {
    task.desired_state <= TaskState::Complete as i32
}

/// Whether a node was told of the task. One that is made for a node names it before.
pub fn is_assigned(task: &Task) -> bool {
    !task.node_id.is_empty() && task.status.state >= TaskState::Assigned as i32
}

/// Whether the task is one of a job and did what it was made for.
pub fn is_completed(task: &Task) -> bool {
    task.job_iteration.is_some() && task.status.state == TaskState::Complete as i32
}

/// Whether another task in its place would be one too many.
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

/// What the task's node made of it. The status of a task that was rejected by the constraint enforcer says REJECTED at once.
pub fn observed(task: &Task) -> i32 {
    if is_evicted(task) {
        task.evicted_from
    } else {
        task.status.state
    }
}

/// Whether the task keeps its addresses: until it has ended, or is given up before it was assigned, or is deleted.
pub fn holds_addresses(task: &Task) -> bool {
    !has_ended(task) && (is_wanted(task) || is_assigned(task))
}

/// Whether the task is in the tables, and if so whether it drains. Only tasks that run are, on nodes that are not down.
/// One that was no longer wanted before it ran never enters them.
pub fn in_tables(state: &ClusterState, task: &Task) -> Option<bool> {
    let runs = observed(task) == TaskState::Running as i32 && state.may_run(&task.node_id);
    let draining = !is_wanted(task) || is_evicted(task);
    let shown = runs && (!draining || task.withdrawn_at != 0);
    // An unhealthy task is on its way to its end, too.
    shown.then_some(draining || task.status.unhealthy)
}

/// Whether new connections go to the task.
pub fn serves(state: &ClusterState, task: &Task) -> bool {
    in_tables(state, task) == Some(false)
}
