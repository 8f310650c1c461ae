//! `/metrics/swarm`: what a manager knows of nodes, services, managers and certificates. All managers report the same values, apart
//! from `skep_raft_*`, so queries use `max by (...)`. A manager without a leader reports nothing about the swarm: its values may be out
//! of date, and could hide those of the other managers.

use std::collections::{BTreeMap, BTreeSet};

use skep_control::api::{ServiceStatus, service_status};
use skep_control::manager::LogFigures;
use skep_swarm::core::cron::swarm_labels;
use skep_swarm::core::state::{ClusterState, is_job, node_name};
use skep_swarm::model::{Availability, Node, NodeState, Service, ServiceMode, TaskState};

use super::readers::unique;
use super::text::{Label, Text};
use crate::core::faults::{self, is_down, troubled};

/// Label of a service that `docker stack deploy` made.
pub const STACK: &str = "com.docker.stack.namespace";

/// What a manager knows beside the swarm's state.
#[derive(Clone, Debug, Default)]
pub struct Facts {
    /// Raft ids of the managers that answer.
    pub answering: BTreeSet<u64>,
    pub is_leader: bool,
    /// It leads, or hears who does.
    pub has_leader: bool,
    /// It had a leader a moment ago: elections take a while.
    pub is_current: bool,
    pub log: LogFigures,
    /// Those that the gateway uses, by their names.
    pub certificates: BTreeMap<String, Life>,
}

/// Of a certificate, in Unix time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Life {
    pub begin: i64,
    pub end: i64,
}

/// Counts tasks that failed. The managers keep only the last tasks of each place, so it has to look now and then.
#[derive(Debug, Default)]
pub struct Failures {
    seen: BTreeSet<String>,
    /// By service id.
    counts: BTreeMap<String, u64>,
    has_begun: bool,
}

impl Failures {
    pub fn take(&mut self, state: &ClusterState) {
        let tasks = state.tasks.values();
        let failed =
            tasks.filter(|task| [TaskState::Failed, TaskState::Rejected].contains(&task.status.state()));
        let mut seen = BTreeSet::new();
        for task in failed {
            // Earlier ones are not this moment's.
            if self.has_begun && !self.seen.contains(&task.id) {
                *self.counts.entry(task.service_id.clone()).or_default() += 1;
            }
            seen.insert(task.id.clone());
        }
        self.seen = seen;
        self.counts
            .retain(|service, _| state.services.contains_key(service));
        self.has_begun = true;
    }
}

pub fn write(text: &mut Text, state: &ClusterState, facts: &Facts, failures: &Failures) {
    if facts.is_current {
        nodes(text, state);
        services(text, state, failures);
        certificates(text, facts);
    }
    managers(text, state, facts);
}

fn certificates(text: &mut Text, facts: &Facts) {
    let help = "When the life of a certificate of the gateway began.";
    let mut begins = text.gauge("skep_gateway_certificate_start_timestamp_seconds", help);
    for (names, life) in &facts.certificates {
        begins.add(&[("names", names)], life.begin);
    }
    let help = "When a certificate of the gateway ends. Those that Skep ordered are renewed before.";
    let mut ends = text.gauge("skep_gateway_certificate_expiry_timestamp_seconds", help);
    for (names, life) in &facts.certificates {
        ends.add(&[("names", names)], life.end);
    }
}

fn nodes(text: &mut Text, state: &ClusterState) {
    let nodes: Vec<&Node> = members(state).collect();
    let names = unique(nodes.iter().map(|node| (node.id.as_str(), node_name(node))));
    type Value = fn(&Node) -> bool;
    let families: [(&str, &str, Value); 3] = [
        (
            "skep_node_ready",
            "1: the node works. 0: it is down, or cannot run new tasks.",
            |node| node.state() == NodeState::Ready,
        ),
        (
            "skep_node_active",
            "1: the node gets new tasks. 0: it is paused or drained.",
            |node| node.spec.availability() == Availability::Active,
        ),
        (
            "skep_node_troubled",
            "1: something does not work on the node, which is not down. 'skep status' says what.",
            |node| !is_down(node) && troubled(node).is_some(),
        ),
    ];
    for (name, help, value) in families {
        let mut family = text.gauge(name, help);
        for node in &nodes {
            let role = if node.raft_id == 0 { "worker" } else { "manager" };
            let labels = [("node", names[node.id.as_str()].as_str()), ("role", role)];
            family.add(&labels, u8::from(value(node)));
        }
    }
}

/// Nodes that left stay in the state until somebody removes them.
fn members(state: &ClusterState) -> impl Iterator<Item = &Node> {
    let nodes = state.nodes.values().map(|node| &**node);
    nodes.filter(|node| !node.has_left)
}

