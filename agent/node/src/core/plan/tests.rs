//! Tests the planner with a simulated Docker Engine. The planner must converge from any state, even if it is
//! interrupted after any action.

use std::collections::BTreeSet;
use std::sync::Arc;

use proptest::prelude::*;
use skep_model::{
    Annotations, Assignments, ContainerSpec, EndedTaskAssignment, NetworkAttachment, NetworkId, PortConfig,
    PublishMode, TaskId, TaskSpec,
};

use super::*;

fn task(id: &str, desired: TaskState) -> TaskAssignment {
    TaskAssignment {
        id: id.into(),
        service: Annotations {
            name: "web".into(),
            ..Annotations::default()
        }
        .into(),
        spec: TaskSpec {
            container: ContainerSpec::default(),
            ..TaskSpec::default()
        }
        .into(),
        desired_state: desired.into(),
        observed_state: TaskState::Assigned.into(),
        ..TaskAssignment::default()
    }
}

fn desired(tasks: Vec<TaskAssignment>) -> DesiredState {
    DesiredState {
        node_id: "n1".into(),
        assignments: Arc::new(tasks.into_iter().map(Assignments::single).collect()),
        index: 1,
        complete: true,
    }
}

/// The managers know that these tasks have ended, and keep them in their history.
fn with_history(mut desired: DesiredState, ids: &[&str]) -> DesiredState {
    let items = Arc::make_mut(&mut desired.assignments);
    for id in ids {
        items.put(EndedTaskAssignment {
            task_id: (*id).into(),
        });
    }
    desired
}

/// A model Engine that carries out every action. It has only the invariants that the planner relies on.
#[derive(Default)]
struct Engine {
    observed: Observed,
    now: Millis,
    created_count: u32,
    /// Task ids in the order their stop signal was sent, with the time.
    stopped: Vec<(String, Millis)>,
    /// How long the clients of a withdrawn task take to leave.
    connected: Millis,
    /// The current networks of each task.
    networks: BTreeMap<TaskId, BTreeSet<NetworkId>>,
}

impl Engine {
    fn act(&mut self, action: &Action) {
        let containers = &mut self.observed.containers;
        match action {
            Action::Report { task_id, status } => {
                let before = self
                    .observed
                    .statuses
                    .get(task_id)
                    .map(|s| s.state)
                    .unwrap_or_default();
                let has_pid = status
                    .container
                    .as_ref()
                    .is_some_and(|container| container.pid > 0);
                let has_news = !status.err.is_empty() || status.state() == TaskState::Starting && has_pid;
                let forward = status.state > before || (status.state == before && has_news);
                assert!(forward, "status of {task_id} went back");
                self.observed.statuses.insert(task_id.clone(), status.clone());
            }
            Action::Create { task_id } => {
                assert!(
                    !containers.values().any(|c| c.task_id == *task_id),
                    "name conflict"
                );
                self.created_count += 1;
                let id = format!("c{}", self.created_count);
                let container = Container {
                    id: id.clone(),
                    task_id: task_id.clone(),
                    phase: Phase::Created,
                    health: Health::Unchecked,
                    health_output: String::new(),
                    is_paused: false,
                    start_period: 0,
                    is_data_non_local: false,
                    stop_signal: String::new(),
                    data_root: None,
                    writer: None,
                    databases: Vec::new(),
                    is_inspected: true,
                    dynamic_ports: Vec::new(),
                };
                containers.insert(id, container);
            }
            Action::Start {
                task_id,
                container_id,
            } => {
                let container = containers.get_mut(container_id).expect("start of nothing");
                assert_eq!(&container.task_id, task_id);
                assert_eq!(container.phase, Phase::Created);
                container.phase = Phase::Running { pid: 1 };
            }
            Action::Connect { task_id, .. } => {
                let networks = self.networks[task_id.as_str()].clone();
                self.observed.connected.insert(task_id.clone(), networks);
            }
            Action::AwaitListening { task_id, .. } => {
                self.observed.listening.insert(task_id.clone());
            }
            Action::Drain {
                task_id,
                remaining: left,
                ..
            } => {
                self.now += self.connected.min(*left);
                self.observed.drained.insert(task_id.clone());
            }
            Action::Stop {
                task_id,
                container_id,
            } => {
                let container = containers.get_mut(container_id).expect("stop of nothing");
                assert_eq!(&container.task_id, task_id);
                container.phase = Phase::Exited { code: 0 };
                self.stopped.push((task_id.to_string(), self.now));
            }
            Action::Remove {
                task_id,
                container_id,
            } => {
                let container = containers.remove(container_id).expect("remove of nothing");
                assert_eq!(&container.task_id, task_id);
                assert!(
                    !matches!(container.phase, Phase::Running { .. }),
                    "removed while running"
                );
            }
        }
    }

