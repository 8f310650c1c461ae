//! `/metrics/swarm`: a manager's metrics about nodes, services, managers and certificates. All managers
//! report the same values, apart from `skep_raft_*`, so queries use `max by (...)`. A manager without a
//! leader reports nothing about the swarm: its values may be out of date, and could hide those of the other
//! managers.

use std::collections::{BTreeMap, BTreeSet};

use skep_host::core::prometheus::{Label, TextEncoder};
use skep_manager::LogStats;
use skep_model::api::finding::FindingId;
use skep_model::{
    Availability, Node, NodeState, STACK_LABEL, Service, ServiceId, ServiceMode, StringEnum, TaskId,
    TaskState,
};
use skep_orchestrator::conditions::{Evidence, HealthIssue, is_reported_by, silences};
use skep_orchestrator::state::{ClusterState, is_job, node_name};
use skep_orchestrator::swarm_summary::{self, ServiceTasks, members, quorum};

use super::access_and_targets::unique_names;

/// The inputs of the swarm metrics that are not part of the replicated cluster state.
#[derive(Clone, Debug, Default)]
pub struct ManagerMetrics {
    pub evidence: Evidence,
    /// The issues that are not silenced.
    pub issues: Vec<HealthIssue>,
    pub is_leader: bool,
    /// This manager is the leader, or is in contact with it.
    pub has_leader: bool,
    /// Whether this manager has a leader, or lost it so recently that an election may still be running.
    pub is_current: bool,
    pub log: LogStats,
}

impl ManagerMetrics {
    /// Whether `object` has a finding with this id.
    fn has_issue(&self, id: &FindingId, object: &str) -> bool {
        self.issues.iter().any(|issue| issue.matches(id, object))
    }
}

/// Counts failed tasks. `update` must be called regularly: the managers keep only the latest tasks of each
/// slot, so a failed task that is deleted between two calls is never counted.
#[derive(Debug, Default)]
pub struct TaskFailures {
    seen: BTreeSet<TaskId>,
    /// The number of failed tasks, by service id.
    counts: BTreeMap<ServiceId, u64>,
    is_initialized: bool,
}

impl TaskFailures {
    pub fn update(&mut self, state: &ClusterState) {
        let tasks = state.tasks.values();
        let failed =
            tasks.filter(|task| [TaskState::Failed, TaskState::Rejected].contains(&task.status.state()));
        let mut seen = BTreeSet::new();
        for task in failed {
            // Failures from before the first update are not counted.
            if self.is_initialized && !self.seen.contains(&task.id) {
                *self.counts.entry(task.service_id.clone()).or_default() += 1;
            }
            seen.insert(task.id.clone());
        }
        self.seen = seen;
        self.counts
            .retain(|service, _| state.services.contains_key(service));
        self.is_initialized = true;
    }
}

pub fn write(text: &mut TextEncoder, state: &ClusterState, facts: &ManagerMetrics, failures: &TaskFailures) {
    if facts.is_current {
        let names = unique_names(members(state).map(|node| (node.id.as_str(), node_name(node))));
        let counted = swarm_summary::services(state);
        nodes(text, state, &names, facts);
        services(text, &counted, failures);
        updates_and_schedules(text, &counted, facts);
        certificates(text, facts);
        health_issues(text, &facts.issues, &names);
        active_silences(text, state, facts, &names);
    }
    managers(text, state, facts);
}

fn certificates(text: &mut TextEncoder, facts: &ManagerMetrics) {
    let help = "When a gateway certificate became valid.";
    let mut begins = text.gauge("skep_gateway_certificate_start_timestamp_seconds", help);
    for (names, validity) in &facts.evidence.certificates {
        begins.add(
            &[("names", names), ("certificate", &validity.name)],
            validity.not_before,
        );
    }
    let help = "When a gateway certificate expires. Those that Skep ordered are renewed before that.";
    let mut ends = text.gauge("skep_gateway_certificate_expiry_timestamp_seconds", help);
    for (names, validity) in &facts.evidence.certificates {
        ends.add(
            &[("names", names), ("certificate", &validity.name)],
            validity.not_after,
        );
    }
}

/// Writes one series for each health issue. The issue's text is not a label, because each change of the text
/// would start a new series.
fn health_issues(text: &mut TextEncoder, issues: &[HealthIssue], nodes: &BTreeMap<&str, String>) {
    let mut family = text.gauge(
        "skep_health_issue",
        "1: 'skep status' shows this issue, with its remedy.",
    );
    let series = issues.iter().map(|issue| {
        let object = nodes.get(issue.object.as_str()).unwrap_or(&issue.object);
        (issue.finding.id.as_str(), object, issue.finding.severity.as_str())
    });
    for (id, object, severity) in series.collect::<BTreeSet<_>>() {
        family.add(&[("check", id), ("object", object), ("severity", severity)], 1);
    }
}

fn active_silences(
    text: &mut TextEncoder,
    state: &ClusterState,
    facts: &ManagerMetrics,
    nodes: &BTreeMap<&str, String>,
) {
    let help = "1: this check is silenced on this object, so skep_health_issue omits it.";
    let mut family = text.gauge("skep_silence", help);
    let series = silences::active(state, facts.evidence.time()).map(|silence| {
        let object = nodes.get(silence.object.as_str()).unwrap_or(&silence.object);
        (&silence.check, object)
    });
    for (check, object) in series.collect::<BTreeSet<_>>() {
        family.add(&[("check", check), ("object", object)], 1);
    }
}

