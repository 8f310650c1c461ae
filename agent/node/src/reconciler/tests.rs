//! Tests the reconciler's loop against a scripted Docker Engine, with a paused clock.

mod container_events;
mod create_start;
mod engine_outage;
mod fake_engine;
mod image_pull;
mod stop_remove;

use skep_model::TaskState::{Assigned, Failed, Running, Starting};
use skep_model::{Assignments, ErrorReason, Outage, TaskAssignment};
use tempfile::TempDir;
use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::*;
use crate::core::self_report::{Component, SelfReport};
use crate::state::MemberChannels;
use fake_engine::{Fault, ScriptedEngine};

/// Measured on the paused clock. Shorter than one hanging call, for tests that expect something "at once".
const SHORT_TIMEOUT: Duration = Duration::from_secs(5);
const SEVERAL_CHECKS: Duration = Duration::from_secs(45);
/// Long enough for a few successful Engine calls, and shorter than every call timeout.
const SETTLE_TIME: Duration = Duration::from_secs(1);

const CREATE: &str = "POST /containers/create";
const START: &str = "POST /containers/web/start";

struct Node {
    engine: ScriptedEngine,
    channels: MemberChannels,
    directory: TempDir,
    reconciler: Option<JoinHandle<()>>,
}

impl Node {
    /// `running`: tasks whose containers ran before the agent started, with their faults.
    fn start(running: &[(&str, Option<Fault>)]) -> Node {
        // The paused clock jumps to the next timer even while bytes wait in a socket. This timer keeps the
        // jumps short.
        tokio::spawn(async {
            loop {
                sleep(Duration::from_millis(10)).await;
            }
        });
        let directory = tempfile::tempdir().unwrap();
        let engine = ScriptedEngine::default();
        engine.serve(&directory.path().join("engine.sock"));
        let channels = MemberChannels::for_tests();
        channels.desired.send_modify(|desired| desired.complete = true);
        let mut node = Node {
            engine,
            channels,
            directory,
            reconciler: None,
        };
        for (id, fault) in running {
            node.engine.script().set(id, "running", "start");
            node.assign(id, Running, *fault);
        }
        node.reconciler = Some(tokio::spawn(run(node.setup())));
        node
    }

    fn setup(&self) -> Setup {
        let path = self.directory.path();
        Setup {
            engine: Engine::new(path.join("engine.sock")),
            files: TaskFiles::new(&path.join("state"), &path.join("run")),
            sockets: Sockets::default(),
            gateway: GatewayFiles::new(&path.join("state"), &path.join("run")),
            channels: Channels::new(&self.channels),
        }
    }

    fn assign(&self, id: &str, observed: TaskState, fault: Option<Fault>) {
        let fault = fault.map(|fault| (id.to_string(), fault));
        self.engine.script().faults.extend(fault);
        let mut task = TaskAssignment {
            id: id.into(),
            desired_state: Running.into(),
            observed_state: observed.into(),
            ..TaskAssignment::default()
        };
        task.spec.container.image = format!("image@sha256:{}", "0".repeat(64));
        self.change(|items| items.put(task));
    }

    fn change(&self, change: impl FnOnce(&mut Assignments)) {
        self.channels
            .desired
            .send_modify(|desired| change(Arc::make_mut(&mut desired.assignments)));
    }

    fn edit(&self, id: &str, edit: impl FnOnce(&mut TaskAssignment)) {
        self.change(|items| edit(items.tasks.get_mut(id).unwrap()));
    }

    fn set_desired_state(&self, id: &str, state: TaskState) {
        self.edit(id, |task| task.desired_state = state.into());
    }

    fn has_ended(&self) -> bool {
        self.reconciler.as_ref().unwrap().is_finished()
    }

    async fn reaches(&self, id: &str, state: TaskState, within: Duration) -> TaskStatus {
        let mut statuses = self.channels.statuses.subscribe();
        let reached = statuses.wait_for(|statuses| statuses.get(id).is_some_and(|s| s.state() == state));
        let status = timeout(within, reached)
            .await
            .map(|statuses| statuses.unwrap()[id].clone());
        status.unwrap_or_else(|_| panic!("{id} is not {state:?}: {:?}", *self.channels.statuses.borrow()))
    }
}

