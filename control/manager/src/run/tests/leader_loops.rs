//! Tests the leader's loops. Tasks must reach their nodes, and reports must come back. A task may stop only
//! after every node has removed it from its tables. A manager that is far behind must get a snapshot.

use std::collections::BTreeMap;

use super::*;

/// A node that instantly runs every assigned task.
struct FakeNode {
    handle: SessionHandle,
    items: Assignments,
    at: u64,
    acknowledges: bool,
}

impl FakeNode {
    fn new(identity: &Identity, managers: Vec<String>) -> FakeNode {
        FakeNode {
            handle: open_session(identity, managers),
            items: Assignments::default(),
            at: 0,
            acknowledges: true,
        }
    }

    fn tasks(&self) -> impl Iterator<Item = &TaskAssignment> {
        self.items.tasks.values()
    }

    /// Takes one message, acknowledges it and reports every task as running.
    async fn step(&mut self) {
        let assignments = next_assignments(&mut self.handle).await;
        match assignments.kind() {
            AssignmentsKind::Complete if assignments.keeps_peers => self.items = self.items.cached_peers(),
            AssignmentsKind::Complete => self.items = Assignments::default(),
            AssignmentsKind::Incremental => assert_eq!(assignments.applies_to, self.at),
        }
        self.at = assignments.results_in;
        self.items.apply(&assignments.changes);
        if self.acknowledges {
            self.acknowledge().await;
        }
        let running = |task: &TaskAssignment| TaskReport {
            task_id: task.id.clone(),
            status: TaskStatus {
                state: TaskState::Running.into(),
                ..Default::default()
            },
        };
        let fresh = |task: &&TaskAssignment| {
            task.desired_state == TaskState::Running && task.observed_state < TaskState::Running
        };
        let reports: Vec<TaskReport> = self.tasks().filter(fresh).map(running).collect();
        if !reports.is_empty() {
            self.handle
                .sender
                .send(NodeMessage::Report(reports))
                .await
                .unwrap();
        }
    }

    async fn acknowledge(&mut self) {
        self.handle
            .sender
            .send(NodeMessage::Applied(self.at))
            .await
            .unwrap();
    }

    async fn step_until(&mut self, what: &str, condition: impl Fn(&FakeNode) -> bool) {
        let start = Instant::now();
        while !condition(self) {
            assert!(start.elapsed() < TIMEOUT, "{what}");
            self.step().await;
        }
    }
}

pub(super) fn service_spec(replicas: u64) -> ServiceSpec {
    ServiceSpec {
        name: "web".to_string(),
        labels: BTreeMap::new(),
        task: TaskSpec {
            container: ContainerSpec {
                image: "busybox:latest".to_string(),
                ..Default::default()
            },
            ..Default::default()
        }
        .into(),
        mode: Some(ServiceMode::Replicated(ReplicatedMode {
            replicas: Some(replicas),
        })),
        ..Default::default()
    }
}

#[skep_sim_kernel::test]
async fn task_is_released_after_all_connected_nodes_apply_withdrawal() {
    let one = first_manager().await;
    let manager = &one.running.manager;
    let (_first, _, joined) = one.join_as(&one.cluster().worker_token).await;
    let joined = joined.unwrap();
    let mut node = FakeNode::new(&joined.identity, joined.managers.addresses.clone());
    node.step().await;
    let (_second, _, watcher) = one.join_as(&one.cluster().worker_token).await;
    let watcher = watcher.unwrap();

    let create = CreateService {
        id: object_id(rand::random()).into(),
        spec: service_spec(3),
    };
    let service_id = create.id.clone();
    let created = Instant::now();
    manager.propose(Change::CreateService(create)).await.unwrap();
    let all_running = |state: &skep_orchestrator::state::ClusterState| {
        let running = |task: &&Arc<Task>| task.status.state == TaskState::Running;
        state.tasks.values().filter(running).count() == 3
    };
    node.step_until("three tasks", |node| node.tasks().count() == 3)
        .await;
    let mut state = manager.state();
    timeout(TIMEOUT, state.wait_for(|state| all_running(state)))
        .await
        .unwrap()
        .unwrap();
    println!("three tasks running {:?} after their creation", created.elapsed());

    // The second node receives its assignments but does not acknowledge them.
    let mut silent = FakeNode::new(&watcher.identity, watcher.managers.addresses.clone());
    silent.acknowledges = false;
    silent.step().await;
    let version = state.borrow().services[&service_id].meta.version;
    let update = UpdateService {
        id: service_id,
        version,
        spec: service_spec(2),
        rollback: false,
    };
    manager.propose(Change::UpdateService(update)).await.unwrap();
    let stopping = |node: &FakeNode| node.tasks().any(|task| task.desired_state > TaskState::Running);
    node.step_until("a task to stop", stopping).await;
    let released = |node: &FakeNode| node.tasks().any(|task| task.released);
    let early = timeout(Duration::from_secs(1), node.step_until("the release", released)).await;
    assert!(early.is_err(), "one node still has the task in its tables");
    silent.acknowledge().await;
    loop {
        tokio::select! {
            () = node.step_until("the release", released) => break,
            () = silent.step() => silent.acknowledge().await,
        }
    }
    stop_all([one]).await;
}

