//! Tests certificate renewal, also with wrong clocks, and a demotion. The tests run complete managers on the
//! simulated kernel.

use std::net::SocketAddr;
use std::path::Path;

use skep_manager::{Clock, InitParams, JoinParams, Manager};
use skep_model::id::object_id;
use skep_model::{
    Assignments, Availability, CaConfig, Change, ClusterSpec, CreateNetwork, Managers, NetworkSpec,
    NodeDescription, SwarmAssignment, feature_level,
};
use skep_orchestrator::authorization::roster;
use skep_sim::free_address;
use tempfile::TempDir;
use tokio_util::task::AbortOnDropHandle;

use super::*;

/// The lifetime of a certificate. The API accepts no less than an hour.
const CERT_LIFETIME: Duration = Duration::from_secs(12);

/// A manager with the task under test.
struct Node {
    manager: Manager,
    identity: watch::Receiver<Identity>,
    directory: TempDir,
    _role: AbortOnDropHandle<()>,
    /// Keeps the channels open.
    _channels: MemberChannels,
}

impl Node {
    fn new(directory: TempDir, running: RunningManager, managers: Vec<String>) -> Node {
        let manager = running.manager.clone();
        let managers = Managers {
            addresses: managers,
            roster: roster(&manager.state().borrow()),
        };
        let channels = MemberChannels::new(running.identity.clone(), managers, running.clock().clone());
        channels.manager.send_replace(Some(Arc::new(manager.clone())));
        Node {
            manager,
            identity: channels.identity.subscribe(),
            _role: AbortOnDropHandle::new(tokio::spawn(run(Setup {
                channels: Channels::new(&channels),
                state_dir: directory.path().to_path_buf(),
                running: Arc::new(Mutex::new(Some(running))),
                stored_raft_id: None,
                unlock_key: None,
                is_unsaved: false,
                newest_level: feature_level::LATEST,
            }))),
            directory,
            _channels: channels,
        }
    }

    async fn writes(&self, name: &str) {
        let spec = NetworkSpec {
            name: name.to_string(),
            ..Default::default()
        };
        let id = object_id(rand::random());
        let change = Change::CreateNetwork(CreateNetwork { id: id.into(), spec });
        self.manager.propose(change).await.unwrap();
    }
}

async fn first(directory: &Path, listen: SocketAddr) -> RunningManager {
    let params = InitParams {
        spec: ClusterSpec {
            ca: CaConfig {
                node_cert_expiry: i64::try_from(CERT_LIFETIME.as_nanos()).unwrap(),
                ..Default::default()
            },
            ..Default::default()
        },
        default_address_pools: Vec::new(),
        subnet_size: 0,
        data_path_port: 0,
        address: "127.0.0.1".to_string(),
        data_path_address: String::new(),
        description: NodeDescription::default(),
        availability: Availability::Active,
        newest_level: feature_level::LATEST,
        clock: Clock::default(),
    };
    let created = skep_manager::init(directory, listen, &listen.to_string(), params).await;
    created.unwrap().0
}

async fn second(directory: &Path, listen: SocketAddr, first: &RunningManager) -> RunningManager {
    let cluster = first.manager.state().borrow().cluster.clone().unwrap();
    let params = JoinParams {
        address: "127.0.0.1".to_string(),
        data_path_address: String::new(),
        description: NodeDescription::default(),
        availability: Availability::Active,
        newest_level: feature_level::LATEST,
        clock: Clock::default(),
    };
    let remotes = [first.advertise.clone()];
    let token = &cluster.manager_token;
    let joined = skep_manager::join(directory, listen, &listen.to_string(), &remotes, token, params).await;
    joined.unwrap().running.unwrap()
}

/// Runs two managers. The second one's clock is `ahead_days` ahead, and its disk rejects all writes for a
/// while.
async fn outlive_their_first_certificates(ahead_days: i64) {
    let directories = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let addresses = [(); 2].map(|()| free_address());
    let one = first(directories[0].path(), addresses[0]).await;
    let two = second(directories[1].path(), addresses[1], &one).await;
    let wrong = two.clock().clone();
    wrong.set_ahead(ahead_days * 86_400 * 1_000_000_000);
    let managers = addresses.map(|address| address.to_string()).to_vec();
    let first_certificates = [&one, &two].map(|running| running.identity.cert_pem.clone());
    let [of_one, of_two] = directories;
    let nodes = [
        Node::new(of_one, one, managers.clone()),
        Node::new(of_two, two, managers),
    ];
    nodes[0].writes("before").await;
    let index = || nodes[0].manager.state().borrow().index;
    let before = index();
    // A new certificate is written to this temporary path first.
    let blocker = nodes[1].directory.path().join("node.crt.new");
    std::fs::create_dir(&blocker).unwrap();
    tokio::time::sleep(CERT_LIFETIME.mul_f64(0.85)).await;
    let stored = Identity::load(nodes[1].directory.path(), None).unwrap().unwrap();
    assert_eq!(stored.cert_pem, first_certificates[1]);
    assert_ne!(nodes[1].identity.borrow().cert_pem, first_certificates[1]);
    std::fs::remove_dir(&blocker).unwrap();
    let start = Instant::now();
    while Identity::load(nodes[1].directory.path(), None)
        .unwrap()
        .unwrap()
        .cert_pem
        == first_certificates[1]
    {
        assert!(
            start.elapsed() < Duration::from_secs(30),
            "the new one is never stored"
        );
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    tokio::time::sleep(CERT_LIFETIME.mul_f64(0.25)).await;
    assert!(index() - before < 20, "they renew now and then, not all the time");
    for (node, first) in nodes.iter().zip(first_certificates) {
        assert_ne!(node.identity.borrow().cert_pem, first);
        let stored = Identity::load(node.directory.path(), None).unwrap();
        assert_ne!(stored.unwrap().cert_pem, first);
    }
    // A write needs both managers, and uses connections that were opened before the renewal.
    nodes[0].writes("by-one").await;
    nodes[1].writes("by-two").await;
}

#[skep_sim_kernel::test]
async fn managers_outlive_their_first_certificates() {
    outlive_their_first_certificates(0).await;
}

#[skep_sim_kernel::test]
async fn certificates_renew_with_clock_months_ahead() {
    outlive_their_first_certificates(100).await;
}

#[skep_sim_kernel::test]
async fn certificates_renew_with_clock_months_behind() {
    outlive_their_first_certificates(-100).await;
}

#[skep_sim_kernel::test]
async fn demotion_cancels_pending_raft_join() {
    let directory = tempfile::tempdir().unwrap();
    let mut running = first(directory.path(), free_address()).await;
    // Nothing listens at that address.
    running.advertise = free_address().to_string();
    let channels = MemberChannels::new(running.identity.clone(), Managers::default(), Clock::default());
    let mut setup = Setup {
        channels: Channels::new(&channels),
        state_dir: directory.path().to_path_buf(),
        running: Arc::new(Mutex::new(Some(running))),
        stored_raft_id: None,
        unlock_key: None,
        is_unsaved: false,
        newest_level: feature_level::LATEST,
    };
    let demote = async {
        tokio::task::yield_now().await;
        let worker = SwarmAssignment {
            raft_id: 0,
            ..SwarmAssignment::default()
        };
        channels
            .desired
            .send_modify(|desired| desired.assignments = Arc::new(Assignments::single(worker)));
    };
    let (entered, ()) = tokio::join!(setup.join_raft(), demote);
    entered.unwrap();
    assert!(channels.manager().is_none());
}
