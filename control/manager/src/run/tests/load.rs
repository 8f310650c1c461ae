//! Tests managers that are slow but alive. Slow disks and large writes must not cause a change of leader, and
//! no write may be lost when a leader dies.

use std::sync::atomic::Ordering;

use super::*;

/// Longer than any election timeout.
const DISK_DELAY: Duration = Duration::from_secs(2);

async fn slow_disks(nodes: &[Node], delay: Duration) {
    for node in nodes {
        node.running.group().slow_disk(delay);
    }
}

#[skep_sim_kernel::test]
async fn slow_disks_cause_no_election() {
    let nodes = three_managers().await;
    let term = nodes[0].term();
    slow_disks(&nodes[1..], DISK_DELAY).await;
    nodes[0].write("slow-followers").await.unwrap();
    nodes[1].write("through-one-of-them").await.unwrap();
    slow_disks(&nodes[..1], DISK_DELAY).await;
    nodes[2].write("all-slow").await.unwrap();
    for node in &nodes {
        node.running.manager.barrier().await.unwrap();
        assert_eq!((node.term(), node.leader().await.raft_id), (term, 1));
    }
    slow_disks(&nodes, Duration::ZERO).await;
    stop_all(nodes).await;
}

#[skep_sim_kernel::test]
async fn purge_on_slow_disk_causes_no_election() {
    let nodes = three_managers().await;
    let term = nodes[0].term();
    let raft = nodes[0].running.group().core();
    raft.trigger().snapshot().await.unwrap();
    until("the snapshot is built", || {
        raft.metrics().borrow_watched().snapshot.is_some()
    })
    .await;
    slow_disks(&nodes[..1], DISK_DELAY).await;
    raft.trigger().purge_log(u64::MAX).await.unwrap();
    nodes[0].write("after").await.unwrap();
    assert!(raft.metrics().borrow_watched().purged.is_some());
    assert!(nodes.iter().all(|node| node.term() == term));
    slow_disks(&nodes, Duration::ZERO).await;
    stop_all(nodes).await;
}

#[skep_sim_kernel::test]
async fn managers_with_slow_disks_elect_a_leader() {
    let nodes = three_managers().await;
    slow_disks(&nodes, DISK_DELAY).await;
    nodes[0].running.cut_off(true);
    sleep(Duration::from_secs(90)).await;
    let term = nodes[1].term();
    nodes[1].write("after").await.unwrap();
    assert_eq!(nodes[1].term(), term);
    slow_disks(&nodes, Duration::ZERO).await;
    stop_all(nodes).await;
}

/// The followers commit the entry without the leader.
#[skep_sim_kernel::test]
async fn leader_applies_only_entries_on_its_disk() {
    let nodes = three_managers().await;
    slow_disks(&nodes[..1], Duration::from_secs(3600)).await;
    let manager = nodes[0].running.manager.clone();
    let write = tokio::spawn(async move { manager.propose(network("early")).await });
    until("a follower has applied it", || nodes[1].has("early")).await;
    assert!(nodes[0].leads() && !nodes[0].has("early"));
    slow_disks(&nodes, Duration::ZERO).await;
    write.await.unwrap().unwrap();
    stop_all(nodes).await;
}

#[skep_sim_kernel::test]
async fn a_leader_whose_disk_hangs_is_replaced() {
    let nodes = three_managers().await;
    slow_disks(&nodes[..1], Duration::from_secs(3600)).await;
    let write = {
        let manager = nodes[1].running.manager.clone();
        tokio::spawn(async move { manager.propose(network("kept-waiting")).await })
    };
    until("another leads", || nodes[1].leads() || nodes[2].leads()).await;
    nodes[2].write("after").await.unwrap();
    // The write was on its way to the old leader. The new leader applies it, unless it has timed out.
    println!("the write that waited: {:?}", write.await.unwrap());
    let refused = nodes[0].write("refused").await;
    let other = nodes[1].listen.to_string();
    assert!(
        matches!(&refused, Err(ControlError::HungDisk(text)) if text.contains(&other)),
        "{refused:?}"
    );
    slow_disks(&nodes, Duration::ZERO).await;
    until("the old leader follows", || nodes[0].has("after")).await;
    assert_eq!(nodes[0].running.manager.hung_disk(), None);
    stop_all(nodes).await;
}

