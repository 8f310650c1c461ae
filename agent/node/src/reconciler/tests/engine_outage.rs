//! Tests that the node watches and stops a task's process while the Engine hangs. The process is real.

use std::io::{BufRead, BufReader};
use std::os::unix::process::ExitStatusExt;
use std::process::{Child, Command, Stdio};

use nix::sys::signal::Signal;
use skep_model::TaskState::{Complete, Shutdown};
use skep_model::{RestartCondition, RestartPolicy, SECOND};

use super::*;
use crate::core::engine_outage::{REPLACE_AFTER, TAKEOVER_AFTER};
use crate::core::plan::PROCESS_ENDED;

/// The id of the task and its container. The node looks for it in `/proc/PID/cgroup`, where every line has a
/// colon.
const ID: &str = ":";
/// The node notices within this time that the Engine hangs.
const DETECTION_TIME: Duration = Duration::from_secs(21);

struct Process(Child);

impl Process {
    /// Waits for the process on the real clock.
    fn signal_received(&mut self) -> Option<Signal> {
        Signal::try_from(self.0.wait().unwrap().signal()?).ok()
    }

    fn kill(&mut self) {
        self.0.kill().unwrap();
        self.0.wait().unwrap();
    }
}

/// Starts a task whose process runs `script` and then waits for input.
async fn start_with(script: &str) -> (Node, Process) {
    let mut shell = Command::new("sh");
    shell.args(["-c", &format!("{script}; echo; read line")]);
    let mut child = shell
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut output = BufReader::new(child.stdout.take().unwrap());
    output.read_line(&mut String::new()).unwrap();
    let node = Node::start(&[(ID, None)]);
    node.engine.script().pid = Some(child.id());
    node.reaches(ID, Running, SHORT_TIMEOUT).await;
    (node, Process(child))
}

/// Like [`start_with`], but the Engine then hangs.
async fn hang_with(script: &str) -> (Node, Process) {
    let (node, process) = start_with(script).await;
    node.engine
        .script()
        .held
        .insert("GET /containers/json".to_string());
    (node, process)
}

async fn restart_agent(node: &mut Node) {
    sleep(SETTLE_TIME).await;
    node.reconciler.take().unwrap().abort();
    node.channels.statuses.send_replace(Arc::default());
    node.reconciler = Some(tokio::spawn(run(node.setup())));
}

fn current(node: &Node) -> TaskStatus {
    node.channels.statuses.borrow()[ID].clone()
}

#[tokio::test(start_paused = true)]
async fn the_outage_is_reported_after_a_minute_and_the_task_keeps_running() {
    let (node, mut process) = hang_with("true").await;
    let lacks_engine = || node.channels.self_report.borrow().outage == Outage::Prolonged;
    sleep(REPLACE_AFTER).await;
    assert!(!lacks_engine());
    sleep(DETECTION_TIME + SETTLE_TIME).await;
    assert!(lacks_engine());
    assert_eq!(
        (current(&node).state(), current(&node).unhealthy),
        (Running, false)
    );
    node.engine.script().held.clear();
    sleep(SEVERAL_CHECKS).await;
    assert!(!lacks_engine());
    assert!(process.0.try_wait().unwrap().is_none());
    process.kill();
}

#[tokio::test(start_paused = true)]
async fn a_task_whose_process_ends_loses_its_traffic_and_then_fails() {
    let (node, mut process) = hang_with("true").await;
    process.kill();
    sleep(ENGINE_CHECK_INTERVAL + SHORT_TIMEOUT).await;
    assert_eq!(
        (current(&node).state(), current(&node).unhealthy),
        (Running, true)
    );
    let status = node.reaches(ID, Failed, DETECTION_TIME + TAKEOVER_AFTER).await;
    assert_eq!(status.err, PROCESS_ENDED);
    assert_eq!(status.reason(), skep_model::ErrorReason::ProcessEnded);
    assert!(node.channels.problem(Component::Engine).is_some());
}

#[tokio::test(start_paused = true)]
async fn a_task_that_depends_on_its_exit_code_waits_a_minute_for_it() {
    let edits: [fn(&mut TaskAssignment); 2] = [
        |task| task.desired_state = Complete.into(),
        |task| {
            task.spec.restart = Some(RestartPolicy {
                condition: RestartCondition::OnFailure.into(),
                ..Default::default()
            });
        },
    ];
    for edit in edits {
        let (node, mut process) = hang_with("true").await;
        node.edit(ID, edit);
        process.kill();
        sleep(REPLACE_AFTER).await;
        assert_eq!(current(&node).state(), Running);
        node.reaches(ID, Failed, DETECTION_TIME + SETTLE_TIME).await;
    }
}

