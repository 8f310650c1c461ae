//! Tests the texts and limits of single conditions. `../tests/conditions.rs` covers every kind.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use skep_model::api::finding::FindingId;
use skep_model::api::status::Count;
use skep_model::*;

use super::*;
use crate::swarm_summary::overview;

const DAY: i64 = 24 * 3600;

fn find(state: &ClusterState, evidence: &Evidence) -> Vec<HealthIssue> {
    issues(&evaluate(state, evidence))
}

/// Evidence from a time at which nothing is starting any more.
fn later() -> Evidence {
    Evidence {
        now: DAY,
        ..Evidence::default()
    }
}

fn texts(state: &ClusterState, evidence: &Evidence) -> Vec<String> {
    let faults = find(state, evidence).into_iter();
    faults.map(|fault| fault.finding.text).collect()
}

fn issue_texts(state: &ClusterState) -> Vec<String> {
    texts(state, &later())
}

fn service(replicas: u64, update: Option<UpdateState>) -> Service {
    let mut service = Service {
        id: "s".into(),
        update_status: update.map(|state| UpdateStatus {
            state: state.into(),
            ..UpdateStatus::default()
        }),
        ..Service::default()
    };
    service.spec.name = "web".to_string();
    service.spec.mode = Some(ServiceMode::Replicated(ReplicatedMode {
        replicas: Some(replicas),
    }));
    service
}

fn task(id: &str, state: TaskState, error: &str) -> Task {
    Task {
        id: id.into(),
        service_id: "s".into(),
        desired_state: TaskState::Running.into(),
        status: TaskStatus {
            state: state.into(),
            err: error.to_string(),
            ..TaskStatus::default()
        },
        ..Task::default()
    }
}

fn with(service: Service, tasks: impl IntoIterator<Item = Task>) -> ClusterState {
    let mut state = ClusterState::default();
    state.services.insert("s".into(), Arc::new(service));
    let tasks = tasks.into_iter().map(|task| (task.id.clone(), Arc::new(task)));
    state.tasks.extend(tasks);
    state
}

#[test]
fn no_issue_shows_the_output_of_a_health_check() {
    for (state, reason, shown) in [
        (
            TaskState::Starting,
            ErrorReason::StillUnhealthy,
            "still unhealthy",
        ),
        (TaskState::Failed, ErrorReason::Unhealthy, "unhealthy container"),
    ] {
        let mut task = task("a", state, "words of another version: postgres://app:hunter2@db");
        task.status.set_reason(reason);
        let texts = issue_texts(&with(service(1, Some(UpdateState::Paused)), [task])).join("\n");
        assert!(texts.contains(shown) && !texts.contains("hunter2"), "{texts}");
    }
}

#[test]
fn reports_failed_last_run() {
    let run = |state: RunState| Run {
        state: state.into(),
        message: "it was full".to_string(),
        ..Run::default()
    };
    let reported = |states: &[RunState], schedule: &str| {
        let mut service = Service::default();
        let labels = &mut service.spec.labels;
        labels.insert("skep.cron.schedule".to_string(), schedule.to_string());
        service.cron = Some(CronStatus {
            last_handled: 0,
            runs: states.iter().map(|state| run(*state)).collect(),
        });
        let mut state = ClusterState::default();
        state.services.insert("s".into(), Arc::new(service));
        issue_texts(&state).concat()
    };
    let failed = [
        RunState::Complete,
        RunState::Failed,
        RunState::Skipped,
        RunState::Running,
    ];
    assert!(reported(&failed, "@daily").ends_with("failed: it was full"));
    assert_eq!(reported(&[RunState::Failed, RunState::Complete], "@daily"), "");
    assert!(reported(&[], "@often").contains("never runs: label skep.cron.schedule=@often"));
}

#[test]
fn reports_why_tasks_are_not_running() {
    let state = with(service(1, None), []);
    assert_eq!(
        issue_texts(&state),
        ["service web runs 0 of 1 tasks: still starting"]
    );
    let state = with(
        service(1, None),
        [task("t", TaskState::Rejected, "No such image: x")],
    );
    assert_eq!(
        issue_texts(&state),
        ["service web runs 0 of 1 tasks: No such image: x"]
    );
    assert_eq!(
        overview(&state, &BTreeSet::new()).services,
        Count { healthy: 0, total: 1 }
    );
}

