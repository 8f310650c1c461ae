//! Tests how the nodes' reports are gathered into proposals, and what a failed proposal does to a session.

use super::*;
use crate::leader::node_reports;
use crate::rpc::wire::Report;

/// Opens two sessions. Their first node statuses are already recorded, and do not count as proposals.
async fn reporting() -> (Leader, Session, Session) {
    let leader = Leader::with_nodes(&["a", "b"]);
    tokio::spawn(node_reports::propose(
        leader.log.clone(),
        leader.dispatcher.clone(),
        leader.events.clone(),
    ));
    let a = leader.open("a");
    let b = leader.open("b");
    settle().await;
    leader.log.proposed.lock().clear();
    (leader, a, b)
}

fn report(task_id: &str) -> AgentMessage {
    let reports = vec![TaskReport {
        task_id: task_id.into(),
        status: TaskStatus::default(),
    }];
    AgentMessage::Report(Report { reports })
}

/// Each proposal as its node and its tasks, or its node and its message.
fn proposed(leader: &Leader) -> Vec<String> {
    let text = |change: &Change| match change {
        Change::ReportNode(report) => format!("{} says {}", report.id, report.message.as_deref().unwrap()),
        Change::ReportTasks(tasks) => {
            let ids: Vec<&str> = tasks
                .reports
                .iter()
                .map(|report| report.task_id.as_str())
                .collect();
            format!("{}: {}", tasks.node_id, ids.join(" "))
        }
        _ => panic!("no report"),
    };
    leader.log.proposed.lock().iter().map(text).collect()
}

#[tokio::test(start_paused = true)]
async fn reports_are_batched_per_node_after_hello() {
    let (leader, a, b) = reporting().await;
    a.send(report("1"));
    b.send(report("2"));
    a.send(report("3"));
    a.send(AgentMessage::Status(hello("full")));
    settle().await;
    assert_eq!(proposed(&leader), ["a says full", "a: 1 3", "b: 2"]);
}

#[tokio::test(start_paused = true)]
async fn slow_proposal_does_not_block_batch_and_later_reports_coalesce() {
    let (leader, a, b) = reporting().await;
    leader.log.responses.lock().push_back(ScriptedResponse::Late(5));
    a.send(report("1"));
    b.send(report("2"));
    for task_id in ["3", "4"] {
        advance_seconds(1).await;
        a.send(report(task_id));
    }
    assert_eq!(proposed(&leader), ["a: 1", "b: 2"]);
    advance_seconds(5).await;
    assert_eq!(proposed(&leader), ["a: 1", "b: 2", "a: 3 4"]);
}

#[tokio::test(start_paused = true)]
async fn refused_reports_keep_the_session_and_an_unknown_outcome_ends_it() {
    let (leader, a, b) = reporting().await;
    let errors = [
        ControlError::Refused(Rejection::default()),
        ControlError::Timeout(1),
    ];
    leader
        .log
        .responses
        .lock()
        .extend(errors.map(ScriptedResponse::Fails));
    a.send(report("1"));
    b.send(report("2"));
    settle().await;
    assert!(!a.has_ended() && b.has_ended());
}

#[tokio::test(start_paused = true)]
async fn failed_hello_proposal_ends_session() {
    let (leader, a, b) = reporting().await;
    leader.log.fail(1);
    a.send(AgentMessage::Status(hello("lost")));
    b.send(AgentMessage::Status(hello("kept")));
    settle().await;
    assert!(a.has_ended() && !b.has_ended());
    assert_eq!(leader.log.node("b").message, "kept");
}

#[tokio::test(start_paused = true)]
async fn a_replaced_session_reports_nothing() {
    let (leader, old, _b) = reporting().await;
    leader.open("a").send(AgentMessage::Status(hello("new")));
    old.send(AgentMessage::Status(hello("old")));
    old.send(report("1"));
    settle().await;
    assert_eq!(proposed(&leader), ["a says new"]);
}

#[tokio::test(start_paused = true)]
async fn a_stream_of_hellos_adds_one_proposal_to_a_batch() {
    let (leader, a, b) = reporting().await;
    for number in 1..=10 {
        a.send(AgentMessage::Status(hello(&number.to_string())));
    }
    b.send(report("1"));
    settle().await;
    assert_eq!(proposed(&leader), ["a says 10", "b: 1"]);
}
