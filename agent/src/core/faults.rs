//! What is wrong in the swarm, one fault for each object that has it: services, schedules, nodes, disks, certificates. `skep status`
//! shows faults, and alerts are sent about them (`alerts/core/memory.rs`), so the two always agree. The thresholds are set here.

use std::collections::BTreeMap;

use skep_control::api::service_status;
use skep_swarm::core::cron::{settings, swarm_labels};
use skep_swarm::core::gateway::gateway;
use skep_swarm::core::level;
use skep_swarm::core::state::{ClusterState, is_job, is_wanted, node_name};
use skep_swarm::model::{DiskMeasure, Labels, Node, NodeState, Run, RunState, Service, TaskState};

use super::finding::Finding;
use super::overview::{managers, members, silent};
use crate::certificates::core::names::title;
use crate::certificates::core::stock::{Known, Stock, stock};

/// A disk is nearly full when its free space is below both its size divided by this number and [`DISK_BYTES`].
const DISK_PART: u64 = 10;
const DISK_BYTES: u64 = 5 << 30;
/// A certificate counts as a fault when its remaining life is below its whole life divided by this number. Renewal is due earlier, at a
/// third.
const CERTIFICATE_PART: i64 = 6;
/// A certificate with more seconds left than this never counts as a fault.
const CERTIFICATE_S: i64 = 14 * DAY;
/// Users are warned this many seconds before the level rises by itself.
const LEVEL_NOTICE_S: i64 = 2 * DAY;
const DAY: i64 = 24 * 3600;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fault {
    pub finding: Finding,
    /// The name of a service or certificate, or the id of a node. Together with the finding's id, it identifies the fault.
    pub object: String,
    /// Changes while the swarm makes progress on the fault.
    pub step: u64,
}

impl Fault {
    fn new(object: &str, finding: Finding) -> Fault {
        Fault {
            finding,
            object: object.to_string(),
            step: 0,
        }
    }
}

pub fn findings(faults: Vec<Fault>) -> impl Iterator<Item = Finding> {
    faults.into_iter().map(|fault| fault.finding)
}

/// Whether the service's tasks should always run. False for jobs and schedules.
pub fn runs_always(service: &Service) -> bool {
    !is_job(&service.spec) && service.cron.is_none()
}

/// Services that lack tasks, and updates that did not succeed, each with the reason of the newest task that failed.
pub fn services(state: &ClusterState) -> Vec<Fault> {
    let services = state.services.values().filter(|service| runs_always(service));
    let faults = services.flat_map(|service| [lacking(state, service), update(state, service)]);
    faults.flatten().collect()
}

fn lacking(state: &ClusterState, service: &Service) -> Option<Fault> {
    let status = service_status(state, service);
    let (name, running, wanted) = (&service.spec.name, status.running_tasks, status.desired_tasks);
    if running >= wanted {
        return None;
    }
    let reason = failure(state, service);
    let text = format!(
        "service {name} runs {running} of {wanted} tasks: {}",
        reason.unwrap_or("still starting")
    );
    let remedy = format!("docker service ps --no-trunc {name}");
    let finding = match running {
        0 if reason.is_some() => Finding::error("service", text, remedy),
        _ => Finding::warning("service", text, remedy),
    };
    Some(Fault {
        step: replaced(state, service).map_or(0, |count| 1 + count),
        ..Fault::new(name, finding)
    })
}

/// How many tasks a running update has replaced. The service may lack tasks as long as this number rises.
pub fn replaced(state: &ClusterState, service: &Service) -> Option<u64> {
    let update = service.update_status.as_ref()?;
    if !["updating", "rollback_started"].contains(&update.state.as_str()) {
        return None;
    }
    let tasks = state.tasks.values().filter(|task| task.service_id == service.id);
    let new = tasks.filter(|task| is_wanted(task) && task.spec_version == service.spec_version);
    Some(new.count() as u64)
}