#[skep_sim_kernel::test]
async fn a_member_that_joins_late_gets_a_snapshot() {
    let one = first_manager().await;
    for number in 0..20 {
        one.write(&format!("n{number}")).await.unwrap();
    }
    let spec = ClusterSpec {
        raft: RaftConfig {
            snapshot_interval: 10,
            ..Default::default()
        },
        ..Default::default()
    };
    let update = UpdateCluster {
        spec: Some(spec),
        ..Default::default()
    };
    one.running
        .manager
        .propose(Change::UpdateCluster(update))
        .await
        .unwrap();
    let raft = one.running.group().core();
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
    let two = one.join_manager().await;
    assert!(two.has("n19"));
    let (member_info, identity) = {
        let found = load(two.directory.path(), None).unwrap().unwrap();
        two.running.stop().await;
        found
    };
    let running = start_again(member_info.manager_config(two.directory.path(), identity, None))
        .await
        .unwrap();
    assert!(
        running.manager.state().borrow().network_named("n0").is_some(),
        "its snapshot is on its own disk"
    );
    running.stop().await;
    stop_all([one]).await;
}

#[skep_sim_kernel::test]
async fn a_worker_that_is_silent_goes_down_and_comes_back() {
    let one = first_manager().await;
    let manager = &one.running.manager;
    let spec = ClusterSpec {
        dispatcher: DispatcherConfig {
            heartbeat_period: 300_000_000,
        },
        ..Default::default()
    };
    let update = UpdateCluster {
        spec: Some(spec),
        ..Default::default()
    };
    manager.propose(Change::UpdateCluster(update)).await.unwrap();
    let (_directory, _, joined) = one.join_as(&one.cluster().worker_token).await;
    let joined = joined.unwrap();
    let is = |wanted: NodeState| {
        let mut state = manager.state();
        let node_id = joined.identity.node_id.clone();
        async move {
            let reached = state.wait_for(|state| state.nodes[&node_id].state() == wanted);
            timeout(TIMEOUT, reached).await.unwrap().unwrap();
        }
    };
    let mut node = FakeNode::new(&joined.identity, joined.managers.addresses.clone());
    node.step().await;
    is(NodeState::Ready).await;
    sleep(Duration::from_secs(3)).await;
    is(NodeState::Ready).await;
    drop(node);
    is(NodeState::Down).await;
    let node = FakeNode::new(&joined.identity, joined.managers.addresses.clone());
    is(NodeState::Ready).await;
    drop(node);
    stop_all([one]).await;
}

#[skep_sim_kernel::test]
async fn floating_ip_added_via_follower_is_ranked_and_sent_to_nodes() {
    let nodes = three_managers().await;
    let follower = nodes.iter().find(|node| !node.leads()).unwrap();
    let manager = &follower.running.manager;
    let (_directory, _, joined) = nodes[0].join_as(&nodes[0].cluster().worker_token).await;
    let joined = joined.unwrap();
    let mut worker = FakeNode::new(&joined.identity, joined.managers.addresses.clone());
    worker.step().await;
    let create = CreateFloatingIp {
        id: object_id(rand::random()).into(),
        spec: FloatingIpSpec {
            address: "192.0.2.100/24".to_string(),
            constraints: vec!["node.role==worker".to_string()],
            ..Default::default()
        },
    };
    let id = create.id.clone();
    let applied = manager.propose(Change::CreateFloatingIp(create)).await.unwrap();
    assert_eq!(applied.address, "192.0.2.100/24".parse().ok());
    let index = manager.state().borrow().nodes[&joined.identity.node_id].index;
    let floating_ip = |node: &FakeNode| node.items.floating_ips.values().next().cloned();
    worker
        .step_until("an owner", |node| {
            floating_ip(node).is_some_and(|item| item.owners == [index])
        })
        .await;
    let version = manager.state().borrow().nodes[&joined.identity.node_id]
        .meta
        .version;
    let mut spec = manager.state().borrow().nodes[&joined.identity.node_id]
        .spec
        .clone();
    spec.availability = Availability::Drain.into();
    let drain = UpdateNode {
        id: joined.identity.node_id.clone(),
        version,
        spec,
    };
    let drained = Instant::now();
    manager.propose(Change::UpdateNode(drain)).await.unwrap();
    worker
        .step_until("no owner", |node| {
            floating_ip(node).is_some_and(|item| item.owners.is_empty())
        })
        .await;
    println!("ranks sent {:?} after the drain", drained.elapsed());
    let remove = Change::RemoveFloatingIp(RemoveFloatingIp { id });
    manager.propose(remove).await.unwrap();
    worker
        .step_until("no address", |node| floating_ip(node).is_none())
        .await;
    stop_all(nodes).await;
}

#[skep_sim_kernel::test]
async fn writes_through_leader_and_follower() {
    let nodes = three_managers().await;
    for node in &nodes[..2] {
        for number in 0..50 {
            node.write(&format!("w{}-{number}", node.running.raft_id))
                .await
                .unwrap();
        }
    }
    until("all have all", || nodes[2].has("w2-49")).await;
    stop_all(nodes).await;
}

#[skep_sim_kernel::test]
async fn hello_changed_during_session_open_reaches_leader() {
    let one = first_manager().await;
    let (_directory, _, joined) = one.join_as(&one.cluster().worker_token).await;
    let joined = joined.unwrap();
    // No session opens before the node knows a manager.
    let (managers, known) = watch::channel(Managers::default());
    let handle = start_session(SessionConfig {
        credentials: Credentials {
            managers: known,
            ..credentials(&joined.identity, Vec::new())
        },
        status: hello(),
    });
    let changed = NodeStatus {
        message: "the disk is full".to_string(),
        ..hello()
    };
    handle.sender.send(NodeMessage::Status(changed)).await.unwrap();
    managers.send_replace(joined.managers.clone());
    until("the leader has the new hello", || {
        let state = one.running.manager.state().borrow().clone();
        state.nodes[&joined.identity.node_id].message == "the disk is full"
    })
    .await;
    stop_all([one]).await;
}