fn nodes(
    text: &mut TextEncoder,
    state: &ClusterState,
    names: &BTreeMap<&str, String>,
    facts: &ManagerMetrics,
) {
    let mut gauge = |name: &str, help: &str, value: &dyn Fn(&Node) -> bool| {
        let mut family = text.gauge(name, help);
        for node in members(state) {
            let role = if node.raft_id == 0 { "worker" } else { "manager" };
            let labels = [("node", names[node.id.as_str()].as_str()), ("role", role)];
            family.add(&labels, u8::from(value(node)));
        }
    };
    let help = "1: the node works. 0: it is down, or cannot run new tasks.";
    gauge("skep_node_ready", help, &|node| node.state() == NodeState::Ready);
    let help = "1: the node gets new tasks. 0: it is paused or drained.";
    let is_active = |node: &Node| node.spec.availability() == Availability::Active;
    gauge("skep_node_active", help, &is_active);
    let help = "1: the node is up but has a problem. 'skep status' shows it.";
    gauge("skep_node_degraded", help, &|node| {
        let mut own = facts
            .issues
            .iter()
            .filter(|issue| issue.object == node.id.as_str());
        own.any(|issue| is_reported_by(node, &issue.finding.id))
    });
}

fn services(text: &mut TextEncoder, services: &[ServiceTasks], failures: &TaskFailures) {
    let help = "Desired number of tasks. Jobs and cron jobs have fewer running tasks when they are done.";
    let mut desired = text.gauge("skep_service_tasks_desired", help);
    for ServiceTasks { service, status, .. } in services {
        desired.add(&labels(service), status.desired_tasks);
    }
    let mut running = text.gauge("skep_service_tasks_running", "Tasks of the service that run.");
    for ServiceTasks { service, status, .. } in services {
        running.add(&labels(service), status.running_tasks);
    }
    let help = "Tasks of the service that failed since the first scrape.";
    let mut failed = text.counter("skep_service_tasks_failed_total", help);
    for ServiceTasks { service, .. } in services {
        let count = failures.counts.get(&service.id).copied().unwrap_or(0);
        failed.add(&labels(service), count);
    }
    let help = "1: the state of the service's last update, such as updating, paused or completed.";
    let mut updates = text.gauge("skep_service_update_state", help);
    for ServiceTasks { service, .. } in services {
        if let Some(update) = &service.update_status {
            let [service, stack, _] = labels(service);
            updates.add(&[service, stack, ("state", update.state().as_str())], 1);
        }
    }
}

/// Writes the metrics of service updates and schedules.
fn updates_and_schedules(text: &mut TextEncoder, services: &[ServiceTasks], facts: &ManagerMetrics) {
    let help = "Tasks that the running update has replaced. Meanwhile the service may lack tasks.";
    let mut replaced = text.gauge("skep_service_update_tasks_replaced", help);
    for counted in services {
        if let Some(count) = counted.replaced() {
            replaced.add(&labels(counted.service)[..2], count);
        }
    }
    let help = "1: the last update did not succeed. It is paused, or was rolled back automatically.";
    let mut failed = text.gauge("skep_service_update_failed", help);
    for ServiceTasks { service, .. } in services {
        let is_failed = facts.has_issue(&FindingId::Update, &service.spec.name);
        failed.add(&labels(service)[..2], u8::from(is_failed));
    }
    let help = "1: the last run of the service's schedule failed or was missed.";
    let mut failed = text.gauge("skep_service_run_failed", help);
    for ServiceTasks { service, .. } in services.iter().filter(|entry| entry.service.cron.is_some()) {
        let is_failed = facts.has_issue(&FindingId::Cron, &service.spec.name);
        failed.add(&labels(service)[..2], u8::from(is_failed));
    }
}

fn labels(service: &Service) -> [Label<'_>; 3] {
    let stack = service.spec.labels.get(STACK_LABEL).map_or("", String::as_str);
    [
        ("service", &service.spec.name),
        ("stack", stack),
        ("mode", mode(service)),
    ]
}

/// The `mode` label. Only `replicated` and `global` services are meant to run all the time.
pub fn mode(service: &Service) -> &'static str {
    match &service.spec.mode {
        _ if service.cron.is_some() => "scheduled",
        _ if is_job(&service.spec) => "job",
        Some(ServiceMode::Global(_)) => "global",
        _ => "replicated",
    }
}

fn managers(text: &mut TextEncoder, state: &ClusterState, facts: &ManagerMetrics) {
    let (managers, needed) = quorum(state, &facts.evidence.reachable_managers);
    let all = managers.total;
    let reachable = managers.healthy;
    text.gauge("skep_managers", "Managers of the swarm.")
        .add(&[], all);
    text.gauge("skep_managers_reachable", "Reachable managers.")
        .add(&[], reachable);
    let help = "How many more managers may fail before the swarm takes no changes.";
    text.gauge("skep_managers_failure_tolerance", help)
        .add(&[], reachable.saturating_sub(needed));
    let log = facts.log;
    for (name, help, value) in [
        (
            "skep_raft_is_leader",
            "1: this manager leads the swarm.",
            u64::from(facts.is_leader),
        ),
        (
            "skep_raft_has_leader",
            "1: this manager is the leader or in contact with it. 0: its view of nodes and services may be stale.",
            u64::from(facts.has_leader),
        ),
        (
            "skep_raft_term",
            "The Raft term. It rises by a large step with each election, and should rarely change.",
            log.term,
        ),
        (
            "skep_raft_last_index",
            "Index of the last entry in this manager's Raft log.",
            log.last,
        ),
        (
            "skep_raft_applied_index",
            "Index of the last Raft log entry that this manager has applied.",
            log.applied,
        ),
        (
            "skep_raft_snapshot_index",
            "Index of the last Raft log entry in this manager's snapshot.",
            log.snapshot,
        ),
    ] {
        text.gauge(name, help).add(&[], value);
    }
}
