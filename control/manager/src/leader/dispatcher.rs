//! Runs the leader's sessions with nodes, and records their heartbeats. Sets the default heartbeat period
//! (also in `control/model/src/cluster_spec.rs`), and refuses cloned machines ("another machine, at ..., is
//! this node already"). `dispatcher/feed.rs` sends each node its tasks, networks and services. `liveness.rs`
//! handles nodes whose heartbeats stop.

pub mod feed;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use skep_model::*;
use skep_orchestrator::size_limits;
use skep_orchestrator::state::ClusterState;
use tokio::sync::{Notify, mpsc};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::task_release::Progress;
use crate::clock::SwarmClock;
use crate::rpc::wire::{
    AgentMessage, ForwardResponse, ManagerMessage, NodeStatus, Redirect, Report, Welcome,
};

/// The max number of queued messages for a slow node. While the queue is full, nothing is added. Once there
/// is space, a single update brings the node to the newest state.
const MESSAGE_QUEUE_CAPACITY: usize = 16;
/// The max number of queued log and tunnel requests for a node. Further callers wait.
const REQUEST_QUEUE_CAPACITY: usize = 16;
/// The default time between two heartbeats of a node, as in swarmkit. `ClusterSpec` can override it.
const DEFAULT_HEARTBEAT_PERIOD: Duration = Duration::from_secs(5);
/// How often [`Dispatcher::extend_heartbeat`] refreshes a node's last heartbeat time while the event queue is
/// full.
const HEARTBEAT_EXTENSION_INTERVAL: Duration = Duration::from_millis(250);

pub struct Dispatcher {
    /// The sessions and their state. Every heartbeat takes this lock, so do not compute assignments while
    /// holding it.
    inner: Mutex<Inner>,
    wake: Notify,
    events: mpsc::Sender<NodeEvent>,
    clock: Arc<SwarmClock>,
}

#[derive(Default)]
struct Inner {
    /// When this manager became leader, or the heartbeat period last changed. `None` while it does not lead.
    since: Option<Instant>,
    next_id: u64,
    heartbeat: Option<Duration>,
    sessions: BTreeMap<NodeId, Session>,
    /// When each node last sent a heartbeat or opened a session. An entry stays after its session ends. See
    /// also [`Dispatcher::extend_heartbeat`].
    last_heartbeats: BTreeMap<NodeId, Instant>,
    /// How far each node's clock was ahead of this manager's at its last heartbeat.
    clock_offsets: BTreeMap<NodeId, Nanos>,
}

struct Session {
    id: u64,
    /// Where the node's connection comes from.
    source: Option<IpAddr>,
    /// The node's latest status.
    status: NodeStatus,
    /// The digest of the peers that the node had cached when it opened the session
    /// ([`NodeStatus::peers_digest`]).
    peers_digest: Vec<u8>,
    messages: mpsc::Sender<ManagerMessage>,
    /// The queue of log and tunnel requests. It is separate from `messages`, so that many requests never
    /// delay assignments.
    requests: mpsc::Sender<ManagerMessage>,
    ended: CancellationToken,
    progress: Progress,
}

/// The half of a session that the gRPC stream owns.
pub struct OpenedSession {
    pub id: u64,
    /// The messages to send to the node. The first is the welcome message.
    pub messages: mpsc::Receiver<ManagerMessage>,
    pub requests: mpsc::Receiver<ManagerMessage>,
    pub ended: CancellationToken,
    /// The node's first status, if it did not fit into the event queue. The caller must pass it to
    /// [`Dispatcher::handle_message`] before the node's other messages.
    pub pending_status: Option<NodeStatus>,
}

/// Two machines claim to be the same node, because one has a copy of the other's disk.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "another machine, at {at}, is this node already. If this machine has a copy of its disk, run `docker swarm leave --force` here and join again"
)]
pub struct DuplicateNodeError {
    at: IpAddr,
}

/// The state that a node last reported.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReportedState {
    pub state: NodeState,
    pub message: String,
}

/// A node's liveness, according to its heartbeats.
pub struct NodeLiveness {
    /// `None` if this leader has never received a message from the node.
    pub last_heartbeat: Option<Instant>,
    /// `None` while the node has no session.
    pub reported: Option<ReportedState>,
}

