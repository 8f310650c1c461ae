//! Builds the snapshot of the swarm that the dashboard shows (`GET /skep/watch`). Selects the tasks and
//! fields to include, and finds the changes since the previous snapshot. `dashboard_load.rs` computes CPU,
//! memory and traffic.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use skep_model::api::finding::{Finding, Health};
use skep_model::*;
use skep_orchestrator::floating_ip::format_ip;
use skep_orchestrator::ipam::Subnets;
use skep_orchestrator::network::encryption::is_encrypted;
use skep_orchestrator::public_errors::public_error;
use skep_orchestrator::state::{
    ClusterState, RecordKey, Records, SlotKey, has_ended, node_name, should_run, slot_key_of,
};
use skep_orchestrator::swarm_summary::{self, ServiceTasks};
use skep_orchestrator::task_diff::is_up_to_date;

use super::dashboard_events::{self, Route, ServiceHealth};
use super::dashboard_objects::{self, Objects, encode, encode_objects, encode_or_reuse, push_member};
use super::dto::node::message;

#[cfg(test)]
mod tests;

const NO_LEADER: &str = "Its state is unknown, because this manager has no leader.";

/// The swarm as the dashboard shows it at one moment.
#[derive(Debug, Default)]
pub struct Snapshot {
    swarm: Arc<str>,
    nodes: Objects,
    services: Objects,
    tasks: Objects,
    networks: Objects,
    floating_ips: Objects,
}

/// The data from which a snapshot is built.
#[derive(Clone, Default)]
pub struct SnapshotInput {
    pub state: Arc<ClusterState>,
    pub leader: Option<NodeId>,
    pub status: Arc<RuntimeStatus>,
}

/// Runtime status that is not part of the swarm's state.
#[derive(Debug, Default, PartialEq)]
pub struct RuntimeStatus {
    /// The swarm's health, as `GET /skep/status` reports it.
    pub health: Health,
    pub findings: Vec<Finding>,
    pub silenced: Vec<Finding>,
    pub effects: Vec<Finding>,
    /// The health of each service, by name.
    pub services: BTreeMap<String, ServiceHealth>,
    /// The routes of each service, by name.
    pub routes: BTreeMap<String, Vec<Route>>,
    /// For each floating IP, the name of the node that currently holds it.
    pub active_nodes: BTreeMap<String, String>,
}

/// Builds a snapshot. `before` holds the previous input and snapshot, so that unchanged objects can be
/// reused.
pub fn build_snapshot(input: &SnapshotInput, before: Option<(&SnapshotInput, &Snapshot)>) -> Snapshot {
    let state = &*input.state;
    let old = before.map(|(input, _)| &*input.state);
    let has_same_leader = before.is_some_and(|(old, _)| old.leader == input.leader);
    let has_same_networks = old.is_some_and(|old| old.networks.changes_to(&state.networks).next().is_none());
    let same_nodes = old.filter(|_| has_same_leader && has_same_networks);
    let is_same_node = |node: &Arc<Node>| is_unchanged(same_nodes.map(|old| &old.nodes), &node.id, node);
    let is_same_task = |task: &Arc<Task>| is_unchanged(old.map(|old| &*old.tasks), &task.id, task);
    let nodes = state.nodes.values();
    let subnets = Subnets::from_state(state);
    let tasks = visible_tasks(state);
    let previous = |objects: fn(&Snapshot) -> &Objects| before.map(|(_, snapshot)| objects(snapshot));
    let old_nodes = previous(|old| &old.nodes);
    let old_tasks = previous(|old| &old.tasks);
    Snapshot {
        swarm: encode_or_reuse(
            before.map(|(_, old)| &old.swarm),
            &swarm(state, input.leader.as_ref(), &input.status),
        ),
        nodes: nodes
            .map(|node| {
                let cached = old_nodes
                    .and_then(|old| old.get(node.id.as_str()))
                    .filter(|_| is_same_node(node));
                let text = cached.cloned();
                let make = || encode(&self::node(&subnets, node, input.leader.as_ref())).into();
                (node.id.to_string(), text.unwrap_or_else(make))
            })
            .collect(),
        tasks: tasks
            .into_iter()
            .map(|task| {
                let cached = old_tasks
                    .and_then(|old| old.get(task.id.as_str()))
                    .filter(|_| is_same_task(task));
                let text = cached.cloned();
                let make = || encode(&self::task(state, task)).into();
                (task.id.to_string(), text.unwrap_or_else(make))
            })
            .collect(),
        services: encode_objects(previous(|old| &old.services), services(state, &input.status)),
        networks: encode_objects(previous(|old| &old.networks), networks(state)),
        floating_ips: encode_objects(
            previous(|old| &old.floating_ips),
            floating_ips(state, &input.status),
        ),
    }
}

