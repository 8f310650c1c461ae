//! The conditions of nodes, of their disks, and of the managers as a group. A ready node has a session with
//! the leader and reports every change, so its last report is current.

use std::collections::{BTreeMap, BTreeSet};

use skep_model::api::advice::Advice;
use skep_model::api::condition::{Condition, Reporting};
use skep_model::api::finding::{Finding, FindingId};
use skep_model::*;

use super::evidence::Evidence;
use super::{claims, node_findings};
use crate::cleanup;
use crate::constraint::allows_node;
use crate::state::{By, ClusterState, node_name};
use crate::swarm_summary::{self, members, quorum};
use crate::volume::replication::failover::{recovery_advice, unless_locked};
use crate::volume_data::records::candidates::node_reference;
use crate::volume_data::records::placement::DataPlacement;

/// A disk counts as nearly full when its free space is below both `size / DISK_FREE_DIVISOR` and
/// [`DISK_MIN_FREE_BYTES`].
pub const DISK_FREE_DIVISOR: u64 = 10;
pub const DISK_MIN_FREE_BYTES: u64 = 5 << 30;
/// The free space of a full disk is rounded to this step, because each change is written to the Raft log.
const DISK_STEP_BYTES: u64 = (1 << 30) / 10;

pub fn is_down(node: &Node) -> bool {
    [NodeState::Down, NodeState::Disconnected].contains(&node.state())
}

/// The nodes that have a condition. A user may switch off a drained node if nothing depends on it.
fn in_service(state: &ClusterState) -> impl Iterator<Item = &Node> {
    members(state)
        .filter(move |node| !is_down(node) || !is_drained(node) || why_needed(state, node).is_some())
}

fn is_drained(node: &Node) -> bool {
    node.spec.availability() == Availability::Drain
}

/// Says why the swarm depends on a drained node. Returns `None` if it does not.
fn why_needed(state: &ClusterState, node: &Node) -> Option<&'static str> {
    let waits_for_node = |task: &Task| match DataPlacement::for_task(state, task).node_id() {
        Some(node_id) => *node_id == node.id,
        None => {
            let mut allowed = members(state).filter(|other| allows_node(&task.spec, other));
            allows_node(&task.spec, node) && allowed.all(is_down)
        }
    };
    let mut waiting = (state.tasks.marked(By::Waiting)).filter(|task| task.node_id.is_empty());
    // The planners replace an observer or a witness that is down. So one that stays is needed.
    if node.raft_id != 0 {
        Some("it is a manager")
    } else if node.imported_role.is_some() {
        Some("it has not migrated yet")
    } else if (state.floating_ips.values()).any(|address| address.observers.contains(&node.index)) {
        Some("a floating IP needs it as an observer")
    } else if (state.volume_leases.values()).any(|lease| lease.witnesses.contains(&node.id)) {
        Some("a volume needs it as a witness")
    } else if (state.volume_replications.values()).any(|replication| replication.to == node.id) {
        Some("it has a standby copy")
    } else {
        waiting
            .any(|task| waits_for_node(task))
            .then_some("a task waits for it")
    }
}

pub fn nodes(state: &ClusterState, _: &Evidence) -> Vec<Condition> {
    let all = in_service(state).map(|node| condition(state, node).with_findings(claims::refused(node)));
    all.collect()
}

pub fn condition(state: &ClusterState, node: &Node) -> Condition {
    let name = node_name(node);
    let reported = node_findings::of_node(node);
    let finding = match node.state() {
        _ if is_down(node) && node.imported_role.is_some() => Finding::warning(
            FindingId::NodeDown,
            format!("node {name} has not come over from Docker Swarm yet"),
            Advice::run("skep migrate status"),
        ),
        NodeState::Down if !node.kept_tasks.is_empty() => lacks_agent(state, node),
        NodeState::Down | NodeState::Disconnected => Finding::warning(
            FindingId::NodeDown,
            match is_drained(node).then(|| why_needed(state, node)).flatten() {
                Some(reason) => format!("node {name} is down; it is drained, but {reason}"),
                None => format!("node {name} is down"),
            },
            recovery_advice(state, &node.id),
        ),
        NodeState::Ready => return Condition::working(&node.id).with_findings(reported),
        _ if !reported.is_empty() => return Condition::starting(&node.id).with_findings(reported),
        // `abandoned_joins.rs` removes a node that stays in this state.
        NodeState::Unknown if !node.had_session => return Condition::starting(&node.id),
        NodeState::Unknown => {
            let reason = format!("node {name} has not reported to the leader yet");
            let advice = Advice::new(
                format!("if this lasts, check on {name} that Skep runs"),
                "systemctl status skep",
            );
            return Condition::unknown(&node.id, reason, advice);
        }
    };
    Condition::failing(&node.id, finding)
}