impl Dispatcher {
    pub fn new(events: mpsc::Sender<NodeEvent>, clock: Arc<SwarmClock>) -> Dispatcher {
        Dispatcher {
            inner: Mutex::new(Inner::default()),
            wake: Notify::new(),
            events,
            clock,
        }
    }

    /// Starts accepting sessions. Drops the events left in `events` from an earlier term: a node may have
    /// died or moved since, and it reports everything again in its next session.
    pub fn begin(&self, events: &mut mpsc::Receiver<NodeEvent>) {
        while events.try_recv().is_ok() {}
        let mut inner = self.inner.lock();
        *inner = Inner {
            since: Some(Instant::now()),
            // Keep counting session ids across terms, so that no id is reused: the stream of an earlier
            // term's session may still be open.
            next_id: inner.next_id,
            ..Default::default()
        };
    }

    /// Ends all sessions, so that the nodes look for the new leader.
    pub fn end(&self) {
        let mut inner = self.inner.lock();
        inner.since = None;
        for (_, session) in std::mem::take(&mut inner.sessions) {
            session.finish();
        }
    }

    /// Opens a session, and ends any older session of the same node. Returns `None` if this manager is not
    /// the leader.
    ///
    /// # Errors
    /// Fails if another machine has a session as this node.
    pub fn open(
        &self,
        node_id: &NodeId,
        source: Option<IpAddr>,
        status: NodeStatus,
    ) -> Result<Option<OpenedSession>, DuplicateNodeError> {
        // Hold the lock until the session is inserted. Otherwise two clones of a node could both pass the
        // check below.
        let inner = self.inner.lock();
        // Skip the clone check if the node connects from its advertised address. Such a caller is the
        // original machine.
        if source.is_none_or(|source| source.to_string() != status.address) {
            inner.check_source(node_id, source)?;
        }
        Ok(self.open_checked(inner, node_id, source, status))
    }

    /// Checks that the caller at `source` is not a clone of a connected node.
    ///
    /// # Errors
    /// Fails if another machine has a session as this node, and sent a heartbeat recently.
    pub fn check_source(&self, node_id: &NodeId, source: Option<IpAddr>) -> Result<(), DuplicateNodeError> {
        self.inner.lock().check_source(node_id, source)
    }

    fn open_checked(
        &self,
        mut inner: MutexGuard<'_, Inner>,
        node_id: &NodeId,
        source: Option<IpAddr>,
        status: NodeStatus,
    ) -> Option<OpenedSession> {
        let (messages, receiver) = mpsc::channel(MESSAGE_QUEUE_CAPACITY);
        let (requests, request_receiver) = mpsc::channel(REQUEST_QUEUE_CAPACITY);
        let ended = CancellationToken::new();
        inner.since?;
        inner.next_id += 1;
        let id = inner.next_id;
        let heartbeat = inner.heartbeat.unwrap_or(DEFAULT_HEARTBEAT_PERIOD);
        let event = NodeEvent::Node(Box::new(status.report(node_id)));
        messages.try_send(welcome(heartbeat)).ok()?;
        let pending_status = self.events.try_send(event).is_err().then(|| status.clone());
        let session = Session {
            id,
            source,
            peers_digest: status.peers_digest.clone(),
            status,
            messages,
            requests,
            ended: ended.clone(),
            progress: Progress::default(),
        };
        inner.last_heartbeats.insert(node_id.clone(), Instant::now());
        if let Some(older) = inner.sessions.insert(node_id.clone(), session) {
            older.finish();
        }
        drop(inner);
        self.wake.notify_one();
        Some(OpenedSession {
            id,
            messages: receiver,
            requests: request_receiver,
            ended,
            pending_status,
        })
    }

