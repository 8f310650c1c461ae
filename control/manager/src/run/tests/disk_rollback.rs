//! Tests managers whose disk is rolled back to an earlier copy while the other managers continue.

use std::path::Path;

use prost::Message;
use skep_model::feature_level::LATEST;
use skep_orchestrator::restore_warning::restore_warning;
use skep_orchestrator::snapshot::{decode, encode};
use skep_orchestrator::state::ClusterState;

use super::versions::started;
use super::*;
use crate::raft::record::{BodyRecord, SnapshotRecord};
use crate::raft::store_encryption::Sealer;

/// A manager that does not run.
pub(super) struct Stopped {
    pub(super) directory: TempDir,
    pub(super) listen: SocketAddr,
}

impl Node {
    pub(super) async fn halt(self) -> Stopped {
        self.running.stop().await;
        Stopped {
            directory: self.directory,
            listen: self.listen,
        }
    }

    pub(super) fn reason(&self) -> Option<String> {
        self.running.group().halted().borrow().clone()
    }

    /// Creates `count` networks with that prefix, and waits for each acknowledgement.
    pub(super) async fn write_many(&self, prefix: &str, count: usize) {
        for number in 0..count {
            self.write(&format!("{prefix}{number}")).await.unwrap();
        }
    }

    fn count(&self, prefix: &str) -> usize {
        let state = self.running.manager.state().borrow().clone();
        let names = state.networks.values().map(|n| &n.spec.name);
        names.filter(|name| name.starts_with(prefix)).count()
    }
}

impl Stopped {
    pub(super) async fn start(self) -> Node {
        Node {
            running: started(&self.directory, LATEST).await.unwrap(),
            directory: self.directory,
            listen: self.listen,
        }
    }

    pub(super) fn copy(&self) -> TempDir {
        let copy = tempfile::tempdir().unwrap();
        copy_all(self.directory.path(), copy.path());
        copy
    }

    /// Rolls the entire disk back to `copy`.
    pub(super) fn roll_back(&self, copy: &TempDir) {
        empty(self.directory.path());
        copy_all(copy.path(), self.directory.path());
    }

    /// Restores only the database from `copy`.
    fn restore_store(&self, copy: &TempDir) {
        empty(&self.directory.path().join("raft"));
        copy_all(&copy.path().join("raft"), &self.directory.path().join("raft"));
    }
}

pub(super) fn copy_all(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let target = to.join(entry.file_name());
        if entry.path().is_dir() {
            copy_all(&entry.path(), &target);
        } else {
            std::fs::copy(entry.path(), target).unwrap();
        }
    }
}

fn empty(directory: &Path) {
    std::fs::remove_dir_all(directory).unwrap();
    std::fs::create_dir(directory).unwrap();
}

/// Three managers, the last one stopped, and a copy of the second one's disk; then the first two acknowledge
/// 30 writes.
async fn thirty_writes_after_a_copy() -> ([Stopped; 3], TempDir) {
    let [one, two, three] = three_managers().await;
    one.write("before").await.unwrap();
    until("all have it", || two.has("before") && three.has("before")).await;
    let three = three.halt().await;
    let two = two.halt().await;
    let copy = two.copy();
    let two = two.start().await;
    one.write_many("late", 30).await;
    until("both have all", || two.count("late") == 30).await;
    ([one.halt().await, two.halt().await, three], copy)
}

#[skep_sim_kernel::test]
async fn restored_database_does_not_elect_stale_manager() {
    let ([one, two, three], copy) = thirty_writes_after_a_copy().await;
    two.restore_store(&copy);
    let two = two.start().await;
    let three = three.start().await;
    let error = two.running.manager.barrier().await.unwrap_err();
    assert!(matches!(error, ControlError::NoLeader), "{error}");
    let recorded = two.running.group().high_water_mark().rollback();
    assert!(recorded.is_some_and(|rollback| rollback.acked_index >= rollback.stored_index + 30));
    let one = one.start().await;
    let nodes = [one, two, three];
    until("all have all", || {
        nodes.iter().all(|node| node.count("late") == 30)
    })
    .await;
    nodes[1].write("after").await.unwrap();
    stop_all(nodes).await;
}

