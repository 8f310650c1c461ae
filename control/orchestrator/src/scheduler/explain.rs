//! Explains in full sentences why a node cannot take a task, and what the user can do about it. The rules
//! come from `filter.rs`. Unlike the scheduler, which stops at the first reason, this file lists all reasons.

use skep_model::shell::quote;
use skep_model::*;

use super::filter::{Filter, TaskFilters};
use super::node_info::{NodeInfo, node_infos, reserved, reserved_generic};
use crate::constraint;
use crate::data_rules::{self, DataRules};
use crate::host_ports::host_ports;
use crate::state::*;
use crate::task_failures::FailureTracker;

#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct NodeExplanation {
    pub node: String,
    /// The reasons why the node cannot take the task. The list is empty if the node can take it.
    pub reasons: Vec<Reason>,
}

#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Reason {
    pub text: String,
    /// A command or an instruction with which the user can fix the problem.
    pub remedy: String,
}

fn reason(text: impl Into<String>, remedy: impl Into<String>) -> Reason {
    Reason {
        text: text.into(),
        remedy: remedy.into(),
    }
}

/// Explains for each node whether it can take a pending task. Nodes with the fewest reasons come first, as
/// they are easiest to fix.
pub fn explain_nodes(state: &ClusterState, task: &Task, now: Timestamp) -> Vec<NodeExplanation> {
    let tracker = FailureTracker::default();
    let failures = tracker.by_version(now);
    let filters = TaskFilters::new(state, task, &failures);
    let pin = filters.pinned_node(task);
    let infos = node_infos(state);
    // If the task was made for one node, only that node is checked.
    let candidates = infos.iter().filter(|info| !info.node.has_left);
    let candidates = candidates.filter(|info| !task.preassigned || pin == Some(&info.node.id));
    let mut candidates: Vec<&NodeInfo> = candidates.collect();
    candidates.sort_by_key(|info| pin.is_some_and(|pin| pin != info.node.id));
    let mut explanations: Vec<NodeExplanation> = candidates
        .into_iter()
        .map(|info| NodeExplanation {
            node: node_name(info.node).to_string(),
            reasons: match pin.filter(|pin| *pin != info.node.id) {
                Some(pin) => vec![pinned_elsewhere(state, task, &filters, pin)],
                None => filters
                    .failed_filters(info)
                    .map(|filter| {
                        let mut reason = explain_filter(state, task, info, filter);
                        if matches!(filter, Filter::Ready | Filter::Resources)
                            && let Some(choices) = filters.data.pin_choices(info.node, &filter.obstacle())
                        {
                            reason.remedy = choices;
                        }
                        reason
                    })
                    .collect(),
            },
        })
        .collect();
    explanations.sort_by_key(|explanation| explanation.reasons.len());
    explanations
}

fn pinned_elsewhere(state: &ClusterState, task: &Task, filters: &TaskFilters, pin: &NodeId) -> Reason {
    let name = state.name_of_node(pin);
    match state
        .nodes
        .get(pin)
        .and_then(|node| filters.data.describe_pin(node))
    {
        Some((text, remedy)) => reason(text, remedy),
        None => reason(
            format!("the task must first start on {name}, where it ran in Docker Swarm"),
            format!(
                "let the task run on {name}, and see whether it is available: docker node ls; or {}",
                data_rules::give_up_advice(&task.service.name)
            ),
        ),
    }
}