    /// Handles a message from a node's session.
    pub async fn handle_message(&self, node_id: &NodeId, id: u64, message: AgentMessage) {
        let ended = {
            let mut inner = self.inner.lock();
            let Some(session) = inner.session_mut(node_id, id) else {
                return;
            };
            let ended = session.ended.clone();
            match &message {
                AgentMessage::Applied(index) => {
                    if session.progress.acknowledge(*index) {
                        self.wake.notify_one();
                    }
                }
                AgentMessage::Status(status) => session.status.clone_from(status),
                // As in Swarm, only heartbeats prove that a node is alive. If reports counted too, a node
                // that dies right after a report would be detected up to one period later.
                AgentMessage::Heartbeat(heartbeat) => {
                    inner.last_heartbeats.insert(node_id.clone(), Instant::now());
                    let offset = heartbeat.now.saturating_sub(self.clock.now());
                    inner.clock_offsets.insert(node_id.clone(), offset);
                }
                AgentMessage::Report(_) => {}
            }
            ended
        };
        let event = match message {
            AgentMessage::Heartbeat(_) | AgentMessage::Applied(_) => return,
            AgentMessage::Report(Report { mut reports }) => {
                for report in &mut reports {
                    size_limits::truncate_status(&mut report.status);
                }
                NodeEvent::Tasks {
                    node_id: node_id.clone(),
                    session: id,
                    reports,
                }
            }
            AgentMessage::Status(status) => NodeEvent::Node(Box::new(status.report(node_id))),
        };
        // Stop waiting for space in the event queue if the session ends.
        tokio::select! {
            biased;
            () = ended.cancelled() => {}
            Ok(()) = self.events.send(event) => {}
            () = self.extend_heartbeat(node_id) => {}
        }
    }

    /// Keeps setting the node's last heartbeat time to now. Runs while the event queue is full, because the
    /// node's heartbeats are not read then. Never returns.
    async fn extend_heartbeat(&self, node_id: &NodeId) {
        loop {
            let started_at = Instant::now();
            tokio::time::sleep(HEARTBEAT_EXTENSION_INTERVAL).await;
            if let Some(last_heartbeat) = self.inner.lock().last_heartbeats.get_mut(node_id) {
                *last_heartbeat = (*last_heartbeat + started_at.elapsed()).min(Instant::now());
            }
        }
    }

    /// Ends the node's session, unless a newer session has replaced the session `id`. Closing a session does
    /// not mark the node as down; only missed heartbeats do.
    pub fn close(&self, node_id: &NodeId, id: u64) {
        let mut inner = self.inner.lock();
        if inner.session_mut(node_id, id).is_some()
            && let Some(session) = inner.sessions.remove(node_id)
        {
            session.finish();
            // Wake the loop in `dispatcher/feed.rs`. A task may stop only after all sessions have
            // acknowledged its removal, and this session may have been the last one missing.
            self.wake.notify_one();
        }
    }

    /// Ends a node's session, whatever its id.
    pub fn drop_session(&self, node_id: &NodeId) {
        if let Some(session) = self.inner.lock().sessions.remove(node_id) {
            session.finish();
            self.wake.notify_one();
        }
    }

    /// Forwards another manager's request to a node, if this manager leads.
    pub async fn forward_request(&self, node_id: &NodeId, request: ManagerMessage) -> ForwardResponse {
        let is_leader = self.leader_since().is_some();
        let delivered = is_leader && self.send_request(node_id, request).await;
        ForwardResponse { is_leader, delivered }
    }

    /// Sends a node a request, and waits while its queue is full. Returns false if the node has no session
    /// here, or the session ends.
    async fn send_request(&self, node_id: &NodeId, request: ManagerMessage) -> bool {
        let queue = |session: &Session| (session.requests.clone(), session.ended.clone());
        let Some((requests, ended)) = self.inner.lock().sessions.get(node_id).map(queue) else {
            return false;
        };
        ended
            .run_until_cancelled(requests.send(request))
            .await
            .is_some_and(|sent| sent.is_ok())
    }

    /// Sends the commit proof to all sessions. A node whose queue is full misses this proof, and gets the
    /// next one.
    pub fn broadcast_commit_proof(&self, proof: &CommitProof) {
        for (node_id, session) in &self.inner.lock().sessions {
            if session
                .messages
                .try_send(ManagerMessage::Seen(proof.clone()))
                .is_err()
            {
                tracing::debug!(node_id = node_id.as_str(), "a slow node misses a commit proof");
            }
        }
    }

    /// When this manager began to lead.
    pub fn leader_since(&self) -> Option<Instant> {
        self.inner.lock().since
    }

    pub fn liveness(&self, node_id: &NodeId) -> NodeLiveness {
        let inner = self.inner.lock();
        NodeLiveness {
            last_heartbeat: inner.last_heartbeats.get(node_id).copied(),
            reported: inner.sessions.get(node_id).map(|session| ReportedState {
                state: session.status.state(),
                message: session.status.problems(),
            }),
        }
    }