/// Makes the first of two managers the leader, whichever was elected.
async fn leads_after(one: &Node, two: &Node) {
    let leads = async {
        while !one.leads() {
            two.running.proposer.transfer_leadership().await;
            sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(TIMEOUT, leads).await.expect("the first leads");
}

#[skep_sim_kernel::test]
async fn rolled_back_manager_catches_up_while_another_is_down() {
    let ([one, two, three], copy) = thirty_writes_after_a_copy().await;
    // The leader remembers what the other one confirmed.
    let one = one.start().await;
    let two = two.start().await;
    leads_after(&one, &two).await;
    one.write_many("later", 10).await;
    let two = two.halt().await;
    two.roll_back(&copy);
    let two = two.start().await;
    one.write("after").await.unwrap();
    until("it has all again", || two.count("late") == 40 && two.has("after")).await;
    assert!(two.running.group().high_water_mark().rollback().is_some());
    let three = three.start().await;
    until("the third follows", || three.count("late") == 40).await;
    one.running.cut_off(true);
    two.write("without-the-first").await.unwrap();
    stop_all([one, two, three]).await;
}

#[skep_sim_kernel::test]
async fn divergent_log_is_always_detected() {
    let ([one, two, three], copy) = thirty_writes_after_a_copy().await;
    two.roll_back(&copy);
    // No reachable manager has the lost entries.
    let two = two.start().await;
    let three = three.start().await;
    two.write_many("other", 40).await;
    let one = one.start().await;
    until("it stops", || one.reason().is_some()).await;
    let reason = one.reason().unwrap();
    assert!(
        reason.contains("create network late0, create network late1"),
        "{reason}"
    );
    assert!(reason.contains("and 20 more"), "{reason}");
    assert_eq!(
        (one.count("late"), one.count("other")),
        (30, 0),
        "it dropped nothing"
    );
    two.write("after").await.unwrap();
    until("the others go on", || three.has("after")).await;
    assert_eq!(
        *two.running.manager.state().borrow(),
        *three.running.manager.state().borrow()
    );
    // A restart does not change this.
    let one = one.halt().await.start().await;
    until("it stops again", || one.reason().is_some()).await;
    stop_all([one, two, three]).await;
}

#[skep_sim_kernel::test]
async fn manager_rolled_back_past_purged_log_gets_snapshot() {
    let ([one, two, three], copy) = thirty_writes_after_a_copy().await;
    let one = one.start().await;
    let three = three.start().await;
    until("they lead", || one.leads() || three.leads()).await;
    let raft = one.running.group().core().clone();
    raft.trigger().snapshot().await.unwrap();
    until("the snapshot is built", || {
        raft.metrics().borrow_watched().snapshot.is_some()
    })
    .await;
    let upto = raft.metrics().borrow_watched().snapshot.unwrap().index;
    let other = three.running.group().core().clone();
    other.trigger().snapshot().await.unwrap();
    until("the snapshot is built", || {
        other.metrics().borrow_watched().snapshot.is_some()
    })
    .await;
    for raft in [raft, other] {
        raft.trigger().purge_log(upto).await.unwrap();
        until("the log is purged", || {
            raft.metrics().borrow_watched().purged.is_some()
        })
        .await;
    }
    two.roll_back(&copy);
    let two = two.start().await;
    until("it has all again", || two.count("late") == 30).await;
    two.write("after").await.unwrap();
    stop_all([one, two, three]).await;
}

/// Follows a worker's session, and publishes the index that the managers report.
fn listen_to(handle: SessionHandle) -> (watch::Receiver<u64>, tokio::task::JoinHandle<()>) {
    let (seen_tx, seen) = watch::channel(0);
    let SessionHandle { mut events, sender } = handle;
    let listening = tokio::spawn(async move {
        // The session ends with its sender.
        let _sender = sender;
        while let Some(event) = events.recv().await {
            if let SessionEvent::CommitProof(seen) = event {
                seen_tx.send_replace(seen.index);
            }
        }
    });
    (seen, listening)
}

#[skep_sim_kernel::test]
async fn node_detects_rollback_of_reachable_managers() {
    let [one, two, three] = three_managers().await;
    let (_directory, _, joined) = one.join_as(&one.cluster().worker_token).await;
    let joined = joined.unwrap();
    let (mut seen, listening) = listen_to(open_session(&joined.identity, joined.managers.addresses.clone()));
    let three = three.halt().await;
    let two = two.halt().await;
    let copy = two.copy();
    let two = two.start().await;
    one.write_many("late", 30).await;
    let index = one.running.manager.state().borrow().index;
    let received = seen.wait_for(|seen| *seen >= index);
    timeout(TIMEOUT, received).await.unwrap().unwrap();
    let one = one.halt().await;
    let two = two.halt().await;
    two.roll_back(&copy);
    let two = two.start().await;
    let three = three.start().await;
    let error = two.running.manager.barrier().await.unwrap_err();
    assert!(matches!(error, ControlError::NoLeader), "{error}");
    let nodes = [one.start().await, two, three];
    until("all have all", || {
        nodes.iter().all(|node| node.count("late") == 30)
    })
    .await;
    assert!(nodes.iter().all(|node| node.reason().is_none()));
    listening.abort();
    stop_all(nodes).await;
}

#[skep_sim_kernel::test]
async fn restored_sole_manager_requires_force_new_cluster() {
    let node = first_manager().await;
    node.write("kept").await.unwrap();
    let stopped = node.halt().await;
    let copy = stopped.copy();
    let node = stopped.start().await;
    node.write_many("late", 5).await;
    let stopped = node.halt().await;
    stopped.restore_store(&copy);
    let node = stopped.start().await;
    until("it stops", || node.reason().is_some()).await;
    assert!(node.reason().unwrap().contains("--force-new-cluster"));
    let stopped = node.halt().await;
    let path = stopped.directory.path();
    let identity = load(stopped.directory.path(), None);
    let (_, identity) = identity.unwrap().unwrap();
    let running = force_new_cluster(path, &identity, None, None, None, 0, feature_level::LATEST)
        .await
        .unwrap();
    let node = Node {
        running,
        directory: stopped.directory,
        listen: stopped.listen,
    };
    assert!(node.has("kept") && node.count("late") == 0);
    let restored = node.cluster().restored.unwrap();
    assert!(restore_warning(&restored).contains("min old"));
    node.write("after").await.unwrap();
    let node = node.halt().await.start().await;
    until("it goes on after the next start", || node.leads()).await;
    stop_all([node]).await;
}

/// Changes the state in a stopped manager's snapshot, as a bad disk or a bug would.
fn damage(stopped: &Stopped, change: impl FnOnce(&mut ClusterState)) {
    let (_, identity) = load(stopped.directory.path(), None).unwrap().unwrap();
    let raft = stopped.directory.path().join("raft");
    let sealer = Sealer::open(
        &raft.join("raft.key"),
        &identity.cluster_id,
        &identity.node_id,
        None,
    )
    .unwrap();
    let path = raft.join("raft.snapshot");
    let (term, plain) = sealer
        .unseal("snapshot", 0, &std::fs::read(&path).unwrap())
        .unwrap();
    let mut record = SnapshotRecord::decode(plain.as_slice()).unwrap();
    let mut body = BodyRecord::decode(record.body.as_slice()).unwrap();
    let mut state = decode(&body.state).unwrap();
    change(&mut state);
    body.state = encode(&state);
    record.body = body.encode_to_vec();
    let sealed = sealer.seal("snapshot", 0, term, &record.encode_to_vec()).unwrap();
    std::fs::write(path, sealed).unwrap();
}

#[skep_sim_kernel::test]
async fn diverged_manager_is_removed_from_voters() {
    let [one, two, three] = three_managers().await;
    one.write("app").await.unwrap();
    until("all have it", || three.has("app")).await;
    let raft = three.running.group().core().clone();
    raft.trigger().snapshot().await.unwrap();
    until("the snapshot is built", || {
        raft.metrics().borrow_watched().snapshot.is_some()
    })
    .await;
    drop(raft);
    let stopped = three.halt().await;
    damage(&stopped, |state| {
        state.networks.retain(|_, network| network.spec.name != "app");
    });
    let three = stopped.start().await;
    until("it runs", || three.running.manager.leader().borrow().is_some()).await;
    // State hashes are compared once a minute, by the commands' timestamps.
    let command = Command {
        now: Clock::default().now() + 90_000_000_000,
        change: Some(network("later")),
        request_id: None,
    };
    let written = one.running.proposer.write_local(command.encode_to_vec()).await;
    assert!(written.unwrap().is_some());
    until("it stops", || three.reason().is_some()).await;
    assert!(
        three
            .reason()
            .unwrap()
            .contains("differs from that of most managers")
    );
    until("it is not a voter", || {
        let voters: Vec<u64> = one.running.group().membership().voter_ids().collect();
        voters == [1, 2]
    })
    .await;
    two.write("after").await.unwrap();
    assert!(one.reason().is_none() && two.reason().is_none());
    stop_all([one, two, three]).await;
}

#[skep_sim_kernel::test]
async fn forced_new_cluster_ignores_old_manager() {
    let [one, two, three] = three_managers().await;
    one.write("kept").await.unwrap();
    until("it has all", || two.has("kept")).await;
    let two = two.halt().await;
    one.write("lost").await.unwrap();
    let one = one.halt().await;
    three.halt().await;
    let resume = async |stopped: Stopped, after| {
        let (_, identity) = load(stopped.directory.path(), None).unwrap().unwrap();
        let running = force_new_cluster(
            stopped.directory.path(),
            &identity,
            None,
            None,
            None,
            after,
            feature_level::LATEST,
        )
        .await;
        Node {
            running: running.unwrap(),
            directory: stopped.directory,
            listen: stopped.listen,
        }
    };
    let two = resume(two, 0).await;
    assert!(two.has("kept") && !two.has("lost"));
    let generation = two.cluster().generation;
    // The manager returns, and learns that it is a worker.
    let one = one.start().await;
    let directory = one.directory;
    let listen = one.listen;
    demote(directory.path(), Some(one.running), generation, None)
        .await
        .unwrap();
    let member_info = || load(directory.path(), None).unwrap().unwrap().0;
    assert_eq!(
        (member_info().raft_id, list_retained(directory.path()).len()),
        (0, 1)
    );
    stop_all([two]).await;
    let after = restore_retained(directory.path()).unwrap();
    assert_eq!(
        (member_info().raft_id, list_retained(directory.path()).len()),
        (1, 0)
    );
    let one = resume(Stopped { directory, listen }, after).await;
    assert!(one.has("kept") && one.has("lost") && one.cluster().generation > generation);
    stop_all([one]).await;
}

#[skep_sim_kernel::test]
async fn managers_missing_entries_report_it_without_suggesting_more_managers() {
    let one = first_manager().await;
    let two = one.join_manager().await;
    one.halt().await;
    // This is what a node reports that has seen a higher index.
    two.running.group().high_water_mark().observe_index(1_000_000);
    until("it says what is missing", || {
        two.running.manager.notice().is_some()
    })
    .await;
    let text = two.running.manager.barrier().await.unwrap_err().to_string();
    assert!(
        text.contains("number 1000000") && text.contains("--force-new-cluster"),
        "{text}"
    );
    stop_all([two]).await;
}