fn lacks_agent(state: &ClusterState, node: &Node) -> Finding {
    let (name, reference) = (node_name(node), node_reference(state, &node.id));
    let tasks = node.kept_tasks.iter().filter_map(|id| state.tasks.get(id));
    let services = BTreeSet::from_iter(tasks.map(|task| task.service.name.as_str()));
    let text = format!(
        "node {name} is down, but its tasks of {} keep running without the agent",
        Vec::from_iter(services).join(", ")
    );
    let advice = Advice::new(
        format!("start Skep on {name}; see there why it stopped"),
        "systemctl status skep",
    );
    let advice = unless_locked(state, &node.id, advice).or_last_resort(
        format!("if Skep cannot run on {name}, and you have stopped its containers or cut it off, release the tasks"),
        "their connections, and the protection from a second writer. A pinned task then runs nowhere",
        format!("docker node update --availability drain {reference}"),
    );
    Finding::warning(FindingId::NodeDown, text, advice)
}

pub fn disks(state: &ClusterState, _: &Evidence) -> Vec<Condition> {
    let of_node = |node: &Node| {
        let name = node_name(node);
        let condition = match node.state() {
            NodeState::Ready => Condition::working(&node.id),
            NodeState::Unknown if !node.had_session => Condition::starting(&node.id),
            _ => Condition::unknown_because(&node.id, format!("node {name} is not ready")),
        };
        let description = node.description.as_ref().filter(|_| !is_down(node));
        let full = description.and_then(|description| description.full_disk.as_ref());
        condition.with_findings(full.map(|disk| disk_finding(name, disk, cleanup::rotates_logs(state))))
    };
    in_service(state).map(of_node).collect()
}

/// Returns the fullest of a node's disks if it is nearly full. The keys are directories on the disks.
pub fn fullest_disk(disks: &BTreeMap<String, DiskUsageStats>) -> Option<FullDisk> {
    let is_full =
        |disk: &DiskUsageStats| disk.available < DISK_MIN_FREE_BYTES.min(disk.size / DISK_FREE_DIVISOR);
    let full = disks.iter().filter(|(_, disk)| is_full(disk));
    let (dir, disk) = full.min_by_key(|(_, disk)| disk.available)?;
    Some(FullDisk {
        dir: dir.clone(),
        size: disk.size,
        available: disk.available - disk.available % DISK_STEP_BYTES,
    })
}

/// `name` is the name of the disk's node.
pub fn disk_finding(name: &str, disk: &FullDisk, rotates_logs: bool) -> Finding {
    let [left, size] = [disk.available, disk.size].map(|bytes| bytes as f64 / f64::from(1 << 30));
    let dir = &disk.dir;
    let text =
        format!("the disk of {dir} on node {name} is nearly full: {left:.1} of {size:.0} GiB are left");
    let logs = match rotates_logs {
        true => "",
        false => {
            " Unless the hosts rotate Docker's logs, limit those of new tasks with 'skep swarm log-rotation on'."
        }
    };
    let explanation = format!("enlarge the disk, or free up space.{logs} On {name}, see what Docker uses");
    Finding::warning(
        FindingId::DiskFull,
        text,
        Advice::new(explanation, "docker system df"),
    )
}

/// Silent managers trigger no alert while the swarm could lose one more and keep its quorum.
pub fn managers(state: &ClusterState, evidence: &Evidence) -> Vec<Condition> {
    let reachable = &evidence.reachable_managers;
    let (count, needed) = quorum(state, reachable);
    let (good, all) = (count.healthy, count.total);
    if good == all {
        let reason = "this manager has no leader, so its facts about the swarm may be out of date";
        return vec![match evidence.is_stale {
            true => Condition::unknown("", reason, "if this lasts, ask another manager"),
            false => Condition::working(""),
        }];
    }
    let silent = swarm_summary::managers(state).filter(|node| !reachable.contains(&node.raft_id));
    let names = silent.map(node_name).collect::<Vec<_>>().join(", ");
    let text = format!("{good} of {all} managers are reachable, and changes need {needed}. Silent: {names}");
    let has_autolock = state
        .cluster
        .as_ref()
        .is_some_and(|cluster| !cluster.unlock_key.is_empty());
    let advice = match good >= needed {
        _ if has_autolock => "start them again, and run docker swarm unlock on each that has restarted",
        true => "start them again, or make other nodes managers with docker node promote",
        false => "start them again",
    };
    let reporting = match good > needed {
        true => Reporting::WithoutAlert,
        false => Reporting::Everywhere,
    };
    let finding = Finding::warning(FindingId::Managers, text, advice);
    vec![Condition::failing("", finding).reported(reporting)]
}
