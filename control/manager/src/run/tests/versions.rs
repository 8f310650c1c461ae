//! Tests a swarm with managers of two Skep versions. All managers must derive the same state from the log.
//! Raising the swarm's feature level must stop only a manager that does not know the new level.

use skep_orchestrator::snapshot::encode;

use super::*;

/// The newest levels of the two versions in this swarm.
const LATER: u32 = feature_level::TEST_ONLY;
const EARLIER: u32 = feature_level::LATEST;

async fn joined(node: &Node, newest_level: u32) -> Result<Node, JoinError> {
    let directory = tempfile::tempdir().unwrap();
    let listen = free_address();
    let params = JoinParams {
        newest_level,
        ..join_params()
    };
    let advertise = listen.to_string();
    let token = node.cluster().manager_token.clone();
    let remotes = [node.listen.to_string()];
    let joined = join(directory.path(), listen, &advertise, &remotes, &token, params).await?;
    Ok(Node {
        directory,
        listen,
        running: joined.running.unwrap(),
    })
}

pub(super) async fn started(directory: &TempDir, newest_level: u32) -> Result<RunningManager, RunError> {
    let (member_info, identity) = load(directory.path(), None).unwrap().unwrap();
    let mut config = member_info.manager_config(directory.path(), identity, None);
    config.newest_level = newest_level;
    start_again(config).await
}

/// Stops the manager and starts it as another version.
async fn restarted(node: Node, newest_level: u32) -> Node {
    node.running.stop().await;
    Node {
        running: started(&node.directory, newest_level).await.unwrap(),
        ..node
    }
}

/// Reports the version as the node's agent does when its session opens.
async fn report_version(node: &Node, newest_level: u32) {
    let report = ReportNode {
        id: node.running.identity.node_id.clone(),
        max_level: Some(newest_level),
        ..Default::default()
    };
    let reported = node.running.manager.propose(Change::ReportNode(report)).await;
    reported.unwrap();
}

async fn raise(node: &Node, level: u32) -> Result<Applied, ControlError> {
    node.running
        .manager
        .propose(Change::RaiseLevel(RaiseLevel { level }))
        .await
}

/// Creates a network that only the later level allows.
async fn use_new_feature(node: &Node) -> Result<Applied, ControlError> {
    let create = CreateNetwork {
        id: object_id(rand::random()).into(),
        spec: NetworkSpec {
            name: skep_orchestrator::feature_level::TEST_ONLY_NETWORK.to_string(),
            driver: "overlay".to_string(),
            ..Default::default()
        },
    };
    node.running.manager.propose(Change::CreateNetwork(create)).await
}

/// Checks that all managers have the same bytes at the same index.
async fn agree(nodes: &[&Node]) {
    let state = |node: &Node| node.running.manager.state().borrow().clone();
    until("the managers reach the same state", || {
        let states: Vec<_> = nodes.iter().map(|node| state(node)).collect();
        states.iter().all(|other| other.index == states[0].index)
            && states.iter().all(|other| encode(other) == encode(&states[0]))
    })
    .await;
}

fn level(node: &Node) -> u32 {
    node.running.manager.state().borrow().level()
}

#[skep_sim_kernel::test]
async fn two_versions_work_in_one_swarm() {
    let one = first_manager_at(EARLIER).await;
    let two = joined(&one, LATER).await.unwrap();
    let three = joined(&one, LATER).await.unwrap();
    two.write("before").await.unwrap();
    let early = use_new_feature(&two).await;
    assert!(
        early
            .unwrap_err()
            .to_string()
            .contains(&format!("needs feature level {LATER}"))
    );
    let held_back = raise(&two, LATER).await.unwrap_err().to_string();
    assert!(
        held_back.ends_with(one.running.identity.node_id.as_str()),
        "{held_back}"
    );
    agree(&[&one, &two, &three]).await;

    // The first manager is upgraded behind a snapshot, the second replays its entire log.
    one.running.group().core().trigger().snapshot().await.unwrap();
    let one = restarted(one, LATER).await;
    report_version(&one, LATER).await;
    raise(&three, LATER).await.unwrap();
    use_new_feature(&one).await.unwrap();
    let two = restarted(two, LATER).await;
    let four = joined(&one, LATER).await.unwrap();
    agree(&[&one, &two, &three, &four]).await;
    assert_eq!(level(&four), LATER);

    let old = joined(&one, EARLIER).await.err().unwrap().to_string();
    assert!(old.contains("install a newer version"), "{old}");
    stop_all([one, two, three, four]).await;
}

#[skep_sim_kernel::test]
async fn manager_halts_at_unknown_feature_level() {
    let one = first_manager_at(EARLIER).await;
    let two = joined(&one, LATER).await.unwrap();
    let three = joined(&one, LATER).await.unwrap();
    report_version(&one, LATER).await;
    // The manager is downgraded while the others continue.
    let one = restarted(one, EARLIER).await;
    raise(&two, LATER).await.unwrap();
    let mut halted = one.running.manager.halted();
    timeout(TIMEOUT, halted.wait_for(Option::is_some))
        .await
        .unwrap()
        .unwrap();
    let error = one.write("app").await.unwrap_err().to_string();
    assert!(
        error.contains("has stopped") && error.contains(&format!("level {LATER}")),
        "{error}"
    );
    assert_eq!(level(&one), EARLIER);
    two.write("app").await.unwrap();
    // It does not start again before the newer version is there.
    one.running.stop().await;
    assert!(started(&one.directory, EARLIER).await.is_err());
    let one = Node {
        running: started(&one.directory, LATER).await.unwrap(),
        ..one
    };
    agree(&[&one, &two, &three]).await;
    one.write("again").await.unwrap();
    stop_all([one, two, three]).await;
}
