//! Implements `skep explain`. The command says why a task waits, failed or was stopped, and what is wrong
//! with a service. It also suggests remedies. `scheduler/explain.rs` explains why a node cannot take a task.
//! `scheduler/filter.rs` has the short reasons that `docker service ps` shows.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use skep_model::api::advice::Advice;
use skep_model::*;

use super::state::*;
use crate::out_of_memory::memory_advice;
use crate::scheduler::explain::{NodeExplanation, Reason, explain_nodes};
use crate::swarm_summary::ServiceTasks;
use crate::{conditions, constraint};

/// One finding of `skep explain`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Explanation {
    pub text: String,
    /// Empty if nothing is wrong.
    pub advice: Advice,
    /// For each node, the reasons why it cannot take the task. Set only if the task is waiting for a node.
    pub nodes: Vec<NodeExplanation>,
}

fn explanation(text: impl Into<String>, advice: impl Into<Advice>) -> Explanation {
    Explanation {
        text: text.into(),
        advice: advice.into(),
        nodes: Vec::new(),
    }
}

/// Lists the service's health issues (`conditions.rs`), or a summary if there are none. Then lists the
/// problems of the service's tasks. A problem that several tasks share is reported once.
pub fn service(state: &ClusterState, service: &Service, now: Timestamp) -> Vec<Explanation> {
    let service_tasks = ServiceTasks::from_state(state, service);
    let issues = conditions::issues(&[conditions::of_service(state, &service_tasks, now)]).into_iter();
    let mut all: Vec<_> = issues
        .map(|issue| explanation(issue.finding.text, issue.finding.advice))
        .collect();
    // The user has just run this command.
    let own_command = format!("skep explain {}", service.spec.name);
    for entry in all.iter_mut().filter(|entry| entry.advice.command == own_command) {
        entry.advice.command.clear();
    }
    if all.is_empty() {
        all.push(explanation(summary(&service_tasks), ""));
    }
    let mut latest_tasks: BTreeMap<SlotKey, &Task> = BTreeMap::new();
    for task in service_tasks.tasks {
        let rank = |task: &Task| (should_run(task), task.meta.created_at);
        let other = latest_tasks.entry(slot_key_of(task)).or_insert(task);
        if rank(task) > rank(other) {
            *other = task;
        }
    }
    let is_unfinished = |task: &&&Task| !is_completed(task) && task.desired_state < TaskState::Remove;
    for entry in latest_tasks
        .values()
        .filter(is_unfinished)
        .filter(|t| !is_running(t))
    {
        let entry = task(state, entry, now);
        let is_duplicate = |other: &Explanation| {
            (&other.advice, &other.nodes) == (&entry.advice, &entry.nodes)
                && reason_of(other) == reason_of(&entry)
        };
        if !all.iter().skip(1).any(is_duplicate) {
            all.push(entry);
        }
    }
    all.extend(excluded_nodes(state, service, &latest_tasks));
    all
}

/// The text of a finding without its first word, which is the task's name.
fn reason_of(entry: &Explanation) -> &str {
    entry.text.split_once(' ').map_or("", |(_, reason)| reason)
}

fn is_running(task: &Task) -> bool {
    should_run(task) && task.status.state == TaskState::Running && !task.status.unhealthy
}

fn summary(service_tasks: &ServiceTasks) -> String {
    let spec = &service_tasks.service.spec;
    let running = service_tasks.status.running_tasks;
    let name = &spec.name;
    match mode_of(spec) {
        _ if service_tasks.service.cron.is_some() => format!(
            "service {name} runs by its schedule: {running} tasks run now, 'skep cron ls {name}' lists all runs"
        ),
        "replicated" => format!("service {name} runs {running} of {} tasks", replicas_of(spec)),
        mode => format!("service {name} ({mode}) runs {running} tasks"),
    }
}

/// For a global service, lists the nodes that get no task because they do not meet the service's constraints.
fn excluded_nodes(
    state: &ClusterState,
    service: &Service,
    latest_tasks: &BTreeMap<SlotKey, &Task>,
) -> Option<Explanation> {
    let is_global = is_global(&service.spec);
    let nodes = state.nodes.values().filter(|node| is_global && !node.has_left);
    let nodes = nodes.filter(|node| !latest_tasks.contains_key(&SlotKey::Node(&node.id)));
    let nodes: Vec<NodeExplanation> = nodes
        .filter_map(|node| {
            let (text, _) = constraint::first_unmet(service.spec.task.constraints(), node)?;
            Some(NodeExplanation {
                node: node_name(node).to_string(),
                reasons: vec![Reason {
                    text: format!("it does not meet {text}"),
                    remedy: String::new(),
                }],
            })
        })
        .collect();
    (!nodes.is_empty()).then(|| Explanation {
        text: "these nodes are to have no task:".to_string(),
        advice: Advice::default(),
        nodes,
    })
}

/// Names a task for the user: `web.3`, or `web@n2` if the task has no slot.
fn display_name(state: &ClusterState, task: &Task) -> String {
    let name = &task.service.name;
    match slot_key_of(task) {
        SlotKey::Slot(slot) => format!("{name}.{slot}"),
        SlotKey::Node(id) => format!(
            "{name}@{}",
            state.nodes.get(id).map_or(id.as_str(), |node| node_name(node))
        ),
    }
}

