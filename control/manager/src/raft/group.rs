//! Runs this manager as a member of the Raft group. Starts and stops the Raft core, and tracks the members
//! and the leader. Decides when a manager counts as unreachable in `docker node ls`.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use openraft::errors::{ClientWriteError, Fatal, RaftError};
use openraft::{ChangeMembers, Config, ConfigError, Instant as _, SnapshotPolicy};
use parking_lot::Mutex;
use skep_common::chain;
use skep_common::watch_channel::publish;
use skep_model::NodeId;
use skep_orchestrator::state::ClusterState;
use tokio::sync::watch;
use tokio::time::Instant;

use super::halt::Halt;
use super::log_history::History;
use super::network::Peers;
use super::quorum::{acked_members, is_quorum, keeps_quorum};
use super::state_machine::Raft;
use super::store::{GroupError, StoreOptions};
use super::thread::RaftThread;
use super::timing::{HEARTBEAT_INTERVAL, KEEP_ENTRIES, LEASE, LEASE_CHECK_INTERVAL};
use super::types::*;
use crate::clock::{Clock, SwarmClock};
use crate::rpc::wire::StateHash;

/// A member that has not responded to the leader for this long is unreachable. Lossy links need seconds.
const REACHABILITY_TIMEOUT: Duration = Duration::from_secs(7);

/// The leader, as this manager sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Leader {
    pub raft_id: u64,
    pub node_id: NodeId,
    /// `host:port`.
    pub address: String,
}

impl Leader {
    pub(crate) fn member(&self) -> Member {
        Member {
            node_id: self.node_id.clone(),
            address: self.address.clone(),
        }
    }
}

/// The term and indexes of this manager's Raft log. 0 means none yet.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogStats {
    pub term: u64,
    pub last: u64,
    pub applied: u64,
    pub snapshot: u64,
}

/// This manager as a member of the Raft group. [`super::propose::Proposer`] builds on it.
pub struct Group {
    raft: Raft,
    thread: RaftThread,
    raft_id: u64,
    node_id: NodeId,
    clock: Arc<SwarmClock>,
    peers: Arc<Peers>,
    history: History,
    /// The vote of the leader, if its last request said that it has no quorum.
    leader_without_quorum: Mutex<Option<Vote>>,
    /// The Raft id of the leader, if this member's probes of it fail (`step_down.rs`).
    pub(super) unreachable_leader: Mutex<Option<u64>>,
    /// The Raft id of the leader and the time, if the last relay of a node to the leader failed to connect.
    pub(super) failed_relay: Mutex<Option<(u64, Instant)>>,
    pub(super) peer_with_leader: Mutex<Option<String>>,
    halt: Halt,
    state: watch::Receiver<Arc<ClusterState>>,
    applied_commands: Arc<AtomicU64>,
    leader: watch::Sender<Option<Leader>>,
    /// When this member last knew of a leader. Initially, the time at which the member started.
    leader_seen_at: Mutex<Instant>,
}

impl Group {
    /// Opens the store in `directory` and starts the Raft core. Fails if the store is locked, damaged or not
    /// complete.
    pub async fn open(
        directory: &Path,
        cluster_id: &str,
        node_id: &NodeId,
        raft_id: u64,
        peers: Arc<Peers>,
        clock: Clock,
        store: StoreOptions,
    ) -> Result<Arc<Group>, GroupError> {
        let (log, machine, high_water_mark) = store.open(directory, cluster_id, node_id, raft_id).await?;
        let state = machine.subscribe();
        let applied_commands = machine.applied_commands();
        let halt = log.halt();
        let history = History::new(high_water_mark, &machine, log.weak_reader());
        let config = Arc::new(config().map_err(GroupError::Config)?);
        let thread = RaftThread::start().map_err(GroupError::Thread)?;
        let starting = thread.spawn(Raft::new(raft_id, config, peers.clone(), log, machine));
        let raft = starting.await.map_err(GroupError::Task)?;
        let raft = raft.map_err(|error| GroupError::Stopped(Box::new(error)))?;
        history.check_high_water_mark();
        Ok(Arc::new(Group {
            raft,
            thread,
            raft_id,
            node_id: node_id.clone(),
            clock: Arc::new(SwarmClock::new(clock)),
            peers,
            history,
            leader_without_quorum: Mutex::new(None),
            unreachable_leader: Mutex::new(None),
            failed_relay: Mutex::new(None),
            peer_with_leader: Mutex::new(None),
            halt,
            state,
            applied_commands,
            leader: watch::channel(None).0,
            leader_seen_at: Mutex::new(Instant::now()),
        }))
    }