fn is_unchanged<T, K: RecordKey>(objects: Option<&Records<T, K>>, id: &K, object: &Arc<T>) -> bool {
    let stored = objects.and_then(|objects| objects.get::<K>(id));
    stored.is_some_and(|stored| Arc::ptr_eq(stored, object))
}

fn swarm(state: &ClusterState, leader: Option<&NodeId>, status: &RuntimeStatus) -> dashboard_events::Swarm {
    let finding = |finding: &Finding| dashboard_events::Finding {
        object: finding.object.clone(),
        severity: finding.severity,
        text: finding.text.clone(),
        advice: finding.advice.clone(),
    };
    dashboard_events::Swarm {
        id: state
            .cluster
            .as_ref()
            .map_or_else(ClusterId::new, |cluster| cluster.id.clone()),
        health: match status.health {
            _ if leader.is_none() => "down",
            Health::Healthy => "healthy",
            _ => "degraded",
        },
        findings: status.findings.iter().map(finding).collect(),
        silenced: status.silenced.iter().map(finding).collect(),
        effects: status.effects.iter().map(finding).collect(),
        managers: swarm_summary::managers(state).count(),
        leader: leader.cloned(),
        version: skep_common::version::get(),
    }
}

fn node(subnets: &Subnets, node: &Node, leader: Option<&NodeId>) -> dashboard_events::Node {
    let none = NodeDescription::default();
    let description = node.description.as_ref().unwrap_or(&none);
    // Only a leader records the states of nodes, so without one they may be out of date.
    let (state, message) = match leader {
        Some(_) => (node.state(), message(node, subnets.overlaps(node))),
        None => (NodeState::Unknown, NO_LEADER.to_string()),
    };
    dashboard_events::Node {
        name: node_name(node).to_string(),
        address: node.address.clone(),
        role: node.spec.role().as_str(),
        is_leader: leader == Some(&node.id),
        state: state.as_str(),
        availability: node.spec.availability().as_str(),
        message,
        engine: description.engine_version.clone(),
        cpus: description.nano_cpus / 1_000_000_000,
        memory: description.memory,
        labels: node.spec.labels.clone(),
    }
}

fn services<'a>(
    state: &'a ClusterState,
    status: &RuntimeStatus,
) -> impl Iterator<Item = (&'a str, dashboard_events::Service)> {
    let services = swarm_summary::services(state).into_iter();
    services.map(move |entry| (entry.service.id.as_str(), service(state, &entry, status)))
}

