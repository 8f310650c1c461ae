//! Tests managers that leave, are demoted, transfer leadership or cannot join.

use super::*;
use crate::rpc::client::NodeClient;

fn client(node: &Node, managers: &[&Node]) -> NodeClient {
    let managers = managers.iter().map(|node| node.listen.to_string()).collect();
    NodeClient::new(credentials(&node.running.identity, managers))
}

fn voters(node: &Node) -> Vec<u64> {
    node.running.group().membership().voter_ids().collect()
}

#[skep_sim_kernel::test]
async fn follower_and_leader_may_leave_while_a_quorum_remains() {
    let [one, two, three] = three_managers().await;
    client(&three, &[&two, &one]).leave().await.unwrap();
    until("the follower is out", || voters(&one) == [1, 2]).await;
    let gone = three.running.identity.node_id.clone();
    let state = one.running.manager.state().borrow().clone();
    assert_eq!(state.nodes[&gone].state(), NodeState::Down);
    three.running.stop().await;
    let remove = |id: &str| {
        Change::RemoveNode(RemoveNode {
            id: id.into(),
            force: false,
        })
    };
    let refused = one
        .running
        .manager
        .propose(remove(&two.running.identity.node_id))
        .await;
    assert!(matches!(refused, Err(ControlError::Refused(_))));
    one.running.manager.propose(remove(&gone)).await.unwrap();

    assert!(one.leads());
    client(&one, &[&one, &two]).leave().await.unwrap();
    one.running.stop().await;
    until("the one that remains leads alone", || {
        two.leads() && voters(&two) == [2]
    })
    .await;
    two.write("after").await.unwrap();
    // The last manager dissolves the swarm, and needs no approval.
    client(&two, &[&two]).leave().await.unwrap();
    assert_eq!(voters(&two), [2]);
    stop_all([two]).await;
}

#[skep_sim_kernel::test]
async fn a_manager_may_not_leave_if_that_loses_the_quorum() {
    let [one, two, three] = three_managers().await;
    three.leader().await;
    let stopped = three.running.manager.clone();
    three.running.stop().await;
    let read = stopped.barrier().await;
    assert!(matches!(read, Err(ControlError::Stopped)), "{read:?}");
    until("it is unreachable", || !one.running.manager.is_reachable(3)).await;
    let error = client(&two, &[&one]).leave().await.unwrap_err();
    let expected = "can't remove member from the raft: this would result in a loss of quorum";
    assert_eq!(error.to_string(), expected);
    assert_eq!(voters(&one), [1, 2, 3]);
    stop_all([one, two]).await;
}

#[skep_sim_kernel::test]
async fn a_manager_that_the_leader_cannot_reach_does_not_join() {
    let one = first_manager().await;
    let directory = tempfile::tempdir().unwrap();
    let listen = free_address();
    let remotes = [one.listen.to_string()];
    let token = one.cluster().manager_token.clone();
    let wrong = free_address().to_string();
    let joined = join(directory.path(), listen, &wrong, &remotes, &token, join_params()).await;
    assert!(
        matches!(joined, Err(JoinError::NotMember(_))),
        "{:?}",
        joined.err()
    );
    assert!(load(directory.path(), None).unwrap().is_none());
    assert_eq!(voters(&one), [1]);
    assert_eq!(
        one.running.manager.state().borrow().nodes.len(),
        1,
        "its record is gone too"
    );
    one.write("still-works").await.unwrap();
    let remotes = [free_address().to_string()];
    let joined = join(directory.path(), listen, &wrong, &remotes, &token, join_params()).await;
    assert!(matches!(joined, Err(JoinError::Unreachable { .. })));
    stop_all([one]).await;
}