#[test]
fn a_completed_one_shot_service_is_healthy_and_a_failed_one_is_not() {
    let ended = |condition: RestartCondition, state: TaskState| {
        let mut service = service(1, None);
        service
            .spec
            .task
            .restart
            .get_or_insert_default()
            .set_condition(condition);
        let task = Task {
            spec: service.spec.task.clone(),
            desired_state: TaskState::Shutdown.into(),
            ..task("t", state, "")
        };
        let state = with(service, [task]);
        (
            issue_texts(&state).len(),
            overview(&state, &BTreeSet::new()).services.healthy,
        )
    };
    assert_eq!(ended(RestartCondition::None, TaskState::Complete), (0, 1));
    assert_eq!(ended(RestartCondition::OnFailure, TaskState::Complete), (0, 1));
    assert_eq!(ended(RestartCondition::None, TaskState::Failed), (1, 0));
    assert_eq!(ended(RestartCondition::Any, TaskState::Complete), (1, 0));
}

#[test]
fn reports_failed_update_even_if_all_tasks_run() {
    let reported = |update: Option<UpdateState>, is_by_hand: bool| {
        let mut service = service(0, update);
        service.previous_spec = is_by_hand.then(ServiceSpec::default);
        let failed = Task {
            desired_state: TaskState::Shutdown.into(),
            ..task("t", TaskState::Failed, "task: non-zero exit (3)")
        };
        issue_texts(&with(service, [failed])).concat()
    };
    for (update, by_hand, text) in [
        (UpdateState::Paused, true, "is paused"),
        (
            UpdateState::RollbackPaused,
            false,
            "failed, and the rollback is paused",
        ),
        (
            UpdateState::RollbackCompleted,
            false,
            "failed and was rolled back",
        ),
    ] {
        let text = format!("the update of service web {text}: task: non-zero exit (3)");
        assert_eq!(reported(Some(update), by_hand), text);
    }
    assert_eq!(
        reported(Some(UpdateState::RollbackCompleted), true),
        "",
        "a manual rollback is intended"
    );
    assert_eq!(reported(Some(UpdateState::Completed), true), "");
    assert_eq!(reported(None, false), "");
}

#[test]
fn progress_changes_while_update_runs() {
    let step = |update: UpdateState, replaced: usize| {
        let mut service = service(3, Some(update));
        service.spec_version = 7;
        let tasks = (0..3).map(|number| Task {
            spec_version: if number < replaced { 7 } else { 1 },
            ..task(&number.to_string(), TaskState::Starting, "")
        });
        find(&with(service, tasks), &later())[0].progress
    };
    assert_ne!(step(UpdateState::Updating, 1), step(UpdateState::Updating, 2));
    assert_eq!(step(UpdateState::Completed, 1), step(UpdateState::Completed, 2));
}

fn node(number: u64, state: NodeState) -> Node {
    Node {
        id: format!("id{number}").into(),
        raft_id: number,
        manager_address: format!("192.0.2.{number}:2377"),
        state: state.into(),
        description: Some(NodeDescription {
            hostname: format!("n{number}"),
            ..NodeDescription::default()
        }),
        ..Node::default()
    }
}

fn with_nodes(nodes: impl IntoIterator<Item = Node>) -> ClusterState {
    let nodes = nodes.into_iter().map(|node| (node.id.clone(), Arc::new(node)));
    ClusterState {
        nodes: nodes.collect(),
        ..ClusterState::default()
    }
}

fn with_reachable(count: u64) -> Evidence {
    Evidence {
        reachable_managers: (1..=count).collect(),
        ..Evidence::default()
    }
}

/// Builds a swarm of `count` managers. The first `reachable` managers are ready, and the others are down.
fn managed(count: u64, reachable: u64) -> ClusterState {
    with_nodes((1..=count).map(|number| match number <= reachable {
        true => node(number, NodeState::Ready),
        false => node(number, NodeState::Down),
    }))
}

#[test]
fn reports_unreachable_manager() {
    let state = managed(3, 2);
    let evidence = with_reachable(2);
    assert_eq!(
        texts(&state, &evidence),
        [
            "node n3 is down",
            "2 of 3 managers are reachable, and changes need 2. Silent: n3"
        ]
    );
    let seen = overview(&state, &evidence.reachable_managers);
    let two = Count { healthy: 2, total: 3 };
    assert_eq!((seen.nodes, seen.managers), (two, two));
}

#[test]
fn a_lost_manager_is_demoted_before_its_removal() {
    let command = |node| {
        let advice = find(&with_nodes([node]), &later()).remove(0).finding.advice;
        assert!(advice.command.starts_with("docker node ps "), "{advice}");
        advice.last_resort.unwrap().command
    };
    let manager = node(3, NodeState::Down);
    let worker = Node {
        raft_id: 0,
        ..manager.clone()
    };
    let mut hostile = worker.clone();
    hostile.description.as_mut().unwrap().hostname = "n3; reboot".to_string();
    assert_eq!(command(hostile), "docker node rm id3");
    assert_eq!(command(worker), "docker node rm n3");
    assert_eq!(command(manager), "docker node demote n3 && docker node rm n3");
}

