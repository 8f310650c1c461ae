//! Opens a manager's Raft store and starts Raft, with all its timing: heartbeat, lease, election timeouts, entries between
//! snapshots. Also decides when a manager counts as unreachable in `docker node ls`. Elections themselves: `elect.rs`.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use openraft::error::RaftError;
use openraft::{Config, ConfigError, SnapshotPolicy};
use skep_swarm::core::state::ClusterState;
use tokio::sync::{RwLock, mpsc, watch};
use tokio::time::Instant;

use super::admit::Guard;
use super::damage::{self, WAY_BACK};
use super::elect::Hearing;
use super::halt::Halt;
use super::log::{LogError, LogStore};
use super::machine::{Machine, MachineError};
use super::network::{Network, Peers};
use super::past::Past;
use super::propose::member_of;
use super::rounds::Rounds;
use super::seal::{SealError, Sealer};
use super::tickets::Tickets;
use super::types::*;
use crate::ca::UnlockKey;
use crate::clock::{Clock, SwarmClock};
use crate::manager::{Leader, LogError as NodeLogError};
use crate::rpc::channel::within;
use crate::rpc::inbox::Inbox;
use crate::rpc::line::Line;
use crate::rpc::wire::{HealthReply, HealthRequest};

/// A member that did not answer the leader for that long is unreachable.
const REACHABLE: Duration = Duration::from_secs(3);
const HEARTBEAT: Duration = Duration::from_millis(250);
/// What openraft has for a lease: as short as it may be, since [`super::elect`] keeps ours, which ends when a leader hands
/// over.
pub const CORE_LEASE: Duration = Duration::from_millis(HEARTBEAT.as_millis() as u64 + 2);

/// Raft's clock.
#[derive(Clone, Debug)]
pub struct Timing {
    /// Between two appends of the leader that carry nothing. They keep members up to date; that the leader lives is said by its
    /// pulse.
    pub heartbeat: Duration,
    /// Between two words of the leader that it lives ([`super::pulse`]).
    pub pulse: Duration,
    /// A leader is heard if it spoke not longer ago than this; voters refuse others for as long.
    pub lease: Duration,
    pub election_min: Duration,
    pub election_max: Duration,
    /// Entries between snapshots, unless the swarm's spec says another number.
    pub snapshot_every: u64,
    /// Entries kept behind a snapshot for slow followers.
    pub keep_entries: u64,
    /// What this node takes for the time.
    pub clock: Clock,
}

impl Default for Timing {
    fn default() -> Timing {
        Timing {
            heartbeat: HEARTBEAT,
            pulse: Duration::from_millis(200),
            lease: Duration::from_millis(800),
            election_min: Duration::from_millis(800),
            election_max: Duration::from_millis(1400),
            snapshot_every: 10_000,
            keep_entries: 500,
            clock: Clock::default(),
        }
    }
}