    fn plan(&mut self, desired: &DesiredState) -> Plan {
        self.observed.sync_with_desired(desired, self.now);
        let tasks = desired.assignments.tasks.values();
        self.networks = tasks.map(|task| (task.id.clone(), task.network_ids())).collect();
        plan(desired, &self.observed, self.now, 1)
    }

    /// Runs until nothing is left to do. Advances the clock whenever the plan waits.
    fn settle(&mut self, desired: &DesiredState) {
        for _ in 0..200 {
            let plan = self.plan(desired);
            if plan.actions.is_empty() {
                match plan.wake_at {
                    Some(at) => self.now = at,
                    None => return,
                }
            }
            for action in &plan.actions {
                self.act(action);
            }
        }
        panic!("no fixpoint");
    }

    /// Runs at most `steps` actions. Then the agent crashes and loses its in-memory state.
    fn interrupted(&mut self, desired: &DesiredState, mut steps: usize) {
        while steps > 0 {
            let plan = self.plan(desired);
            if plan.actions.is_empty() {
                let Some(at) = plan.wake_at else { break };
                self.now = at;
            }
            for action in plan.actions.iter().take(steps) {
                self.act(action);
            }
            steps = steps.saturating_sub(plan.actions.len().max(1));
        }
        self.observed.statuses.clear();
        self.observed.withdrawn.clear();
    }

    fn phases(&self) -> Vec<(TaskId, Phase)> {
        let mut phases: Vec<_> = self
            .observed
            .containers
            .values()
            .map(|c| (c.task_id.clone(), c.phase.clone()))
            .collect();
        phases.sort_by(|a, b| a.0.cmp(&b.0));
        phases
    }
}

fn states() -> impl Strategy<Value = TaskState> {
    prop::sample::select(vec![
        TaskState::Ready,
        TaskState::Running,
        TaskState::Shutdown,
        TaskState::Remove,
    ])
}

fn sets() -> impl Strategy<Value = Vec<TaskAssignment>> {
    prop::collection::btree_map(0u8..6, (states(), any::<bool>()), 0..6).prop_map(|tasks| {
        let make = |(n, (state, released)): (u8, (TaskState, bool))| TaskAssignment {
            released,
            ..task(&format!("t{n}"), state)
        };
        tasks.into_iter().map(make).collect()
    })
}

#[test]
fn status_of_a_running_task_is_restored_after_a_restart() {
    let mut engine = Engine::default();
    let mut running = task("a", TaskState::Running);
    engine.settle(&desired(vec![running.clone()]));
    running.observed_state = TaskState::Running.into();
    let before = std::mem::take(&mut engine.observed.statuses);
    engine.settle(&desired(vec![running]));
    assert_eq!(engine.observed.statuses["a"].container, before["a"].container);
}