    /// Stops this member until the agent starts it again. `reason` is shown to users.
    pub(super) async fn halt(&self, reason: String) {
        self.halt.permanently(reason);
        self.shut_down().await;
    }

    /// Ends the Raft core, if it still runs.
    pub async fn shut_down(&self) {
        if let Err(error) = self.raft.try_shutdown().await {
            tracing::warn!(error = %chain(&error), "the Raft core did not shut down cleanly");
        }
    }

    /// Shuts down the Raft core once the store has halted this member. Conversely, halts the member if the
    /// core fails with a storage error.
    pub async fn watch_store(self: Arc<Self>) {
        let mut halted = self.halted();
        let mut metrics = self.raft.metrics();
        let broken = metrics.wait_until(|metrics| metrics.running_state.is_err());
        let fatal = tokio::select! {
            Ok(metrics) = broken => metrics.running_state.err(),
            _ = halted.wait_for(Option::is_some) => None,
        };
        match fatal {
            // The snapshot or the log could not be read or written.
            Some(Fatal::StorageError(error)) => {
                self.halt.temporarily(format!("its store does not work: {error}"));
            }
            Some(_) => {}
            None => drop(self.raft.shutdown().await),
        }
    }

    /// Waits until the Raft core has ended, for whatever reason.
    pub(super) async fn stopped(&self) {
        let mut metrics = self.raft.metrics();
        // A closed channel also means that the core has ended.
        drop(metrics.wait_until(|metrics| metrics.running_state.is_err()).await);
    }

    /// Whether this member stopped because its disk was not writable. It can then be restarted.
    pub fn is_waiting_for_disk(&self) -> bool {
        self.halt.is_transient()
    }

    /// Why this member stopped, if it did.
    pub fn halted(&self) -> watch::Receiver<Option<String>> {
        self.halt.subscribe()
    }

    /// Creates a new group with this member alone. Fails if the store already belongs to a group.
    pub async fn bootstrap(&self, address: &str) -> Result<(), GroupError> {
        let member = Member {
            node_id: self.node_id.clone(),
            address: address.to_string(),
        };
        let members = std::collections::BTreeMap::from([(self.raft_id, member)]);
        self.raft
            .initialize(members)
            .await
            .map_err(|error| GroupError::Initialize(Box::new(error)))
    }

    pub(super) fn raft(&self) -> &Raft {
        &self.raft
    }

    pub fn raft_id(&self) -> u64 {
        self.raft_id
    }

    pub fn node_id(&self) -> &str {
        &self.node_id
    }

    /// The swarm's time, which is used for log entries and planning.
    pub fn clock(&self) -> &Arc<SwarmClock> {
        &self.clock
    }

    pub fn thread(&self) -> &RaftThread {
        &self.thread
    }

    pub(super) fn history(&self) -> &History {
        &self.history
    }

    /// The hashes of this member's most recent states.
    pub fn hashes(&self) -> Vec<StateHash> {
        self.history.hashes.all()
    }

    pub fn peers(&self) -> &Arc<Peers> {
        &self.peers
    }

    pub fn state(&self) -> watch::Receiver<Arc<ClusterState>> {
        self.state.clone()
    }

    pub fn leader(&self) -> watch::Receiver<Option<Leader>> {
        self.leader.subscribe()
    }

    /// Waits until this member is the leader.
    pub async fn wait_for_leadership(&self) {
        let leads = |leader: &Option<Leader>| leader.as_ref().is_some_and(|l| l.raft_id == self.raft_id);
        // The wait cannot fail, because `self` holds the sender.
        drop(self.leader().wait_for(leads).await);
    }

