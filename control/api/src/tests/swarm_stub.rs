//! A stub of the swarm without Raft or nodes. It applies proposals at once, runs the planners until they
//! finish, and treats every assigned task as running.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use async_trait::async_trait;
use parking_lot::Mutex;
use skep_fake_swarm::World;
use skep_manager::{ByteStream, ControlError, LOSS_OF_QUORUM, Leader, LogError, LogStats, ManagerApi};
use skep_model::id::{RaftId, object_id};
use skep_model::*;
use skep_orchestrator::check;
use skep_orchestrator::plan::{PlanTime, SkipCache, plan};
use skep_orchestrator::state::ClusterState;
use skep_orchestrator::task_failures::FailureTracker;
use tokio::sync::{mpsc, watch};

/// Shortly after 2026-11-24T08:00:00Z. Each log entry is one millisecond later.
const START: Timestamp = 1_795_507_200_000_500_000;
pub const NODE: &str = "node1aaaaaaaaaaaaaaaaaaaa";

pub struct SwarmStub {
    inner: Mutex<Inner>,
    sender: watch::Sender<Arc<ClusterState>>,
    leader: watch::Sender<Option<Leader>>,
    no_quorum: AtomicBool,
    needs_all: AtomicBool,
}

struct Inner {
    state: ClusterState,
    ids: u8,
    /// If set, this swarm replaces `state`.
    fuzzed: Option<World>,
}

impl Inner {
    fn apply(&mut self, change: Change) -> Applied {
        if let Err(refused) = check::validate_change(&change) {
            return Applied {
                rejection: Some(refused),
                ..Default::default()
            };
        }
        let index = self.state.index + 1;
        let command = Command {
            now: START + index as i64 * 1_000_000,
            change: Some(change),
            request_id: None,
        };
        self.state.apply(index, &command)
    }

    fn settle(&mut self) {
        for _ in 0..20 {
            let now = START + self.state.index as i64 * 1_000_000;
            let ids = &mut self.ids;
            let mut new_id = || {
                *ids += 1;
                object_id([*ids; 16])
            };
            let plan = plan(
                &self.state,
                PlanTime::new(now),
                &mut new_id,
                &FailureTracker::default(),
                &SkipCache::default(),
            );
            for change in plan.changes() {
                self.apply(change);
            }
            let reports = self.reports();
            if reports.is_empty() && now == START + self.state.index as i64 * 1_000_000 {
                return;
            }
            if !reports.is_empty() {
                self.apply(Change::ReportTasks(ReportTasks {
                    node_id: NODE.into(),
                    reports,
                }));
            }
        }
    }

    /// Returns the reports that the node would send: each task has reached its desired state.
    fn reports(&self) -> Vec<TaskReport> {
        let tasks = self.state.tasks.values().filter(|task| task.node_id == NODE);
        let behind = tasks.filter_map(|task| {
            let state = match task.desired_state() {
                TaskState::Ready | TaskState::Running | TaskState::Complete => task.desired_state(),
                _ => TaskState::Shutdown,
            };
            (task.status.state() < state).then(|| TaskReport {
                task_id: task.id.clone(),
                status: TaskStatus {
                    state: state.into(),
                    timestamp: START,
                    message: "started".to_string(),
                    container: Some(ContainerStatus {
                        container_id: "c".repeat(64),
                        pid: 42,
                        exit_code: None,
                    }),
                    ..TaskStatus::default()
                },
            })
        });
        behind.collect()
    }
}

impl SwarmStub {
    pub fn new() -> Arc<SwarmStub> {
        let mut inner = Inner {
            state: ClusterState::default(),
            ids: 0,
            fuzzed: None,
        };
        let applied = inner.apply(Change::InitCluster(first_command().into()));
        assert_eq!(applied.rejection, None);
        let state = Arc::new(inner.state.clone());
        let leader = Leader {
            raft_id: 1,
            node_id: NODE.into(),
            address: "192.0.2.1:2377".to_string(),
        };
        Arc::new(SwarmStub {
            inner: Mutex::new(inner),
            sender: watch::Sender::new(state),
            leader: watch::Sender::new(Some(leader)),
            no_quorum: AtomicBool::new(false),
            needs_all: AtomicBool::new(false),
        })
    }

    pub fn commit(&self, change: Change) -> Applied {
        let mut inner = self.inner.lock();
        if let Some(world) = &mut inner.fuzzed {
            let applied = world.commit(change);
            self.sender.send_replace(Arc::new(world.state.clone()));
            return applied;
        }
        let applied = inner.apply(change);
        inner.settle();
        self.sender.send_replace(Arc::new(inner.state.clone()));
        applied
    }

    /// From now on, changes go to the fuzzers' swarm. Returns the swarm that had this role before.
    pub fn fuzz(&self, world: World) -> Option<World> {
        self.sender.send_replace(Arc::new(world.state.clone()));
        self.inner.lock().fuzzed.replace(world)
    }

