//! Starts and stops all components of a manager. Sets how long they may take to finish their work at
//! shutdown.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join4;
use skep_model::{Managers, Roster, feature_level};
use tokio::net::TcpListener;
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::error::RunError;
use super::files::{self, MemberInfo};
use super::integrity;
use crate::ca::{Identity, UnlockKey};
use crate::clock::Clock;
use crate::leader::LeaderRunner;
use crate::manager::{LocalManager, Manager};
use crate::node_requests::NodeRequests;
use crate::raft::clock_sync::run_clock_sync;
use crate::raft::election::run_elections;
use crate::raft::group::Group;
use crate::raft::leader_search;
use crate::raft::leader_transfer::watch_disk;
use crate::raft::network::Peers;
use crate::raft::peer_discovery;
use crate::raft::peer_health::Health;
use crate::raft::propose::{ControlError, Proposer};
use crate::raft::rollback_detection::{persist_high_water_mark, run_rollback_detection};
use crate::raft::simulation_hooks;
use crate::raft::snapshot_trigger::run_snapshot_trigger;
use crate::raft::step_down;
use crate::raft::store::StoreOptions;
use crate::rpc::channel::{Credentials, Dialer, Trust};
use crate::rpc::connection_gate::Gate;
use crate::server::{Authorizer, MAX_RELAY_DIALS, ServerState, bind, serve, serve_heartbeats};

/// How long the manager's background loops may take to end at shutdown.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);
/// How long to wait for the Raft core to report its membership. A manager that never became a member reports
/// none.
const MEMBERS_TIMEOUT: Duration = Duration::from_secs(1);
/// How long the only manager of a swarm may take to become leader. It first has to replay its log.
const LEADER_TIMEOUT: Duration = Duration::from_secs(30);
/// Capacity of the queue of accepted connections that wait for the Raft thread.
const HEARTBEAT_QUEUE_SIZE: usize = 16;

/// The parameters for starting a manager.
#[derive(Clone, Debug)]
pub struct ManagerConfig {
    pub state_dir: PathBuf,
    pub listen: SocketAddr,
    /// The `host:port` at which other nodes reach this manager.
    pub advertise: String,
    pub identity: Identity,
    pub raft_id: u64,
    /// The key that unlocks the store if autolock is on.
    pub unlock: Option<UnlockKey>,
    /// The highest feature level that this binary supports.
    pub newest_level: u32,
    /// The latest list of managers that this node received. The manager trusts this list until its own state
    /// is newer.
    pub initial_roster: Roster,
    pub clock: Clock,
}

impl MemberInfo {
    pub(super) fn for_sole_manager(raft_id: u64, listen: SocketAddr, advertise: &str) -> MemberInfo {
        MemberInfo {
            raft_id,
            listen,
            advertise: advertise.to_string(),
            managers: vec![advertise.to_string()],
        }
    }

    /// Builds the config for `start`.
    pub fn manager_config(
        &self,
        state_dir: &Path,
        identity: Identity,
        unlock: Option<UnlockKey>,
    ) -> ManagerConfig {
        ManagerConfig {
            state_dir: state_dir.to_path_buf(),
            listen: self.listen,
            advertise: self.advertise.clone(),
            identity,
            raft_id: self.raft_id,
            unlock,
            newest_level: feature_level::LATEST,
            initial_roster: Roster::default(),
            clock: Clock::default(),
        }
    }
}

/// A running manager: the Raft member, the node RPC server and, while it is the leader, the leader's loops.
pub struct RunningManager {
    pub manager: Manager,
    pub identity: Identity,
    pub raft_id: u64,
    /// The `host:port` at which other nodes reach this manager.
    pub advertise: String,
    pub(super) group: Arc<Group>,
    pub(super) proposer: Arc<Proposer>,
    #[cfg(test)]
    pub(super) leader_runner: Arc<LeaderRunner>,
    pub(super) identity_tx: watch::Sender<Identity>,
    pub(super) gate: Arc<Gate>,
    tasks: TaskTracker,
    shutdown: ShutdownGuard,
}

/// Shuts down a manager that is dropped without [`RunningManager::stop`], to release its port and its store.
struct ShutdownGuard {
    group: Arc<Group>,
    gate: Arc<Gate>,
    stop: CancellationToken,
}

