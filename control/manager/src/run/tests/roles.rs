//! Tests promotion, demotion, a new root certificate, locked managers, and a manager that continues alone.

use skep_orchestrator::trusted_roots;

use super::*;
use crate::ca::UnlockKey;
use crate::rpc::client::NodeClient;
use crate::rpc::wire::{AppendRequest, TransferLeaderRequest, VoteRequest};

fn voters(node: &Node) -> Vec<u64> {
    node.running.group().membership().voter_ids().collect()
}

impl Node {
    pub(super) fn record(&self, node_id: &str) -> Arc<skep_model::Node> {
        self.running.manager.state().borrow().nodes[node_id].clone()
    }

    pub(super) async fn set_role(&self, node_id: &str, role: Role) -> Result<Applied, ControlError> {
        self.running.manager.barrier().await.unwrap();
        let record = self.record(node_id);
        let change = UpdateNode {
            id: node_id.into(),
            version: record.meta.version,
            spec: NodeSpec {
                role: role.into(),
                ..record.spec.clone()
            },
        };
        self.running.manager.propose(Change::UpdateNode(change)).await
    }

    pub(super) fn client_of(&self, identity: &Identity) -> NodeClient {
        NodeClient::new(credentials(identity, vec![self.listen.to_string()]))
    }
}

#[skep_sim_kernel::test]
async fn a_worker_is_promoted_and_demoted_again() {
    let one = first_manager().await;
    let (directory, _, joined) = one.join_as(&one.cluster().worker_token).await;
    let worker = joined.unwrap();
    one.set_role(&worker.identity.node_id, Role::Manager)
        .await
        .unwrap();
    let raft_id = one.record(&worker.identity.node_id).raft_id;
    assert_ne!(raft_id, 0);
    let renewed = one.client_of(&worker.identity).renew().await.unwrap();
    assert_eq!(renewed.role, Role::Manager);
    renewed.store(directory.path(), None).unwrap();
    let running = promote(
        directory.path(),
        &renewed,
        raft_id,
        None,
        worker.managers.roster.clone(),
        Clock::default(),
        feature_level::LATEST,
    )
    .await
    .unwrap();
    assert!(!running.is_member());
    join_raft(&running, vec![one.listen.to_string()].into())
        .await
        .unwrap();
    until("it is a voter", || voters(&one).len() == 2).await;
    running.manager.propose(network("by-the-new-one")).await.unwrap();
    assert!(one.has("by-the-new-one"));

    one.set_role(&worker.identity.node_id, Role::Worker)
        .await
        .unwrap();
    until("it learns that it is a worker", || {
        let record = one.record(&worker.identity.node_id);
        record.raft_id == 0 && record.manager_address.is_empty() && voters(&one).len() == 1
    })
    .await;
    let renewed = one.client_of(&renewed).renew().await.unwrap();
    assert_eq!(renewed.role, Role::Worker);
    demote(directory.path(), Some(running), 0, None).await.unwrap();
    let (member_info, _) = load(directory.path(), None).unwrap().unwrap();
    assert_eq!(member_info.raft_id, 0);
    let last = one.running.identity.node_id.clone();
    let refused = one.set_role(&last, Role::Worker).await.unwrap_err();
    assert_eq!(
        refused.to_string(),
        "attempting to demote the last manager of the swarm"
    );
    one.write("still-works").await.unwrap();
    stop_all([one]).await;
}

#[skep_sim_kernel::test]
async fn the_leader_may_be_demoted() {
    let [one, two, three] = three_managers().await;
    assert!(one.leads());
    let own = one.running.identity.node_id.clone();
    two.set_role(&own, Role::Worker).await.unwrap();
    until("another leads, and it is out", || {
        (two.leads() || three.leads()) && two.record(&own).raft_id == 0
    })
    .await;
    two.write("after").await.unwrap();
    assert_eq!(voters(&two), [2, 3]);
    stop_all([one, two, three]).await;
}

