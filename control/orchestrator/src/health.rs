//! Detects health issues in the swarm. Each rule has a condition, a message and a remedy. `skep status`,
//! `skep doctor`, `skep explain`, alerts, the dashboard and the metrics all use these rules, so they always
//! agree.
//!
//! To add a rule, write a function in this file (for volumes: in a submodule), call it in [`find`], and
//! explain its name in `docs/reference/troubleshooting.md`.

pub mod claims;
mod replication;
mod volumes;

use std::collections::{BTreeMap, BTreeSet};

use skep_model::api::finding::Finding;
use skep_model::{
    DiskUsageStats, Node, NodeId, NodeState, Run, RunState, SECOND, TaskState, UpdateState, VolumeRecord,
};

use crate::cron::{settings, swarm_labels};
use crate::duration_format::format_age;
use crate::health_check_errors::without_output;
use crate::state::{ClusterState, node_name, node_removal_advice, should_run};
use crate::swarm_summary::{ServiceTasks, managers, members, quorum, services};
use crate::volume::backups::policy::{ConsistencyGroup, Policy};
use crate::volume::backups::schedule;
use crate::volume::replication::failover::recovery_advice;
use crate::volume_data::local_volumes::record;
use crate::volume_data::records::placement::DataPlacement;
use crate::{feature_level, labels};

type ServiceRule = fn(&ClusterState, &ServiceTasks) -> Option<HealthIssue>;

/// The rules that check one service. Both [`find`] and [`find_for_service`] apply them.
const SERVICE_RULES: [ServiceRule; 4] = [lacks_tasks, job_waits_for_data, update_failed, run_failed];

/// A disk counts as nearly full when its free space is below both `size / DISK_FREE_DIVISOR` and
/// [`DISK_MIN_FREE_BYTES`].
pub const DISK_FREE_DIVISOR: u64 = 10;
pub const DISK_MIN_FREE_BYTES: u64 = 5 << 30;
/// A certificate is reported when less than `1 / CERT_LIFETIME_DIVISOR` of its lifetime remains. Renewal
/// starts when a third remains.
pub const CERT_LIFETIME_DIVISOR: i64 = 6;
/// A certificate is never reported while it is valid for more than this many seconds.
pub const CERT_WARN_SECS: i64 = 14 * DAY;
/// Users get a warning this many seconds before the feature level rises automatically.
const LEVEL_NOTICE_SECS: i64 = 2 * DAY;
const DAY: i64 = 24 * 3600;

/// The input that the rules need in addition to the swarm's state.
#[derive(Clone, Debug, Default)]
pub struct Observations {
    /// The current time in Unix seconds.
    pub now: i64,
    /// The Raft ids of the managers that respond.
    pub reachable_managers: BTreeSet<u64>,
    /// The disks of each node, keyed by node id. Nodes that were not measured are absent.
    pub disks: BTreeMap<NodeId, Disks>,
    /// The certificates that the gateway uses, keyed by the names that they cover.
    pub certificates: BTreeMap<String, Certificate>,
    /// The errors in the gateway's routes, keyed by the name of their service.
    pub route_errors: BTreeMap<String, Vec<String>>,
}

/// A node's disks, each keyed by the path of a directory on that disk.
pub type Disks = BTreeMap<String, DiskUsageStats>;

/// A certificate of the gateway. Times are Unix seconds.
#[derive(Clone, Debug, Default)]
pub struct Certificate {
    /// The name under which the certificate is stored.
    pub name: String,
    pub not_before: i64,
    pub not_after: i64,
    /// True if Skep orders the next certificate itself. False if the user must provide the next certificate.
    pub is_auto_renewed: bool,
    /// The error from ordering the replacement certificate.
    pub order_error: Option<String>,
}

/// A finding about one object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HealthIssue {
    pub finding: Finding,
    /// The name of a service or certificate, or the id of a node. Together with the id of the issue's
    /// `Finding`, this value identifies the issue.
    pub object: String,
    /// A number that changes whenever the swarm makes progress in fixing the issue.
    pub progress: u64,
    /// Whether the issue is minor. A minor issue is shown but triggers no alert.
    pub is_minor: bool,
}

