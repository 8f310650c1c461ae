//! Tests when the planner's loop proposes, idles, retries and slows down.

use super::*;
use crate::leader::planner::plan_and_propose;

fn planning() -> Arc<Script> {
    let log = Leader::with_nodes(&["a"]).log;
    tokio::spawn(plan_and_propose(log.clone()));
    log
}

/// The node of each task.
fn placed(log: &Script) -> Vec<String> {
    log.current()
        .tasks
        .values()
        .map(|task| task.node_id.to_string())
        .collect()
}

#[tokio::test(start_paused = true)]
async fn planner_is_idle_without_changes() {
    let log = planning();
    advance_seconds(60).await;
    assert_eq!(log.proposals(), 0);
    log.create_service();
    settle().await;
    assert_eq!(placed(&log), ["a"]);
    let proposals = log.proposals();
    advance_seconds(60).await;
    assert_eq!(log.proposals(), proposals);
}

#[tokio::test(start_paused = true)]
async fn failed_proposal_is_retried_after_delay() {
    let log = planning();
    log.fail(3);
    log.create_service();
    settle().await;
    assert_eq!(log.proposals(), 1);
    advance_seconds(2).await;
    assert_eq!(placed(&log), ["a"]);
}

#[tokio::test(start_paused = true)]
async fn slow_proposal_is_not_planned_twice() {
    let log = planning();
    log.responses.lock().push_back(ScriptedResponse::Late(10));
    log.create_service();
    advance_seconds(1).await;
    log.edit(|_| {});
    advance_seconds(5).await;
    assert_eq!(log.proposals(), 1);
    advance_seconds(5).await;
    assert_eq!(placed(&log), ["a"]);
}

#[tokio::test(start_paused = true)]
async fn no_op_steps_do_not_fill_log() {
    let log = planning();
    log.responses
        .lock()
        .extend((0..1000).map(|_| ScriptedResponse::Ignored));
    log.create_service();
    advance_seconds(10).await;
    assert!(
        (65..100).contains(&log.proposals()),
        "{} proposals",
        log.proposals()
    );
    log.responses.lock().clear();
    advance_seconds(5).await;
    assert_eq!(placed(&log), ["a"]);
}

#[tokio::test(start_paused = true)]
async fn pending_task_is_scheduled_when_node_returns() {
    let log = planning();
    log.edit_node("a", |node| node.state = NodeState::Down.into());
    log.create_service();
    advance_seconds(10).await;
    assert_eq!(placed(&log), [""]);
    log.edit_node("a", |node| node.state = NodeState::Ready.into());
    settle().await;
    assert_eq!(placed(&log), ["a"]);
}

#[tokio::test(start_paused = true)]
async fn task_is_restarted_after_clock_is_set_back() {
    let log = planning();
    *log.ahead.lock() = 3600 * SECOND;
    log.create_service();
    settle().await;
    let mut report = TaskReport {
        task_id: log.current().tasks.keys().next().unwrap().clone(),
        ..Default::default()
    };
    report.status.state = TaskState::Failed.into();
    let reports = ReportTasks {
        node_id: "a".into(),
        reports: vec![report],
    };
    log.apply(Change::ReportTasks(reports)).unwrap();
    advance_seconds(1).await;
    let has_task = |desired: TaskState| log.current().tasks.values().any(|t| t.desired_state == desired);
    assert!(has_task(TaskState::Ready));
    *log.ahead.lock() = 0;
    advance_seconds(11).await;
    assert!(has_task(TaskState::Running));
}

#[tokio::test(start_paused = true)]
async fn planner_is_not_throttled_by_external_changes() {
    for shares_entry in [false, true] {
        let log = planning();
        log.responses
            .lock()
            .extend((0..200).map(|_| ScriptedResponse::Late(1)));
        log.create_service();
        sleep(Duration::from_millis(100)).await;
        // The service grows during each proposal, so no plan is ever empty.
        for replicas in 2..102 {
            log.edit(|state| {
                let mode = ReplicatedMode {
                    replicas: Some(replicas),
                };
                state.services.edit("web").unwrap().spec.mode = Some(ServiceMode::Replicated(mode));
                state.index -= u64::from(shares_entry);
            });
            *log.batched.lock() += u64::from(shares_entry);
            advance_seconds(1).await;
        }
        assert_eq!(log.proposals(), 101, "shares an entry: {shares_entry}");
    }
}

#[tokio::test(start_paused = true)]
async fn only_large_swarm_throttles_planning() {
    for (nodes, proposals) in [(100, 64..70), (1000, 19..24)] {
        let ids: Vec<String> = (0..nodes).map(|number| format!("n{number}")).collect();
        let log = Leader::with_nodes(&Vec::from_iter(ids.iter().map(String::as_str))).log;
        log.responses
            .lock()
            .extend((0..1000).map(|_| ScriptedResponse::Ignored));
        log.create_service();
        tokio::spawn(plan_and_propose(log.clone()));
        advance_seconds(1).await;
        assert!(
            proposals.contains(&log.proposals()),
            "{} proposals",
            log.proposals()
        );
    }
}