#[tokio::test(start_paused = true)]
async fn the_node_sends_the_stop_signal_and_kills_after_the_grace_period() {
    for (script, expected) in [("true", Signal::SIGUSR1), ("trap '' USR1", Signal::SIGKILL)] {
        let (node, mut process) = hang_with(script).await;
        sleep(DETECTION_TIME + TAKEOVER_AFTER).await;
        node.edit(ID, |task| {
            task.spec.container.stop_grace_period = Some(30 * SECOND);
            task.desired_state = Shutdown.into();
        });
        sleep(Duration::from_secs(25)).await;
        if expected == Signal::SIGKILL {
            assert_eq!(current(&node).state(), Running);
            sleep(Duration::from_secs(10)).await;
        }
        // The end of its input stops a process that got no signal.
        assert_eq!(process.signal_received(), Some(expected));
        node.reaches(ID, Shutdown, SHORT_TIMEOUT).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_task_whose_start_is_unanswered_never_counts_as_stopped() {
    let node = Node::start(&[]);
    node.assign("starting", Assigned, Some(Fault::StartHangs));
    node.reaches("starting", Starting, SHORT_TIMEOUT).await;
    node.engine.script().is_down = true;
    node.engine.script().followers.clear();
    sleep(SETTLE_TIME).await;
    node.assign("new", Assigned, None);
    for id in ["starting", "new"] {
        node.set_desired_state(id, Shutdown);
    }
    sleep(REPLACE_AFTER * 2).await;
    let statuses = node.channels.statuses.borrow();
    assert_eq!(
        (statuses["starting"].state(), statuses["new"].state()),
        (Starting, Shutdown)
    );
}

#[tokio::test(start_paused = true)]
async fn an_agent_that_starts_during_the_outage_stops_a_process() {
    let (mut node, mut process) = hang_with("true").await;
    restart_agent(&mut node).await;
    sleep(REPLACE_AFTER).await;
    assert!(node.channels.statuses.borrow().is_empty());
    node.set_desired_state(ID, Shutdown);
    sleep(SHORT_TIMEOUT).await;
    assert_eq!(process.signal_received(), Some(Signal::SIGUSR1));
    node.reaches(ID, Shutdown, SHORT_TIMEOUT).await;
}

#[tokio::test(start_paused = true)]
async fn an_agent_that_starts_during_the_outage_reports_an_earlier_exit() {
    let (mut node, mut process) = hang_with("true").await;
    process.kill();
    restart_agent(&mut node).await;
    let status = node.reaches(ID, Failed, TAKEOVER_AFTER + SHORT_TIMEOUT).await;
    assert_eq!(status.err, PROCESS_ENDED);
    assert_eq!(status.reason(), skep_model::ErrorReason::ProcessEnded);
}

#[tokio::test(start_paused = true)]
async fn an_exit_that_the_engine_misses_is_reported() {
    let (node, mut process) = start_with("true").await;
    process.kill();
    sleep(EXIT_CHECK_INTERVAL * 2 + SETTLE_TIME).await;
    assert!(current(&node).unhealthy);
    node.reaches(ID, Failed, TAKEOVER_AFTER).await;
    assert_eq!(node.channels.problem(Component::Engine), None);
}

#[tokio::test(start_paused = true)]
async fn a_late_exit_code_still_completes_a_task() {
    let (node, mut process) = start_with("true").await;
    node.edit(ID, |task| {
        task.spec.restart.get_or_insert_default().condition = RestartCondition::OnFailure.into();
    });
    process.kill();
    sleep(TAKEOVER_AFTER - SETTLE_TIME).await;
    assert!(!current(&node).unhealthy);
    node.engine.script().exits_with_zero = true;
    node.engine.script().set(ID, "exited", "die");
    node.reaches(ID, Complete, SHORT_TIMEOUT).await;
}

#[tokio::test(start_paused = true)]
async fn an_engine_whose_containerd_hangs_counts_as_lost() {
    let node = Node::start(&[]);
    sleep(SETTLE_TIME).await;
    node.engine.script().held.insert("GET /version".to_string());
    node.assign("starting", Assigned, Some(Fault::StartHangs));
    sleep(REPLACE_AFTER * 3).await;
    assert_eq!(node.channels.self_report.borrow().outage, Outage::Prolonged);
}

#[tokio::test(start_paused = true)]
async fn a_slow_list_does_not_fail_a_task_that_has_completed() {
    let (node, mut process) = hang_with("true").await;
    node.edit(ID, |task| {
        task.spec.restart.get_or_insert_default().condition = RestartCondition::OnFailure.into();
    });
    sleep(ENGINE_CHECK_INTERVAL + SETTLE_TIME).await;
    process.kill();
    node.engine.script().exits_with_zero = true;
    node.engine.script().set(ID, "exited", "die");
    sleep(SHORT_TIMEOUT).await;
    assert!(!current(&node).unhealthy);
    node.engine.script().held.clear();
    node.reaches(ID, Complete, SHORT_TIMEOUT).await;
}

#[tokio::test(start_paused = true)]
async fn a_task_that_stops_with_docker_ends_only_with_its_process() {
    let (node, mut process) = start_with("true").await;
    node.set_desired_state(ID, Complete);
    node.setup().files.record_docker_stop(&ID.into()).unwrap();
    node.channels.reporter().update(SelfReport::record_docker_stop);
    node.engine.script().is_down = true;
    node.engine.script().followers.clear();
    sleep(SHORT_TIMEOUT).await;
    assert_eq!(current(&node).state(), Running);
    process.kill();
    node.reaches(ID, Shutdown, SHORT_TIMEOUT).await;
    node.engine.script().is_down = false;
    sleep(ENGINE_CHECK_INTERVAL).await;
    assert_eq!(*node.channels.self_report.borrow(), SelfReport::default());
}

#[tokio::test(start_paused = true)]
async fn an_exit_after_a_signal_counts_only_if_the_engine_confirms_it() {
    for (is_engine_exiting, state) in [(true, Shutdown), (false, Complete)] {
        let (node, mut process) = start_with("true").await;
        sleep(SETTLE_TIME).await;
        node.engine.script().set(ID, "running", "kill");
        node.engine.script().is_down = is_engine_exiting;
        process.kill();
        node.engine.script().exits_with_zero = true;
        node.engine.script().set(ID, "exited", "die");
        node.reaches(ID, state, SHORT_TIMEOUT).await;
    }
}

#[tokio::test(start_paused = true)]
async fn only_a_task_that_stops_with_docker_loses_its_result() {
    let node = Node::start(&[("stopped", None), ("done", None)]);
    node.setup().files.record_docker_stop(&"stopped".into()).unwrap();
    node.engine.script().exits_with_zero = true;
    for (id, state) in [("stopped", Shutdown), ("done", Complete)] {
        node.engine.script().set(id, "exited", "die");
        node.reaches(id, state, SHORT_TIMEOUT).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_serves_again_if_an_announced_stop_does_not_come() {
    let node = Node::start(&[]);
    sleep(SETTLE_TIME).await;
    node.channels.reporter().update(SelfReport::record_docker_stop);
    sleep(ENGINE_CHECK_INTERVAL).await;
    assert!(node.channels.self_report.borrow().is_docker_stopped);
    sleep(SEVERAL_CHECKS).await;
    assert_eq!(*node.channels.self_report.borrow(), SelfReport::default());
}

#[tokio::test(start_paused = true)]
async fn a_task_that_starts_while_docker_stops_loses_its_result() {
    let node = Node::start(&[]);
    node.engine.script().held.insert(START.into());
    node.assign("web", Assigned, None);
    node.reaches("web", Starting, SHORT_TIMEOUT).await;
    sleep(SETTLE_TIME).await;
    node.channels.reporter().update(SelfReport::record_docker_stop);
    node.engine.script().held.clear();
    node.reaches("web", Running, SHORT_TIMEOUT).await;
    node.engine.script().exits_with_zero = true;
    node.engine.script().set("web", "exited", "die");
    node.reaches("web", Shutdown, SHORT_TIMEOUT).await;
}

#[tokio::test(start_paused = true)]
async fn a_task_that_waits_for_the_end_of_a_stop_keeps_its_result() {
    let node = Node::start(&[]);
    sleep(SETTLE_TIME).await;
    node.setup().files.record_docker_stop(&"web".into()).unwrap();
    node.channels.reporter().update(SelfReport::record_docker_stop);
    node.assign("web", Assigned, None);
    sleep(SHORT_TIMEOUT).await;
    assert_eq!(node.engine.count(START), 0);
    node.reaches("web", Running, 2 * SEVERAL_CHECKS).await;
    node.engine.script().exits_with_zero = true;
    node.engine.script().set("web", "exited", "die");
    node.reaches("web", Complete, SHORT_TIMEOUT).await;
}
