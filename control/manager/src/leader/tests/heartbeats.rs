//! Tests what the leader concludes from heartbeats and node statuses: nodes that are down, wrong clocks, and
//! nodes that are cut off.

use super::*;
use crate::leader::{clock_skew, liveness, reachability};
use crate::rpc::wire::{Reachability, Report};

fn watching(node_ids: &[&str]) -> Leader {
    let leader = Leader::with_nodes(node_ids);
    leader.dispatch();
    tokio::spawn(liveness::watch(leader.log.clone(), leader.dispatcher.clone()));
    leader
}

fn is_down(leader: &Leader, node_id: &str) -> bool {
    leader.log.node(node_id).state() == NodeState::Down
}

fn set_period(leader: &Leader, seconds: i64) {
    leader
        .log
        .edit_cluster(|cluster| cluster.spec.dispatcher.heartbeat_period = seconds * SECOND);
}

#[tokio::test(start_paused = true)]
async fn only_the_silent_node_goes_down_and_loses_its_session() {
    let leader = watching(&["a", "b"]);
    let a = leader.open("a");
    let b = leader.open("b");
    advance_seconds(14).await;
    assert_eq!(leader.log.proposals(), 0);
    a.heartbeat(0);
    advance_seconds(10).await;
    assert!(!is_down(&leader, "a") && !a.has_ended());
    assert!(is_down(&leader, "b") && b.has_ended());
    assert_eq!(leader.log.node("b").message, "heartbeat failure");
    assert_eq!(leader.log.proposals(), 1);
}

#[tokio::test(start_paused = true)]
async fn the_timeout_of_a_new_node_starts_when_it_joins() {
    let leader = watching(&[]);
    advance_seconds(60).await;
    let node = Node {
        id: "new".into(),
        index: 1,
        ..Default::default()
    };
    leader.log.edit(|state| {
        state.nodes.insert(node.id.clone(), Arc::new(node));
    });
    advance_seconds(14).await;
    assert!(!is_down(&leader, "new"));
    advance_seconds(2).await;
    assert!(is_down(&leader, "new"));
}

#[tokio::test(start_paused = true)]
async fn other_messages_do_not_count_as_heartbeats() {
    let leader = watching(&["a"]);
    let a = leader.open("a");
    advance_seconds(10).await;
    a.send(AgentMessage::Report(Report::default()));
    a.send(AgentMessage::Status(hello("")));
    a.send(AgentMessage::Applied(1));
    advance_seconds(6).await;
    assert!(is_down(&leader, "a"));
}

#[tokio::test(start_paused = true)]
async fn a_closed_session_alone_does_not_make_a_node_down() {
    let leader = watching(&["a"]);
    let a = leader.open("a");
    advance_seconds(10).await;
    a.heartbeat(0);
    leader.dispatcher.close(&"a".into(), a.opened.id);
    advance_seconds(14).await;
    assert!(!is_down(&leader, "a"));
    advance_seconds(2).await;
    assert!(is_down(&leader, "a"));
}

#[tokio::test(start_paused = true)]
async fn failed_down_proposal_is_retried() {
    let leader = watching(&["a"]);
    leader.log.fail(3);
    advance_seconds(17).await;
    assert!(is_down(&leader, "a"));
    assert_eq!(leader.log.proposals(), 4);
}

#[tokio::test(start_paused = true)]
async fn slow_commit_does_not_extend_other_deadlines() {
    let leader = watching(&["a", "b"]);
    leader.log.responses.lock().push_back(ScriptedResponse::Late(4));
    advance_seconds(3).await;
    leader.open("b").heartbeat(0);
    advance_seconds(17).await;
    assert!(is_down(&leader, "a") && is_down(&leader, "b"));
}

#[tokio::test(start_paused = true)]
async fn returning_node_gets_its_reported_state() {
    let leader = watching(&["a"]);
    advance_seconds(16).await;
    assert!(is_down(&leader, "a"));
    let unhealthy = NodeStatus {
        is_unschedulable: true,
        ..hello("the disk is full")
    };
    leader.open("a").send(AgentMessage::Status(unhealthy));
    advance_seconds(1).await;
    let node = leader.log.node("a");
    assert_eq!(
        (node.state(), node.message.as_str()),
        (NodeState::Unknown, "the disk is full")
    );
}

