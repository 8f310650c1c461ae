//! Decides whether a node can take a task. The filters check connectivity, resources, plugins, platform, host
//! ports, constraints, `--replicas-max-per-node` and the task's data. If no node passes, this file builds the
//! error "no suitable node" with short reasons such as "insufficient resources". `explain.rs` gives longer
//! explanations for each node.
//!
//! In Swarm: swarmkit manager/scheduler/filter.go, pipeline.go.

use std::cell::OnceCell;
use std::collections::BTreeMap;

use skep_model::*;

use super::node_info::{NodeInfo, reserved, reserved_generic};
use crate::constraint::{self, Constraint, fits_platform};
use crate::data_rules::{self, DataRules, Obstacle};
use crate::host_network::is_on_host;
use crate::host_ports::host_ports;
use crate::network::connectivity;
use crate::placement_labels;
use crate::spare_images::Copies;
use crate::state::*;
use crate::task_failures::FailureCounts;

/// Why a node cannot take a task. The filters are checked in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Filter {
    Ready,
    /// The task uses an overlay network, but most other nodes cannot reach this node.
    Connectivity,
    Resources,
    Plugin,
    Constraint,
    Platform,
    HostPort,
    MaxReplicas,
    /// The task's data rules out the node.
    Data,
    /// The task was imported from Docker Swarm, and must start on another node.
    Import,
}

/// The filters that are checked for each node. `Import` depends only on the task.
const NODE_FILTERS: [Filter; 9] = [
    Filter::Ready,
    Filter::Connectivity,
    Filter::Resources,
    Filter::Plugin,
    Filter::Constraint,
    Filter::Platform,
    Filter::HostPort,
    Filter::MaxReplicas,
    Filter::Data,
];

impl Filter {
    /// Describes the failed filter with the same text as Swarm.
    fn explain(self, nodes: usize) -> String {
        let on = |text: &str| match nodes {
            1 => format!("{text} on 1 node"),
            n => format!("{text} on {n} nodes"),
        };
        match self {
            Filter::Ready if nodes == 1 => "1 node not available for new tasks".to_string(),
            Filter::Ready => format!("{nodes} nodes not available for new tasks"),
            Filter::Connectivity => on("no network to most other nodes"),
            Filter::Resources => on("insufficient resources"),
            Filter::Plugin => on("missing plugin"),
            Filter::Constraint => on("scheduling constraints not satisfied"),
            Filter::Platform => on("unsupported platform"),
            Filter::HostPort => on("host-mode port already in use"),
            Filter::MaxReplicas => "max replicas per node limit exceed".to_string(),
            Filter::Data => on("a local volume is moving or cannot be placed"),
            Filter::Import => on("first start after the migration not allowed"),
        }
    }

    pub fn obstacle(self) -> Obstacle {
        match self {
            Filter::Ready => Obstacle::Unavailable,
            Filter::Resources => Obstacle::Resources,
            Filter::Constraint => Obstacle::Constraint(self.explain(1)),
            _ => Obstacle::Other(self.explain(1)),
        }
    }
}

/// Builds the error for a task that fits on no node. The most common reason comes first, as in Swarm. If a
/// node reports that it cannot work, the error includes the node's message, which saves the user a lookup.
pub fn explain<'a>(failed: &BTreeMap<Filter, usize>, nodes: impl IntoIterator<Item = &'a Node>) -> String {
    let text = reasons(failed);
    if !failed.contains_key(&Filter::Ready) {
        return text;
    }
    let is_unable = |node: &&Node| node.state() == NodeState::Unknown && !node.message.is_empty();
    match nodes.into_iter().find(is_unable) {
        Some(node) => format!("{text}; {}: {}", node_name(node), node.message),
        None => text,
    }
}

