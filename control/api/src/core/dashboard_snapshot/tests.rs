//! Tests the data that the web UI receives.

use serde_json::Value;

use super::*;

fn service(name: &str, replicas: u64) -> Service {
    let mut service = Service {
        id: format!("{name}-id").into(),
        ..Service::default()
    };
    service.spec.name = name.to_string();
    service.spec.mode = Some(ServiceMode::Replicated(ReplicatedMode {
        replicas: Some(replicas),
    }));
    service
}

fn task(id: &str, slot: u64, state: TaskState, created_at: i64) -> Task {
    let mut task = Task {
        id: id.into(),
        service_id: "web-id".into(),
        slot,
        ..Task::default()
    };
    task.service.name = "web".to_string();
    task.meta.created_at = created_at;
    task.status.state = state.into();
    task.desired_state = TaskState::Running.into();
    task
}

fn state(services: Vec<Service>, tasks: Vec<Task>) -> Arc<ClusterState> {
    let services = services
        .into_iter()
        .map(|service| (service.id.clone(), Arc::new(service)));
    let tasks = tasks.into_iter().map(|task| (task.id.clone(), Arc::new(task)));
    Arc::new(ClusterState {
        services: services.collect(),
        tasks: tasks.collect(),
        ..ClusterState::default()
    })
}

fn snapshot_input(state: &Arc<ClusterState>) -> SnapshotInput {
    SnapshotInput {
        state: Arc::clone(state),
        ..SnapshotInput::default()
    }
}

fn read(text: &str) -> Value {
    serde_json::from_str(text).unwrap()
}

#[test]
fn delta_contains_only_changes() {
    let old = state(
        vec![service("web", 1), service("db", 1)],
        vec![task("t1", 1, TaskState::Running, 1)],
    );
    let mut new = (*old).clone();
    new.services.insert("web-id".into(), Arc::new(service("web", 2)));
    new.services.remove("db-id");
    let new = Arc::new(new);
    let before = build_snapshot(&snapshot_input(&old), None);
    let full = read(&full_event(&before, 5_000_000, "node1", true));
    assert_eq!(full["at"], 5);
    assert_eq!(full["self"], "node1");
    assert_eq!(full["can_change"], true);
    assert_eq!(full["tasks"]["t1"]["name"], "web.1");
    assert_eq!(full["services"]["web-id"]["running"], 1);

    let after = build_snapshot(&snapshot_input(&new), Some((&snapshot_input(&old), &before)));
    let delta = read(&delta_event(&before, &after, 0).unwrap());
    assert_eq!(delta["services"]["web-id"]["desired"], 2);
    assert!(delta["services"].as_object().unwrap().contains_key("db-id"));
    assert_eq!(delta["services"]["db-id"], Value::Null);
    assert_eq!(delta.as_object().unwrap().len(), 2, "{delta}");
    let same = build_snapshot(&snapshot_input(&new), Some((&snapshot_input(&new), &after)));
    assert_eq!(delta_event(&after, &same, 0), None);
    assert!(Arc::ptr_eq(&same.tasks["t1"], &before.tasks["t1"]));
}

#[test]
fn shows_only_last_finished_task_of_slot() {
    let state = state(
        vec![],
        vec![
            task("first", 1, TaskState::Failed, 1),
            task("second", 1, TaskState::Failed, 2),
            task("runs", 1, TaskState::Running, 3),
            task("other", 2, TaskState::Failed, 1),
        ],
    );
    let snapshot = build_snapshot(&snapshot_input(&state), None);
    let shown: Vec<&str> = snapshot.tasks.keys().map(String::as_str).collect();
    assert_eq!(shown, ["other", "runs", "second"]);
}

/// Returns the service `web` as the dashboard gets it. Each state is that of one slot's task.
fn shown(web: Service, states: &[TaskState]) -> Value {
    let tasks = (1..).zip(states).map(|(slot, state)| Task {
        job_iteration: web.job.map(|job| job.iteration),
        ..task(&format!("t{slot}"), slot, *state, 1)
    });
    let tasks = tasks.collect();
    let snapshot = build_snapshot(&snapshot_input(&state(vec![web], tasks)), None);
    read(&snapshot.services["web-id"])
}

#[test]
fn a_job_counts_its_completions() {
    let mut job = service("web", 0);
    job.job = Some(Default::default());
    job.spec.mode = Some(ServiceMode::ReplicatedJob(ReplicatedJob {
        max_concurrent: 1,
        total_completions: 3,
    }));
    let job = shown(job, &[TaskState::Complete, TaskState::Complete]);
    assert_eq!([&job["completed"], &job["desired"]], [2, 3]);
}

#[test]
fn an_update_stops_a_service_if_it_takes_all_tasks_first() {
    for (running, parallelism, order, expected) in [
        (1, 1, UpdateOrder::StopFirst, true),
        (2, 0, UpdateOrder::StopFirst, true),
        (2, 1, UpdateOrder::StopFirst, false),
        (0, 1, UpdateOrder::StopFirst, false),
        (1, 1, UpdateOrder::StartFirst, false),
    ] {
        let mut web = service("web", 2);
        web.spec.update = Some(UpdateConfig {
            parallelism,
            order: order.into(),
            ..UpdateConfig::default()
        });
        let web = shown(web, &vec![TaskState::Running; running]);
        assert_eq!(
            web["stops_on_update"], expected,
            "{running} {parallelism} {order:?}"
        );
    }
}

#[test]
fn node_states_are_unknown_without_a_leader() {
    let ready = Node {
        state: NodeState::Ready.into(),
        ..Node::default()
    };
    let state = ClusterState::default();
    let subnets = Subnets::from_state(&state);
    assert_eq!(super::node(&subnets, &ready, Some(&ready.id)).state, "ready");
    assert_eq!(super::node(&subnets, &ready, None).state, "unknown");
}