    /// The leader, unless that is this member.
    pub fn other_leader(&self) -> Option<Leader> {
        let leader = self.leader.borrow().clone();
        leader.filter(|leader| leader.raft_id != self.raft_id)
    }

    /// Records whether the relay of a node has connected to `leader`.
    pub fn record_relay(&self, leader: &Leader, has_connected: bool) {
        *self.failed_relay.lock() = (!has_connected).then(|| (leader.raft_id, Instant::now()));
    }

    /// While this member has no leader, the address of another manager that has one.
    pub fn peer_with_leader(&self) -> Option<String> {
        self.peer_with_leader.lock().clone()
    }

    /// How many commands this member has applied since it started.
    pub fn applied_commands(&self) -> u64 {
        self.applied_commands.load(Ordering::Relaxed)
    }

    /// Whether this member is the leader, and a quorum has acknowledged it within the last `LEASE`.
    /// Acknowledgements count even from members that lag in replication.
    pub fn is_leader(&self) -> bool {
        self.has_quorum_within(LEASE)
    }

    /// Whether this member is the leader, and a quorum has acknowledged it within `period`.
    pub fn has_quorum_within(&self, period: Duration) -> bool {
        let metrics = self.raft().metrics();
        let metrics = metrics.borrow_watched();
        if metrics.running_state.is_err()
            || !metrics.state.is_leader()
            || metrics.current_leader != Some(self.raft_id())
        {
            return false;
        }
        let acked = acked_members(&metrics, |sent| sent.elapsed() <= period);
        is_quorum(metrics.membership_config.membership().get_joint_config(), &acked)
    }

    /// Whether a leader has contacted this member within the lease.
    pub fn has_leader_contact(&self) -> bool {
        let contact = self.raft.metrics().borrow_watched().last_leader_contact;
        contact.is_some_and(|at| at.elapsed() < LEASE)
    }

    /// Whether this member is a leader with a quorum, or follows one.
    pub(super) fn has_leader(&self) -> bool {
        let vote = self.raft.metrics().borrow_watched().vote;
        self.is_leader() || (self.has_leader_contact() && *self.leader_without_quorum.lock() != Some(vote))
    }

    /// Records whether the leader with this vote says that it has lost its quorum.
    pub(super) fn record_leader_quorum(&self, leader: Vote, lacks_quorum: bool) {
        *self.leader_without_quorum.lock() = lacks_quorum.then_some(leader);
    }

    pub fn term(&self) -> u64 {
        self.raft.metrics().borrow_watched().current_term.0
    }

    pub fn last_log_id(&self) -> Option<LogId> {
        self.raft.data_metrics().borrow_watched().last_log
    }

    /// The membership as this member knows it.
    pub fn membership(&self) -> Membership {
        self.raft
            .metrics()
            .borrow_watched()
            .membership_config
            .membership()
            .clone()
    }

    /// Whether the node is a member under this Raft id. A member counts until its removal is committed, because
    /// managers that lack the entry may still elect it.
    pub fn is_member(&self, raft_id: u64, node_id: &NodeId) -> bool {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        [&metrics.membership_config, &metrics.committed_membership_config]
            .into_iter()
            .filter_map(|stored| stored.membership().get_node(&raft_id))
            .any(|member| member.node_id == *node_id)
    }

    /// Whether the group has voters other than this member.
    pub fn has_peers(&self) -> bool {
        self.membership().voter_ids().any(|id| id != self.raft_id)
    }

    /// The Raft ids of the members that respond to this leader, including its own.
    pub fn reachable_members(&self) -> BTreeSet<u64> {
        self.peers
            .responsive(REACHABILITY_TIMEOUT)
            .into_iter()
            .chain([self.raft_id])
            .collect()
    }

    /// Whether the members in `present` can commit the removal of the voter `leaving`, and still form a
    /// quorum afterwards.
    pub fn keeps_quorum(&self, leaving: u64, present: &BTreeSet<u64>) -> bool {
        keeps_quorum(self.membership().get_joint_config(), leaving, present)
    }

    /// Commits a membership change. `leader/member_removal.rs` decides when a change is safe.
    pub async fn change_members(
        &self,
        change: ChangeMembers<u64, Member>,
    ) -> Result<(), RaftError<TypeConfig, ClientWriteError<TypeConfig>>> {
        self.raft.change_membership(change, false).await.map(drop)
    }