#[tokio::test(start_paused = true)]
async fn heartbeat_deadlines_reset_in_new_term() {
    let leader = watching(&["a"]);
    advance_seconds(10).await;
    leader.dispatcher.end();
    advance_seconds(60).await;
    leader.dispatcher.begin(&mut *leader.events.lock().await);
    advance_seconds(14).await;
    assert!(!is_down(&leader, "a"));
    advance_seconds(2).await;
    assert!(is_down(&leader, "a"));
}

#[tokio::test(start_paused = true)]
async fn suspended_leader_resets_heartbeat_deadlines() {
    let leader = watching(&["a", "b"]);
    advance_seconds(4).await;
    // The clock jumps, and no task runs meanwhile.
    tokio::time::advance(Duration::from_secs(60)).await;
    advance_seconds(14).await;
    assert_eq!(leader.log.proposals(), 0);
    leader.open("a").heartbeat(0);
    advance_seconds(2).await;
    assert!(!is_down(&leader, "a") && is_down(&leader, "b"));
}

#[tokio::test(start_paused = true)]
async fn a_shorter_heartbeat_period_is_announced_and_counts_from_the_change() {
    let leader = watching(&["a"]);
    let mut a = leader.open("a");
    a.read().await;
    advance_seconds(10).await;
    set_period(&leader, 1);
    let messages = a.read().await;
    assert!(matches!(&messages[0], ManagerMessage::Welcome(welcome) if welcome.heartbeat_period_ms == 1000));
    advance_seconds(2).await;
    assert!(!is_down(&leader, "a"));
    advance_seconds(2).await;
    assert!(is_down(&leader, "a"));
}

#[tokio::test(start_paused = true)]
async fn the_first_session_of_a_term_learns_the_swarms_heartbeat_period() {
    let leader = Leader::with_nodes(&["a"]);
    set_period(&leader, 1);
    // The session opens before the dispatcher's first round.
    let mut a = leader.open("a");
    leader.dispatch();
    let periods = a.read().await.into_iter().filter_map(|message| match message {
        ManagerMessage::Welcome(welcome) => Some(welcome.heartbeat_period_ms),
        _ => None,
    });
    assert_eq!(Vec::from_iter(periods).pop(), Some(1000));
}

#[tokio::test(start_paused = true)]
async fn node_may_change_source_after_two_missed_heartbeats() {
    let leader = Leader::with_nodes(&["a"]);
    let first = "10.0.0.1".parse().ok();
    let second = "10.0.0.2".parse().ok();
    let _session = leader.dispatcher.open(&"a".into(), first, hello("")).unwrap();
    advance_seconds(9).await;
    assert!(leader.dispatcher.check_source(&"a".into(), second).is_err());
    advance_seconds(2).await;
    assert_eq!(leader.dispatcher.check_source(&"a".into(), second), Ok(()));
}

#[tokio::test(start_paused = true)]
async fn clock_skew_is_recorded_once_and_cleared() {
    let leader = Leader::with_nodes(&["a", "b", "c"]);
    tokio::spawn(clock_skew::watch(leader.log.clone(), leader.dispatcher.clone()));
    let [a, b, c] = ["a", "b", "c"].map(|node_id| leader.open(node_id));
    a.heartbeat(0);
    b.heartbeat(0);
    c.heartbeat(3600 * SECOND);
    leader.log.fail(1);
    advance_seconds(21).await;
    assert!(leader.log.node("c").clock_ahead_s > 3000);
    assert_eq!(leader.log.proposals(), 2);
    c.heartbeat(0);
    advance_seconds(2).await;
    assert_eq!(leader.log.node("c").clock_ahead_s, 0);
}

/// Three nodes of which `c` reaches no other.
fn with_a_node_cut_off() -> (Leader, Session) {
    let leader = Leader::with_nodes(&["a", "b", "c"]);
    tokio::spawn(reachability::watch(leader.log.clone(), leader.dispatcher.clone()));
    let [a, b, c] = ["a", "b", "c"].map(|node_id| leader.open(node_id));
    a.send(connectivity_report(&[]));
    b.send(connectivity_report(&[]));
    c.send(connectivity_report(&[1, 2]));
    (leader, c)
}