#[skep_sim_kernel::test]
async fn root_rotation_completes_when_all_nodes_renewed() {
    let [one, two, three] = three_managers().await;
    let old = one.cluster();
    let old_root = Authority {
        root_pem: old.root_ca_cert.clone(),
        root_key_pem: old.root_ca_key.clone(),
    };
    let new_root = Authority::generate().unwrap();
    let rotation = RootRotation {
        cross_signed: old_root.cross_sign(&new_root).unwrap(),
        ca_cert: new_root.root_pem.clone(),
        ca_key: new_root.root_key_pem.clone(),
    };
    let start_rotation = UpdateCluster {
        root_rotation: Some(rotation),
        ..Default::default()
    };
    one.running
        .manager
        .propose(Change::UpdateCluster(start_rotation))
        .await
        .unwrap();
    // The nodes renew one at a time, because nodes with the old root and nodes with both roots can
    // communicate.
    for node in [&three, &one, &two] {
        assert!(one.cluster().root_rotation.is_some());
        let client = one.client_of(&node.running.identity);
        let renewed = client.renew().await.unwrap();
        assert!(
            renewed.root_pem.contains(&old.root_ca_cert) && renewed.root_pem.contains(&new_root.root_pem)
        );
        node.running.set_identity(renewed.clone());
        let fresh = one.client_of(&renewed);
        fresh.renew().await.unwrap();
        // A join with the old root's token, while old and new certificates coexist.
        if node.listen == three.listen {
            let (_, _, joined) = three.join_as(&old.worker_token).await;
            let late = joined.unwrap();
            one.client_of(&late.identity).renew().await.unwrap();
        }
    }
    until("it has taken over", || one.cluster().root_rotation.is_none()).await;
    let cluster = one.cluster();
    assert_eq!(cluster.root_ca_cert, new_root.root_pem);
    assert_eq!(
        token::parse(&cluster.worker_token).unwrap().to_vec(),
        trusted_roots::digest(&new_root.root_pem)
    );
    let (_, _, joined) = two.join_as(&cluster.worker_token).await;
    assert_eq!(joined.unwrap().identity.root_pem, new_root.root_pem);
    let (_, _, joined) = two.join_as(&old.worker_token).await;
    assert!(joined.is_err());
    one.running.cut_off(true);
    until("others lead with new certificates", || {
        two.leads() || three.leads()
    })
    .await;
    stop_all([one, two, three]).await;
}

#[skep_sim_kernel::test]
async fn locked_manager_starts_only_with_its_key() {
    let node = first_manager().await;
    node.write("app").await.unwrap();
    let key = UnlockKey::new([9; 32]);
    let path = node.directory.path();
    relock(path, &node.running.identity, None, Some(&key)).unwrap();
    node.running.stop().await;
    assert!(matches!(load(path, None), Err(RunError::Locked)));
    let other = UnlockKey::new([8; 32]);
    assert!(matches!(load(path, Some(&other)), Err(RunError::Locked)));
    let (member_info, identity) = load(path, Some(&key)).unwrap().unwrap();
    assert_eq!(
        Identity::stored_node_id(path).unwrap(),
        Some(identity.node_id.clone())
    );
    let config = member_info.manager_config(path, identity.clone(), Some(key.clone()));
    let running = start_again(config).await.unwrap();
    running.manager.barrier().await.unwrap();
    assert!(running.manager.state().borrow().network_named("app").is_some());
    relock(path, &identity, Some(&key), None).unwrap();
    running.stop().await;
    assert!(load(path, None).unwrap().is_some());
}