#[skep_sim_kernel::test]
async fn concurrent_leaves_keep_a_leader() {
    let [one, two, three] = three_managers().await;
    let four = one.join_manager().await;
    let five = one.join_manager().await;
    // On a busy machine, a join may return before the new manager votes.
    until("five voters", || voters(&five).len() == 5).await;
    let all = [&one, &two, &three, &four, &five];
    let clients = all.map(|node| client(node, &all));
    let leaving = [one, two, three, four].into_iter().zip(clients);
    let leaving = leaving.map(|(node, client)| {
        tokio::spawn(async move {
            client.leave_within(TIMEOUT).await.unwrap();
            node.running.stop().await;
        })
    });
    for left in futures_util::future::join_all(leaving).await {
        left.unwrap();
    }
    until("the last one leads alone", || {
        five.leads() && voters(&five) == [5]
    })
    .await;
    five.write("after").await.unwrap();
    stop_all([five]).await;
}

#[skep_sim_kernel::test]
async fn just_failed_manager_does_not_count_for_quorum() {
    let [one, two, three] = three_managers().await;
    one.running.manager.check_removal(2).await.unwrap();
    three.running.cut_off(true);
    let leaver = client(&two, &[&one]);
    let (on_leader, on_follower, left) = tokio::join!(
        one.running.manager.check_removal(2),
        two.running.manager.check_removal(2),
        leaver.leave(),
    );
    let refusals = [
        on_leader.unwrap_err().to_string(),
        on_follower.unwrap_err().to_string(),
        left.unwrap_err().to_string(),
    ];
    assert!(
        refusals.iter().all(|text| text.ends_with("loss of quorum")),
        "{refusals:?}"
    );
    two.running.manager.check_removal(3).await.unwrap();
    two.write("after").await.unwrap();

    // Simulates the death of the third manager between the quorum check and the change. The second manager
    // stays a learner, so that it still gets heartbeats.
    let raft = one.running.group().core().clone();
    let out = openraft::ChangeMembers::RemoveVoters([2].into());
    let stuck = tokio::spawn(async move { raft.change_membership(out, true).await });
    until("the follower knows that its leader cannot commit", || {
        two.running.manager.leader().borrow().is_none()
    })
    .await;
    until("the follower still receives heartbeats", || {
        two.running.group().has_leader_contact()
    })
    .await;
    for node in [&one, &two] {
        assert_eq!(node.running.manager.find_peer_with_leader().await, None);
    }
    stuck.abort();
    stop_all([one, two, three]).await;
}

/// The others may not have the entry, and may elect the demoted manager. Only that leader can then repair the log.
#[skep_sim_kernel::test]
async fn demoted_manager_is_admitted_until_its_removal_is_committed() {
    let [one, two, three] = three_managers().await;
    let leader = one.running.group().membership().get_node(&1).unwrap().clone();
    let mut client = two.running.group().peers().raft(&leader).unwrap();
    let demoted = &two.running.identity.node_id;
    one.set_role(demoted, Role::Worker).await.unwrap();
    three.running.cut_off(true);
    let group = one.running.group().clone();
    let removal = openraft::ChangeMembers::RemoveVoters([2].into());
    let pending = tokio::spawn(async move { group.change_members(removal).await });
    until("the entry is appended", || voters(&one) == [1, 3]).await;
    client.get_status(()).await.unwrap();

    three.running.cut_off(false);
    pending.await.unwrap().unwrap();
    until("the commit is published", || {
        !one.running.group().is_member(2, demoted)
    })
    .await;
    let refusal = client.get_status(()).await.unwrap_err();
    assert_eq!(refusal.code(), tonic::Code::PermissionDenied);
    stop_all([one, two, three]).await;
}

#[skep_sim_kernel::test]
async fn swarm_recovers_from_failed_transfer() {
    let one = first_manager().await;
    let two = one.join_manager().await;
    two.running.cut_off(true);
    assert!(!one.running.proposer.transfer_leadership().await);
    two.running.cut_off(false);
    one.write("after").await.unwrap();
    one.running.manager.barrier().await.unwrap();
    stop_all([one, two]).await;
}

/// The successor may be removed while the transfer begins. No other manager can then start an election.
#[skep_sim_kernel::test]
async fn only_voter_recovers_from_transfer_to_former_member() {
    let one = first_manager().await;
    let raft = one.running.group().core();
    raft.trigger().transfer_leader(2).await.unwrap();
    one.write("after").await.unwrap();
    stop_all([one]).await;
}