fn service(
    state: &ClusterState,
    counted: &ServiceTasks,
    runtime: &RuntimeStatus,
) -> dashboard_events::Service {
    let ServiceTasks {
        service,
        tasks,
        status,
    } = counted;
    let spec = &service.spec;
    let (desired, completed) = desired_and_completed(counted);
    let ports = service.ports.iter().map(|port| dashboard_events::Port {
        published: port.published_port,
        target: port.target_port,
        protocol: port.protocol().as_str(),
        mode: port.publish_mode().as_str(),
    });
    let networks = skep_orchestrator::state::networks_of(spec).iter();
    dashboard_events::Service {
        name: spec.name.clone(),
        stack: spec.labels.get(STACK_LABEL).cloned().unwrap_or_default(),
        image: image_name::without_digest(&spec.task.container.image).to_string(),
        mode: mode(service),
        version: service.user_version,
        desired,
        running: status.running_tasks,
        completed,
        stops_on_update: stops_on_update(counted),
        // The status is polled, so it lacks a new service.
        health: (runtime.services.get(&spec.name).copied()).unwrap_or(ServiceHealth::Starting),
        created_at: to_millis(service.meta.created_at),
        updated_at: to_millis(service.meta.updated_at),
        update: service
            .update_status
            .as_ref()
            // A cron job's update status never completes, so it is hidden. The next run uses the new spec.
            .filter(|_| service.cron.is_none())
            .map(|status| update_progress(state, service, status, tasks)),
        ports: ports.collect(),
        networks: networks.map(|network| network.target.clone()).collect(),
        routes: runtime.routes.get(&spec.name).cloned().unwrap_or_default(),
    }
}

/// Returns how many tasks the service wants, and how many of them have completed for good.
fn desired_and_completed(counted: &ServiceTasks) -> (u64, u64) {
    let (desired, completed) = (counted.status.desired_tasks, counted.status.completed_tasks);
    match &counted.service.spec.mode {
        _ if counted.service.cron.is_some() => (desired, 0),
        Some(ServiceMode::ReplicatedJob(job)) => (job.total_completions, completed),
        Some(ServiceMode::GlobalJob(_)) => (desired + completed, completed),
        _ => (desired, desired.saturating_sub(counted.expected_tasks())),
    }
}

fn stops_on_update(counted: &ServiceTasks) -> bool {
    let config = counted.service.spec.update;
    let config = config.unwrap_or_else(UpdateConfig::swarm_default);
    let running = counted.status.running_tasks;
    counted.is_long_running()
        && running > 0
        && config.order() != UpdateOrder::StartFirst
        && (config.parallelism == 0 || config.parallelism >= running)
}

fn mode(service: &Service) -> &'static str {
    match &service.spec.mode {
        _ if service.cron.is_some() => "cron",
        Some(ServiceMode::Global(_)) => "global",
        Some(ServiceMode::ReplicatedJob(_)) => "replicated job",
        Some(ServiceMode::GlobalJob(_)) => "global job",
        Some(ServiceMode::Replicated(_)) | None => "replicated",
    }
}

/// The progress of an update: how many of the desired slots run the current spec.
fn update_progress(
    state: &ClusterState,
    service: &Service,
    status: &UpdateStatus,
    tasks: &[&Task],
) -> dashboard_events::UpdateProgress {
    let is_new = |task: &&&Task| {
        let node = state.nodes.get(&task.node_id).map(|node| &**node);
        task.status.state() == TaskState::Running && is_up_to_date(service, task, node)
    };
    let desired = tasks.iter().filter(|task| should_run(task));
    let slots: BTreeSet<_> = desired.clone().map(|task| slot_key_of(task)).collect();
    let done: BTreeSet<_> = desired.filter(is_new).map(|task| slot_key_of(task)).collect();
    dashboard_events::UpdateProgress {
        state: status.state(),
        message: status.message.clone(),
        started_at: status.started_at.map(to_millis),
        done: done.len(),
        total: slots.len(),
    }
}

/// Returns the tasks that the dashboard shows: all that have not ended, and the newest ended task of each
/// slot.
fn visible_tasks(state: &ClusterState) -> Vec<&Arc<Task>> {
    let mut live = Vec::new();
    let mut ended: BTreeMap<(&str, SlotKey), &Arc<Task>> = BTreeMap::new();
    for task in state.tasks.values() {
        if !has_ended(task) {
            live.push(task);
            continue;
        }
        let newest = ended.entry((&task.service_id, slot_key_of(task))).or_insert(task);
        if task.meta.created_at > newest.meta.created_at {
            *newest = task;
        }
    }
    live.extend(ended.into_values());
    live
}