/// An update that did not succeed.
pub fn update(state: &ClusterState, service: &Service) -> Option<Fault> {
    let (name, status) = (&service.spec.name, service.update_status.as_ref()?);
    // A manual rollback keeps the previous spec. It is no fault, because the user knows about it.
    let by_itself = service.previous_spec.is_none();
    let (what, said) = match status.state.as_str() {
        "paused" => ("is paused", status.message.as_str()),
        "rollback_paused" => ("failed, and the rollback is paused", status.message.as_str()),
        "rollback_started" | "rollback_completed" if by_itself => ("failed and was rolled back", ""),
        _ => return None,
    };
    let mut text = format!("the update of service {name} {what}");
    let reason = failure(state, service).unwrap_or(said);
    if !reason.is_empty() {
        text.push_str(&format!(": {reason}"));
    }
    let remedy = match status.state.as_str() {
        "paused" => format!(
            "docker service ps --no-trunc {name}; then update it again, or docker service rollback {name}"
        ),
        _ => format!("docker service ps --no-trunc {name}; then update it again"),
    };
    Some(Fault::new(name, Finding::warning("update", text, remedy)))
}

/// The error of the newest failed task.
fn failure<'a>(state: &'a ClusterState, service: &Service) -> Option<&'a str> {
    let tasks = state.tasks.values().filter(|task| task.service_id == service.id);
    let failed =
        tasks.filter(|task| !task.status.err.is_empty() && task.status.state() != TaskState::Running);
    // The error of a task that is still wanted is the most relevant.
    let newest = failed.max_by_key(|task| (is_wanted(task), task.status.timestamp));
    newest.map(|task| task.status.err.as_str())
}

/// The swarm's level is about to rise by itself, which ends the way back to the previous version. `now`: Unix seconds.
pub fn level(state: &ClusterState, now: i64) -> Option<Fault> {
    let left = level::due(state)? / 1_000_000_000 - now;
    if left > LEVEL_NOTICE_S {
        return None;
    }
    let text = format!(
        "the swarm's level rises from {} to {} by itself in {} h, and no node can go back to the previous version of Skep after that",
        state.level(),
        level::common(state),
        left.max(0) / 3600
    );
    let remedy = "skep upgrade finish; or install the previous version on one node to wait longer";
    Some(Fault::new("swarm", Finding::warning("level", text, remedy)))
}

/// Services with a schedule that is wrong, or whose last run failed or was missed.
pub fn runs(state: &ClusterState) -> Vec<Fault> {
    let swarm = swarm_labels(state);
    let services = state.services.values();
    services.filter_map(|service| run(&swarm, service)).collect()
}

/// The fault of one scheduled service. `swarm` has the swarm's labels.
pub fn run(swarm: &Labels, service: &Service) -> Option<Fault> {
    let (name, cron) = (&service.spec.name, service.cron.as_ref()?);
    // Running and skipped runs have no result, so the run before them counts.
    let says_nothing = |run: &&Run| [RunState::Running, RunState::Skipped].contains(&run.state());
    let last = cron.runs.iter().rev().find(|run| !says_nothing(run));
    let text = match (settings(swarm, &service.spec.labels), last.map(|run| run.state())) {
        (Err(error), _) => format!("service {name} never runs: {error}"),
        (_, Some(RunState::Failed)) => {
            let reason = last.map_or("", |run| &run.text);
            format!("the last run of service {name} failed: {reason}")
        }
        (_, Some(RunState::Missed)) => {
            format!("service {name} missed its last run: no manager led the swarm in time")
        }
        _ => return None,
    };
    let finding = Finding::warning("cron", text, format!("skep cron history {name}"));
    Some(Fault::new(name, finding))
}

/// Nodes that are down or cannot work, and a quorum that cannot lose another manager. `answers` tells whether the manager with a Raft
/// id answers.
pub fn nodes(state: &ClusterState, answers: impl Fn(u64) -> bool) -> Vec<Fault> {
    let mut found: Vec<Fault> = members(state).filter_map(node).collect();
    let count = managers(state).count();
    let answering = managers(state).filter(|node| answers(node.raft_id)).count();
    if answering <= count / 2 + 1 {
        found.extend(silent(state, answers).map(|finding| Fault::new("", finding)));
    }
    found
}

