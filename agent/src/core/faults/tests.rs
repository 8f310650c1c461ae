//! Tests of the rules by which something counts as wrong.

use std::sync::Arc;

use skep_swarm::model::{
    CronStatus, NodeDescription, PayloadSpec, ReplicatedMode, ServiceMode, ServiceSpec, Task, TaskStatus,
    UpdateStatus,
};

use super::*;
use crate::certificates::core::certificate::Certificate;
use crate::certificates::core::names::from_title;
use crate::certificates::core::progress::Progress;
use crate::certificates::core::stock::{Order, Stored};
use crate::core::overview::{Count, overview};

fn texts(faults: Vec<Fault>) -> Vec<String> {
    findings(faults).map(|finding| finding.text).collect()
}

fn service(replicas: u64, update: Option<&str>) -> Service {
    let mut service = Service {
        id: "s".to_string(),
        update_status: update.map(|state| UpdateStatus {
            state: state.to_string(),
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
        id: id.to_string(),
        service_id: "s".to_string(),
        desired_state: TaskState::Running as i32,
        status: TaskStatus {
            state: state as i32,
            err: error.to_string(),
            ..TaskStatus::default()
        },
        ..Task::default()
    }
}

fn with(service: Service, tasks: impl IntoIterator<Item = Task>) -> ClusterState {
    let mut state = ClusterState::default();
    state.services.insert("s".to_string(), Arc::new(service));
    let tasks = tasks.into_iter().map(|task| (task.id.clone(), Arc::new(task)));
    state.tasks.extend(tasks);
    state
}

#[test]
fn the_last_run_that_failed_is_named() {
    let run = |state: RunState| Run {
        state: state as i32,
        text: "it was full".to_string(),
        ..Run::default()
    };
    let told = |states: &[RunState], schedule: &str| {
        let mut service = Service::default();
        let labels = &mut service.spec.labels;
        labels.insert("skep.cron.schedule".to_string(), schedule.to_string());
        service.cron = Some(CronStatus {
            decided: 0,
            runs: states.iter().map(|state| run(*state)).collect(),
        });
        let mut state = ClusterState::default();
        state.services.insert("s".to_string(), Arc::new(service));
        texts(runs(&state)).concat()
    };
    let failed = [
        RunState::Complete,
        RunState::Failed,
        RunState::Skipped,
        RunState::Running,
    ];
    assert!(told(&failed, "@daily").ends_with("failed: it was full"));
    assert_eq!(told(&[RunState::Failed, RunState::Complete], "@daily"), "");
    assert!(told(&[], "@often").contains("never runs: label skep.cron.schedule=@often"));
}

#[test]
fn a_service_says_why_its_tasks_do_not_run() {
    let state = with(service(1, None), []);
    assert_eq!(
        texts(services(&state)),
        ["service web runs 0 of 1 tasks: still starting"]
    );
    let state = with(
        service(1, None),
        [task("t", TaskState::Rejected, "No such image: x")],
    );
    assert_eq!(
        texts(services(&state)),
        ["service web runs 0 of 1 tasks: No such image: x"]
    );
    assert_eq!(overview(&state, |_| true).services, Count { good: 0, all: 1 });
}

#[test]
fn an_update_that_did_not_succeed_is_told_though_all_tasks_run() {
    let told = |update: Option<&str>, is_by_hand: bool| {
        let mut service = service(0, update);
        service.previous_spec = is_by_hand.then(ServiceSpec::default);
        let failed = Task {
            desired_state: TaskState::Shutdown as i32,
            ..task("t", TaskState::Failed, "task: non-zero exit (3)")
        };
        texts(services(&with(service, [failed]))).concat()
    };
    for (update, by_hand, text) in [
        ("paused", true, "is paused"),
        ("rollback_paused", false, "failed, and the rollback is paused"),
        ("rollback_completed", false, "failed and was rolled back"),
    ] {
        let text = format!("the update of service web {text}: task: non-zero exit (3)");
        assert_eq!(told(Some(update), by_hand), text);
    }
    assert_eq!(told(Some("rollback_completed"), true), "", "somebody wanted it");
    assert_eq!(told(Some("completed"), true), "");
    assert_eq!(told(None, false), "");
}

#[test]
fn an_update_that_goes_on_takes_steps() {
    let step = |update: &str, replaced: usize| {
        let mut service = service(3, Some(update));
        service.spec_version = 7;
        let tasks = (0..3).map(|number| Task {
            spec_version: if number < replaced { 7 } else { 1 },
            ..task(&number.to_string(), TaskState::Starting, "")
        });
        services(&with(service, tasks))[0].step
    };
    assert_ne!(step("updating", 1), step("updating", 2));
    assert_eq!(step("completed", 1), step("completed", 2));
}

fn node(number: u64, state: NodeState) -> Node {
    Node {
        id: format!("id{number}"),
        raft_id: number,
        manager_address: format!("192.0.2.{number}:2377"),
        state: state as i32,
        description: Some(NodeDescription {
            hostname: format!("n{number}"),
            ..NodeDescription::default()
        }),
        ..Node::default()
    }
}

/// Managers; those after `down` do not answer.
fn managed(count: u64, living: u64) -> Vec<String> {
    let mut state = ClusterState::default();
    for number in 1..=count {
        let is_alive = number <= living;
        let node = node(
            number,
            if is_alive {
                NodeState::Ready
            } else {
                NodeState::Down
            },
        );
        state.nodes.insert(node.id.clone(), Arc::new(node));
    }
    texts(nodes(&state, |raft_id| raft_id <= living))
}

#[test]
fn managers_of_which_no_other_may_fail_are_named() {
    assert_eq!(
        managed(3, 2),
        [
            "node n3 is down",
            "2 of 3 managers answer, and changes need 2. Silent: n3"
        ]
    );
    assert_eq!(managed(5, 4), ["node n5 is down"], "one more may fail");
    assert_eq!(managed(5, 3).len(), 3);
    assert!(managed(1, 1).is_empty() && managed(3, 3).is_empty());
}

#[test]
fn a_disk_that_is_nearly_full_is_named() {
    let disk = |size: u64, available: u64| DiskMeasure {
        size: size << 30,
        available: available << 30,
    };
    let told = |docker: DiskMeasure| {
        let own = [("/var/lib/skep", disk(100, 50)), ("/var/lib/docker", docker)];
        let own = own.map(|(folder, disk)| (folder.to_string(), disk));
        let mut state = ClusterState::default();
        state
            .nodes
            .insert("id1".to_string(), Arc::new(node(1, NodeState::Ready)));
        texts(disks(&state, &BTreeMap::from([("id1".to_string(), own.into())]))).concat()
    };
    assert_eq!(
        told(disk(1000, 4)),
        "the disk of /var/lib/docker on node n1 is nearly full: 4.0 of 1000 GB are left"
    );
    assert_eq!(told(disk(1000, 6)), "");
    assert_eq!(told(disk(20, 3)), "", "a small disk");
    assert!(told(disk(20, 1)).contains("1.0 of 20 GB"));
}

#[test]
fn a_certificate_that_ends_is_named() {
    let stored = |title: &str, not_after: i64, acme: Option<&str>| Stored {
        id: title.into(),
        name: title.into(),
        title: title.into(),
        version: 1,
        created_at: 0,
        acme: acme.map(Into::into),
        read: Ok(Arc::new(Certificate {
            names: from_title(title),
            not_before: not_after - 90 * DAY,
            not_after,
            id: String::new(),
        })),
    };
    let order = Order {
        id: "o".into(),
        version: 1,
        spec: PayloadSpec::default(),
        names: from_title("a.example.com"),
        progress: Progress::begun("https://ca").failed("port 80 is closed", 0, None),
    };
    let stock = Stock {
        certificates: vec![
            stored("a.example.com", 5 * DAY, Some("https://ca")),
            stored("b.example.com", -DAY, None),
            stored("c.example.com", 30 * DAY, None),
            stored("d.example.com", DAY, None),
            stored("*.example.com,d.example.com", 80 * DAY, None),
        ],
        orders: vec![order],
        ..Stock::default()
    };
    // Once the wildcard certificate exists, it covers the other names, too.
    let only = |range: std::ops::Range<usize>| Stock {
        certificates: stock.certificates[range].to_vec(),
        ..stock.clone()
    };
    assert_eq!(
        texts(ending(&only(0..3), 0)),
        [
            "the certificate for a.example.com expires in 5 days, and ordering a new one fails: port 80 is closed",
            "the certificate for b.example.com has expired"
        ]
    );
    assert!(ending(&only(3..5), 0).is_empty(), "there is a newer one");
}

#[test]
fn a_level_that_rises_by_itself_is_announced_two_days_before() {
    let cluster = skep_swarm::model::Cluster {
        level: 3,
        next_level_since: DAY * 1_000_000_000,
        ..Default::default()
    };
    let node = Node {
        newest_level: 4,
        ..Node::default()
    };
    let state = ClusterState {
        cluster: Some(Arc::new(cluster)),
        nodes: [("n1".to_string(), Arc::new(node))].into(),
        ..ClusterState::default()
    };
    assert_eq!(level(&state, 6 * DAY - 1), None);
    let text = level(&state, 6 * DAY).unwrap().finding.text;
    assert!(text.contains("from 3 to 4 by itself in 48 h"), "{text}");
    assert_eq!(level(&ClusterState::default(), 6 * DAY), None);
}
