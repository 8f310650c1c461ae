//! Tests complete managers in one process, on the simulated kernel. The tests cover init, join, forwarded
//! writes, failover, lost connections, restarts and node sessions.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use skep_model::id::object_id;
use skep_model::*;
use skep_model::{Subject, feature_level};
use skep_sim::free_address;
use tempfile::TempDir;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::autolock::relock;
use super::error::{JoinError, RunError};
use super::files::{self, MemberInfo, store_member_info};
use super::force_new_cluster::force_new_cluster;
use super::init::{InitParams, init};
use super::integrity::{self, load};
use super::join::{JoinOutcome, JoinParams, join};
use super::promote::{demote, join_raft, promote};
use super::retained_store::{list_retained, restore_retained};
use super::start::{ManagerConfig, RunningManager, start};
use crate::ca::authority::{Authority, SigningRequest, generate_csr};
use crate::ca::{Identity, UnlockKey, token};
use crate::clock::Clock;
use crate::raft::group::Group;
use crate::raft::log::LogError;
use crate::raft::propose::ControlError;
use crate::raft::store::GroupError;
use crate::raft::timing::MIN_ELECTION_TIMEOUT;
use crate::raft::types::WatchReceiver;
use crate::rpc::channel::Credentials;
use crate::rpc::client::{NodeMessage, SessionConfig, SessionEvent, SessionHandle, start_session};
use crate::rpc::connection_gate::Gate;
use crate::rpc::wire::NodeStatus;

/// The timeout of each wait, in simulated time.
const TIMEOUT: Duration = Duration::from_secs(30);

struct Node {
    directory: TempDir,
    listen: SocketAddr,
    running: RunningManager,
}

impl RunningManager {
    /// Cuts this manager off from everything, or connects it again.
    fn cut_off(&self, cut: bool) {
        if cut { self.gate.close() } else { self.gate.open() }
    }

    fn group(&self) -> &Arc<Group> {
        &self.group
    }
}

fn join_params() -> JoinParams {
    JoinParams {
        address: "127.0.0.1".to_string(),
        data_path_address: String::new(),
        description: NodeDescription::default(),
        availability: Availability::Active,
        newest_level: feature_level::LATEST,
        clock: Clock::default(),
    }
}

async fn first_manager() -> Node {
    first_manager_at(feature_level::LATEST).await
}

/// Starts the first manager of a swarm, with a version whose newest feature level is `newest_level`.
async fn first_manager_at(newest_level: u32) -> Node {
    let directory = tempfile::tempdir().unwrap();
    let listen = free_address();
    let params = InitParams {
        spec: ClusterSpec::default(),
        default_address_pools: Vec::new(),
        subnet_size: 0,
        data_path_port: 0,
        address: "127.0.0.1".to_string(),
        data_path_address: String::new(),
        description: NodeDescription::default(),
        availability: Availability::Active,
        newest_level,
        clock: Clock::default(),
    };
    let (running, identity) = init(directory.path(), listen, &listen.to_string(), params)
        .await
        .unwrap();
    assert_eq!(identity.role, Role::Manager);
    Node {
        directory,
        listen,
        running,
    }
}

impl Node {
    fn cluster(&self) -> Arc<Cluster> {
        self.running.manager.state().borrow().cluster.clone().unwrap()
    }

    async fn join_as(&self, token: &str) -> (TempDir, SocketAddr, Result<JoinOutcome, JoinError>) {
        let directory = tempfile::tempdir().unwrap();
        let listen = free_address();
        let remotes = [self.listen.to_string()];
        let joined = join(
            directory.path(),
            listen,
            &listen.to_string(),
            &remotes,
            token,
            join_params(),
        )
        .await;
        (directory, listen, joined)
    }

    async fn join_manager(&self) -> Node {
        let (directory, listen, joined) = self.join_as(&self.cluster().manager_token).await;
        let running = joined.unwrap().running.unwrap();
        Node {
            directory,
            listen,
            running,
        }
    }

    async fn leader(&self) -> crate::raft::group::Leader {
        let mut leader = self.running.manager.leader();
        let found = timeout(TIMEOUT, leader.wait_for(Option::is_some))
            .await
            .unwrap()
            .unwrap()
            .clone();
        found.unwrap()
    }

    fn leads(&self) -> bool {
        self.running.group().is_leader()
    }

    fn term(&self) -> u64 {
        self.running.group().term()
    }

    async fn write(&self, name: &str) -> Result<Applied, ControlError> {
        self.running.manager.propose(network(name)).await
    }

    fn has(&self, name: &str) -> bool {
        self.running
            .manager
            .state()
            .borrow()
            .network_named(name)
            .is_some()
    }
}