#[test]
fn a_writer_starts_only_after_the_container_of_a_removed_service_has_stopped() {
    let mut engine = Engine::default();
    let mut new = task("new", TaskState::Ready);
    engine.settle(&desired(vec![task("old", TaskState::Running), new.clone()]));
    for container in engine.observed.containers.values_mut() {
        container.writer = Some(skep_model::volume_writer::Writer {
            task_id: container.task_id.clone(),
            service_id: container.task_id.as_str().into(),
            slot: format!("{}.1", container.task_id),
            sources: vec!["data".to_string()],
        });
    }
    new.set_desired_state(TaskState::Running);
    let renamed = desired(vec![new]);
    // The stop of the old container hangs.
    engine.observed.busy.insert("old".into());
    engine.settle(&renamed);
    let status = &engine.observed.statuses["new"];
    assert_eq!(status.state(), TaskState::Ready);
    assert!(status.err.contains("container old.1.old"), "{}", status.err);
    engine.observed.busy.clear();
    engine.settle(&renamed);
    let status = &engine.observed.statuses["new"];
    assert_eq!((status.state(), status.err.as_str()), (TaskState::Running, ""));
}

#[test]
fn the_gateway_joins_networks_while_it_runs() {
    let mut gateway = task("a", TaskState::Running);
    gateway.spec.container.image = gateway::IMAGE.into();
    let on = |task: &TaskAssignment, networks: &[&str]| {
        let mut task = task.clone();
        let networks = networks.iter().map(|id| NetworkAttachment {
            network_id: (*id).into(),
            ..NetworkAttachment::default()
        });
        task.networks = networks.collect();
        desired(vec![task])
    };
    let mut engine = Engine::default();
    engine.settle(&on(&gateway, &["ingress"]));
    engine.settle(&on(&gateway, &["ingress", "app"]));
    let connected = &engine.observed.connected["a"];
    assert!(
        connected.contains("app") && engine.created_count == 1,
        "{connected:?}"
    );
    engine.settle(&on(&gateway, &["ingress"]));
    assert_eq!(engine.observed.connected["a"].len(), 1);
    // Only the gateway's networks change while it runs, so other containers are not checked.
    let other = on(&task("b", TaskState::Running), &["app"]);
    engine.settle(&other);
    assert!(!engine.observed.connected.contains_key("b"));
}

proptest! {
    #[test]
    fn plan_converges_and_then_has_no_actions(first in sets(), second in sets(), steps in 0usize..12) {
        let first = desired(first);
        let second = desired(second);
        let mut engine = Engine::default();
        engine.settle(&first);
        engine.interrupted(&second, steps);
        engine.settle(&second);
        prop_assert_eq!(engine.plan(&second), Plan::default());
        for (id, task) in &second.assignments.tasks {
            let phase = engine.phases().into_iter().find(|(t, _)| t == id).map(|(_, p)| p);
            let fits = match task.desired_state() {
                // The task never started, or an earlier assignment set already ended it.
                TaskState::Ready => phase.is_some(),
                TaskState::Running => matches!(phase, Some(Phase::Running { .. } | Phase::Exited { .. })),
                TaskState::Remove => phase.is_none(),
                _ => !matches!(phase, Some(Phase::Running { .. })),
            };
            prop_assert!(fits, "{id} is {phase:?}");
        }
        let orphans = engine.phases().iter().filter(|(id, _)| !second.assignments.tasks.contains_key(id.as_str())).count();
        prop_assert_eq!(orphans, 0);
    }

    #[test]
    fn nothing_is_deleted_before_a_complete_set(first in sets()) {
        let set = desired(first);
        let mut engine = Engine::default();
        engine.settle(&set);
        let before = engine.phases();
        let silent = DesiredState { complete: false, assignments: Arc::default(), ..set };
        engine.settle(&silent);
        prop_assert_eq!(engine.phases(), before);
    }

    #[test]
    fn a_stop_waits_for_release_or_the_deadline(released in any::<bool>()) {
        let mut engine = Engine { now: 1000, ..Engine::default() };
        engine.settle(&desired(vec![task("t", TaskState::Running)]));
        let leaves = TaskAssignment { released, ports: vec![PortConfig::default()], ..task("t", TaskState::Shutdown) };
        engine.settle(&desired(vec![leaves]));
        let at = if released { 1000 } else { 1000 + WITHDRAW_DEADLINE_MS };
        prop_assert_eq!(engine.stopped, vec![("t".to_string(), at)]);
    }
}