fn node(node: &Node) -> Option<Fault> {
    let name = node_name(node);
    let finding = if is_down(node) {
        let remedy = format!("start it again, or remove it: docker node rm {name}");
        Finding::warning("node-down", format!("node {name} is down"), remedy)
    } else {
        troubled(node)?
    };
    Some(Fault::new(&node.id, finding))
}

pub fn is_down(node: &Node) -> bool {
    [NodeState::Down, NodeState::Disconnected].contains(&node.state())
}

/// The problem that a node reports about itself.
pub fn troubled(node: &Node) -> Option<Finding> {
    let name = node_name(node);
    let text = format!("node {name} says: {}", node.message);
    let finding = || Finding::warning("node", text, format!("run skep doctor on {name}"));
    (!node.message.is_empty()).then(finding)
}

/// A node's disks, each by a folder on that disk.
pub type Disks = BTreeMap<String, DiskMeasure>;

/// `disks`: by node id.
pub fn disks(state: &ClusterState, disks: &BTreeMap<String, Disks>) -> Vec<Fault> {
    let mut found = Vec::new();
    for (node_id, disks) in disks {
        let name = state
            .nodes
            .get(node_id)
            .map_or(node_id.as_str(), |node| node_name(node));
        found.extend(disk(name, disks).map(|finding| Fault::new(node_id, finding)));
    }
    found
}

/// The fullest disk of a node, if it is nearly full.
pub fn disk(node: &str, disks: &Disks) -> Option<Finding> {
    let (folder, disk) = disks.iter().min_by_key(|(_, disk)| disk.available)?;
    if disk.available >= DISK_BYTES.min(disk.size / DISK_PART) {
        return None;
    }
    let gigabytes = |bytes: u64| bytes as f64 / f64::from(1 << 30);
    let text = format!(
        "the disk of {folder} on node {node} is nearly full: {:.1} of {:.0} GB are left",
        gigabytes(disk.available),
        gigabytes(disk.size)
    );
    let remedy = format!("docker system prune on {node}, or a larger disk");
    Some(Finding::warning("disk-full", text, remedy))
}

/// Certificates of the gateway that expire soon. `now`: Unix seconds.
pub fn certificates(state: &ClusterState, known: &mut Known, now: i64) -> Vec<Fault> {
    match gateway(state) {
        Some(_) => ending(&stock(state, known), now),
        None => Vec::new(),
    }
}

fn ending(stock: &Stock, now: i64) -> Vec<Fault> {
    let mut found = Vec::new();
    for (stored, certificate) in stock.newest() {
        let (left, life) = (
            certificate.not_after - now,
            certificate.not_after - certificate.not_before,
        );
        if left >= CERTIFICATE_S.min(life / CERTIFICATE_PART) {
            continue;
        }
        let names = title(&certificate.names);
        let when = match left {
            ..=0 => "has expired".to_string(),
            1..DAY => format!("expires in {} h", left / 3600),
            _ => format!("expires in {} days", left / DAY),
        };
        let mut text = format!("the certificate for {names} {when}");
        let orders = stock.orders.iter();
        let mut errors = orders.filter(|order| !order.names.is_disjoint(&certificate.names));
        if let Some(order) = errors.find(|order| !order.progress.error.is_empty()) {
            text.push_str(&format!(
                ", and ordering a new one fails: {}",
                order.progress.error
            ));
        }
        let remedy = match &stored.acme {
            Some(_) => "skep gateway certificate ls".to_string(),
            None => format!(
                "skep gateway certificate set {} --cert FILE --key FILE",
                stored.title
            ),
        };
        let finding = match left {
            ..=0 => Finding::error("gateway-certificate", text, remedy),
            _ => Finding::warning("gateway-certificate", text, remedy),
        };
        found.push(Fault::new(&stored.title, finding));
    }
    found
}

#[cfg(test)]
mod tests;
