//! Checks whether the tasks that run today would get a node again.
//!
//! A scheduler places tasks one by one, and never moves a task to make room. So tasks that fit today may not
//! fit when all of them start at once, and a task that has been waiting may take the place of one that ran.
//! The order of the tasks is unknown in both swarms, so [`is_sure_to_fit`] assumes the worst order.
//!
//! The conditions are those of swarmkit manager/scheduler/filter.go.

use std::collections::BTreeSet;

use skep_model::*;
use skep_orchestrator::constraint::{allows_node, fits_platform};
use skep_orchestrator::state::{is_global, is_job, replicas_of};

/// The log drivers that every Engine has.
const BUILTIN_LOG_DRIVERS: [&str; 12] = [
    "",
    "none",
    "local",
    "json-file",
    "journald",
    "syslog",
    "gelf",
    "fluentd",
    "awslogs",
    "splunk",
    "gcplogs",
    "logentries",
];

/// A service, and the node of each of its running tasks.
pub struct Workload<'a> {
    pub spec: &'a ServiceSpec,
    pub running_on: Vec<&'a NodeId>,
}

/// Something of which a node has a limited amount.
enum Resource<'a> {
    Cpu,
    Memory,
    Generic(&'a str),
    /// The host-mode ports of this service. A task that uses any of them takes all.
    HostPorts(&'a ServiceSpec),
    /// The tasks of this service, which `--replicas-max-per-node` limits.
    Replicas(&'a ServiceSpec),
}

impl<'a> Resource<'a> {
    /// The resources that a task of the service needs.
    fn needed_by(spec: &'a ServiceSpec) -> Vec<Resource<'a>> {
        let generic = reservations(spec).into_iter().flat_map(|all| &all.generic);
        let mut all = vec![Resource::Cpu, Resource::Memory];
        all.extend(generic.map(|resource| Resource::Generic(&resource.kind)));
        // A host-mode port already limits the service to one task on each node.
        if !host_ports(spec).is_empty() {
            all.push(Resource::HostPorts(spec));
        } else if max_replicas(spec) > 0 {
            all.push(Resource::Replicas(spec));
        }
        all.retain(|resource| resource.need(spec) > 0);
        all
    }

    /// The amount that one task of the service takes.
    fn need(&self, spec: &ServiceSpec) -> i128 {
        let reserved = reservations(spec);
        match self {
            Resource::Cpu => reserved.map_or(0, |all| all.nano_cpus.into()),
            Resource::Memory => reserved.map_or(0, |all| all.memory.into()),
            Resource::Generic(kind) => reserved.map_or(0, |all| amount(&all.generic, kind)),
            Resource::HostPorts(owner) => (!host_ports(owner).is_disjoint(&host_ports(spec))).into(),
            Resource::Replicas(owner) => (owner.name == spec.name).into(),
        }
    }

    fn capacity(&self, node: &Node) -> i128 {
        let description = node.description.as_ref();
        match self {
            Resource::Cpu => description.map_or(0, |all| all.nano_cpus.into()),
            Resource::Memory => description.map_or(0, |all| all.memory.into()),
            Resource::Generic(kind) => description.map_or(0, |all| amount(&all.generic, kind)),
            Resource::HostPorts(_) => 1,
            Resource::Replicas(owner) => max_replicas(owner).into(),
        }
    }

    fn shortage(&self) -> &'static str {
        match self {
            Resource::Cpu | Resource::Memory | Resource::Generic(_) => "has too few resources for its tasks",
            Resource::HostPorts(_) => "has several tasks that need the same host-mode port",
            Resource::Replicas(_) => "has more tasks than --replicas-max-per-node allows",
        }
    }
}

/// Whether as many tasks of `service` get one of `nodes` as run today, in whatever order the tasks of `all`
/// are scheduled. A global service must get the same nodes. `all` includes `service`, and `nodes` are the
/// nodes that accept new tasks.
///
/// The check is conservative: after `false`, the tasks may still fit.
pub fn is_sure_to_fit(service: &Workload, all: &[Workload], nodes: &[&Node]) -> bool {
    let spec = service.spec;
    // A node is known to have a plugin only if the service runs there.
    let has_plugins = |node: &Node| !uses_plugin(spec) || service.running_on.contains(&&node.id);
    let eligible = nodes.iter().copied();
    let eligible = Vec::from_iter(eligible.filter(|node| is_eligible(spec, node) && has_plugins(node)));
    if is_global(spec) {
        return service.running_on.iter().all(|id| {
            let node = eligible.iter().find(|node| node.id == **id);
            node.is_some_and(|node| has_room(spec, 1, all, &[*node]))
        });
    }
    service.running_on.is_empty() || has_room(spec, service.running_on.len(), all, &eligible)
}

/// Whether the last of `count` tasks finds a node. It finds none only if the other tasks have filled every
/// node, and they can fill only so many nodes with each resource.
fn has_room(spec: &ServiceSpec, count: usize, all: &[Workload], nodes: &[&Node]) -> bool {
    let competing_tasks = |other: &ServiceSpec| -> i128 {
        let shared_nodes = nodes.iter().filter(|node| is_eligible(other, node)).count();
        if other.name == spec.name {
            count as i128 - 1
        } else if shared_nodes == 0 || is_job(other) {
            0
        } else if is_global(other) {
            shared_nodes as i128
        } else {
            replicas_of(other).into()
        }
    };
    let max_full_nodes = |resource: &Resource| {
        let rivals = all.iter().filter(|other| resource.need(other.spec) > 0);
        let mut demand = rivals.fold(0, |sum: i128, other| {
            sum.saturating_add(competing_tasks(other.spec).saturating_mul(resource.need(other.spec)))
        });
        // The least amount that leaves no room for the task on each node.
        let to_fill = |node: &&Node| (resource.capacity(node) - resource.need(spec) + 1).max(0);
        let mut amounts = Vec::from_iter(nodes.iter().map(to_fill));
        amounts.sort_unstable();
        let is_filled = |amount: &i128| {
            demand -= amount;
            demand >= 0
        };
        amounts.into_iter().take_while(is_filled).count()
    };
    Resource::needed_by(spec)
        .iter()
        .map(max_full_nodes)
        .sum::<usize>()
        < nodes.len()
}

/// Returns why `node` may not take a task of `spec`, as a predicate of the node. `tasks` has the spec of each
/// task that is to start on the node, including that task.
pub fn unschedulable_reason(spec: &ServiceSpec, node: &Node, tasks: &[&ServiceSpec]) -> Option<&'static str> {
    if !is_eligible(spec, node) {
        return Some("no longer meets its constraints");
    }
    let is_short = |resource: &Resource| {
        tasks.iter().map(|task| resource.need(task)).sum::<i128>() > resource.capacity(node)
    };
    let short = Resource::needed_by(spec).into_iter().find(is_short);
    short.map(|resource| resource.shortage())
}

/// Whether the node meets the service's constraints and platforms.
pub fn is_eligible(spec: &ServiceSpec, node: &Node) -> bool {
    let placement = spec.task.placement.as_ref();
    allows_node(&spec.task, node)
        && placement.is_none_or(|placement| fits_platform(node, &placement.platforms))
}

fn uses_plugin(spec: &ServiceSpec) -> bool {
    let log_driver = spec.task.log_driver.as_ref();
    let mut mounts = spec.task.container.mounts.iter();
    log_driver.is_some_and(|driver| !BUILTIN_LOG_DRIVERS.contains(&driver.name.as_str()))
        || mounts.any(|mount| !matches!(mount.volume.driver.name.as_str(), "" | "local"))
}

fn reservations(spec: &ServiceSpec) -> Option<&Resources> {
    spec.task.resources.as_ref()?.reservations.as_ref()
}

/// The number of units of a generic resource. A named resource is one unit.
fn amount(resources: &[GenericResource], kind: &str) -> i128 {
    let of_kind = resources.iter().filter(|resource| resource.kind == kind);
    let units =
        |resource: &GenericResource| resource.name.as_ref().map_or(resource.amount.into(), |_| 1_i128);
    of_kind.map(units).sum()
}

/// The protocol and the number of each fixed host-mode port.
fn host_ports(spec: &ServiceSpec) -> BTreeSet<PortKey> {
    let ports = spec.endpoint.iter().flat_map(|endpoint| &endpoint.ports);
    let fixed = ports.filter(|port| port.publish_mode() == PublishMode::Host && port.published_port != 0);
    fixed.map(|port| (port.protocol, port.published_port)).collect()
}

fn max_replicas(spec: &ServiceSpec) -> u64 {
    let placement = spec.task.placement.as_ref();
    placement.map_or(0, |placement| placement.max_replicas)
}