fn reasons(failed: &BTreeMap<Filter, usize>) -> String {
    let mut reasons: Vec<(Filter, usize)> = failed.iter().map(|(f, n)| (*f, *n)).collect();
    reasons.sort_by_key(|(_, nodes)| std::cmp::Reverse(*nodes));
    if reasons.is_empty() {
        return "no suitable node".to_string();
    }
    let texts: Vec<String> = reasons.into_iter().map(|(f, n)| f.explain(n)).collect();
    format!("no suitable node ({})", texts.join("; "))
}

/// For each node, the unassigned tasks for which other tasks must leave room (`claims.rs`).
pub type Claims<'a> = BTreeMap<&'a NodeId, BTreeMap<&'a TaskId, &'a Task>>;

pub struct TaskFilters<'a> {
    /// The claims of other tasks. They count against a node's capacity, but not for spreading.
    pub claims: Option<&'a Claims<'a>>,
    pub service_id: &'a ServiceId,
    pub generic: &'a [GenericResource],
    /// Whether tasks are packed onto few nodes instead of being spread.
    pub packed: bool,
    /// See [`placement_labels::group_reservations`].
    group_reservations: [i64; 2],
    /// See [`placement_labels::group_generic_resources`].
    group_generic: Vec<(&'a str, u32)>,
    /// One of the tasks that are scheduled together. The filters give the same result for all of them.
    task: &'a Task,
    /// The task's parsed constraints. If parsing failed, this is `None` and no node passes the filter.
    constraints: Option<Vec<Constraint>>,
    pub data: DataRules<'a>,
    copies: Copies<'a>,
    state: &'a ClusterState,
    /// Whether the task must avoid nodes that the overlay network cannot reach. Computed lazily when the
    /// first such node is checked, because the result depends on all nodes.
    avoids_cut_off: OnceCell<bool>,
    penalties: Option<&'a BTreeMap<&'a NodeId, usize>>,
}

