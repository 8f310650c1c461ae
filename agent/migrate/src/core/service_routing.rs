//! Determines which swarm serves each service during a host-by-host migration, and builds the port forwarding
//! table (`forwarded_ports.rs`). Both results depend on the current state of the two swarms, so a resumed
//! migration computes the same results.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::sync::Arc;

use skep_model::*;
use skep_network::port_forwarding::core::table::{ForwardedPort, ForwardingTable};
use skep_orchestrator::state::{
    ClusterState, is_assigned, is_global, is_job, node_name, should_run, task_name,
};

use super::forwarded_ports::{forwardable_ports, would_trust_hosts};
use super::service_groups::groups;
use super::service_requirements::{can_run_on, in_both_swarms};
use super::swarmkit::OldSwarm;

/// Maps each service id to the ids of the nodes on which the service has a running task.
pub type ServiceNodes = BTreeMap<ServiceId, BTreeSet<NodeId>>;

/// One of the two swarms: Docker Swarm or Skep.
pub struct Side<'a> {
    pub state: &'a ClusterState,
    /// The nodes that are active in this swarm, and are not about to leave it.
    pub hosts: BTreeSet<NodeId>,
    pub service_nodes: ServiceNodes,
}

pub fn service_nodes_in_docker(old: &OldSwarm) -> ServiceNodes {
    let running = old.tasks.iter().filter(|task| task.is_running());
    group_by_service(running.map(|task| (&task.service_id, &task.node_id)))
}

pub fn service_nodes_in_skep(state: &ClusterState) -> ServiceNodes {
    let running = state
        .tasks
        .values()
        .filter(|task| should_run(task) && is_running(task));
    group_by_service(running.map(|task| (&task.service_id, &task.node_id)))
}

fn group_by_service<'a>(tasks: impl Iterator<Item = (&'a ServiceId, &'a NodeId)>) -> ServiceNodes {
    let mut nodes = ServiceNodes::new();
    for (service_id, node_id) in tasks {
        nodes
            .entry(service_id.clone())
            .or_default()
            .insert(node_id.clone());
    }
    nodes
}

fn is_running(task: &Task) -> bool {
    task.status.state() == TaskState::Running
}

/// Returns the reason if the service `id` is not running in Skep yet. `before` lists the nodes on which each
/// service ran in Docker Swarm. A service that did not run in Docker Swarm is not expected to run in Skep.
/// Once one of the service's tasks runs, its tasks without a node are ignored, because they may be waiting
/// for more hosts to be migrated.
pub fn not_running(skep: &ClusterState, id: &ServiceId, before: &ServiceNodes) -> Option<String> {
    let service = skep.services.get(id)?;
    let ran_on = before.get(id)?;
    let spec = &service.spec;
    let mut hosts = skep.ready_nodes().filter(|node| can_run_on(spec, node));
    let tasks = skep
        .tasks
        .values()
        .filter(|task| task.service_id == id && should_run(task));
    let tasks: Vec<&Task> = tasks.map(|task| &**task).collect();
    // A completed task also counts as started, because the restart policy may not replace it with a running
    // one.
    let has_started = |task: &&Task| is_running(task) || task.status.state() == TaskState::Complete;
    let is_expected = |task: &Task| match is_global(spec) {
        true => ran_on.contains(&task.node_id) && skep.may_run(&task.node_id),
        false => is_assigned(task) || !tasks.iter().any(has_started),
    };
    if is_job(spec) || hosts.clone().next().is_none() {
        return None;
    }
    if let Some(task) = tasks.iter().find(|task| is_expected(task) && !has_started(task)) {
        let reason = [task.status.err.as_str(), task.status.state().as_str()];
        let reason = reason.into_iter().find(|text| !text.is_empty());
        return Some(format!("{}: {}", task_name(task), reason.unwrap_or_default()));
    }
    let lacks_task = |node: &Node| match is_global(spec) {
        true => ran_on.contains(&node.id) && !tasks.iter().any(|task| task.node_id == node.id),
        false => tasks.is_empty(),
    };
    let node = hosts.find(|node| lacks_task(node))?;
    Some(format!(
        "{}: no task yet, although {} could run it",
        spec.name,
        node_name(node)
    ))
}