fn network(name: &str) -> Change {
    Change::CreateNetwork(CreateNetwork {
        id: object_id(rand::random()).into(),
        spec: NetworkSpec {
            name: name.to_string(),
            labels: BTreeMap::new(),
            attachable: true,
            ..Default::default()
        },
    })
}

async fn three_managers() -> [Node; 3] {
    let one = first_manager().await;
    let two = one.join_manager().await;
    let three = one.join_manager().await;
    [one, two, three]
}

async fn until(what: &str, mut condition: impl FnMut() -> bool) {
    let start = Instant::now();
    while !condition() {
        assert!(start.elapsed() < TIMEOUT, "{what}");
        sleep(Duration::from_millis(20)).await;
    }
}

async fn stop_all(nodes: impl IntoIterator<Item = Node>) {
    for node in nodes {
        node.running.stop().await;
    }
}

#[skep_sim_kernel::test]
async fn single_manager_restarts_from_disk() {
    let node = first_manager().await;
    let cluster = node.cluster();
    assert_eq!(
        (
            cluster.subnet_size,
            cluster.data_path_port,
            cluster.probe_key.len()
        ),
        (24, 4789, 32)
    );
    assert!(node.running.manager.state().borrow().ingress().is_some());
    node.write("app").await.unwrap();
    node.running.manager.barrier().await.unwrap();
    let again = init(node.directory.path(), node.listen, "127.0.0.1:1", init_again()).await;
    assert!(matches!(again, Err(RunError::AlreadyMember)));
    node.running.stop().await;
    let (member_info, identity) = load(node.directory.path(), None).unwrap().unwrap();
    let running = start_again(member_info.manager_config(node.directory.path(), identity, None))
        .await
        .unwrap();
    running.manager.barrier().await.unwrap();
    let state = running.manager.state().borrow().clone();
    assert!(state.network_named("app").is_some());
    assert_eq!(state.cluster.as_ref().unwrap().id, cluster.id);
    running.stop().await;
}

fn init_again() -> InitParams {
    InitParams {
        spec: ClusterSpec::default(),
        default_address_pools: Vec::new(),
        subnet_size: 0,
        data_path_port: 0,
        address: String::new(),
        data_path_address: String::new(),
        description: NodeDescription::default(),
        availability: Availability::Active,
        newest_level: feature_level::LATEST,
        clock: Clock::default(),
    }
}

#[skep_sim_kernel::test]
async fn followers_forward_and_a_killed_leader_is_replaced() {
    let [one, two, three] = three_managers().await;
    two.write("by-follower").await.unwrap();
    assert!(
        two.has("by-follower"),
        "propose returns when the local state holds it"
    );
    three.running.manager.barrier().await.unwrap();
    assert!(three.has("by-follower"));
    for round in 0..20 {
        let name = format!("round-{round}");
        two.write(&name).await.unwrap();
        for reader in [&one, &three] {
            reader.running.manager.barrier().await.unwrap();
            assert!(reader.has(&name), "a read that began after the write sees it");
        }
    }
    let refused = three.write("by-follower").await.unwrap_err();
    assert!(matches!(refused, ControlError::Refused(_)), "{refused:?}");
    for raft_id in 1..=3 {
        until("all are reachable", || {
            one.running.manager.is_reachable(raft_id) && two.running.manager.is_reachable(raft_id)
        })
        .await;
    }
    assert_eq!(two.leader().await.raft_id, 1);
    one.running.cut_off(true);
    let killed = Instant::now();
    two.write("after").await.unwrap();
    println!("first write {:?} after the leader was lost", killed.elapsed());
    until("the other follower has it", || three.has("after")).await;
    one.running.stop().await;
    until("the killed one is unreachable", || {
        !two.running.manager.is_reachable(1) && !three.running.manager.is_reachable(1)
    })
    .await;
    stop_all([two, three]).await;
}

#[skep_sim_kernel::test]
async fn stopping_leader_transfers_without_failed_writes() {
    let [one, two, three] = three_managers().await;
    let stopping = tokio::spawn(one.running.stop());
    let mut max_latency = Duration::ZERO;
    let mut number = 0;
    while !stopping.is_finished() || number < 100 {
        let start = Instant::now();
        let writer = if number % 2 == 0 { &two } else { &three };
        writer.write(&format!("n{number}")).await.unwrap();
        max_latency = max_latency.max(start.elapsed());
        number += 1;
    }
    // The clock is simulated, so only a wait for an election timeout takes this long.
    assert!(max_latency < MIN_ELECTION_TIMEOUT / 2, "{max_latency:?}");
    stop_all([two, three]).await;
}