fn connectivity_report(cut: &[u32]) -> AgentMessage {
    let reach = Some(Reachability {
        unreachable: cut.to_vec(),
    });
    AgentMessage::Status(NodeStatus { reach, ..hello("") })
}

#[tokio::test(start_paused = true)]
async fn node_is_marked_isolated_until_peers_are_reachable() {
    let (leader, c) = with_a_node_cut_off();
    leader.log.fail(1);
    advance_seconds(10).await;
    assert!(leader.log.node("c").is_isolated);
    assert_eq!(leader.log.proposals(), 2);
    c.send(connectivity_report(&[]));
    advance_seconds(2).await;
    assert!(!leader.log.node("c").is_isolated);
}

#[tokio::test(start_paused = true)]
async fn down_proposals_run_concurrently() {
    let leader = watching(&["a", "b", "c"]);
    leader
        .log
        .responses
        .lock()
        .extend((0..3).map(|_| ScriptedResponse::Late(3)));
    advance_seconds(16).await;
    assert_eq!(leader.log.proposals(), 3);
}

#[tokio::test(start_paused = true)]
async fn heartbeats_queued_behind_report_are_not_missed() {
    let leader = watching(&["a", "b"]);
    let a = leader.open("a");
    while leader.open("b").opened.pending_status.is_none() {}
    let node_id = "a".into();
    let waiting =
        leader
            .dispatcher
            .handle_message(&node_id, a.opened.id, AgentMessage::Report(Report::default()));
    tokio::join!(waiting, async {
        advance_seconds(60).await;
        assert!(!is_down(&leader, "a") && is_down(&leader, "b"));
        leader.events.lock().await.try_recv().unwrap();
    });
    advance_seconds(14).await;
    assert!(!is_down(&leader, "a"));
    advance_seconds(2).await;
    assert!(is_down(&leader, "a"));
}

#[tokio::test(start_paused = true)]
async fn the_stalls_of_a_slow_leader_do_not_count_as_silence() {
    let leader = watching(&["a"]);
    for _ in 0..10 {
        settle().await;
        // The clock jumps, and no task runs meanwhile.
        tokio::time::advance(Duration::from_secs(3)).await;
    }
    advance_seconds(10).await;
    assert!(!is_down(&leader, "a"));
    advance_seconds(6).await;
    assert!(is_down(&leader, "a"));
}

#[tokio::test(start_paused = true)]
async fn many_late_nodes_extend_grace_period() {
    let ids: Vec<&str> = (0..200).map(|number| &*format!("n{number}").leak()).collect();
    let leader = Leader::with_nodes(&ids);
    tokio::spawn(liveness::watch(leader.log.clone(), leader.dispatcher.clone()));
    advance_seconds(12).await;
    let mut sessions = Vec::new();
    for id in &ids[1..] {
        sleep(Duration::from_millis(60)).await;
        sessions.push(leader.open(id));
    }
    assert_eq!(leader.log.proposals(), 0);
    // The node that is really dead has had 15 s, and 50 ms for each other node.
    advance_seconds(2).await;
    assert!(is_down(&leader, ids[0]));
    assert_eq!(leader.log.proposals(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_silent_majority_gets_more_time_if_another_manager_could_lead() {
    for (managers, beating, timeout) in [(3, 2, 45), (3, 3, 15), (2, 2, 15)] {
        let ids = ["a", "b", "c", "d", "e"];
        let leader = watching(&ids);
        for (raft_id, id) in (1..=managers).zip(ids) {
            leader.log.edit_node(id, |node| node.raft_id = raft_id);
        }
        let sessions = Vec::from_iter(ids[..beating].iter().map(|id| leader.open(id)));
        for _ in 0..timeout {
            assert!(!is_down(&leader, "e"), "{managers} managers, {beating} nodes");
            sessions.iter().for_each(|session| session.heartbeat(0));
            advance_seconds(1).await;
        }
        advance_seconds(1).await;
        assert!(is_down(&leader, "e"), "{managers} managers, {beating} nodes");
    }
}