impl HealthIssue {
    pub fn new(object: &str, finding: Finding) -> HealthIssue {
        HealthIssue {
            finding,
            object: object.to_string(),
            progress: 0,
            is_minor: false,
        }
    }

    pub fn matches(&self, id: &str, object: &str) -> bool {
        self.finding.id == id && self.object == object
    }
}

/// Applies all rules.
pub fn find(state: &ClusterState, observations: &Observations) -> Vec<HealthIssue> {
    let mut found = Vec::new();
    let services = services(state);
    for rule in SERVICE_RULES {
        found.extend(services.iter().filter_map(|service| rule(state, service)));
    }
    found.extend(labels_have_no_effect(state));
    for (service, errors) in &observations.route_errors {
        found.extend(routes_are_broken(service, errors));
    }
    found.extend(members(state).filter_map(node_is_down));
    found.extend(members(state).filter_map(node_reports_problem));
    found.extend(claims::refused(state).map(|(object, finding)| HealthIssue::new(&object, finding)));
    let minor = claims::taken_names(state)
        .into_iter()
        .chain(claims::excluded_proxy(state));
    found.extend(minor.map(|(object, finding)| HealthIssue {
        is_minor: true,
        ..HealthIssue::new(&object, finding)
    }));
    for node in members(state) {
        let disks = observations.disks.get(&node.id);
        found.extend(disks.and_then(|disks| disk_is_full(&node.id, node_name(node), disks)));
    }
    for (names, certificate) in &observations.certificates {
        found.extend(certificate_expires(names, certificate, observations));
    }
    for node in members(state).filter(|_| state.backup_repository.is_some()) {
        for group in Policy::for_node(state, &node.id).groups {
            found.extend(backup_is_missing(state, node, &group, observations));
        }
    }
    let now = observations.now.saturating_mul(SECOND);
    for (object, finding) in volumes::find(state, now)
        .into_iter()
        .chain(replication::find(state, now))
    {
        found.push(HealthIssue::new(&object, finding));
    }
    found.extend(password_is_unconfirmed(state));
    found.extend(prune_failed(state));
    found.extend(managers_are_unreachable(state, observations));
    found.extend(level_raise_is_near(state, observations));
    found
}

/// Applies all service rules to one service.
pub fn find_for_service(state: &ClusterState, service_tasks: &ServiceTasks) -> Vec<HealthIssue> {
    SERVICE_RULES
        .iter()
        .filter_map(|rule| rule(state, service_tasks))
        .collect()
}

fn lacks_tasks(state: &ClusterState, service_tasks: &ServiceTasks) -> Option<HealthIssue> {
    let running = service_tasks.status.running_tasks;
    let expected = service_tasks.expected_tasks();
    if running >= expected || !service_tasks.is_long_running() {
        return None;
    }
    let name = &service_tasks.service.spec.name;
    let reason = last_task_error(service_tasks);
    let cause = reason.unwrap_or("still starting");
    let (cause, remedy) = match volume_on_down_node(state, service_tasks) {
        Some(record) => (
            format!("volume {} is on {}, which is down", record.name, record.hostname),
            recovery_advice(state, &record.node_id),
        ),
        None => (
            cause.to_string(),
            format!("docker service ps --no-trunc {name}").into(),
        ),
    };
    let text = format!("service {name} runs {running} of {expected} tasks: {cause}");
    let finding = match running {
        0 if reason.is_some() => Finding::error("service", text, remedy),
        _ => Finding::warning("service", text, remedy),
    };
    Some(HealthIssue {
        progress: service_tasks.replaced().map_or(0, |count| 1 + count),
        ..HealthIssue::new(name, finding)
    })
}

fn job_waits_for_data(state: &ClusterState, service_tasks: &ServiceTasks) -> Option<HealthIssue> {
    if service_tasks.is_long_running() {
        return None;
    }
    let record = volume_on_down_node(state, service_tasks)?;
    let name = &service_tasks.service.spec.name;
    let text = format!(
        "job {name} waits: volume {} is on {}, which is down",
        record.name, record.hostname
    );
    let finding = Finding::warning("service", text, recovery_advice(state, &record.node_id));
    Some(HealthIssue::new(name, finding))
}