#[derive(Debug, thiserror::Error)]
pub enum GroupError {
    #[error(transparent)]
    Seal(#[from] SealError),
    #[error(transparent)]
    Log(#[from] LogError),
    #[error(transparent)]
    Machine(#[from] MachineError),
    #[error("the Raft store in {path} is damaged. {}", WAY_BACK)]
    Damaged { path: PathBuf, source: Box<GroupError> },
    #[error("write the restored Raft store")]
    Seed(#[source] Box<StorageError>),
    #[error("configure Raft")]
    Config(#[source] Box<ConfigError>),
    #[error("the Raft core does not run")]
    Stopped(#[source] Box<openraft::error::Fatal<u64>>),
    #[error("found the Raft group")]
    Found(#[source] Box<RaftError<u64, openraft::error::InitializeError<u64, Member>>>),
    #[error("the task that opens the Raft log failed")]
    Task(#[source] tokio::task::JoinError),
}

/// File of the data keys, in a member's directory.
pub const KEYS: &str = "raft.key";
/// File of log and vote.
pub const LOG: &str = "raft.redb";
pub(super) const SNAPSHOT: &str = "raft.snapshot";

/// How a member's store is opened.
#[derive(Clone, Debug)]
pub struct Store {
    /// The newest level that this manager knows ([`skep_swarm::core::level`]).
    pub newest_level: u32,
    /// The log has to be there already.
    pub must_exist: bool,
    /// Opens the data keys where managers are locked.
    pub unlock: Option<UnlockKey>,
    /// `host:port`: this member goes on without the others (`--force-new-cluster`).
    pub alone_at: Option<String>,
}

impl Store {
    /// That of a manager which is new.
    pub fn new(newest_level: u32) -> Store {
        Store {
            newest_level,
            must_exist: false,
            unlock: None,
            alone_at: None,
        }
    }
}

/// A log that a node sends, in pieces.
pub type NodeLog = mpsc::Receiver<Result<Vec<u8>, NodeLogError>>;

/// A running member.
pub struct Group {
    raft: Raft,
    raft_id: u64,
    node_id: String,
    timing: Timing,
    clock: Arc<SwarmClock>,
    state: watch::Receiver<Arc<ClusterState>>,
    leader: watch::Sender<Option<Leader>>,
    began: Instant,
    /// When this member last knew a leader; at first, when it was started.
    led_at: Mutex<Instant>,
    /// When the Raft core last answered.
    pub(super) core_seen: Mutex<Instant>,
    hearing: Hearing,
    halt: Halt,
    peers: Arc<Peers>,
    pub(super) tickets: Tickets,
    pub(super) rounds: Rounds,
    snapshot_bytes: Arc<AtomicU64>,
    /// What the leader last told this follower about the members.
    told: Mutex<HealthReply>,
    /// Logs that nodes were asked to send here.
    logs: Arc<Inbox<NodeLog>>,
    /// Connections that nodes were asked to open to this manager.
    visits: Arc<Inbox<Line>>,
    /// Held by every write here, and by [`Group::hand_over`] against them.
    pub(super) writing: RwLock<()>,
    /// Whether a successor was asked to lead: what this member knows may be out of date from then on.
    pub(super) has_yielded: AtomicBool,
    guard: Guard,
    /// The term in which that was last so. Members may vote for the successor at any time from then on.
    pub(super) yielded_term: AtomicU64,
    #[cfg(test)]
    disk: super::log::Delay,
}

impl Group {
    /// Opens the store in `directory` and starts the Raft core. Fails if the store is locked, damaged or not complete.
    pub async fn open(
        directory: &Path,
        cluster_id: &str,
        node_id: &str,
        raft_id: u64,
        peers: Arc<Peers>,
        timing: Timing,
        store: Store,
    ) -> Result<Arc<Group>, GroupError> {
        let (directory, cluster_id, own) = (
            directory.to_path_buf(),
            cluster_id.to_string(),
            node_id.to_string(),
        );
        let whole = directory.clone();
        let opening = move || -> Result<(LogStore, Machine, Past, Hearing), GroupError> {
            let unlock = store.unlock.as_ref();
            let (keys, path) = (directory.join(KEYS), directory.join(LOG));
            if (store.must_exist || store.alone_at.is_some()) && !keys.exists() {
                return Err(LogError::Missing { path: keys }.into());
            }
            let sealer = Arc::new(Sealer::open(&keys, &cluster_id, &own, unlock)?);
            let log = match &store.alone_at {
                Some(_) => LogStore::open_released(&path, &sealer)?,
                None => LogStore::open(&path, sealer.clone(), store.must_exist)?,
            };
            let past = Past::open(&directory, raft_id, store.alone_at.is_some());
            if let Some(address) = store.alone_at {
                let member = Member {
                    node_id: own,
                    address,
                };
                log.go_on_alone(raft_id, member)?;
            }
            log.step_down(raft_id, past.vote())?;
            let snapshot = directory.join(SNAPSHOT);
            let machine = Machine::open(&snapshot, sealer, store.newest_level, log.halt())?;
            if log.purged()? > machine.lineage().borrow().last() {
                return Err(LogError::Missing { path: snapshot }.into());
            }
            let hearing = Hearing::after_start(log.vote()?);
            Ok((log, machine, past, hearing))
        };
        let opened = tokio::task::spawn_blocking(opening).await;
        let opened = opened.map_err(GroupError::Task).flatten();
        let (log, machine, past, hearing) = opened.map_err(|error| damage::explain(&whole, error))?;
        let (state, snapshot_bytes) = (machine.subscribe(), machine.snapshot_bytes());
        let guard = Guard::new(past, &machine, log.peek());
        let halt = log.halt();
        #[cfg(test)]
        let disk = log.delay();
        let config = Arc::new(config(&timing).map_err(GroupError::Config)?);
        let raft = Raft::new(raft_id, config, Network::new(peers.clone()), log, machine)
            .await
            .map_err(|error| GroupError::Stopped(Box::new(error)))?;
        let group = Group {
            raft,
            raft_id,
            node_id: node_id.to_string(),
            clock: Arc::new(SwarmClock::new(timing.clock.clone())),
            timing,
            state,
            leader: watch::channel(None).0,
            began: Instant::now(),
            led_at: Mutex::new(Instant::now()),
            core_seen: Mutex::new(Instant::now()),
            hearing,
            halt,
            peers,
            tickets: Tickets::default(),
            rounds: Rounds::default(),
            snapshot_bytes,
            told: Mutex::default(),
            logs: Arc::default(),
            visits: Arc::default(),
            writing: RwLock::default(),
            has_yielded: AtomicBool::default(),
            yielded_term: AtomicU64::default(),
            #[cfg(test)]
            disk,
            guard,
        };
        group.compare_with_past();
        Ok(Arc::new(group))
    }

    /// Stops this member for good, until the agent starts it again. `reason` is shown to users.
    pub async fn halt(&self, reason: String) {
        self.halt.because(reason);
        self.shut_down().await;
    }

    /// Ends the Raft core, if it still runs.
    pub async fn shut_down(&self) {
        if let Err(error) = self.raft.shutdown().await {
            tracing::warn!(
                error = &error as &dyn std::error::Error,
                "the Raft core did not end well"
            );
        }
    }

    /// Ends the Raft core once the store has stopped this member, and stops it if the core ended for a fault of its own.
    pub async fn watch_store(self: Arc<Self>) {
        let mut halted = self.halted();
        let mut metrics = self.raft.metrics();
        let broken = metrics.wait_for(|metrics| metrics.running_state.is_err());
        let fatal = tokio::select! {
            Ok(metrics) = broken => metrics.running_state.clone().err(),
            _ = halted.wait_for(Option::is_some) => None,
        };
        match fatal {
            // The snapshot or the log could not be read or written.
            Some(openraft::error::Fatal::StorageError(error)) => {
                self.halt.for_now(format!("its store does not work: {error}"));
            }
            Some(_) => {}
            None => drop(self.raft.shutdown().await),
        }
    }

    /// Whether this member stopped because its disk took no writes: it can be started again.
    pub fn is_stranded(&self) -> bool {
        self.halt.is_passing()
    }

    /// Why this member stopped, if it did.
    pub fn halted(&self) -> watch::Receiver<Option<String>> {
        self.halt.subscribe()
    }

    /// Makes a new group of this member alone. Fails if the store already belongs to a group.
    pub async fn found(&self, address: &str) -> Result<(), GroupError> {
        let member = Member {
            node_id: self.node_id.clone(),
            address: address.to_string(),
        };
        let members = std::collections::BTreeMap::from([(self.raft_id, member)]);
        self.raft
            .initialize(members)
            .await
            .map_err(|error| GroupError::Found(Box::new(error)))
    }

    pub fn raft(&self) -> &Raft {
        &self.raft
    }

    pub fn raft_id(&self) -> u64 {
        self.raft_id
    }

    pub fn node_id(&self) -> &str {
        &self.node_id
    }

    pub fn timing(&self) -> &Timing {
        &self.timing
    }

    /// The swarm's time: what is written to the log, and what is planned by.
    pub fn clock(&self) -> &Arc<SwarmClock> {
        &self.clock
    }

    pub fn hearing(&self) -> &Hearing {
        &self.hearing
    }

    pub fn guard(&self) -> &Guard {
        &self.guard
    }

    pub fn peers(&self) -> &Arc<Peers> {
        &self.peers
    }

    pub fn logs(&self) -> &Arc<Inbox<NodeLog>> {
        &self.logs
    }

    pub fn visits(&self) -> &Arc<Inbox<Line>> {
        &self.visits
    }

    pub fn state(&self) -> watch::Receiver<Arc<ClusterState>> {
        self.state.clone()
    }

    pub fn leader(&self) -> watch::Receiver<Option<Leader>> {
        self.leader.subscribe()
    }

    /// Whether this member leads and a quorum hears it: slow members do as well as others.
    pub fn leads(&self) -> bool {
        self.is_heard(self.timing.lease)
    }

    /// The answer to "do you hear a leader?".
    pub fn hears_leader(&self) -> bool {
        self.leads() || self.hearing.within(self.timing.lease)
    }

    pub fn term(&self) -> u64 {
        self.raft.metrics().borrow().current_term
    }

    /// The size of this member's snapshot; 0 without one.
    pub(super) fn snapshot_bytes(&self) -> u64 {
        self.snapshot_bytes.load(Ordering::Relaxed)
    }

    pub fn last_log_id(&self) -> Option<LogId> {
        self.raft.data_metrics().borrow().last_log
    }

    /// The members as this one knows them.
    pub fn membership(&self) -> Membership {
        self.raft
            .metrics()
            .borrow()
            .membership_config
            .membership()
            .clone()
    }

    /// Raft ids that answer this leader; itself included.
    pub fn answering(&self) -> BTreeSet<u64> {
        self.peers
            .answering(REACHABLE)
            .into_iter()
            .chain([self.raft_id])
            .collect()
    }

    fn current_leader(&self) -> Option<Leader> {
        let heard = if self.leads() {
            None
        } else {
            Some(self.hearing.leader_within(self.timing.lease)?)
        };
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow();
        if heard.is_some_and(|term| term != metrics.current_term) {
            // This member's log does not know the leader yet that it hears.
            return None;
        }
        let raft_id = metrics.current_leader?;
        let member = metrics.membership_config.membership().get_node(&raft_id)?;
        Some(Leader {
            raft_id,
            node_id: member.node_id.clone(),
            address: member.address.clone(),
        })
    }

    /// Keeps [`Group::leader`] true: at every change of the metrics, and as time passes without one.
    pub async fn watch_leader(self: Arc<Self>) {
        let mut metrics = self.raft.metrics();
        loop {
            let now = self.current_leader();
            if now.is_some() {
                *lock(&self.led_at) = Instant::now();
            }
            self.leader.send_if_modified(|leader| {
                let changed = *leader != now;
                *leader = now;
                changed
            });
            if let Ok(Err(_)) = tokio::time::timeout(self.timing.heartbeat, metrics.changed()).await {
                self.leader.send_replace(None);
                return;
            }
        }
    }

    /// Asks the leader now and then which members it reaches, while this one follows.
    pub async fn watch_reachable(self: Arc<Self>) {
        let mut rest = tokio::time::interval(REACHABLE / 2);
        loop {
            rest.tick().await;
            if self.leads() {
                continue;
            }
            let told = self.ask_reachable().await.unwrap_or_default();
            *self.told() = told;
        }
    }

    async fn ask_reachable(&self) -> Option<HealthReply> {
        let leader = self.leader.borrow().clone()?;
        let mut client = self.peers.control(&member_of(&leader)).ok()?;
        let call = client.health(within(HealthRequest::default(), REACHABLE));
        let reply = tokio::time::timeout(REACHABLE, call)
            .await
            .ok()?
            .ok()?
            .into_inner();
        reply.leads.then_some(reply)
    }

    pub(super) fn told(&self) -> MutexGuard<'_, HealthReply> {
        lock(&self.told)
    }

    /// Since this member was started.
    pub(super) fn age(&self) -> Duration {
        self.began.elapsed()
    }

    /// How long this member has known no leader.
    pub(super) fn without_leader(&self) -> Duration {
        lock(&self.led_at).elapsed()
    }

    /// For tests: every write to the Raft log takes so much longer from now on.
    #[cfg(test)]
    pub(crate) fn slow_disk(&self, delay: Duration) {
        self.disk.set(delay);
    }
}

/// A panicking holder leaves one whole value.
pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
}

fn config(timing: &Timing) -> Result<Config, Box<ConfigError>> {
    let millis = |duration: Duration| duration.as_millis() as u64;
    Config {
        cluster_name: "swarm".to_string(),
        heartbeat_interval: millis(timing.heartbeat),
        // openraft's lease is its greatest election timeout; its own elections are off.
        election_timeout_min: millis(CORE_LEASE) - 1,
        election_timeout_max: millis(CORE_LEASE),
        max_payload_entries: 256,
        // See [`super::snapshots`]: the interval is the swarm's and may change.
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: timing.keep_entries,
        enable_elect: false,
        ..Config::default()
    }
    .validate()
    .map_err(Box::new)
}