    /// Waits until the Raft core has read its log, and returns the members. Returns `None` if the core has
    /// stopped.
    pub async fn wait_for_membership(&self) -> Option<Membership> {
        let mut metrics = self.raft.metrics();
        loop {
            let membership = metrics.borrow_and_update().membership_config.membership().clone();
            if membership.voter_ids().next().is_some() {
                return Some(membership);
            }
            metrics.changed().await.ok()?;
        }
    }

    pub fn log_stats(&self) -> LogStats {
        let metrics = self.raft().metrics();
        let metrics = metrics.borrow_watched();
        LogStats {
            term: metrics.current_term.0,
            last: self.last_log_id().map_or(0, |id| id.index),
            applied: metrics.last_applied.map_or(0, |id| id.index),
            snapshot: metrics.snapshot.map_or(0, |id| id.index),
        }
    }

    fn current_leader(&self) -> Option<Leader> {
        if !self.has_leader() {
            return None;
        }
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let raft_id = metrics.current_leader?;
        let member = metrics.membership_config.membership().get_node(&raft_id)?;
        Some(Leader {
            raft_id,
            node_id: member.node_id.clone(),
            address: member.address.clone(),
        })
    }

    /// Keeps [`Group::leader`] up to date, both on every metrics change and periodically. On the leader, also
    /// decides when the followers are told that the quorum is lost.
    pub async fn watch_leader(self: Arc<Self>) {
        let mut metrics = self.raft.metrics();
        let mut quorum_seen_at = Instant::now();
        let mut pause = LEASE_CHECK_INTERVAL;
        loop {
            let current = self.current_leader();
            if current.is_some() {
                *self.leader_seen_at.lock() = Instant::now();
            }
            publish(&self.leader, current);
            let leads = metrics.borrow_watched().state.is_leader();
            if !leads || self.is_leader() {
                quorum_seen_at = Instant::now();
            }
            self.peers.set_lacks_quorum(quorum_seen_at.elapsed() > LEASE);
            pause = match tokio::time::timeout(pause, metrics.changed()).await {
                // Each heartbeat changes the metrics, so this timer expires only once heartbeats are missing.
                Ok(Ok(())) => HEARTBEAT_INTERVAL + LEASE_CHECK_INTERVAL,
                Ok(Err(_)) => {
                    self.leader.send_replace(None);
                    return;
                }
                Err(_) => LEASE_CHECK_INTERVAL,
            };
        }
    }

    /// How long this member has been without a leader.
    pub(super) fn leaderless_for(&self) -> Duration {
        self.leader_seen_at.lock().elapsed()
    }
}

fn config() -> Result<Config, Box<ConfigError>> {
    let millis = |duration: Duration| duration.as_millis() as u64;
    Config {
        cluster_name: "swarm".to_string(),
        heartbeat_interval: millis(HEARTBEAT_INTERVAL),
        // openraft uses its max election timeout as the leader lease. A leadership transfer times out after
        // an election timeout.
        election_timeout_min: millis(LEASE) - 1,
        election_timeout_max: millis(LEASE),
        // `election.rs` starts the elections, also for a former leader.
        enable_elect: false,
        enable_leader_restore: Some(false),
        enable_pre_vote: Some(true),
        // `request_validation.rs` ends the term if a member has lost entries. Should a loss escape that
        // check, the leader sends the entries again.
        allow_log_reversion: Some(true),
        max_payload_entries: 256,
        // `snapshot_trigger.rs` triggers snapshots, because the interval is a swarm setting that may change.
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: KEEP_ENTRIES,
        ..Config::default()
    }
    .validate()
    .map_err(Box::new)
}

#[cfg(test)]
impl Group {
    pub fn core(&self) -> &Raft {
        &self.raft
    }

    pub fn high_water_mark(&self) -> &super::high_water_mark::HighWaterMark {
        &self.history.high_water_mark
    }

    /// Adds `delay` to every later write to the Raft log.
    pub fn slow_disk(&self, delay: Duration) {
        self.history.log.slow_down(delay);
    }
}