pub fn task(state: &ClusterState, task: &Task, now: Timestamp) -> Explanation {
    let title = display_name(state, task);
    let node = state.nodes.get(&task.node_id);
    let host = node.map_or("a node that was removed", |node| node_name(node));
    let is_node_lost = node.is_none_or(|node| node.state() == NodeState::Down);
    if has_ended(task) || is_evicted(task) {
        return explain_ended(state, task, &title, host);
    }
    if !should_run(task) {
        let location = if task.node_id.is_empty() {
            String::new()
        } else {
            format!(" on {host}")
        };
        return explanation(
            format!("{title} is being stopped{location}: the service no longer wants it"),
            "",
        );
    }
    match task.status.state() {
        TaskState::New => explanation(
            format!("{title} has no address: one of its networks is full"),
            "docker network inspect shows which; create one with a larger --subnet, or remove tasks from it",
        ),
        TaskState::Pending => explain_pending(state, task, &title, now),
        _ if is_node_lost => explanation(
            format!("{title} is on {host}, which is down"),
            format!("start {host} again; another task takes its place meanwhile"),
        ),
        TaskState::Running if task.status.unhealthy => explanation(
            format!("{title} runs on {host}, but its health check fails"),
            conditions::health_check_advice(&task.service.name),
        ),
        TaskState::Running => explanation(format!("{title} runs on {host}"), ""),
        _ if task.desired_state == TaskState::Ready => explain_waiting(task, &title, now),
        _ => explanation(
            format!("{title} is starting on {host}: {}", task.status.message),
            format!("if that takes long, check {host}: skep doctor"),
        ),
    }
}

fn explain_pending(state: &ClusterState, task: &Task, title: &str, now: Timestamp) -> Explanation {
    let nodes = explain_nodes(state, task, now);
    let fits = nodes.iter().any(|node| node.reasons.is_empty());
    Explanation {
        text: match fits {
            true => format!("{title} is about to get a node"),
            false => format!("{title} waits for a node, and none can take it:"),
        },
        advice: Advice::default(),
        nodes: if fits { Vec::new() } else { nodes },
    }
}

/// Explains a task that is ready but may not start yet.
fn explain_waiting(task: &Task, title: &str, now: Timestamp) -> Explanation {
    let remaining_secs = task
        .start_not_before
        .map(|at| (at - now + SECOND - 1).div_euclid(SECOND));
    match remaining_secs {
        Some(remaining_secs @ 1..) => explanation(
            format!(
                "{title} starts in {remaining_secs} s: the previous task failed, and the restart delay is not over"
            ),
            Advice::run(format!("docker service ps --no-trunc {}", task.service.name)),
        ),
        _ => explanation(format!("{title} starts when the task before it has stopped"), ""),
    }
}

fn explain_ended(state: &ClusterState, task: &Task, title: &str, host: &str) -> Explanation {
    let successors = state.tasks.values().filter(|other| {
        other.service_id == task.service_id
            && slot_key_of(other) == slot_key_of(task)
            && other.meta.created_at > task.meta.created_at
    });
    let suffix = match (successors.count(), is_completed(task)) {
        (0, true) => "",
        (0, false) => ", and its service wants no other in its place",
        _ => ", and another has taken its place",
    };
    let err = &task.status.err;
    let logs = Advice::run(format!("docker service logs {}", task.id));
    match task.status.state() {
        TaskState::Complete => explanation(
            format!("{title} is complete: it ended with exit code 0 on {host}{suffix}"),
            "",
        ),
        TaskState::Shutdown => explanation(format!("{title} was stopped on {host}{suffix}"), ""),
        TaskState::Orphaned => explanation(
            format!("{title} was given up with {host}, which was away for too long{suffix}"),
            "",
        ),
        _ => {
            let (meaning, advice) = diagnose(&task.status, &task.service.name);
            let advice = if advice.is_empty() { logs } else { advice };
            explanation(
                format!("{title} failed on {host}: {err}{meaning}{suffix}"),
                advice,
            )
        }
    }
}

/// Returns the usual cause of a task's error, and advice.
fn diagnose(status: &TaskStatus, service: &str) -> (&'static str, Advice) {
    let code = status
        .container
        .as_ref()
        .and_then(|container| container.exit_code);
    // The user must fill in a value, so this is no command that can be pasted.
    let update = |option: &str| Advice::from(format!("docker service update {option} {service}"));
    match (status.reason(), code) {
        (ErrorReason::Unhealthy, _) => (
            " (its health check failed)",
            conditions::health_check_advice(service),
        ),
        (ErrorReason::NoLocalImage, _) => (
            " (if no node has the image any more, build it again on a manager)",
            Advice::run(format!("docker service update --force {service}")),
        ),
        (ErrorReason::NoImage, _) => (
            " (no node could fetch the image: its name is wrong, or the registry requires a login)",
            update("--with-registry-auth --image IMAGE"),
        ),
        (ErrorReason::Evicted, _) => (
            " (the labels, resources or role of the node have changed)",
            update("--constraint-rm CONSTRAINT"),
        ),
        (ErrorReason::OutOfMemory, _) => ("", memory_advice(service)),
        (_, Some(137)) => (
            " (it was killed: by a user, or by the kernel because its node had no memory left)",
            Advice::new("see what the node's tasks use", "skep stats"),
        ),
        (_, Some(126 | 127)) => (
            " (its command is not in the image, or is not a program)",
            update("--args COMMAND"),
        ),
        _ => ("", Advice::default()),
    }
}