#[skep_sim_kernel::test]
async fn force_new_cluster_keeps_local_state() {
    let [one, two, three] = three_managers().await;
    one.write("kept").await.unwrap();
    until("it has all", || two.has("kept")).await;
    let others = [
        one.running.identity.node_id.clone(),
        three.running.identity.node_id.clone(),
    ];
    let returning = one.running.identity.clone();
    one.running.stop().await;
    three.running.stop().await;
    until("it has no leader", || {
        two.running.manager.leader().borrow().is_none()
    })
    .await;
    let error = two.running.manager.barrier().await.unwrap_err();
    assert!(error.to_string().starts_with("The swarm does not have a leader."));
    let directory = two.directory;
    let listen = two.listen;
    let identity = two.running.identity.clone();
    two.running.stop().await;
    let running = force_new_cluster(
        directory.path(),
        &identity,
        None,
        None,
        None,
        0,
        feature_level::LATEST,
    )
    .await
    .unwrap();
    let two = Node {
        directory,
        listen,
        running,
    };
    assert!(two.has("kept"));
    assert_eq!(voters(&two), [2]);
    two.write("alone").await.unwrap();
    for id in &others {
        let record = two.record(id);
        assert_eq!((record.raft_id, record.spec.role()), (0, Role::Worker));
    }
    // A former manager that returns becomes a worker.
    let renewed = two.client_of(&returning).renew().await.unwrap();
    assert_eq!(renewed.role, Role::Worker);
    let (_, _, joined) = two.join_as(&two.cluster().manager_token).await;
    let joined = joined.unwrap().running.unwrap();
    assert!(joined.manager.state().borrow().network_named("kept").is_some());
    joined.stop().await;
    stop_all([two]).await;
}

#[skep_sim_kernel::test]
async fn requests_waiting_for_leader_end_on_shutdown() {
    let [one, two, three] = three_managers().await;
    let manager = two.running.manager.clone();
    two.running.cut_off(true);
    until("the manager knows no leader", || {
        manager.leader().borrow().is_none()
    })
    .await;
    let (read, write, ()) = tokio::join!(
        manager.barrier(),
        manager.propose(network("late")),
        two.running.stop()
    );
    assert!(matches!(read, Err(ControlError::Stopped)), "{read:?}");
    assert!(matches!(write, Err(ControlError::Stopped)), "{write:?}");
    stop_all([one, three]).await;
}

#[skep_sim_kernel::test]
async fn manager_rejects_rpcs_for_other_raft_id() {
    let one = first_manager().await;
    let two = one.join_manager().await;
    let membership = one.running.group().membership();
    let own = two.running.raft_id;
    let member = membership.get_node(&two.running.raft_id).unwrap();
    let mut client = one.running.group().peers().raft(member).unwrap();
    let vote = Some(crate::raft::types::Vote::new_committed(one.term().into(), one.running.raft_id).into());
    for (to, is_accepted) in [(own, true), (0, false), (own + 1, false)] {
        let append = AppendRequest {
            vote,
            to,
            ..Default::default()
        };
        assert_eq!(client.append(append.clone()).await.is_ok(), is_accepted);
        assert_eq!(client.heartbeat(append).await.is_ok(), is_accepted);
        // The vote is not the current one, so the request has no effect.
        let transfer = TransferLeaderRequest {
            vote: vote.map(|vote| crate::raft::record::VoteRecord { term: 0, ..vote }),
            to,
            ..Default::default()
        };
        assert_eq!(client.transfer_leader(transfer).await.is_ok(), is_accepted);
        let vote_request = VoteRequest {
            vote,
            to,
            ..Default::default()
        };
        assert_eq!(client.vote(vote_request).await.is_ok(), is_accepted);
    }
    stop_all([one, two]).await;
}

#[skep_sim_kernel::test]
async fn follower_does_not_forward_leader_only_proposals() {
    let one = first_manager().await;
    let two = one.join_manager().await;
    let follower = if two.leader().await.raft_id == two.running.raft_id {
        &one
    } else {
        &two
    };
    let decided = follower.running.manager.propose_as_leader(network("stale")).await;
    assert!(matches!(decided, Err(ControlError::NoLeader)), "{decided:?}");
    follower.write("later").await.unwrap();
    assert!(!follower.has("stale"));
    stop_all([one, two]).await;
}