proptest! {
    /// The stop signal is sent once the task has left the tables and its last client has disconnected, or
    /// when the drain time expires.
    #[test]
    fn a_stop_waits_for_the_clients(connected in 0u64..9000, drain_time in 0u64..9000, released in any::<bool>()) {
        let mut engine = Engine { now: 1000, connected, ..Engine::default() };
        engine.settle(&desired(vec![task("t", TaskState::Running)]));
        let drain = drain_time as i64 * 1_000_000;
        let ports = vec![PortConfig::default()];
        let leaves = TaskAssignment { released, drain, ports, ..task("t", TaskState::Shutdown) };
        engine.settle(&desired(vec![leaves]));
        let withdrawn = if released { 1000 } else { 1000 + WITHDRAW_DEADLINE_MS };
        let at = (withdrawn + connected).min((1000 + drain_time).max(withdrawn));
        prop_assert_eq!(engine.stopped, vec![("t".to_string(), at)]);
    }
}

#[test]
fn task_in_no_table_stops_immediately() {
    let mut engine = Engine {
        now: 1000,
        connected: 500,
        ..Engine::default()
    };
    engine.settle(&desired(vec![task("t", TaskState::Running)]));
    let leaves = TaskAssignment {
        drain: 1_000_000_000,
        ..task("t", TaskState::Shutdown)
    };
    engine.settle(&desired(vec![leaves]));
    assert_eq!(engine.stopped, vec![("t".to_string(), 1000)]);
}

#[test]
fn exit_event_suffices_unless_task_has_host_ports() {
    for (mode, enough) in [(PublishMode::Ingress, true), (PublishMode::Host, false)] {
        let port = PortConfig {
            publish_mode: mode.into(),
            ..PortConfig::default()
        };
        let set = desired(vec![TaskAssignment {
            ports: vec![port],
            ..task("t", TaskState::Running)
        }]);
        let mut engine = Engine::default();
        engine.settle(&set);
        let id = engine.observed.containers.keys().next().unwrap().clone();
        assert_eq!(engine.observed.record_exit(&id, 137, &set), enough);
        engine.settle(&set);
        let ended = last(&engine).0 == TaskState::Failed;
        assert_eq!(ended, enough);
    }
}

fn set_health(engine: &mut Engine, health: Health) {
    for container in engine.observed.containers.values_mut() {
        container.health = health;
    }
}

#[test]
fn a_task_runs_when_it_is_healthy_and_fails_when_it_is_not() {
    let set = desired(vec![task("t", TaskState::Running)]);
    let mut engine = Engine::default();
    while engine.observed.containers.is_empty() {
        for action in engine.plan(&set).actions {
            engine.act(&action);
        }
    }
    set_health(&mut engine, Health::Starting);
    engine.settle(&set);
    assert_eq!(last(&engine).0, TaskState::Starting);
    set_health(&mut engine, Health::Healthy);
    engine.settle(&set);
    assert_eq!(last(&engine).0, TaskState::Running);
    assert!(engine.stopped.is_empty());
    set_health(&mut engine, Health::Unhealthy);
    let plan = engine.plan(&set);
    let first = plan.actions.first();
    let reported = matches!(first, Some(Action::Report { status, .. }) if status.unhealthy);
    assert!(reported, "out of the tables before the signal: {first:?}");
    engine.settle(&set);
    assert_eq!(engine.stopped.len(), 1);
    let (state, _, err) = last(&engine);
    assert_eq!(
        (state, err.as_str()),
        (TaskState::Failed, "dockerexec: unhealthy container")
    );
}

#[test]
fn a_task_with_a_volume_reports_its_process_before_it_is_healthy() {
    let mut db = task("t", TaskState::Ready);
    db.spec.container.mounts.push(skep_model::Mount {
        kind: MountKind::Volume.into(),
        ..skep_model::Mount::default()
    });
    let mut engine = Engine::default();
    engine.settle(&desired(vec![db.clone()]));
    set_health(&mut engine, Health::Starting);
    db.desired_state = TaskState::Running.into();
    engine.settle(&desired(vec![db]));
    let status = &engine.observed.statuses["t"];
    let pid = status.container.as_ref().map(|container| container.pid);
    assert_eq!((status.state(), pid), (TaskState::Starting, Some(1)));
}

