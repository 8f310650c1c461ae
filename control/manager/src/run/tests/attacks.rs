//! Tests a former manager that tries to write to the Raft log with its old certificate.

use openraft::EntryPayload;
use prost::Message;

use super::*;
use crate::raft::types::{LogEntry, Proposal, Term, Vote, log_id};
use crate::rpc::channel::{Dialer, Trust, request_with_timeout};
use crate::rpc::wire::raft_client::RaftClient;
use crate::rpc::wire::{AppendRequest, AppendResponse};

const EVIL: &str = "evil";

/// Sends an entry of a higher term as if the caller were the leader, and claims that the entry is committed.
async fn append(as_node: &Identity, claimed_id: u64, to: &Node) -> Result<AppendResponse, tonic::Status> {
    let term = to.term() + 1000;
    let last = to.running.group().last_log_id().unwrap();
    let command = Command {
        now: Clock::default().now(),
        change: Some(network(EVIL)),
        request_id: None,
    };
    let log_id = log_id(term, claimed_id, last.index + 1);
    let entry = LogEntry {
        log_id,
        payload: EntryPayload::Normal(Proposal(command.encode_to_vec())),
    };
    let request = AppendRequest {
        vote: Some(Vote::new_committed(Term(term), claimed_id).into()),
        prev: Some(last.into()),
        entries: vec![(&entry).into()],
        commit: Some(log_id.into()),
        to: to.running.raft_id,
        ..AppendRequest::default()
    };
    let trust = Trust::Member(credentials(as_node, Vec::new()));
    let channel = Dialer::new(trust, Arc::new(Gate::default()))
        .channel(&to.listen.to_string(), to.running.group().node_id())
        .unwrap();
    let deadline = Duration::from_secs(5);
    let reply = RaftClient::new(channel)
        .append(request_with_timeout(request, deadline))
        .await;
    reply.map(tonic::Response::into_inner)
}

async fn attack(identities: &[Identity], node: &Node) {
    let term = node.term();
    for identity in identities {
        for claimed_id in [identity.raft_id, node.running.raft_id, 77] {
            let reply = append(identity, claimed_id, node).await;
            assert!(reply.is_err(), "{reply:?}");
        }
    }
    assert!(!node.has(EVIL));
    assert_eq!(node.term(), term);
}

async fn restart(node: Node) -> Node {
    let directory = node.directory;
    let listen = node.listen;
    node.running.stop().await;
    let (member_info, identity) = load(directory.path(), None).unwrap().unwrap();
    let config = member_info.manager_config(directory.path(), identity, None);
    Node {
        running: start_again(config).await.unwrap(),
        directory,
        listen,
    }
}

#[skep_sim_kernel::test]
async fn a_former_manager_cannot_write_the_log() {
    let [one, two, three] = three_managers().await;
    let demoted = one.join_and_demote().await;
    let removed = one.join_and_demote().await;
    one.remove(&removed.node_id).await;
    let former = [demoted, removed.clone()];
    until("all know", || {
        [&two, &three].iter().all(|node| {
            !node
                .running
                .manager
                .state()
                .borrow()
                .nodes
                .contains_key(&removed.node_id)
        })
    })
    .await;
    for node in [&one, &two, &three] {
        attack(&former, node).await;
    }
    let two = restart(two).await;
    attack(&former, &two).await;
    // A manager also cannot write under another Raft id, or under none.
    for claimed_id in [three.running.raft_id, 77] {
        let reply = append(&one.running.identity, claimed_id, &two).await;
        assert!(reply.is_err(), "{reply:?}");
    }
    one.write("still-works").await.unwrap();
    until("all have it", || {
        two.has("still-works") && three.has("still-works")
    })
    .await;
    assert!(!two.has(EVIL) && !three.has(EVIL));
    stop_all([one, two, three]).await;
}

/// Existing connections are closed, too.
#[skep_sim_kernel::test]
async fn a_demoted_manager_loses_its_connections() {
    let one = first_manager().await;
    let two = one.join_manager().await;
    let identity = two.running.identity.clone();
    let mut handle = open_session(&identity, vec![one.listen.to_string()]);
    next_assignments(&mut handle).await;
    one.demote(&identity.node_id).await;
    while !matches!(next(&mut handle).await, SessionEvent::Disconnected { .. }) {}
    // The same certificate is accepted for worker access.
    let assignments = next_assignments(&mut handle).await;
    assert_eq!(assignments.kind(), AssignmentsKind::Complete);
    stop_all([one, two]).await;
}