fn task(state: &ClusterState, task: &Task) -> dashboard_events::Task {
    let suffix = match slot_key_of(task) {
        SlotKey::Node(id) => state.name_of_node(id).to_string(),
        SlotKey::Slot(slot) => slot.to_string(),
    };
    dashboard_events::Task {
        name: format!("{}.{suffix}", task.service.name),
        service: task.service_id.clone(),
        node: task.node_id.clone(),
        state: task.status.state().as_str(),
        desired_state: task.desired_state().as_str(),
        since: to_millis(task.status.timestamp),
        message: public_error(task),
        image: image_name::without_digest(&task.spec.container.image).to_string(),
    }
}

fn networks(state: &ClusterState) -> impl Iterator<Item = (&str, dashboard_events::Network)> {
    state.networks.values().map(|network| {
        let spec = &network.spec;
        let value = dashboard_events::Network {
            name: spec.name.clone(),
            driver: match spec.driver.as_str() {
                "" => OVERLAY.to_string(),
                driver => driver.to_string(),
            },
            subnets: network.ipam.iter().map(|ipam| ipam.subnet.clone()).collect(),
            is_encrypted: is_encrypted(state, network),
            is_internal: spec.internal,
            is_attachable: spec.attachable,
        };
        (network.id.as_str(), value)
    })
}

fn floating_ips<'a>(
    state: &'a ClusterState,
    status: &RuntimeStatus,
) -> impl Iterator<Item = (&'a str, dashboard_events::FloatingIp)> {
    let by_index: BTreeMap<u32, &Node> = state.nodes.values().map(|node| (node.index, &**node)).collect();
    state.floating_ips.values().map(move |address| {
        let owners = address.owners.iter().filter_map(|owner| by_index.get(owner));
        let active_node = status.active_nodes.get(&format_ip(address));
        let active_node = active_node.and_then(|name| owners.clone().find(|node| node_name(node) == name));
        let text = address.spec.address.as_str();
        let value = dashboard_events::FloatingIp {
            active_node: active_node.map(|node| node.id.clone()),
            owners: owners.map(|node| node.id.clone()).collect(),
        };
        (text.split('/').next().unwrap_or(text), value)
    })
}

fn to_millis(at: Timestamp) -> i64 {
    at / 1_000_000
}

/// Encodes the first event of a stream, with the full snapshot. `local_name` is the name of this node.
pub fn full_event(snapshot: &Snapshot, at: Timestamp, local_name: &str, can_change: bool) -> String {
    let head = encode(&dashboard_events::SnapshotHeader {
        at: to_millis(at),
        local_node: local_name.to_string(),
        can_change,
    });
    let mut text = head.trim_end_matches('}').to_string();
    push_member(&mut text, "swarm", &snapshot.swarm);
    for (kind, all) in kinds(snapshot) {
        dashboard_objects::push_all(&mut text, kind, all);
    }
    text.push('}');
    text
}

/// Encodes the event that tells an idle client the time, and that its connection works.
pub fn heartbeat_event(at: Timestamp) -> String {
    encode(&dashboard_events::ChangeHeader { at: to_millis(at) })
}

/// Encodes the changes from `old` to `new`. Returns `None` if there are none.
pub fn delta_event(old: &Snapshot, new: &Snapshot, at: Timestamp) -> Option<String> {
    let head = encode(&dashboard_events::ChangeHeader { at: to_millis(at) });
    let mut text = head.trim_end_matches('}').to_string();
    let start = text.len();
    if old.swarm != new.swarm {
        push_member(&mut text, "swarm", &new.swarm);
    }
    for ((kind, old), (_, new)) in kinds(old).into_iter().zip(kinds(new)) {
        dashboard_objects::push_changes(&mut text, kind, old, new);
    }
    let has_changed = text.len() > start;
    text.push('}');
    has_changed.then_some(text)
}

fn kinds(snapshot: &Snapshot) -> [(&'static str, &Objects); 5] {
    [
        ("nodes", &snapshot.nodes),
        ("services", &snapshot.services),
        ("tasks", &snapshot.tasks),
        ("networks", &snapshot.networks),
        ("floating_ips", &snapshot.floating_ips),
    ]
}