#[test]
fn a_slow_task_is_stopped_only_after_it_was_healthy() {
    let mut slow = task("t", TaskState::Ready);
    let label = lifecycle::SLOW_START_LABEL;
    slow.service.labels.insert(label.into(), "true".into());
    let mut engine = Engine::default();
    engine.settle(&desired(vec![slow.clone()]));
    for container in engine.observed.containers.values_mut() {
        container.health_output = "refused".to_string();
    }
    slow.desired_state = TaskState::Running.into();
    let set = desired(vec![slow]);
    for (health, state, reason, err) in [
        (
            Health::Unhealthy,
            TaskState::Starting,
            ErrorReason::StillUnhealthy,
            "still unhealthy: refused",
        ),
        (Health::Healthy, TaskState::Running, ErrorReason::Other, ""),
        (
            Health::Unhealthy,
            TaskState::Failed,
            ErrorReason::Unhealthy,
            "dockerexec: unhealthy container: refused",
        ),
    ] {
        assert!(engine.stopped.is_empty());
        set_health(&mut engine, health);
        engine.settle(&set);
        let (reported, _, error) = last(&engine);
        assert_eq!((reported, error.as_str()), (state, err));
        assert_eq!(engine.observed.statuses["t"].reason(), reason);
    }
}

#[test]
fn a_kill_at_the_memory_limit_has_its_reason() {
    let mut limited = task("t", TaskState::Running);
    let resources = limited.spec.resources.get_or_insert_default();
    resources.limits.get_or_insert_default().memory = 64 << 20;
    let set = desired(vec![limited]);
    let mut engine = Engine::default();
    engine.settle(&set);
    for container in engine.observed.containers.values_mut() {
        container.phase = Phase::Exited { code: 137 };
    }
    engine.settle(&set);
    assert_eq!(engine.observed.statuses["t"].reason(), ErrorReason::OutOfMemory);
}

#[test]
fn unhealthy_exit_is_reported_with_its_code() {
    let set = desired(vec![task("t", TaskState::Running)]);
    let mut engine = Engine::default();
    engine.settle(&set);
    set_health(&mut engine, Health::Unhealthy);
    for container in engine.observed.containers.values_mut() {
        container.phase = Phase::Exited { code: 137 };
    }
    engine.settle(&set);
    assert_eq!(
        last(&engine).2,
        "task: non-zero exit (137): dockerexec: unhealthy container"
    );
}

#[test]
fn replacement_task_is_running_once_it_listens() {
    let beside = TaskAssignment {
        runs_when_listening: true,
        ..task("t", TaskState::Running)
    };
    let set = desired(vec![beside]);
    let mut engine = Engine::default();
    let mut waited = false;
    for _ in 0..9 {
        for action in engine.plan(&set).actions {
            if let Action::AwaitListening { .. } = action {
                waited = true;
                assert_eq!(last(&engine).0, TaskState::Starting);
            }
            engine.act(&action);
        }
    }
    assert!(waited);
    assert_eq!(last(&engine).0, TaskState::Running);
}

fn last(engine: &Engine) -> (TaskState, String, String) {
    let status = &engine.observed.statuses["t"];
    (status.state(), status.message.clone(), status.err.clone())
}

fn exits(code: i64) -> Engine {
    let mut engine = Engine::default();
    let set = desired(vec![task("t", TaskState::Running)]);
    engine.settle(&set);
    for container in engine.observed.containers.values_mut() {
        container.phase = Phase::Exited { code };
    }
    engine.settle(&set);
    engine
}

#[test]
fn exit_messages_match_swarm() {
    let failed = exits(137);
    let expected = (
        TaskState::Failed,
        "started".into(),
        "task: non-zero exit (137)".into(),
    );
    assert_eq!(last(&failed), expected);
    let status = &failed.observed.statuses["t"];
    assert_eq!(status.container.as_ref().unwrap().exit_code, Some(137));
    assert_eq!(
        last(&exits(0)),
        (TaskState::Complete, "finished".into(), String::new())
    );
}