/// The volume that a waiting task is pinned to, if its node is down.
fn volume_on_down_node<'a>(
    state: &'a ClusterState,
    service_tasks: &ServiceTasks,
) -> Option<&'a VolumeRecord> {
    let waiting = service_tasks
        .tasks
        .iter()
        .filter(|task| should_run(task) && task.node_id.is_empty());
    let mut records = waiting.filter_map(|task| DataPlacement::for_task(state, task).record);
    let is_taken_over = |node: &Node| {
        state
            .volume_moves
            .values()
            .any(|volume_move| volume_move.from == node.id && !volume_move.phase().is_decided())
    };
    records.find(|record| {
        let node = state.nodes.get(&record.node_id);
        node.is_some_and(|node| is_down(node) && node.imported_role.is_none() && !is_taken_over(node))
    })
}

fn update_failed(_: &ClusterState, service_tasks: &ServiceTasks) -> Option<HealthIssue> {
    let service = service_tasks.service;
    let name = &service.spec.name;
    let status = service.update_status.as_ref()?;
    // Report only automatic rollbacks, because the user already knows about a manual one. Only an automatic
    // rollback drops the previous spec.
    let is_automatic = service.previous_spec.is_none();
    let (what, message) = match status.state() {
        _ if !service_tasks.is_long_running() => return None,
        UpdateState::Paused => ("is paused", status.message.as_str()),
        UpdateState::RollbackPaused => ("failed, and the rollback is paused", status.message.as_str()),
        UpdateState::RollbackStarted | UpdateState::RollbackCompleted if is_automatic => {
            ("failed and was rolled back", "")
        }
        _ => return None,
    };
    let text = match last_task_error(service_tasks).unwrap_or(without_output(message)) {
        "" => format!("the update of service {name} {what}"),
        reason => format!("the update of service {name} {what}: {reason}"),
    };
    let mut remedy = format!("docker service ps --no-trunc {name}; then update it again");
    if status.state == UpdateState::Paused {
        remedy.push_str(&format!(", or docker service rollback {name}"));
    }
    Some(HealthIssue::new(name, Finding::warning("update", text, remedy)))
}

/// The error of the service's newest failed task, without the output of its health check.
fn last_task_error<'a>(service_tasks: &ServiceTasks<'a>) -> Option<&'a str> {
    let tasks = service_tasks.tasks.iter().copied();
    let failed =
        tasks.filter(|task| !task.status.err.is_empty() && task.status.state() != TaskState::Running);
    // Prefer the error of a task that should still be running.
    let newest = failed.max_by_key(|task| (should_run(task), task.status.timestamp));
    newest.map(|task| without_output(&task.status.err))
}

/// Reports a service whose schedule is invalid, or whose last run failed or was missed.
fn run_failed(state: &ClusterState, service_tasks: &ServiceTasks) -> Option<HealthIssue> {
    let spec = &service_tasks.service.spec;
    let cron = service_tasks.service.cron.as_ref()?;
    // Find the latest run that has a result. Running and skipped runs have no result.
    let has_result = |run: &&Run| ![RunState::Running, RunState::Skipped].contains(&run.state());
    let name = &spec.name;
    let last = cron.runs.iter().rfind(has_result);
    let text = match (settings(&swarm_labels(state), &spec.labels), last) {
        (Err(error), _) => format!("service {name} never runs: {error}"),
        (_, Some(run)) if run.state() == RunState::Failed => {
            format!(
                "the last run of service {name} failed: {}",
                without_output(&run.message)
            )
        }
        (_, Some(run)) if run.state() == RunState::Missed => {
            format!("service {name} missed its last run: no manager led the swarm in time")
        }
        _ => return None,
    };
    let remedy = format!("skep cron ls {name}");
    Some(HealthIssue::new(name, Finding::warning("cron", text, remedy)))
}

