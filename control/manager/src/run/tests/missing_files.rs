//! Tests nodes that have lost some of their stored files, or that crashed while their membership was
//! changing.

use super::disk_rollback::{Stopped, copy_all};
use super::*;
use crate::run::integrity::{begin, unfinished_step};
use crate::run::membership_step::Step;

fn refusal(directory: &std::path::Path) -> String {
    load(directory, None).err().unwrap().to_string()
}

#[skep_sim_kernel::test]
async fn missing_file_is_reported_and_nothing_is_removed() {
    let node = first_manager().await;
    node.write("app").await.unwrap();
    let stopped = node.halt().await;
    let directory = stopped.directory.path();
    let listen = stopped.listen;
    for missing in ["node.json", "node.crt", "root.crt"] {
        let stash = tempfile::tempdir().unwrap();
        let original = directory.join(missing);
        let kept = stash.path().join(missing);
        std::fs::rename(&original, &kept).unwrap();
        let text = refusal(directory);
        assert!(text.contains(&format!("{missing} is missing")), "{text}");
        // A new swarm would destroy the old one.
        let result = init(directory, listen, "127.0.0.1:1", init_again()).await;
        assert!(
            matches!(result, Err(RunError::Missing { .. } | RunError::AlreadyMember)),
            "{missing}"
        );
        assert!(directory.join("raft/raft.redb").exists());
        std::fs::rename(&kept, &original).unwrap();
    }
    for missing in ["raft.redb", "raft.key"] {
        let copy = stopped.copy();
        std::fs::remove_file(copy.path().join("raft").join(missing)).unwrap();
        let (member_info, identity) = load(copy.path(), None).unwrap().unwrap();
        let started = start(member_info.manager_config(copy.path(), identity, None)).await;
        let text = started.err().unwrap().to_string();
        assert!(text.contains(missing) && text.contains("missing"), "{text}");
    }
    for damaged in ["raft.redb", "raft.key"] {
        let copy = stopped.copy();
        let path = copy.path().join("raft").join(damaged);
        let intact = std::fs::read(&path).unwrap();
        for bytes in [
            &intact[..intact.len() / 2],
            &[&[!intact[0]], &intact[1..]].concat(),
        ] {
            std::fs::write(&path, bytes).unwrap();
            // The node itself keeps running, and its manager reports the problem.
            let (member_info, identity) = load(copy.path(), None).unwrap().unwrap();
            let started = start(member_info.manager_config(copy.path(), identity, None)).await;
            let text = started.err().unwrap().to_string();
            assert!(
                text.contains("is damaged") && text.contains("demote this node"),
                "{damaged}: {text}"
            );
        }
    }
    let node = stopped.start().await;
    node.running.manager.barrier().await.unwrap();
    assert!(node.has("app"));
    stop_all([node]).await;
}

#[skep_sim_kernel::test]
async fn missing_required_snapshot_is_detected() {
    let node = first_manager().await;
    node.write_many("n", 20).await;
    let raft = node.running.group().core().clone();
    raft.trigger().snapshot().await.unwrap();
    until("the snapshot is built", || {
        raft.metrics().borrow_watched().snapshot.is_some()
    })
    .await;
    let upto = raft.metrics().borrow_watched().snapshot.unwrap().index;
    raft.trigger().purge_log(upto).await.unwrap();
    until("the log is purged", || {
        raft.metrics().borrow_watched().purged.is_some()
    })
    .await;
    drop(raft);
    let stopped = node.halt().await;
    std::fs::remove_file(stopped.directory.path().join("raft/raft.snapshot")).unwrap();
    let (member_info, identity) = load(stopped.directory.path(), None).unwrap().unwrap();
    let started = start(member_info.manager_config(stopped.directory.path(), identity, None)).await;
    let text = started.err().unwrap().to_string();
    assert!(text.contains("raft.snapshot is missing"), "{text}");
}

#[skep_sim_kernel::test]
async fn interrupted_init_is_repeatable_and_interrupted_leave_takes_priority() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    begin(path, Step::Init).unwrap();
    std::fs::create_dir(path.join("raft")).unwrap();
    std::fs::write(path.join("raft/raft.redb"), b"half").unwrap();
    assert!(refusal(path).contains("`docker swarm init` of this node was cut short"));
    let listen = free_address();
    let (running, _) = init(path, listen, &listen.to_string(), init_again())
        .await
        .unwrap();
    running.stop().await;
    assert!(load(path, None).unwrap().is_some());
    begin(path, Step::Leave).unwrap();
    assert!(refusal(path).contains("`docker swarm leave` of this node was cut short"));
    std::fs::remove_file(path.join("node.json")).unwrap();
    let result = init(path, listen, &listen.to_string(), init_again()).await;
    assert!(matches!(result, Err(RunError::Unfinished { step: Step::Leave })));
}

#[skep_sim_kernel::test]
async fn manager_resumes_join_after_crash() {
    let one = first_manager().await;
    let two = one.join_manager().await;
    // The disk as it was before the others counted on this node.
    let directory = tempfile::tempdir().unwrap();
    let listen = two.listen;
    copy_all(two.directory.path(), directory.path());
    std::fs::remove_dir_all(directory.path().join("raft")).unwrap();
    begin(directory.path(), Step::Join).unwrap();
    two.running.stop().await;
    let two = Stopped { directory, listen }.start().await;
    join_raft(&two.running, vec![one.listen.to_string()].into())
        .await
        .unwrap();
    one.write("after").await.unwrap();
    until("it takes part", || two.has("after")).await;
    let two = two.halt().await.start().await;
    assert_eq!(unfinished_step(two.directory.path()).unwrap(), None);
    one.write("later").await.unwrap();
    until("it takes part again", || two.has("later")).await;
    stop_all([one, two]).await;
}