/// Explains why the node fails this filter.
pub fn explain_filter(state: &ClusterState, task: &Task, info: &NodeInfo, filter: Filter) -> Reason {
    let node = info.node;
    let name = node_name(node);
    let service = &task.service.name;
    match filter {
        Filter::Ready => unavailable(node),
        Filter::Connectivity => reason(
            "overlay networks do not work between it and most other nodes",
            format!("run skep doctor on {name}"),
        ),
        Filter::Resources => reason(
            missing_resources(task, info),
            format!(
                "add a node, or reserve less: docker service update --reserve-memory or --reserve-cpu {service}"
            ),
        ),
        Filter::Plugin => reason(
            "it lacks the plugin of a volume or log driver",
            format!("docker plugin install on {name}"),
        ),
        Filter::Constraint => {
            let (text, actual) = constraint::first_unmet(task.spec.constraints(), node).unwrap_or_default();
            let actual = if actual.is_empty() { "nothing" } else { actual };
            let key = text.split(['=', '!']).next().unwrap_or_default().trim();
            let remedy = match key.strip_prefix("node.labels.") {
                Some(label) => format!(
                    "docker node update --label-add {}=VALUE {}",
                    quote(label),
                    quote(name)
                ),
                None => format!("docker service update --constraint-rm {} {service}", quote(text)),
            };
            reason(format!("it does not meet {text}: it has {actual} there"), remedy)
        }
        Filter::Platform => {
            let platform = node.description.as_ref().and_then(|d| d.platform.as_ref());
            let architecture = platform.map_or("unknown", |platform| &platform.architecture);
            reason(
                format!("the image is not built for its platform, {architecture}"),
                "build the image for this platform too",
            )
        }
        Filter::HostPort => port_conflict(state, task, node),
        Filter::MaxReplicas => {
            let max_replicas = task.spec.placement.as_ref().map_or(0, |p| p.max_replicas);
            reason(
                format!("it has as many tasks of the service as it may, {max_replicas}"),
                format!(
                    "docker service update --replicas-max-per-node {} {service}",
                    max_replicas + 1
                ),
            )
        }
        Filter::Data => {
            let data = DataRules::for_task(state, task, None);
            let text = data.wait_on(&node.id).map_or("", |wait| &wait.text);
            match data.wait() {
                Some(_) => reason(text, "skep status"),
                None => reason(text, "skep volume ls"),
            }
        }
        Filter::Import => reason("the task ran on another node in Docker Swarm", ""),
    }
}

fn unavailable(node: &Node) -> Reason {
    let name = node_name(node);
    match (node.state(), node.spec.availability()) {
        (NodeState::Down | NodeState::Disconnected, _) => reason(
            "it is down",
            format!(
                "start it again; or, if it is lost for good, remove it, and give up the data of its volumes: {}",
                node_removal_advice(node, name)
            ),
        ),
        (NodeState::Unknown, _) if node.message.is_empty() => {
            reason("it has not reported yet", format!("run skep status on {name}"))
        }
        (NodeState::Unknown, _) => reason(
            format!("it cannot work: {}", node.message),
            format!("run skep doctor on {name}"),
        ),
        (NodeState::Ready, availability) => reason(
            match availability {
                Availability::Drain => "it is drained",
                _ => "it is paused",
            },
            format!("docker node update --availability active {}", quote(name)),
        ),
    }
}

/// Lists the task's reservations for which the node has too few resources.
fn missing_resources(task: &Task, info: &NodeInfo) -> String {
    let (nano_cpus, memory) = reserved(&task.spec);
    let cpus = |nano: i64| format!("{:.2}", nano.max(0) as f64 / 1e9);
    let mebibytes = |bytes: i64| bytes.max(0) >> 20;
    let mut texts = Vec::new();
    if nano_cpus != 0 && nano_cpus > info.nano_cpus {
        texts.push(format!(
            "the task reserves {} CPUs, and the node has {} left",
            cpus(nano_cpus),
            cpus(info.nano_cpus)
        ));
    }
    if memory != 0 && memory > info.memory {
        texts.push(format!(
            "the task reserves {} MiB, and the node has {} left",
            mebibytes(memory),
            mebibytes(info.memory)
        ));
    }
    if !info.generic.has_enough(reserved_generic(&task.spec)) {
        let kinds = reserved_generic(&task.spec)
            .iter()
            .map(|request| request.kind.as_str());
        let kinds: Vec<&str> = kinds.collect();
        texts.push(format!(
            "the task reserves {}, and the node has too few left",
            kinds.join(" and ")
        ));
    }
    texts.join("; ")
}

/// Builds the reason for a host port conflict. The text names the service that already uses the port.
fn port_conflict(state: &ClusterState, task: &Task, node: &Node) -> Reason {
    let requested: Vec<PortKey> = host_ports(&task.ports).collect();
    let conflict = state.tasks.by(By::LiveOn, &node.id).find_map(|other| {
        let port = host_ports(&other.ports).find(|port| requested.contains(port))?;
        Some((other.service.name.as_str(), port.1))
    });
    let (service, port) = conflict.unwrap_or_default();
    reason(
        format!("its port {port} is taken by a task of {service}"),
        "publish another port, or add a node",
    )
}