fn labels_have_no_effect(state: &ClusterState) -> Vec<HealthIssue> {
    let findings = labels::stored_warnings(state)
        .into_iter()
        .map(|(object, warning)| {
            let finding =
                Finding::warning("label", format!("{object}: {warning}"), "fix or remove the label");
            HealthIssue::new(&object, finding)
        });
    findings.collect()
}

fn routes_are_broken(service: &str, errors: &[String]) -> Option<HealthIssue> {
    let text = format!("service {service}: {}", errors.first()?);
    Some(HealthIssue::new(
        service,
        Finding::warning("gateway-route", text, "skep gateway ls"),
    ))
}

fn is_down(node: &Node) -> bool {
    [NodeState::Down, NodeState::Disconnected].contains(&node.state())
}

fn node_is_down(node: &Node) -> Option<HealthIssue> {
    let name = node_name(node);
    let (text, remedy) = match node.imported_role {
        Some(_) => (
            format!("node {name} has not come over from Docker Swarm yet"),
            "skep migrate status".to_string(),
        ),
        None => (
            format!("node {name} is down"),
            format!(
                "start it again; or remove it, and give up the data of its volumes: {}",
                node_removal_advice(node, name)
            ),
        ),
    };
    is_down(node).then(|| HealthIssue::new(&node.id, Finding::warning("node-down", text, remedy)))
}

/// Reports a problem that the node itself has found.
fn node_reports_problem(node: &Node) -> Option<HealthIssue> {
    let name = node_name(node);
    let text = format!("node {name} reports: {}", node.message);
    let finding = Finding::warning("node", text, format!("run skep doctor on {name}"));
    (!node.message.is_empty() && !is_down(node)).then(|| HealthIssue::new(&node.id, finding))
}

/// Reports the fullest disk of a node if that disk is nearly full. This rule needs no swarm state, so workers
/// apply it too.
pub fn disk_is_full(node_id: &NodeId, name: &str, disks: &Disks) -> Option<HealthIssue> {
    let is_full =
        |disk: &DiskUsageStats| disk.available < DISK_MIN_FREE_BYTES.min(disk.size / DISK_FREE_DIVISOR);
    let full = disks.iter().filter(|(_, disk)| is_full(disk));
    let (dir, disk) = full.min_by_key(|(_, disk)| disk.available)?;
    let [left, size] = [disk.available, disk.size].map(|bytes| bytes as f64 / f64::from(1 << 30));
    let text =
        format!("the disk of {dir} on node {name} is nearly full: {left:.1} of {size:.0} GiB are left");
    let remedy = format!("docker system prune on {name}, or a larger disk");
    Some(HealthIssue::new(
        node_id,
        Finding::warning("disk-full", text, remedy),
    ))
}

fn certificate_expires(
    names: &str,
    certificate: &Certificate,
    observations: &Observations,
) -> Option<HealthIssue> {
    let title = &certificate.name;
    let left = certificate.not_after - observations.now;
    if left >= CERT_WARN_SECS.min((certificate.not_after - certificate.not_before) / CERT_LIFETIME_DIVISOR) {
        return None;
    }
    let mut text = match left {
        ..=0 => format!("the certificate for {names} has expired"),
        1..DAY => format!("the certificate for {names} expires in {} h", left / 3600),
        _ => format!("the certificate for {names} expires in {} days", left / DAY),
    };
    if let Some(error) = &certificate.order_error {
        text.push_str(&format!(", and ordering a new one fails: {error}"));
    }
    let remedy = match certificate.is_auto_renewed {
        true => "skep gateway certificate ls".to_string(),
        false => format!("skep gateway certificate set {title} --cert FILE --key FILE"),
    };
    let finding = match left {
        ..=0 => Finding::error("gateway-certificate", text, remedy),
        _ => Finding::warning("gateway-certificate", text, remedy),
    };
    Some(HealthIssue::new(title, finding))
}

