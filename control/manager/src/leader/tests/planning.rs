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
        .map(|task| task.node_id.clone())
        .collect()
}

#[tokio::test(start_paused = true)]
async fn the_planner_rests_until_a_change_and_after_its_work() {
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
async fn a_failed_proposal_is_repeated_after_a_pause_though_nothing_changes() {
    let log = planning();
    log.fail(3);
    log.create_service();
    settle().await;
    assert_eq!(log.proposals(), 1);
    advance_seconds(2).await;
    assert_eq!(placed(&log), ["a"]);
}

#[tokio::test(start_paused = true)]
async fn nothing_is_planned_twice_while_a_proposal_is_slow() {
    let log = planning();
    log.answers.lock().push_back(ScriptedResponse::Late(10));
    log.create_service();
    advance_seconds(1).await;
    log.edit(|_| {});
    advance_seconds(5).await;
    assert_eq!(log.proposals(), 1);
    advance_seconds(5).await;
    assert_eq!(placed(&log), ["a"]);
}

#[tokio::test(start_paused = true)]
async fn steps_that_change_nothing_do_not_fill_the_log() {
    let log = planning();
    log.answers
        .lock()
        .extend((0..1000).map(|_| ScriptedResponse::Ignored));
    log.create_service();
    advance_seconds(10).await;
    assert!(
        (65..100).contains(&log.proposals()),
        "{} proposals",
        log.proposals()
    );
    log.answers.lock().clear();
    advance_seconds(5).await;
    assert_eq!(placed(&log), ["a"]);
}

#[tokio::test(start_paused = true)]
async fn a_task_without_a_node_is_placed_when_a_node_returns() {
    let log = planning();
    log.edit_node("a", |node| node.state = NodeState::Down as i32);
    log.create_service();
    advance_seconds(10).await;
    assert_eq!(placed(&log), [""]);
    log.edit_node("a", |node| node.state = NodeState::Ready as i32);
    settle().await;
    assert_eq!(placed(&log), ["a"]);
}

#[tokio::test(start_paused = true)]
async fn the_planner_keeps_its_speed_while_others_keep_giving_it_work() {
    let log = planning();
    log.answers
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
        });
        advance_seconds(1).await;
    }
    assert_eq!(log.proposals(), 101);
}

#[tokio::test(start_paused = true)]
async fn only_a_large_swarm_pauses_between_two_plans() {
    for (nodes, proposals) in [(100, 64..70), (1000, 19..24)] {
        let ids: Vec<String> = (0..nodes).map(|number| format!("n{number}")).collect();
        let log = Leader::with_nodes(&Vec::from_iter(ids.iter().map(String::as_str))).log;
        log.answers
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