impl Drop for ShutdownGuard {
    fn drop(&mut self) {
        self.gate.close();
        self.stop.cancel();
        // If there is no tokio runtime, the Raft core has already stopped.
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            let group = self.group.clone();
            runtime.spawn(async move { group.shut_down().await });
        }
    }
}

/// Starts the manager on a node that is already a manager. Fails if a part of its store is missing, damaged
/// or locked.
pub async fn start(config: ManagerConfig) -> Result<RunningManager, RunError> {
    let store = StoreOptions {
        newest_level: config.newest_level,
        must_exist: integrity::store_must_exist(&config.state_dir)?,
        unlock: config.unlock.clone(),
        force_new_cluster_addr: None,
    };
    let running = assemble(config, store).await?;
    let members = tokio::time::timeout(MEMBERS_TIMEOUT, running.group.wait_for_membership());
    if !matches!(members.await, Ok(Some(_))) {
        tracing::info!("this manager is not a Raft member yet");
    }
    Ok(running)
}

/// Starts the only manager of a swarm. Calls `first` to commit the initial Raft command, and retries while
/// there is no leader. Then calls `finish` to store the outcome. All connections stay closed until then,
/// because former managers may try to connect. On an error, the manager is stopped.
pub(super) async fn start_sole_manager<T, F: Future<Output = Result<T, ControlError>>>(
    config: ManagerConfig,
    store: StoreOptions,
    first: impl Fn(Manager) -> F,
    finish: impl FnOnce(&RunningManager) -> Result<(), RunError>,
) -> Result<RunningManager, RunError> {
    let running = assemble(config, store).await?;
    running.gate.close();
    let deadline = Instant::now() + LEADER_TIMEOUT;
    let finished = loop {
        match first(running.manager.clone()).await {
            Ok(_) => break finish(&running),
            Err(ControlError::NoLeader) if Instant::now() < deadline => {}
            Err(error) => break Err(RunError::FirstCommand(error)),
        }
    };
    if let Err(error) = finished {
        running.stop().await;
        return Err(error);
    }
    running.gate.open();
    Ok(running)
}

pub(super) async fn assemble(config: ManagerConfig, store: StoreOptions) -> Result<RunningManager, RunError> {
    let listener = bind(config.listen).await?;
    assemble_on(listener, config, store).await
}

pub(super) async fn assemble_on(
    listener: TcpListener,
    config: ManagerConfig,
    store: StoreOptions,
) -> Result<RunningManager, RunError> {
    let identity = config.identity;
    let gate = Arc::new(Gate::default());
    let (identity_tx, identity_rx) = watch::channel(identity.clone());
    let credentials = Credentials {
        identity: identity_rx.clone(),
        local_manager: None,
        // The list of managers can be empty: members are dialed by node id, and the Raft membership decides
        // who is a member.
        managers: watch::Sender::new(Managers::default()).subscribe(),
        clock: config.clock.clone(),
    };
    let dialer = Dialer::new(Trust::Member(credentials), gate.clone()).with_own_address(&config.advertise);

    let group = Group::open(
        &files::raft_dir(&config.state_dir),
        &identity.cluster_id,
        &identity.node_id,
        config.raft_id,
        Arc::new(Peers::new(dialer)),
        config.clock,
        store,
    )
    .await?;
    let proposer = Arc::new(Proposer::new(group.clone()));
    simulation_hooks::notify_observer(&group);
    let health = Arc::new(Health::new(group.clone()));
    let node_requests = Arc::new(NodeRequests::new(proposer.clone()));
    let leader_runner = Arc::new(LeaderRunner::new(proposer.clone()));
    let server = Arc::new(ServerState {
        group: group.clone(),
        proposer: proposer.clone(),
        node_requests: node_requests.clone(),
        leader_runner: leader_runner.clone(),
        authorizer: Arc::new(Authorizer::new(
            group.clone(),
            &identity.cluster_id,
            config.initial_roster,
        )),
        gate: gate.clone(),
        admission: Arc::default(),
        relay_dials: Semaphore::new(MAX_RELAY_DIALS),
    });
    let manager = Arc::new(LocalManager {
        group: group.clone(),
        proposer: proposer.clone(),
        health: health.clone(),
        node_requests,
        dispatcher: leader_runner.dispatcher.clone(),
        leader: group.leader(),
        is_leading: leader_runner.is_leading.subscribe(),
        started_at: Instant::now(),
    });
    let stop = CancellationToken::new();
    let tasks = TaskTracker::new();
    let shutdown = ShutdownGuard {
        group: group.clone(),
        gate: gate.clone(),
        stop: stop.clone(),
    };
    let spawn = |work: std::pin::Pin<Box<dyn Future<Output = ()> + Send>>| {
        let stop = stop.clone();
        tasks.spawn(async move {
            // The result is ignored: `None` only means that `stop` was cancelled.
            stop.run_until_cancelled(work).await
        });
    };
    let (heartbeat_tx, accepted) = mpsc::channel(HEARTBEAT_QUEUE_SIZE);
    let serving = serve(listener, server.clone(), identity_rx, heartbeat_tx, stop.clone());
    spawn(Box::pin(serving));
    // Each heartbeat wakes these tasks, so on another thread they would cost more wake-ups.
    let raft_tasks = join4(
        run_elections(group.clone()),
        serve_heartbeats(server.clone(), accepted),
        group.clone().watch_leader(),
        group.clone().watch_store(),
    );
    let raft_tasks = stop.clone().run_until_cancelled_owned(raft_tasks);
    group.thread().spawn(tasks.track_future(raft_tasks));
    spawn(Box::pin(server.authorizer.clone().watch_access()));
    spawn(Box::pin(health.watch()));
    spawn(Box::pin(peer_discovery::run(group.clone())));
    spawn(Box::pin(leader_search::run(group.clone())));
    spawn(Box::pin(watch_disk(group.clone())));
    spawn(Box::pin(step_down::run(group.clone())));
    spawn(Box::pin(run_clock_sync(group.clone())));
    spawn(Box::pin(run_snapshot_trigger(group.clone())));
    spawn(Box::pin(run_rollback_detection(group.clone())));
    spawn(Box::pin(leader_runner.clone().run()));
    tasks.close();
    Ok(RunningManager {
        manager,
        identity,
        raft_id: config.raft_id,
        advertise: config.advertise,
        group,
        proposer,
        #[cfg(test)]
        leader_runner,
        identity_tx,
        gate,
        tasks,
        shutdown,
    })
}