/// Reports volumes whose last backup failed, or whose next backup is long overdue.
fn backup_is_missing(
    state: &ClusterState,
    node: &Node,
    group: &ConsistencyGroup,
    observations: &Observations,
) -> Option<HealthIssue> {
    let first = group.volumes.first()?;
    let name = node_name(node);
    let volumes = Vec::from_iter(group.volumes.iter().cloned()).join(", ");
    let records: Vec<_> = group
        .volumes
        .iter()
        .map(|volume| record(state, &node.id, volume))
        .collect();
    let is_late = schedule::due_at(state, &node.id, group, observations.now.saturating_mul(SECOND))
        .is_some_and(|at| (at + schedule::GRACE_PERIOD) / SECOND < observations.now);
    let what = match records
        .iter()
        .flatten()
        .find(|record| !record.backup_error.is_empty())
    {
        Some(record) => format!(
            "the last backup of {volumes} on {name} failed: {}",
            record.backup_error
        ),
        None if is_late => format!("the backup of {volumes} on {name} is late"),
        None => return None,
    };
    let text = match records
        .iter()
        .map(|record| record.and_then(VolumeRecord::last_backup_at))
        .min()?
    {
        None => format!("{what}. There is no backup yet"),
        Some(at) => format!(
            "{what}. The newest backup is {} old",
            format_age(observations.now - at / SECOND)
        ),
    };
    let remedy = format!(
        "fix the cause ('skep volume backup on' changes the place or the key); then skep volume backup create {first} --node {name}"
    );
    Some(HealthIssue::new(
        &format!("{name}/{first}"),
        Finding::warning("volume-backup", text, remedy),
    ))
}

fn password_is_unconfirmed(state: &ClusterState) -> Option<HealthIssue> {
    let text = "it is not confirmed that the backup password is stored outside the swarm. Without it, the backups are lost with the swarm";
    let remedy =
        "skep volume backup password confirm; if you no longer have it: skep volume backup password create";
    let is_unconfirmed = !state.backup_repository.as_ref()?.unconfirmed_password.is_empty();
    is_unconfirmed.then(|| HealthIssue::new("swarm", Finding::warning("volume-password", text, remedy)))
}

fn prune_failed(state: &ClusterState) -> Option<HealthIssue> {
    let error = &state.backup_repository.as_ref()?.prune_error;
    let text = format!("old backups of volumes could not be removed: {error}");
    (!error.is_empty()).then(|| {
        HealthIssue::new(
            "swarm",
            Finding::warning("volume-prune", text, "skep volume backup prune"),
        )
    })
}

/// Reports unreachable managers. The issue is minor if the swarm could lose one more manager and keep its
/// quorum.
fn managers_are_unreachable(state: &ClusterState, observations: &Observations) -> Option<HealthIssue> {
    let (count, needed) = quorum(state, &observations.reachable_managers);
    let unreachable = managers(state).filter(|node| !observations.reachable_managers.contains(&node.raft_id));
    let names = unreachable.map(node_name).collect::<Vec<_>>().join(", ");
    let good = count.healthy;
    let all = count.total;
    let text = format!("{good} of {all} managers are reachable, and changes need {needed}. Silent: {names}");
    let remedy = "start them again, or promote other nodes: docker node promote NODE";
    (good < all).then(|| HealthIssue {
        is_minor: good > needed,
        ..HealthIssue::new("", Finding::warning("managers", text, remedy))
    })
}

/// Warns that the feature level will soon rise automatically. After that, no node can go back to the previous
/// version.
fn level_raise_is_near(state: &ClusterState, observations: &Observations) -> Option<HealthIssue> {
    let left = feature_level::auto_raise_at(state)? / SECOND - observations.now;
    let from = state.level();
    let to = feature_level::common_level(state);
    let hours = left.max(0) / 3600;
    let text = format!(
        "the swarm's feature level rises from {from} to {to} by itself in {hours} h, and no node can go back to the previous version of Skep after that"
    );
    let remedy = "skep upgrade finish; or install the previous version on one node to wait longer";
    (left <= LEVEL_NOTICE_SECS)
        .then(|| HealthIssue::new("swarm", Finding::warning("feature-level", text, remedy)))
}

#[cfg(test)]
mod tests;