    /// How far each node's clock was ahead of this manager's clock at the node's last heartbeat.
    pub fn clock_offsets(&self) -> BTreeMap<NodeId, Nanos> {
        self.inner.lock().clock_offsets.clone()
    }

    /// For each connected node that has tested its network, returns the indexes of its unreachable peers. A
    /// peer is unreachable if traffic fails in either direction.
    pub fn unreachable_peers(&self) -> BTreeMap<NodeId, BTreeSet<u32>> {
        let inner = self.inner.lock();
        let sessions = inner.sessions.iter();
        let reported =
            sessions.filter_map(|(node_id, session)| Some((node_id, session.status.reach.as_ref()?)));
        reported
            .map(|(node_id, reach)| (node_id.clone(), reach.unreachable.iter().copied().collect()))
            .collect()
    }

    /// For each connected node, returns the Raft index up to which it has applied the state to its network
    /// tables.
    pub fn applied_indexes(&self) -> BTreeMap<NodeId, u64> {
        let inner = self.inner.lock();
        let sessions = inner.sessions.iter();
        sessions
            .map(|(node_id, session)| (node_id.clone(), session.progress.applied_index()))
            .collect()
    }
}

impl Inner {
    /// See [`Dispatcher::check_source`].
    fn check_source(&self, node_id: &NodeId, source: Option<IpAddr>) -> Result<(), DuplicateNodeError> {
        let max_age = self.heartbeat.unwrap_or(DEFAULT_HEARTBEAT_PERIOD) * 2;
        let is_alive = self
            .last_heartbeats
            .get(node_id)
            .is_some_and(|at| at.elapsed() < max_age);
        let session_source = self.sessions.get(node_id).and_then(|session| session.source);
        match session_source.filter(|_| is_alive) {
            Some(at) if source.is_some_and(|source| source != at) => Err(DuplicateNodeError { at }),
            _ => Ok(()),
        }
    }

    /// Returns the node's session, unless it has ended or was replaced by a session with another id.
    fn session_mut(&mut self, node_id: &NodeId, id: u64) -> Option<&mut Session> {
        self.sessions.get_mut(node_id).filter(|session| session.id == id)
    }

    /// Sends a changed heartbeat period to all sessions. Also restarts every node's heartbeat timeout, as a
    /// leader change does.
    fn set_heartbeat_period(&mut self, period: Duration) {
        // If no period was set in this term yet, the open sessions have received the default period.
        if self.heartbeat.replace(period).unwrap_or(DEFAULT_HEARTBEAT_PERIOD) == period {
            return;
        }
        self.since = self.since.map(|_| Instant::now());
        let message = welcome(period);
        for (node_id, session) in &self.sessions {
            // A node whose queue is full misses this message. It may then time out, and learns the new period
            // in its next session.
            if session.messages.try_send(message.clone()).is_err() {
                tracing::debug!(
                    node_id = node_id.as_str(),
                    "a slow node misses the new heartbeat period"
                );
            }
        }
    }
}

fn welcome(period: Duration) -> ManagerMessage {
    ManagerMessage::Welcome(Welcome {
        heartbeat_period_ms: period.as_millis() as u64,
    })
}

impl Session {
    fn finish(self) {
        // Notify the node that the session ends. If the queue is full, the node still notices when the stream
        // closes.
        if self
            .messages
            .try_send(ManagerMessage::Redirect(Redirect::default()))
            .is_err()
        {
            tracing::debug!("a session ended without a redirect message");
        }
        self.ended.cancel();
    }
}

/// How often nodes send heartbeats.
pub fn heartbeat_period(state: &ClusterState) -> Duration {
    let nanos = state
        .cluster
        .as_ref()
        .map(|cluster| cluster.spec.dispatcher.heartbeat_period);
    nanos
        .and_then(|nanos| u64::try_from(nanos).ok())
        .filter(|n| *n > 0)
        .map_or(DEFAULT_HEARTBEAT_PERIOD, Duration::from_nanos)
}

/// A report from a node, queued for the Raft log.
pub enum NodeEvent {
    Node(Box<ReportNode>),
    Tasks {
        node_id: NodeId,
        session: u64,
        reports: Vec<TaskReport>,
    },
}

#[cfg(test)]
mod tests;