impl<'a> TaskFilters<'a> {
    pub fn new(state: &'a ClusterState, task: &'a Task, failures: &'a FailureCounts<'a>) -> TaskFilters<'a> {
        let service = state.services.get(&task.service_id);
        let constraints = constraint::parse_all(task.spec.constraints());
        TaskFilters {
            claims: None,
            data: DataRules::for_task(state, task, constraints.as_deref()),
            copies: Copies::for_task(state, task),
            service_id: &task.service_id,
            generic: reserved_generic(&task.spec),
            packed: service.is_some_and(|s| placement_labels::is_packed(&s.spec)),
            group_reservations: service.map_or([0; 2], |s| placement_labels::group_reservations(&s.spec)),
            group_generic: service
                .map_or_else(Vec::new, |s| placement_labels::group_generic_resources(&s.spec)),
            task,
            constraints,
            state,
            avoids_cut_off: OnceCell::new(),
            penalties: failures.get(&(&task.service_id, task.spec_version)),
        }
    }

    /// Returns the only node on which the task may run, or `None` if the task is not pinned. A task of a
    /// global service is pinned to its node. Other tasks may be pinned by their data, or by a migration.
    pub fn pinned_node(&self, task: &'a Task) -> Option<&'a NodeId> {
        if task.preassigned {
            return Some(&task.node_id);
        }
        self.data.only_node()
    }

    /// The number of the service's tasks on the node, for spreading. Replaced tasks do not count.
    pub fn service_tasks(&self, info: &NodeInfo) -> usize {
        info.service_tasks(self.service_id) - info.replaced_tasks(self.service_id)
    }

    /// Whether the task would share the network `host` with a task that is being replaced. Both probably
    /// listen on the same ports, which the scheduler does not know.
    pub fn may_conflict(&self, info: &NodeInfo) -> bool {
        let service = || self.state.services.get(self.service_id);
        info.replaced_tasks(self.service_id) > 0
            && service().is_some_and(|service| is_on_host(self.state, &service.spec))
    }

    /// After a failed pull, a node that has the image is better than an even spread.
    pub fn penalty(&self, node: &Node) -> usize {
        let penalty = self.penalties.and_then(|p| p.get(&node.id));
        penalty.copied().unwrap_or(0)
            + usize::from(self.copies.has_failed_pull && self.copies.lacks(&node.id))
    }

    /// Whether the node may fail to get the image: its login may have expired, or an update must fetch a local
    /// image. With `stop-first`, a failed transfer would leave the slot without a task.
    pub fn lacks_image(&self, node: &Node) -> bool {
        let image = self.task.spec.container.local_image.as_ref();
        self.task.update != 0 && image.is_some_and(|image| !image.nodes.contains(&node.id))
            || self.copies.lacks(&node.id)
    }

    /// Measures what the node lacks to run the task's whole group. Returns the sum of the missing fractions of
    /// the group's CPUs, memory and generic resources, in millionths. This is no filter, because a group's jobs
    /// may end before its other tasks start.
    pub fn group_shortfall(&self, info: &NodeInfo) -> u64 {
        let missing = |needed: i64, free: i64| {
            let share = i128::from(needed - free.clamp(0, needed)) * 1_000_000 / i128::from(needed.max(1));
            u64::try_from(share).unwrap_or(0)
        };
        let [nano_cpus, memory] = self.group_reservations;
        let generic = self.group_generic.iter();
        let generic = generic.map(|(kind, amount)| missing(i64::from(*amount), info.generic.free(kind)));
        missing(nano_cpus, info.nano_cpus) + missing(memory, info.memory) + generic.sum::<u64>()
    }

    pub fn has_preferences(&self) -> bool {
        self.task
            .spec
            .placement
            .as_ref()
            .is_some_and(|p| !p.preferences.is_empty())
    }

    /// Returns the node's value for each placement preference, in order. Skips preferences whose key is not a
    /// node property.
    pub fn branches<'n>(&self, node: &'n Node) -> Vec<&'n str> {
        let placement = self.task.spec.placement.as_ref();
        let preferences = placement.map_or(&[][..], |p| &p.preferences).iter();
        preferences
            .filter_map(|preference| constraint::node_value(&preference.spread.descriptor, node))
            .collect()
    }

    /// The filters that the node fails, in the order of [`Filter`].
    pub fn failed_filters(&self, info: &NodeInfo) -> impl Iterator<Item = Filter> {
        let claimed = self.with_claims(info);
        NODE_FILTERS
            .into_iter()
            .filter(move |filter| !self.passes(*filter, claimed.as_ref().unwrap_or(info)))
    }

    /// Like [`TaskFilters::fits`], but also false if the task is pinned to another node.
    pub fn accepts(&self, info: &NodeInfo) -> bool {
        self.pinned_node(self.task).is_none_or(|id| *id == info.node.id) && self.fits(info).is_ok()
    }

    /// The node as if the tasks that claim it were assigned. `None` if it has no claims.
    fn with_claims<'n>(&self, info: &NodeInfo<'n>) -> Option<NodeInfo<'n>> {
        let tasks = self.claims?.get(&info.node.id)?;
        let mut info = info.clone();
        for task in tasks.values() {
            info.reserve(task);
        }
        Some(info)
    }

    pub fn fits(&self, info: &NodeInfo) -> Result<(), Filter> {
        self.failed_filters(info).next().map_or(Ok(()), Err)
    }

    /// Checks only the filters whose result can change when the node gets another task.
    pub fn check_capacity(&self, info: &NodeInfo) -> Result<(), Filter> {
        let claimed = self.with_claims(info);
        let info = claimed.as_ref().unwrap_or(info);
        let filters = [Filter::Resources, Filter::HostPort, Filter::MaxReplicas];
        let failed = filters.into_iter().find(|filter| !self.passes(*filter, info));
        failed.map_or(Ok(()), Err)
    }

    fn passes(&self, filter: Filter, info: &NodeInfo) -> bool {
        let node = info.node;
        let placement = self.task.spec.placement.as_ref();
        match filter {
            Filter::Ready => {
                node.state() == NodeState::Ready && data_rules::is_available(self.state, node, self.task)
            }
            Filter::Connectivity => {
                let avoids = || {
                    connectivity::uses_overlay(self.state, self.task) && !connectivity::is_split(self.state)
                };
                let is_cut_off = node.is_isolated || !node.address_conflict.is_empty();
                !is_cut_off || !self.avoids_cut_off.get_or_init(avoids)
            }
            Filter::Resources => self.has_resources(info),
            Filter::Plugin => has_plugins(node, self.task),
            Filter::Constraint => {
                let constraints = self.constraints.as_ref();
                constraints.is_some_and(|all| constraint::all_met(all, node))
                    || self.data.exempt_node == Some(&node.id)
            }
            Filter::Platform => {
                let image = self.task.spec.container.local_image.as_ref();
                fits_platform(node, placement.map_or(&[], |p| &p.platforms))
                    && image.is_none_or(|image| constraint::has_architecture(node, &image.architecture))
            }
            Filter::HostPort => !host_ports(&self.task.ports).any(|port| info.host_ports.contains(&port)),
            Filter::MaxReplicas => {
                let max_replicas = placement.map_or(0, |p| p.max_replicas);
                max_replicas == 0 || (info.service_tasks(self.service_id) as u64) < max_replicas
            }
            Filter::Data => self.data.wait_on(&node.id).is_none(),
            // This filter depends on the task, not on the node: see [`TaskFilters::pinned_node`].
            Filter::Import => true,
        }
    }

    /// Whether the node has the resources that the task reserves. A task that reserves nothing fits even on
    /// an overbooked node.
    fn has_resources(&self, info: &NodeInfo) -> bool {
        let (nano_cpus, memory) = reserved(&self.task.spec);
        (nano_cpus == 0 || nano_cpus <= info.nano_cpus)
            && (memory == 0 || memory <= info.memory)
            && info.generic.has_enough(self.generic)
    }
}