impl RunningManager {
    /// Uses a renewed certificate for the connections made from now on.
    pub fn set_identity(&self, identity: Identity) {
        self.identity_tx.send_replace(identity);
        self.group.peers().reset_channels();
    }

    /// Returns the credentials for this node's calls to the other managers.
    pub(super) fn credentials(&self, others: Managers) -> Credentials {
        Credentials {
            identity: self.identity_tx.subscribe(),
            local_manager: None,
            managers: watch::Sender::new(others).subscribe(),
            clock: self.clock().clone(),
        }
    }

    /// Returns this manager's clock.
    pub fn clock(&self) -> &Clock {
        self.group.clock().local()
    }

    /// Whether this manager is a voter according to its own membership. False after a promotion, until the
    /// leader has added it.
    pub fn is_voter(&self) -> bool {
        let raft_id = self.raft_id;
        self.group.membership().voter_ids().any(|id| id == raft_id)
    }

    /// Whether this manager is a voter and is listed with its current address. The address may have changed
    /// while it was down.
    pub fn is_member(&self) -> bool {
        let membership = self.group.membership();
        let listed = membership.get_node(&self.raft_id);
        // Also check the address in the swarm's state. An address change updates the Raft membership first
        // and the state second, and may be interrupted in between.
        let state = self.manager.state().borrow().clone();
        let stored_address = state
            .nodes
            .get(&self.identity.node_id)
            .map(|node| &node.manager_address);
        let is_outdated = stored_address
            .is_some_and(|stored_address| !stored_address.is_empty() && *stored_address != self.advertise);
        self.is_voter() && !is_outdated && listed.is_some_and(|member| member.address == self.advertise)
    }

    /// Transfers leadership, stops the loops and closes the connections. The store closes when the last
    /// request in flight ends. This manager remains a member of its swarm.
    pub async fn stop(self) {
        self.proposer.transfer_leadership().await;
        self.gate.close();
        self.shutdown.stop.cancel();
        if tokio::time::timeout(STOP_TIMEOUT, self.tasks.wait())
            .await
            .is_err()
        {
            tracing::warn!("the manager's loops did not end in time");
        }
        self.group.shut_down().await;
        if tokio::time::timeout(STOP_TIMEOUT, self.group.thread().stop())
            .await
            .is_err()
        {
            tracing::warn!("the Raft thread did not end in time");
        }
        persist_high_water_mark(&self.group).await;
    }
}