#[skep_sim_kernel::test]
async fn partitioned_manager_does_not_depose_leader() {
    let [one, two, three] = three_managers().await;
    let term = one.term();
    three.running.cut_off(true);
    until("it has no leader", || {
        three.running.manager.leader().borrow().is_none()
    })
    .await;
    // This lasts several election timeouts.
    sleep(Duration::from_secs(8)).await;
    assert_eq!(three.term(), term, "it did not stand");
    one.write("meanwhile").await.unwrap();
    assert!(matches!(three.write("alone").await, Err(ControlError::NoLeader)));
    three.running.cut_off(false);
    until("it catches up", || three.has("meanwhile")).await;
    sleep(Duration::from_secs(3)).await;
    assert!(one.leads());
    assert_eq!((one.term(), two.term(), three.term()), (term, term, term));
    stop_all([one, two, three]).await;
}

#[skep_sim_kernel::test]
async fn partitioned_leader_returns_as_follower() {
    let [one, two, three] = three_managers().await;
    let reads = (0..100).map(|_| one.running.proposer.read_index_local());
    for index in futures_util::future::join_all(reads).await {
        assert!(index.unwrap().is_some());
    }
    one.running.cut_off(true);
    // By its own clock the leader still has its lease, as after a pause of its virtual machine.
    assert_eq!(one.running.proposer.read_index_local().await.unwrap(), None);
    until("another leads", || two.leads() || three.leads()).await;
    until("it knows that it does not", || !one.leads()).await;
    two.write("after").await.unwrap();
    // Its lease has expired, so it does not serve reads from its old state.
    assert!(one.running.manager.barrier().await.is_err());
    assert!(!one.has("after"));
    let term = two.term();
    one.running.cut_off(false);
    until("it catches up", || one.has("after")).await;
    sleep(Duration::from_secs(2)).await;
    assert!(!one.leads());
    assert_eq!((two.term(), three.term()), (term, term));
    stop_all([one, two, three]).await;
}

#[skep_sim_kernel::test]
async fn all_restart_from_disk() {
    let nodes = three_managers().await;
    nodes[1].write("app").await.unwrap();
    let kept: Vec<(TempDir, u64)> = {
        let mut kept = Vec::new();
        for node in nodes {
            let raft_id = node.running.raft_id;
            node.running.stop().await;
            kept.push((node.directory, raft_id));
        }
        kept
    };
    let mut again = Vec::new();
    for (directory, raft_id) in &kept {
        let (member_info, identity) = load(directory.path(), None).unwrap().unwrap();
        assert_eq!(member_info.raft_id, *raft_id);
        again.push(
            start(member_info.manager_config(directory.path(), identity, None))
                .await
                .unwrap(),
        );
    }
    for running in &again {
        running.manager.barrier().await.unwrap();
        assert!(running.manager.state().borrow().network_named("app").is_some());
    }
    again[2].manager.propose(network("later")).await.unwrap();
    for running in again {
        running.stop().await;
    }
}

#[skep_sim_kernel::test]
async fn tokens_and_fingerprints_are_checked() {
    let node = first_manager().await;
    let cluster = node.cluster();
    let other_secret = token::generate(&cluster.root_ca_cert, [7; 16]);
    let (_, _, joined) = node.join_as(&other_secret).await;
    assert!(matches!(joined, Err(JoinError::InvalidToken)));
    let other_root = token::generate("another root", [7; 16]);
    let (_, _, joined) = node.join_as(&other_root).await;
    let expected = hex::encode(token::root_digest("another root"));
    assert_eq!(
        joined.err().unwrap().to_string(),
        format!("remote CA does not match fingerprint. Expected: {expected}")
    );
    let (_, _, joined) = node.join_as("SWMTKN-1-nonsense").await;
    assert!(matches!(joined, Err(JoinError::InvalidToken)));
    assert_eq!(
        node.running.manager.state().borrow().nodes.len(),
        1,
        "nothing changed"
    );
    let (directory, _, joined) = node.join_as(&cluster.worker_token).await;
    let joined = joined.unwrap();
    assert!(joined.running.is_none());
    assert_eq!(
        (joined.identity.role, joined.identity.cluster_id.as_str()),
        (Role::Worker, cluster.id.as_str())
    );
    let (member_info, identity) = load(directory.path(), None).unwrap().unwrap();
    assert_eq!((member_info.raft_id, identity), (0, joined.identity));
    stop_all([node]).await;
}

/// Returns the credentials of a node that knows the addresses of its managers, but not their identities.
fn credentials(identity: &Identity, managers: Vec<String>) -> Credentials {
    Credentials {
        identity: watch::channel(identity.clone()).1,
        local_manager: None,
        managers: watch::channel(managers.into()).1,
        clock: Clock::default(),
    }
}

fn hello() -> NodeStatus {
    NodeStatus {
        address: "127.0.0.9".to_string(),
        newest_level: feature_level::LATEST,
        ..Default::default()
    }
}