#[test]
fn unreachable_managers_are_minor_while_quorum_has_margin() {
    let is_minor = |count, reachable| {
        let found = find(&managed(count, reachable), &with_reachable(reachable));
        Some(
            found
                .iter()
                .find(|fault| fault.matches(&FindingId::Managers, ""))?
                .is_minor,
        )
    };
    assert_eq!(is_minor(5, 4), Some(true));
    assert_eq!((is_minor(5, 3), is_minor(3, 2)), (Some(false), Some(false)));
    assert_eq!((is_minor(1, 1), is_minor(3, 3)), (None, None));
}

#[test]
fn node_message_is_reported_until_node_is_down() {
    let reported = |state, has_left| {
        let node = Node {
            message: "its disk is full".to_string(),
            has_left,
            ..node(1, state)
        };
        texts(&with_nodes([node]), &with_reachable(1)).concat()
    };
    assert_eq!(
        reported(NodeState::Unknown, false),
        "node n1 reports: its disk is full"
    );
    assert_eq!(reported(NodeState::Down, false), "node n1 is down");
    assert_eq!(reported(NodeState::Down, true), "");
}

#[test]
fn reports_nearly_full_disk() {
    let disk = |size: u64, available: u64| DiskUsageStats {
        size: size << 30,
        available: available << 30,
    };
    let reported = |docker: DiskUsageStats| {
        let own = [("/var/lib/skep", disk(4, 2)), ("/var/lib/docker", docker)];
        let own = own.map(|(dir, disk)| (dir.to_string(), disk));
        let mut node = node(1, NodeState::Ready);
        node.description.as_mut().unwrap().full_disk = fullest_disk(&BTreeMap::from(own));
        texts(&with_nodes([node]), &with_reachable(1)).concat()
    };
    assert_eq!(
        reported(disk(1000, 4)),
        "the disk of /var/lib/docker on node n1 is nearly full: 4.0 of 1000 GiB are left"
    );
    assert_eq!(reported(disk(1000, 6)), "");
    assert_eq!(reported(disk(20, 3)), "", "a small disk");
    assert!(reported(disk(20, 1)).contains("1.0 of 20 GiB"));
}

#[test]
fn automatic_level_raise_is_announced_two_days_ahead() {
    let cluster = Cluster {
        level: 3,
        next_level_since: Some(DAY * 1_000_000_000),
        ..Default::default()
    };
    let node = Node {
        max_level: 4,
        ..Node::default()
    };
    let state = ClusterState {
        cluster: Some(Arc::new(cluster)),
        nodes: [("n1".into(), Arc::new(node))].into_iter().collect(),
        ..ClusterState::default()
    };
    let at = |state: &ClusterState, now| {
        texts(
            state,
            &Evidence {
                now,
                ..Evidence::default()
            },
        )
        .concat()
    };
    assert_eq!(at(&state, 6 * DAY - 1), "");
    let text = at(&state, 6 * DAY);
    assert!(text.contains("from 3 to 4 by itself in 48 h"), "{text}");
    assert_eq!(at(&ClusterState::default(), 6 * DAY), "");
}

#[test]
fn a_restart_is_reported_without_task_history() {
    let waiting = Task {
        desired_state: TaskState::Ready.into(),
        earlier_crashes: vec![SECOND],
        ..task("t", TaskState::Ready, "")
    };
    assert_eq!(
        issue_texts(&with(service(1, None), [waiting])),
        ["service web runs 0 of 1 tasks: its last task failed"]
    );
}

#[test]
fn a_global_task_that_is_not_restarted_is_reported_while_its_node_qualifies() {
    let reported = |constraint: &str| {
        let mut global = service(1, None);
        global.spec.mode = Some(ServiceMode::Global(GlobalMode::default()));
        let placement = global.spec.task.placement.get_or_insert_default();
        placement.constraints = vec![constraint.to_string()];
        let failed = Task {
            node_id: "id1".into(),
            preassigned: true,
            desired_state: TaskState::Shutdown.into(),
            failed_at: Some(SECOND),
            ..task("t", TaskState::Failed, "no device")
        };
        let mut state = with(global, [failed]);
        state.nodes = with_nodes([node(1, NodeState::Ready)]).nodes;
        texts(&state, &with_reachable(1))
    };
    assert_eq!(
        reported("node.hostname==n1"),
        ["service web has no task on n1: no device"]
    );
    assert_eq!(reported("node.hostname==n2"), [""; 0]);
}