fn services(text: &mut Text, state: &ClusterState, failures: &Failures) {
    let services: Vec<(&Service, ServiceStatus)> = state
        .services
        .values()
        .map(|service| (&**service, service_status(state, service)))
        .collect();
    let help = "Tasks that the service shall have. Jobs and schedules (mode) end theirs.";
    let mut wanted = text.gauge("skep_service_tasks_wanted", help);
    for (service, status) in &services {
        wanted.add(&labels(service), status.desired_tasks);
    }
    let mut running = text.gauge("skep_service_tasks_running", "Tasks of the service that run.");
    for (service, status) in &services {
        running.add(&labels(service), status.running_tasks);
    }
    let help = "Tasks of the service that failed, since somebody reads this.";
    let mut failed = text.counter("skep_service_tasks_failed_total", help);
    for (service, _) in &services {
        let count = failures.counts.get(&service.id).copied().unwrap_or(0);
        failed.add(&labels(service), count);
    }
    let help = "1: the state of the service's last update, such as updating, paused or completed.";
    let mut updates = text.gauge("skep_service_update_state", help);
    for (service, _) in &services {
        if let Some(update) = &service.update_status {
            let [service, stack, _] = labels(service);
            updates.add(&[service, stack, ("state", &update.state)], 1);
        }
    }
    changes(text, state, &services);
}

/// How updates and schedules fare.
fn changes(text: &mut Text, state: &ClusterState, services: &[(&Service, ServiceStatus)]) {
    let help = "Tasks that the running update has replaced. Meanwhile the service may lack tasks.";
    let mut replaced = text.gauge("skep_service_update_tasks_replaced", help);
    for (service, _) in services {
        if let Some(count) = faults::replaced(state, service) {
            let [service, stack, _] = labels(service);
            replaced.add(&[service, stack], count);
        }
    }
    let help = "1: the last update did not succeed. It is paused, or was rolled back by itself.";
    let mut failed = text.gauge("skep_service_update_failed", help);
    for (service, _) in services {
        let is_failed = faults::update(state, service).is_some();
        let [service, stack, _] = labels(service);
        failed.add(&[service, stack], u8::from(is_failed));
    }
    let help = "1: the last run of the service's schedule failed or was missed.";
    let mut failed = text.gauge("skep_service_run_failed", help);
    let swarm = swarm_labels(state);
    for (service, _) in services.iter().filter(|(service, _)| service.cron.is_some()) {
        let is_failed = faults::run(&swarm, service).is_some();
        let [service, stack, _] = labels(service);
        failed.add(&[service, stack], u8::from(is_failed));
    }
}

fn labels(service: &Service) -> [Label<'_>; 3] {
    let stack = service.spec.labels.get(STACK).map_or("", String::as_str);
    [
        ("service", &service.spec.name),
        ("stack", stack),
        ("mode", mode(service)),
    ]
}

/// `replicated` and `global` shall run all the time.
pub fn mode(service: &Service) -> &'static str {
    match &service.spec.mode {
        _ if service.cron.is_some() => "scheduled",
        _ if is_job(&service.spec) => "job",
        Some(ServiceMode::Global(_)) => "global",
        _ => "replicated",
    }
}

fn managers(text: &mut Text, state: &ClusterState, facts: &Facts) {
    let managers = members(state).filter(|node| node.raft_id != 0 && !node.manager_address.is_empty());
    let managers: Vec<&Node> = managers.collect();
    let answering = managers
        .iter()
        .filter(|node| facts.answering.contains(&node.raft_id));
    let (all, answering) = (managers.len(), answering.count());
    text.gauge("skep_managers", "Managers of the swarm.")
        .add(&[], all);
    text.gauge("skep_managers_answering", "Managers that answer.")
        .add(&[], answering);
    let help = "How many more managers may fail before the swarm takes no changes.";
    let needed = all / 2 + 1;
    text.gauge("skep_managers_spare", help)
        .add(&[], answering.saturating_sub(needed));
    let log = facts.log;
    for (name, help, value) in [
        (
            "skep_raft_is_leader",
            "1: this manager leads the swarm.",
            u64::from(facts.is_leader),
        ),
        (
            "skep_raft_has_leader",
            "1: this manager leads or hears the leader. 0: it cannot know how nodes and services are.",
            u64::from(facts.has_leader),
        ),
        (
            "skep_raft_term",
            "Rises with each election. It should rarely do so.",
            log.term,
        ),
        (
            "skep_raft_last_index",
            "The newest change that this manager has.",
            log.last,
        ),
        (
            "skep_raft_applied_index",
            "The newest change that this manager works by.",
            log.applied,
        ),
        (
            "skep_raft_snapshot_index",
            "The newest change in this manager's last snapshot.",
            log.snapshot,
        ),
    ] {
        text.gauge(name, help).add(&[], value);
    }
}