fn config(name: &str, bytes: usize) -> Change {
    Change::CreateSecretOrConfig(CreateSecretOrConfig {
        kind: SecretOrConfigKind::Config.into(),
        id: object_id(rand::random()).into(),
        spec: SecretOrConfigSpec {
            name: name.to_string(),
            data: vec![b'x'; bytes].into(),
            ..Default::default()
        },
    })
}

#[skep_sim_kernel::test]
async fn large_configs_cause_no_election() {
    let nodes = three_managers().await;
    let term = nodes[0].term();
    for (number, node) in nodes.iter().enumerate() {
        let change = config(&format!("c{number}"), 900 << 10);
        node.running.manager.propose(change).await.unwrap();
    }
    // A member that is behind gets them in several appends.
    let late = nodes[0].join_manager().await;
    assert_eq!(late.running.manager.state().borrow().configs.len(), 3);
    for node in &nodes {
        assert_eq!(node.term(), term);
        until("all have the configs", || {
            node.running.manager.state().borrow().configs.len() == 3
        })
        .await;
    }
    // A new leader does not resend the configs, because over a slow link it would then commit nothing for a
    // long time.
    nodes[0].running.proposer.transfer_leadership().await;
    nodes[1].write("after").await.unwrap();
    for node in [&nodes[1], &nodes[2], &late] {
        until("all have the write", || node.has("after")).await;
        let sent = node.running.group().peers().sent.load(Ordering::Relaxed);
        assert!(sent < 900 << 10, "{sent}");
    }
    stop_all(nodes).await;
    stop_all([late]).await;
}

#[skep_sim_kernel::test]
async fn writes_survive_election_and_apply_once() {
    let [one, two, three] = three_managers().await;
    let mut writes = Vec::new();
    for number in 0..20 {
        let manager = three.running.manager.clone();
        // A second copy would be refused, since the name is taken.
        let change = network(&format!("n{number}"));
        writes.push(tokio::spawn(async move { manager.propose(change).await }));
        if number == 10 {
            one.running.cut_off(true);
            two.running.cut_off(true);
        }
        sleep(Duration::from_millis(2)).await;
    }
    sleep(Duration::from_secs(7)).await;
    two.running.cut_off(false);
    for write in writes {
        write.await.unwrap().unwrap();
    }
    assert!((0..20).all(|number| three.has(&format!("n{number}"))));
    one.running.cut_off(false);
    until("the old leader has them, too", || one.has("n19")).await;
    stop_all([one, two, three]).await;
}

#[skep_sim_kernel::test]
async fn log_with_few_large_entries_is_compacted() {
    let one = first_manager().await;
    let group = one.running.group();
    for number in 0..20 {
        let change = config(&format!("c{number}"), 900 << 10);
        let Change::CreateSecretOrConfig(CreateSecretOrConfig { id, kind, .. }) = change.clone() else {
            unreachable!()
        };
        one.running.manager.propose(change).await.unwrap();
        let remove = Change::RemoveSecretOrConfig(RemoveSecretOrConfig { kind, id });
        one.running.manager.propose(remove).await.unwrap();
    }
    one.running
        .manager
        .propose(config("kept", 900 << 10))
        .await
        .unwrap();
    until("the log is purged", || {
        group.core().metrics().borrow_watched().purged.is_some()
    })
    .await;
    let late = one.join_manager().await;
    assert_eq!(late.running.manager.state().borrow().configs.len(), 1);
    stop_all([one, late]).await;
}