#[test]
fn the_container_of_an_ended_task_stays_until_the_task_leaves_the_history() {
    let mut engine = exits(1);
    let history = with_history(desired(vec![]), &["t"]);
    engine.settle(&history);
    let ended = vec![("t".into(), Phase::Exited { code: 1 })];
    assert_eq!(engine.phases(), ended);
    // The agent was down, and has not received a complete assignment set yet.
    engine.interrupted(&history, 1);
    engine.settle(&DesiredState {
        complete: false,
        ..desired(vec![])
    });
    assert_eq!(engine.phases(), ended);
    engine.settle(&desired(vec![]));
    assert_eq!(engine.phases(), vec![]);
}

/// The task's node was down for so long that the managers gave up on the task.
#[test]
fn a_task_in_the_history_does_not_run() {
    let mut engine = Engine::default();
    engine.settle(&desired(vec![task("t", TaskState::Running)]));
    engine.settle(&with_history(desired(vec![]), &["t"]));
    assert_eq!(engine.phases(), vec![("t".into(), Phase::Exited { code: 0 })]);
}

#[test]
fn start_reports_each_step() {
    let set = desired(vec![task("t", TaskState::Running)]);
    let mut engine = Engine::default();
    let mut reported = Vec::new();
    for _ in 0..4 {
        let plan = engine.plan(&set);
        for action in &plan.actions {
            if let Action::Report { status, .. } = action {
                reported.push(status.message.clone());
            }
            engine.act(action);
        }
    }
    assert_eq!(
        reported,
        ["accepted", "preparing", "prepared", "starting", "started"]
    );
}

#[test]
fn a_container_removed_by_hand_is_a_failure() {
    let set = desired(vec![task("t", TaskState::Running)]);
    let mut engine = Engine::default();
    engine.settle(&set);
    engine.observed.containers.clear();
    engine.settle(&set);
    assert_eq!(last(&engine).0, TaskState::Failed);
    assert_eq!(engine.created_count, 1, "not recreated: the managers decide");
}

#[test]
fn busy_or_waiting_tasks_are_skipped() {
    let set = desired(vec![task("t", TaskState::Running), task("u", TaskState::Running)]);
    let mut observed = Observed::default();
    observed.busy.insert("t".into());
    observed.retry_at.insert("u".into(), 50);
    let plan = plan(&set, &observed, 10, 1);
    assert_eq!((plan.actions.len(), plan.wake_at), (0, Some(50)));
}

#[test]
fn a_task_whose_start_has_timed_out_stops_only_when_its_container_is_gone() {
    for state in [TaskState::Shutdown, TaskState::Remove] {
        let mut engine = Engine::default();
        engine.settle(&desired(vec![task("t", TaskState::Ready)]));
        engine.observed.retry_at.insert("t".into(), 0);
        let set = desired(vec![task("t", state)]);
        let actions = plan(&set, &engine.observed, engine.now, 1).actions;
        assert!(matches!(actions[..], [Action::Remove { .. }]), "{actions:?}");
        engine.settle(&set);
        assert_eq!(last(&engine).0, TaskState::Shutdown);
    }
}

#[test]
fn a_task_that_fails_after_an_unanswered_start_loses_its_container() {
    let mut engine = Engine::default();
    engine.settle(&desired(vec![task("t", TaskState::Ready)]));
    let mut failed = task("t", TaskState::Shutdown);
    failed.observed_state = TaskState::Failed.into();
    let set = desired(vec![failed]);
    assert_eq!(plan(&set, &engine.observed, engine.now, 1).actions, []);
    engine.observed.retry_at.insert("t".into(), 0);
    let actions = plan(&set, &engine.observed, engine.now, 1).actions;
    assert!(matches!(actions[..], [Action::Remove { .. }]), "{actions:?}");
}