#[tokio::test(start_paused = true)]
async fn containers_whose_inspection_hangs_delay_no_other_task() {
    let stuck: Vec<String> = (0..10).map(|n| format!("stuck{n}")).collect();
    let mut running: Vec<_> = stuck.iter().map(|id| (id.as_str(), Some(Fault::Hangs))).collect();
    running.push(("victim", None));
    let node = Node::start(&running);
    node.assign("new", Assigned, None);
    node.reaches("new", Running, SHORT_TIMEOUT).await;
    sleep(SEVERAL_CHECKS).await;
    node.engine.script().set("victim", "exited", "die");
    node.reaches("victim", Failed, SHORT_TIMEOUT).await;
    assert_eq!(node.channels.problem(Component::Engine), None);
    assert_eq!(
        node.engine.count("GET /events"),
        1,
        "the Engine never counted as lost"
    );
    assert_eq!(node.engine.count(CREATE), 1);
    assert!(
        stuck
            .iter()
            .all(|id| !node.channels.statuses.borrow().contains_key(id.as_str()))
    );
}

#[tokio::test(start_paused = true)]
async fn hung_starts_release_permits_and_report_why() {
    let node = Node::start(&[]);
    for n in 0..parallel_starts() {
        node.assign(&format!("stuck{n}"), Assigned, Some(Fault::StartHangs));
    }
    node.reaches("stuck0", Starting, SHORT_TIMEOUT).await;
    sleep(SHORT_TIMEOUT).await;
    node.assign("new", Assigned, None);
    node.reaches("new", Running, PERMIT_TIMEOUT + SHORT_TIMEOUT).await;
    sleep(Duration::from_secs(150)).await;
    let status = node.reaches("stuck0", Starting, SHORT_TIMEOUT).await;
    assert!(
        status.err.contains("no response from the Docker Engine"),
        "{status:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn a_container_that_cannot_be_inspected_still_ends_and_is_removed() {
    let node = Node::start(&[("damaged", Some(Fault::InspectFails))]);
    sleep(SHORT_TIMEOUT).await;
    assert!(node.channels.statuses.borrow().is_empty());
    // No event reports this exit.
    node.engine.script().states.insert("damaged".into(), "exited");
    let status = node.reaches("damaged", Failed, SEVERAL_CHECKS).await;
    assert_eq!(status.err, "task: non-zero exit (137)");
    node.change(|items| items.tasks.clear());
    sleep(SHORT_TIMEOUT).await;
    assert!(node.engine.script().states.is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_list_inspects_no_container_that_has_not_changed() {
    let node = Node::start(&[("calm", None)]);
    sleep(RELIST_INTERVAL * 3).await;
    assert_eq!(node.engine.count("GET /containers/calm/json"), 1);
}

#[tokio::test(start_paused = true)]
async fn a_calm_node_lists_all_containers_once_a_minute_and_finds_a_lost_event() {
    const LIST: &str = "GET /containers/json";
    let node = Node::start(&[("calm", None), ("vanishes", None)]);
    sleep(SETTLE_TIME).await;
    node.engine.script().states.remove("vanishes");
    let mut is_complete = Vec::new();
    for _ in 0..12 {
        sleep(ENGINE_CHECK_INTERVAL).await;
        is_complete.push(!node.engine.script().queries[LIST].contains("limit=1"));
    }
    assert_eq!(
        is_complete,
        [[false, false, false, false, false, true]; 2].concat()
    );
    assert_eq!(node.channels.statuses.borrow()["vanishes"].state(), Failed);
}

#[tokio::test(start_paused = true)]
async fn a_slow_engine_gets_a_pause_between_lists() {
    const LIST: &str = "GET /containers/json";
    let node = Node::start(&[("calm", None)]);
    sleep(SETTLE_TIME).await;
    let before = node.engine.count(LIST);
    let delay = Duration::from_secs(8);
    node.engine.script().delay = delay;
    sleep((ENGINE_CHECK_INTERVAL + delay) * 5).await;
    assert_eq!(node.engine.count(LIST) - before, 5);
}

#[tokio::test(start_paused = true)]
async fn relist_finds_changes_missed_by_events() {
    let node = Node::start(&[("ends", None), ("vanishes", None), ("stays", None)]);
    sleep(Duration::from_secs(1)).await;
    {
        let mut script = node.engine.script();
        script.followers.clear();
        script.set("ends", "exited", "die");
        script.states.remove("vanishes");
    }
    node.reaches("ends", Failed, SHORT_TIMEOUT).await;
    let status = node.reaches("vanishes", Failed, SHORT_TIMEOUT).await;
    assert!(status.err.starts_with("No such container"), "{status:?}");
    assert_eq!(node.channels.statuses.borrow()["stays"].state(), Running);
}

#[tokio::test(start_paused = true)]
async fn a_container_that_cannot_be_inspected_is_created_and_started_once() {
    let node = Node::start(&[]);
    node.assign("job", Assigned, Some(Fault::InspectFails));
    node.reaches("job", Running, SHORT_TIMEOUT).await;
    sleep(SEVERAL_CHECKS).await;
    assert_eq!(node.engine.count(CREATE), 1);
    assert_eq!(node.engine.count("POST /containers/job/start"), 1);
}

#[tokio::test(start_paused = true)]
async fn task_fails_with_reason_when_network_is_gone() {
    let node = Node::start(&[]);
    node.assign("lost", Assigned, Some(Fault::NetworkIsGone));
    let status = node.reaches("lost", Failed, SHORT_TIMEOUT).await;
    assert_eq!(status.err, "starting container failed: network n1 not found");
    assert_eq!(status.reason(), skep_model::ErrorReason::StartFailed);
}

#[tokio::test(start_paused = true)]
async fn failing_start_is_reported_and_retried() {
    let node = Node::start(&[]);
    node.assign("late", Assigned, Some(Fault::AddressIsTaken));
    sleep(SEVERAL_CHECKS).await;
    let status = node.reaches("late", Starting, SHORT_TIMEOUT).await;
    assert_eq!(status.err, worker::start_container::ADDRESS_IN_USE);
    let starts = node.engine.count("POST /containers/late/start");
    assert!((2..30).contains(&starts), "the pauses grow: {starts} starts");
    node.engine.script().faults.clear();
    assert_eq!(node.reaches("late", Running, SEVERAL_CHECKS).await.err, "");
    assert_eq!(node.engine.count(CREATE), 1);
}

#[tokio::test(start_paused = true)]
async fn a_timeout_of_the_network_driver_fails_no_task() {
    let node = Node::start(&[]);
    node.assign("slow", Assigned, Some(Fault::RulesTimeOut));
    sleep(SEVERAL_CHECKS).await;
    let status = node.reaches("slow", Starting, SHORT_TIMEOUT).await;
    assert!(status.err.ends_with("nft timed out"), "{status:?}");
    node.engine.script().faults.clear();
    node.reaches("slow", Running, SEVERAL_CHECKS).await;
}

#[tokio::test(start_paused = true)]
async fn an_unfinished_create_or_network_start_fails_no_task() {
    for fault in [Fault::IsBeingCreated, Fault::NetworkIsStarting] {
        let node = Node::start(&[]);
        node.assign("slow", Assigned, Some(fault));
        sleep(SEVERAL_CHECKS).await;
        assert_ne!(node.channels.statuses.borrow()["slow"].err, "", "{fault:?}");
        node.engine.script().faults.clear();
        node.reaches("slow", Running, SEVERAL_CHECKS).await;
    }
}

#[tokio::test(start_paused = true)]
async fn an_engine_that_takes_long_for_each_call_still_starts_tasks() {
    let node = Node::start(&[]);
    node.engine.script().delay = Duration::from_secs(11);
    node.assign("slow", Assigned, None);
    node.reaches("slow", Running, Duration::from_secs(300)).await;
}

#[tokio::test(start_paused = true)]
async fn engine_outage_is_a_node_problem_and_fails_no_task() {
    let node = Node::start(&[("stays", None)]);
    sleep(SEVERAL_CHECKS).await;
    node.engine.script().is_down = true;
    node.engine.script().followers.clear();
    sleep(SHORT_TIMEOUT).await;
    assert_eq!(
        node.channels.problem(Component::Engine),
        None,
        "the Engine may only restart"
    );
    assert!(node.channels.self_report.borrow().outage >= Outage::Brief);
    node.assign("new", Assigned, None);
    sleep(SEVERAL_CHECKS).await;
    assert!(node.channels.problem(Component::Engine).is_some());
    node.engine.script().is_down = false;
    node.reaches("new", Running, SEVERAL_CHECKS).await;
    assert_eq!(node.channels.problem(Component::Engine), None);
    assert_eq!(node.channels.statuses.borrow()["stays"].state(), Running);
}

#[tokio::test(start_paused = true)]
async fn a_crashing_engine_is_a_node_problem_until_it_is_upgraded() {
    let node = Node::start(&[]);
    node.engine.script().release = "29.0.2";
    sleep(SEVERAL_CHECKS).await;
    let problem = node.channels.problem(Component::Engine).unwrap();
    assert!(problem.starts_with("Docker 29.0.2 crashes"), "{problem}");
    node.engine.script().release = "29.0.3";
    node.engine.script().followers.clear();
    sleep(SEVERAL_CHECKS).await;
    assert_eq!(node.channels.problem(Component::Engine), None);
}

#[tokio::test(start_paused = true)]
async fn backoff_is_removed_with_its_task() {
    let node = Node::start(&[]);
    node.assign("stays", Assigned, None);
    let mut reconciler = Reconciler::new(node.setup());
    for id in ["stays", "gone"] {
        reconciler.schedule_retry(id.into(), "a reason");
    }
    reconciler.step();
    assert_eq!(Vec::from_iter(reconciler.backoffs.into_keys()), ["stays"]);
}

#[tokio::test(start_paused = true)]
async fn connect_backs_off_while_the_network_is_down() {
    let node = Node::start(&[("gateway", None)]);
    let reporter = node.channels.reporter();
    reporter.set_problem(Component::NetworkStart, Some("no eBPF".to_string()));
    let reconciler = Reconciler::new(node.setup());
    let desired = node.channels.desired.borrow().clone();
    let connect = Action::Connect {
        task_id: "gateway".into(),
        container_id: "gateway".into(),
    };
    let outcome = reconciler.worker.perform(connect, &desired).await;
    assert!(matches!(outcome, Outcome::Retry { .. }), "{outcome:?}");
}

/// Returns what `work` logs.
fn logged(work: impl FnOnce()) -> String {
    // While there is only one dispatcher, a test on another thread can disable a call site for all threads.
    let _second = tracing::Dispatch::new(tracing_subscriber::registry());
    let file = tempfile::NamedTempFile::new().unwrap();
    let builder = tracing_subscriber::fmt().with_ansi(false);
    tracing::subscriber::with_default(builder.with_writer(file.reopen().unwrap()).finish(), work);
    std::fs::read_to_string(file.path()).unwrap()
}

#[test]
fn the_log_omits_the_output_of_a_health_check() {
    for reason in [ErrorReason::Unhealthy, ErrorReason::StillUnhealthy] {
        let status = TaskStatus {
            err: "unhealthy: hunter2".to_string(),
            reason: reason.into(),
            ..TaskStatus::default()
        };
        let log = logged(|| log_status(&status));
        assert!(log.contains("unhealthy") && !log.contains("hunter2"), "{log}");
    }
}

#[test]
fn the_span_of_an_assigned_task_has_its_name() {
    let mut task = TaskAssignment {
        id: "t1".into(),
        slot: 2,
        ..TaskAssignment::default()
    };
    task.service.name = "web".to_string();
    let mut desired = DesiredState::default();
    Arc::make_mut(&mut desired.assignments).put(task);
    for (id, span) in [("t1", r#"task{id=t1 name="web.2.t1"}"#), ("t2", "task{id=t2}")] {
        let log = logged(|| task_span(&id.into(), &desired).in_scope(|| tracing::info!("event")));
        assert!(log.contains(span), "{log}");
    }
}