fn open_session(identity: &Identity, managers: Vec<String>) -> SessionHandle {
    start_session(SessionConfig {
        credentials: credentials(identity, managers),
        status: hello(),
    })
}

async fn next(handle: &mut SessionHandle) -> SessionEvent {
    timeout(TIMEOUT, handle.events.recv()).await.unwrap().unwrap()
}

/// Has a deadline of its own, because a client that reconnects forever always has a next event.
async fn next_assignments(handle: &mut SessionHandle) -> AssignmentsMessage {
    let end = tokio::time::Instant::now() + 4 * TIMEOUT;
    loop {
        assert!(tokio::time::Instant::now() < end, "no assignments arrive");
        if let SessionEvent::Assignments(assignments) = next(handle).await {
            return assignments;
        }
    }
}

#[skep_sim_kernel::test]
async fn a_worker_gets_complete_then_incremental_and_follows_the_leader() {
    let [one, two, three] = three_managers().await;
    let (_directory, _, joined) = two.join_as(&one.cluster().worker_token).await;
    let joined = joined.unwrap();
    assert!(joined.managers.addresses.len() == 3 && joined.managers.roster.managers.len() == 3);
    // The worker knows only followers, so it must be redirected.
    let followers = vec![two.listen.to_string(), three.listen.to_string()];
    let mut handle = open_session(&joined.identity, followers);
    assert!(matches!(next(&mut handle).await, SessionEvent::Connected { .. }));
    let complete = next_assignments(&mut handle).await;
    assert_eq!(
        (complete.kind(), complete.applies_to),
        (AssignmentsKind::Complete, 0)
    );
    let mut items = Assignments::default();
    items.apply(&complete.changes);
    assert!(items.swarm.is_some());
    assert_eq!(items.peers.len(), 4);
    handle
        .sender
        .send(NodeMessage::Applied(complete.results_in))
        .await
        .unwrap();
    until("the node is ready", || {
        let state = one.running.manager.state();
        let state = state.borrow();
        let node = &state.nodes[&joined.identity.node_id];
        node.state() == NodeState::Ready && node.address == "127.0.0.9"
    })
    .await;
    let mut at = complete.results_in;
    let mut digest = complete.peers_digest;
    let client =
        crate::rpc::client::NodeClient::new(credentials(&joined.identity, joined.managers.addresses.clone()));
    one.write("app").await.unwrap();
    let request = CreateAttachment {
        id: object_id(rand::random()).into(),
        node_id: "somebody-else".into(),
        network: "app".to_string(),
        ..Default::default()
    };
    let applied = client.create_attachment(request).await.unwrap();
    assert!(
        applied
            .address
            .is_some_and(|address| address.to_string().starts_with("10.")),
        "{applied:?}"
    );
    while items.attachments.is_empty() {
        let assignments = next_assignments(&mut handle).await;
        assert_eq!(
            (assignments.kind(), assignments.applies_to),
            (AssignmentsKind::Incremental, at)
        );
        (at, digest) = (assignments.results_in, assignments.peers_digest);
        items.apply(&assignments.changes);
    }
    one.running.stop().await;
    let complete = loop {
        let assignments = next_assignments(&mut handle).await;
        if assignments.kind() == AssignmentsKind::Complete {
            break assignments;
        }
        digest = assignments.peers_digest;
    };
    // A manager without a session is marked as down after a while, which may have changed the peers.
    assert_eq!(complete.keeps_peers, complete.peers_digest == digest);
    let mut items = if complete.keeps_peers {
        items.cached_peers()
    } else {
        Assignments::default()
    };
    items.apply(&complete.changes);
    assert_eq!(items.peers.len(), 4);
    let renewed = client.renew().await.unwrap();
    client.verify_identity(&renewed).await.unwrap();
    assert_eq!(renewed.node_id, joined.identity.node_id);
    assert_ne!(renewed.cert_pem, joined.identity.cert_pem);
    stop_all([two, three]).await;
}

/// Starts a manager that was stopped a moment ago.
async fn start_again(config: ManagerConfig) -> Result<RunningManager, RunError> {
    loop {
        match start(config.clone()).await {
            // An in-flight request holds the store for a moment.
            Err(RunError::Group(GroupError::Log(LogError::Open {
                source: redb::DatabaseError::DatabaseAlreadyOpen,
                ..
            }))) => sleep(Duration::from_millis(50)).await,
            other => return other,
        }
    }
}

mod address_change;
mod attacks;
mod authorization;
mod clock_skew;
mod crashes;
mod disk_rollback;
mod joins;
mod large_assignments;
mod leader_loops;
mod limits;
mod load;
mod members;
mod missing_files;
mod partial_faults;
mod random_faults;
mod restore;
mod roles;
mod slow_leader;
mod terms;
mod unauthenticated;
mod versions;
