//! Tests managers whose join is slow, fails or is interrupted. The swarm must keep its quorum, and nothing
//! may be left behind.

use tokio::task::JoinHandle;

use super::*;

const HANG_DURATION: Duration = Duration::from_secs(3600);

impl Node {
    fn members(&self) -> (Vec<u64>, Vec<u64>) {
        let membership = self.running.group().membership();
        (
            membership.voter_ids().collect(),
            membership.non_write_voter_ids().collect(),
        )
    }

    /// A promoted worker whose manager runs and has not asked to be a member yet.
    async fn joining_manager(&self) -> (TempDir, Arc<RunningManager>) {
        let (directory, _, joined) = self.join_as(&self.cluster().worker_token).await;
        let worker = joined.unwrap();
        self.set_role(&worker.identity.node_id, Role::Manager)
            .await
            .unwrap();
        let renewed = self.client_of(&worker.identity).renew().await.unwrap();
        let roster = worker.managers.roster;
        let clock = Clock::default();
        let running = promote(
            directory.path(),
            &renewed,
            renewed.raft_id,
            None,
            roster,
            clock,
            feature_level::LATEST,
        )
        .await;
        (directory, Arc::new(running.unwrap()))
    }

    fn start_join(&self, newcomer: &Arc<RunningManager>) -> JoinHandle<Result<(), JoinError>> {
        let newcomer = newcomer.clone();
        let managers = vec![self.listen.to_string()];
        tokio::spawn(async move { join_raft(&newcomer, managers.into()).await })
    }
}

#[skep_sim_kernel::test]
async fn learner_votes_only_after_catching_up() {
    let one = first_manager().await;
    let (_directory, two) = one.joining_manager().await;
    let two_id = two.identity.node_id.clone();
    two.group().slow_disk(HANG_DURATION);
    let join_task = one.start_join(&two);
    until("it is a member", || one.members() != (vec![1], vec![])).await;
    // Longer than the leader lets one request wait.
    sleep(Duration::from_secs(4)).await;
    assert_eq!(one.members(), (vec![1], vec![2]));
    assert!(one.running.manager.join_progress(2).is_some() && !join_task.is_finished());
    one.write("meanwhile").await.unwrap();
    let refused = one.running.manager.check_removal(1).await.unwrap_err();
    assert!(refused.to_string().contains("the last manager"), "{refused}");

    // The joining manager crashes, and the leader cleans up.
    join_task.abort();
    until("it is taken out", || {
        one.running.leader_runner.joins.age_joins();
        one.members() == (vec![1], vec![]) && one.record(&two_id).manager_address.is_empty()
    })
    .await;

    two.group().slow_disk(Duration::ZERO);
    one.start_join(&two).await.unwrap().unwrap();
    assert_eq!(one.members(), (vec![1, 2], vec![]));
    assert_eq!(one.running.manager.join_progress(2), None);
    one.write("after").await.unwrap();
    stop_all([one]).await;
}

/// A manager that loses power during its join request never gets the refusal.
#[skep_sim_kernel::test]
async fn manager_that_misses_a_refusal_can_resume_its_join() {
    let one = first_manager().await;
    let (_directory, two) = one.joining_manager().await;
    // The request has no address, as in a join with a token, and the leader knows none that responds.
    let joins = &one.running.leader_runner.joins;
    joins.join(&two.identity.node_id, None).await.unwrap_err();

    one.start_join(&two).await.unwrap().unwrap();
    assert_eq!(one.members(), (vec![1, 2], vec![]));
    stop_all([one]).await;
}

#[skep_sim_kernel::test]
async fn a_slow_join_shows_progress_when_the_log_fits_into_one_append() {
    let one = first_manager().await;
    for number in 0..40 {
        let Change::CreateNetwork(mut create) = network(&format!("n{number}")) else {
            unreachable!()
        };
        create.spec.labels.insert("padding".into(), "x".repeat(20_000));
        let change = Change::CreateNetwork(create);
        one.running.manager.propose(change).await.unwrap();
    }
    let (_directory, two) = one.joining_manager().await;
    two.group().slow_disk(Duration::from_millis(300));
    let join_task = one.start_join(&two);
    let mut shown = Vec::new();
    until("the join ends", || {
        shown.extend(one.running.manager.join_progress(2));
        join_task.is_finished()
    })
    .await;
    join_task.await.unwrap().unwrap();
    shown.dedup();
    let steps = shown.iter().filter(|percent| (1..90).contains(*percent));
    assert!(steps.count() >= 3, "{shown:?}");
    stop_all([one]).await;
}

#[skep_sim_kernel::test]
async fn learner_demoted_during_catch_up_never_votes() {
    let one = first_manager().await;
    let (_directory, two) = one.joining_manager().await;
    two.group().slow_disk(HANG_DURATION);
    let join_task = one.start_join(&two);
    until("it is a learner", || one.members() == (vec![1], vec![2])).await;
    until("its address is known", || {
        !one.record(&two.identity.node_id).manager_address.is_empty()
    })
    .await;
    one.set_role(&two.identity.node_id, Role::Worker).await.unwrap();
    two.group().slow_disk(Duration::ZERO);
    until("it is out", || {
        assert_eq!(one.members().0, [1]);
        one.members().1.is_empty()
    })
    .await;
    join_task.abort();
    stop_all([one]).await;
}

#[skep_sim_kernel::test]
async fn join_with_port_in_use_leaves_no_node() {
    let one = first_manager().await;
    let directory = tempfile::tempdir().unwrap();
    let remotes = [one.listen.to_string()];
    let token = one.cluster().manager_token.clone();
    let own = free_address().to_string();
    let joined = join(
        directory.path(),
        one.listen,
        &own,
        &remotes,
        &token,
        join_params(),
    )
    .await;
    assert!(matches!(joined, Err(JoinError::Run(RunError::Server(_)))));
    assert_eq!(one.running.manager.state().borrow().nodes.len(), 1);
    stop_all([one]).await;
}

#[skep_sim_kernel::test]
async fn a_manager_that_is_dropped_frees_its_port_and_its_store() {
    let Node {
        directory,
        listen,
        running,
    } = first_manager().await;
    drop(running);
    until("the port is free", || std::net::TcpListener::bind(listen).is_ok()).await;
    let (member_info, identity) = load(directory.path(), None).unwrap().unwrap();
    let again = start_again(member_info.manager_config(directory.path(), identity, None));
    let running = timeout(TIMEOUT, again).await.unwrap().unwrap();
    running.manager.propose(network("again")).await.unwrap();
    running.stop().await;
}