    /// From now on, there is no leader.
    pub fn lose_quorum(&self) {
        self.no_quorum.store(true, Ordering::Relaxed);
    }

    /// From now on, the quorum needs every living manager.
    pub fn need_all_managers(&self) {
        self.needs_all.store(true, Ordering::Relaxed);
    }

    pub fn state(&self) -> Arc<ClusterState> {
        self.sender.borrow().clone()
    }
}

fn first_command() -> InitCluster {
    let mut cluster = Cluster {
        id: "cluster1aaaaaaaaaaaaaaaaa".into(),
        subnet_size: 24,
        data_path_port: 4789,
        worker_token: "SWMTKN-1-digest-worker".to_string(),
        manager_token: "SWMTKN-1-digest-manager".to_string(),
        mesh_seed: 7,
        ..Cluster::default()
    };
    cluster.spec.name = "default".to_string();
    let mut node = Node {
        id: NODE.into(),
        manager_address: "192.0.2.1:2377".to_string(),
        address: "192.0.2.1".to_string(),
        data_path_address: "192.0.2.1".to_string(),
        description: Some(NodeDescription {
            hostname: "one".to_string(),
            platform: Some(Platform {
                architecture: "x86_64".to_string(),
                os: "linux".to_string(),
            }),
            nano_cpus: 2_000_000_000,
            memory: 4 << 30,
            engine_version: "20.10.24".to_string(),
            engine_labels: BTreeMap::from([("disk".to_string(), "ssd".to_string())]),
            plugins: vec!["Network/bridge".to_string()],
            ..NodeDescription::default()
        }),
        ..Node::default()
    };
    node.spec.role = Role::Manager.into();
    node.state = NodeState::Ready.into();
    InitCluster {
        cluster,
        node,
        ingress_network_id: "ingress1aaaaaaaaaaaaaaaaa".into(),
        ingress_subnet: String::new(),
    }
}

#[async_trait]
impl ManagerApi for SwarmStub {
    fn state(&self) -> watch::Receiver<Arc<ClusterState>> {
        self.sender.subscribe()
    }

    fn leader(&self) -> watch::Receiver<Option<Leader>> {
        self.leader.subscribe()
    }

    fn is_leading(&self) -> watch::Receiver<bool> {
        unreachable!("the API runs no leader jobs")
    }

    async fn propose(&self, change: Change) -> Result<Applied, ControlError> {
        if self.no_quorum.load(Ordering::Relaxed) {
            return Err(ControlError::NoLeader);
        }
        let applied = self.commit(change);
        match applied.rejection {
            Some(refused) => Err(ControlError::Refused(refused)),
            None => Ok(applied),
        }
    }

    async fn propose_as_leader(&self, change: Change) -> Result<Applied, ControlError> {
        self.propose(change).await
    }

    async fn barrier(&self) -> Result<(), ControlError> {
        if self.no_quorum.load(Ordering::Relaxed) {
            return Err(ControlError::NoLeader);
        }
        Ok(())
    }

    fn halted(&self) -> watch::Receiver<Option<String>> {
        watch::Sender::new(None).subscribe()
    }

    /// No node is in a session.
    async fn node_log(
        &self,
        node_id: &NodeId,
        _container_id: &str,
        _query: &str,
    ) -> Result<mpsc::Receiver<Result<Vec<u8>, LogError>>, LogError> {
        Err(LogError::NodeUnavailable(node_id.to_string()))
    }

    async fn open_tunnel(
        &self,
        _node_id: &NodeId,
        _container_id: &str,
        _uid: Option<u32>,
    ) -> Result<Option<ByteStream>, ControlError> {
        Ok(None)
    }

    fn is_reachable(&self, raft_id: RaftId) -> bool {
        raft_id == 1
    }

    fn applied_indexes(&self) -> BTreeMap<NodeId, u64> {
        BTreeMap::new()
    }

    fn has_peers(&self) -> bool {
        false
    }

    fn join_progress(&self, _raft_id: RaftId) -> Option<u32> {
        None
    }

    async fn check_removal(&self, _raft_id: RaftId) -> Result<(), ControlError> {
        if self.needs_all.load(Ordering::Relaxed) {
            return Err(ControlError::Refused(Rejection {
                code: Code::FailedPrecondition.into(),
                message: LOSS_OF_QUORUM.to_string(),
            }));
        }
        Ok(())
    }

    fn now(&self) -> Timestamp {
        START
    }

    fn log_stats(&self) -> LogStats {
        LogStats::default()
    }

    fn notice(&self) -> Option<String> {
        None
    }

    fn peer_with_leader(&self) -> Option<String> {
        None
    }

    async fn find_peer_with_leader(&self) -> Option<String> {
        None
    }

    fn add_peer_hint(&self, _address: &str) {}

    fn hung_disk(&self) -> Option<String> {
        None
    }

    fn is_waiting_for_disk(&self) -> bool {
        false
    }

    fn is_starting(&self) -> bool {
        false
    }
}
