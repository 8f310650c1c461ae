//! Tests managers that come back at another address, for example after a new DHCP lease.

use super::*;

/// Starts a stopped manager at a new address, which the others do not know.
async fn start_elsewhere(directory: TempDir) -> Node {
    let (member_info, identity) = load(directory.path(), None).unwrap().unwrap();
    let listen = free_address();
    let member_info = MemberInfo {
        listen,
        advertise: listen.to_string(),
        ..member_info
    };
    store_member_info(directory.path(), &member_info).unwrap();
    let config = member_info.manager_config(directory.path(), identity, None);
    let running = start_again(config).await.unwrap();
    assert!(running.is_voter() && !running.is_member());
    Node {
        directory,
        listen,
        running,
    }
}

/// Restarts the manager at a new address, which it then announces to the others.
async fn come_back_elsewhere(node: Node, others: &[&Node]) -> Node {
    node.running.stop().await;
    let node = start_elsewhere(node.directory).await;
    let others = others.iter().map(|node| node.listen);
    let managers: Vec<String> = others.chain([node.listen]).map(|a| a.to_string()).collect();
    join_raft(&node.running, managers.into()).await.unwrap();
    node
}

/// Returns whether `by` knows the current address of `node`.
fn is_found(node: &Node, by: &Node) -> bool {
    let state = by.running.manager.state().borrow().clone();
    let address = &state.nodes[&node.running.identity.node_id].manager_address;
    node.running.is_member() && *address == node.listen.to_string()
}

#[skep_sim_kernel::test]
async fn sole_manager_changes_address() {
    let one = come_back_elsewhere(first_manager().await, &[]).await;
    until("it is found there", || is_found(&one, &one)).await;
    one.write("after").await.unwrap();
    stop_all([one]).await;
}

/// With two managers, nothing can be committed until they find each other.
#[skep_sim_kernel::test]
async fn one_of_two_managers_changes_address() {
    let one = first_manager().await;
    let two = one.join_manager().await;
    let two = come_back_elsewhere(two, &[&one]).await;
    until("it is found there", || is_found(&two, &one)).await;
    one.write("by-the-one").await.unwrap();
    two.write("by-the-other").await.unwrap();
    // Now the leader changes its address.
    let one = come_back_elsewhere(one, &[&two]).await;
    until("it is found there, too", || is_found(&one, &two)).await;
    one.write("after").await.unwrap();
    assert!(two.has("by-the-other"));
    stop_all([one, two]).await;
}

/// Two of the managers get only the address of the first one.
#[skep_sim_kernel::test]
async fn moved_managers_rediscover_each_other_from_one_address() {
    let mut directories = Vec::new();
    for node in three_managers().await {
        node.running.stop().await;
        directories.push(node.directory);
    }
    let mut nodes = Vec::new();
    for directory in directories {
        nodes.push(start_elsewhere(directory).await);
    }
    for node in &nodes[1..] {
        node.running.manager.add_peer_hint(&nodes[0].listen.to_string());
    }
    until("a leader", || nodes.iter().any(Node::leads)).await;
    let addresses: Vec<String> = nodes.iter().map(|node| node.listen.to_string()).collect();
    for node in &nodes {
        join_raft(&node.running, addresses.clone().into()).await.unwrap();
    }
    until("all are found", || {
        nodes.iter().all(|node| is_found(node, &nodes[0]))
    })
    .await;
    for (number, node) in nodes.iter().enumerate() {
        node.write(&format!("by-{number}")).await.unwrap();
    }
    stop_all(nodes).await;
}

/// The address change was interrupted after the Raft membership had changed, but before the state had.
#[skep_sim_kernel::test]
async fn interrupted_address_change_is_retried() {
    let one = first_manager().await;
    let report = ReportNode {
        id: one.running.identity.node_id.clone(),
        manager_address: Some("127.0.0.1:1".to_string()),
        ..Default::default()
    };
    one.running
        .manager
        .propose(Change::ReportNode(report))
        .await
        .unwrap();
    assert!(!one.running.is_member());
    join_raft(&one.running, vec![one.listen.to_string()].into())
        .await
        .unwrap();
    until("it is found", || is_found(&one, &one)).await;
    stop_all([one]).await;
}