/// Builds the port forwarding table. `addresses` maps each node id to its address. A host-mode port is
/// forwarded only by the hosts on which its service ran in Docker Swarm (`before`).
pub fn forwarding_table(
    addresses: &BTreeMap<NodeId, Ipv4Addr>,
    docker: &Side,
    skep: &Side,
    before: &ServiceNodes,
) -> ForwardingTable {
    let both = in_both_swarms(docker.state);
    let all_nodes = BTreeSet::from_iter(addresses.keys().cloned());
    let has_taken_over = |id: &ServiceId| {
        skep.state.services.contains_key(id) && not_running(skep.state, id, before).is_none()
    };
    let staying = groups(docker.state).into_iter().map(|group| group.services);
    let staying: BTreeSet<ServiceId> = staying
        .filter(|ids| !ids.iter().all(has_taken_over))
        .flatten()
        .collect();
    let all: BTreeSet<&ServiceId> = staying.iter().chain(skep.state.services.keys()).collect();
    let addresses_of =
        |ids: &BTreeSet<NodeId>| ids.iter().filter_map(|id| addresses.get(id).copied()).collect();
    let mut ports: Vec<ForwardedPort> = Vec::new();
    for id in all {
        let side = if staying.contains(id) { docker } else { skep };
        let sides = if both.contains(id) {
            vec![docker, skep]
        } else {
            vec![side]
        };
        let service = &side.state.services[id];
        let must_not_hide = !staying.contains(id) && would_trust_hosts(side.state, service);
        let mut forwarded = forwardable_ports(side.state, service);
        forwarded.retain(|port| port.needs_address || !must_not_hide);
        for port in forwarded {
            let to: BTreeSet<NodeId> = sides.iter().flat_map(|side| side.serving(id, &port)).collect();
            let from = if port.needs_address {
                before.get(id)
            } else {
                Some(&all_nodes)
            };
            ports.push(ForwardedPort {
                from: from.map(addresses_of).unwrap_or_default(),
                to: addresses_of(&to),
                ..port
            });
        }
    }
    let named = |service: &Arc<Service>| (service.spec.name.clone(), service.id.to_string());
    ForwardingTable {
        hosts: addresses.values().copied().collect(),
        ports: resolve_conflicts(&ports),
        in_skep: skep.state.services.values().map(named).collect(),
        steered_from: String::new(),
    }
}

impl Side<'_> {
    /// Returns the nodes of this swarm that serve a port of the service.
    fn serving(&self, id: &ServiceId, port: &ForwardedPort) -> BTreeSet<NodeId> {
        match self.service_nodes.get(id) {
            Some(nodes) if port.needs_address => nodes & &self.hosts,
            Some(_) => self.hosts.clone(),
            None => BTreeSet::new(),
        }
    }
}

/// Resolves conflicts between services that share a host-mode port. A host that serves the port does not
/// forward it, and no host forwards it twice.
fn resolve_conflicts(ports: &[ForwardedPort]) -> Vec<ForwardedPort> {
    let mut resolved: Vec<ForwardedPort> = Vec::new();
    for port in ports.iter().filter(|port| !port.to.is_empty()) {
        let is_same = |other: &&ForwardedPort| (other.protocol, other.number) == (port.protocol, port.number);
        let serving = ports.iter().filter(is_same).flat_map(|other| &other.to);
        let forwarding = resolved.iter().filter(is_same).flat_map(|other| &other.from);
        let taken: BTreeSet<Ipv4Addr> = serving.chain(forwarding).copied().collect();
        resolved.push(ForwardedPort {
            from: &port.from - &taken,
            ..port.clone()
        });
    }
    resolved
}