/// Whether the node has the task's volume drivers and log driver. Built-in drivers always pass. If the node
/// reports no volume plugins at all, every volume driver passes. If it reports no log plugins, every log
/// driver passes.
fn has_plugins(node: &Node, task: &Task) -> bool {
    let plugins = node.description.as_ref().map_or(&[][..], |d| &d.plugins);
    let has = |kind: &str, name: &str| {
        let mut of_kind = plugins.iter().filter_map(|p| p.strip_prefix(kind)).peekable();
        of_kind.peek().is_none() || of_kind.any(|p| p == name || p.strip_suffix(":latest") == Some(name))
    };
    let mut volumes = task.spec.container.mounts.iter().map(|m| &m.volume.driver.name);
    let log = task.spec.log_driver.as_ref().or(task.default_log_driver.as_ref());
    let log = log.map_or("", |d| &d.name);
    volumes.all(|driver| driver.is_empty() || driver == "local" || has("Volume/", driver))
        && (log.is_empty() || log == "none" || has("Log/", log))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Docker names a node's architecture as the kernel does. The `docker` CLI takes the platforms from the
    /// image's manifest.
    #[test]
    fn a_mixed_swarm_places_tasks_by_the_platforms_of_the_image() {
        let linux = |architecture: &&str| Platform {
            architecture: architecture.to_string(),
            os: "linux".into(),
        };
        let fitting = |image: &[&str]| -> Vec<&str> {
            let platforms: Vec<Platform> = image.iter().map(linux).collect();
            let fits = |architecture: &&str| {
                let description = NodeDescription {
                    platform: Some(linux(architecture)),
                    ..Default::default()
                };
                let node = Node {
                    description: Some(description),
                    ..Default::default()
                };
                fits_platform(&node, &platforms)
            };
            ["x86_64", "aarch64"].into_iter().filter(fits).collect()
        };
        assert_eq!(fitting(&["amd64"]), ["x86_64"]);
        assert_eq!(fitting(&["arm64", "unknown"]), ["aarch64"]);
        assert_eq!(fitting(&["s390x", "arm64", "amd64"]), ["x86_64", "aarch64"]);
        assert_eq!(fitting(&[]), ["x86_64", "aarch64"]);
        assert!(fitting(&["riscv64"]).is_empty());
    }
}
