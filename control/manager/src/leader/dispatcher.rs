//! Runs the leader's sessions with nodes, and records their heartbeats. Sets the default heartbeat period (also in
//! `swarm/src/model/cluster.rs`), and refuses cloned machines ("another machine, at ..., is this node already").
//! `dispatcher/feed.rs` sends each node its tasks, networks and services. `liveness.rs` handles nodes whose heartbeats stop.

pub mod feed;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use skep_model::*;
use skep_orchestrator::size;
use skep_orchestrator::state::ClusterState;
use tokio::sync::{Notify, mpsc};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::progress::Progress;
use crate::clock::SwarmClock;
use crate::rpc::wire::{
    AgentMessage, ForwardResponse, ManagerMessage, NodeStatus, Redirect, Report, Welcome,
};

/// The max number of queued messages for a slow node. While the queue is full, the node gets nothing new. Afterwards it gets the difference to the newest state.
const WORDS: usize = 16;
/// The max number of queued log and tunnel requests for a node. Further callers wait.
const ORDERS: usize = 16;
/// swarmkit's default. `ClusterSpec` can override it.
const HEARTBEAT: Duration = Duration::from_secs(5);
/// How often a session that is blocked on the event queue advances its node's last heartbeat time.
const EXCUSE: Duration = Duration::from_millis(250);

pub struct Dispatcher {
    /// Every heartbeat takes this lock, so assignments must not be computed while holding it.
    inner: Mutex<Inner>,
    wake: Notify,
    news: mpsc::Sender<News>,
    clock: Arc<SwarmClock>,
}

#[derive(Default)]
struct Inner {
    /// When this manager became leader, or the heartbeat period last changed. `None` while it does not lead.
    since: Option<Instant>,
    next_id: u64,
    heartbeat: Option<Duration>,
    sessions: BTreeMap<String, Session>,
    /// The time of each node's last heartbeat or session start, including ended sessions. See also [`Dispatcher::excuse`].
    heard: BTreeMap<String, Instant>,
    /// How far each node's clock was ahead of this manager's at its last heartbeat.
    clocks: BTreeMap<String, Nanos>,
}

struct Session {
    id: u64,
    /// Where the node's connection comes from.
    source: Option<IpAddr>,
    /// The node's latest status.
    hello: NodeStatus,
    /// [`NodeStatus::peers_digest`] of the first greeting.
    peers_digest: Vec<u8>,
    words: mpsc::Sender<ManagerMessage>,
    /// A separate queue, so that many requests never delay assignments.
    orders: mpsc::Sender<ManagerMessage>,
    ended: CancellationToken,
    progress: Progress,
}

/// The half of a session that the gRPC stream owns.
pub struct Opened {
    pub id: u64,
    /// Starts with the welcome message.
    pub words: mpsc::Receiver<ManagerMessage>,
    pub orders: mpsc::Receiver<ManagerMessage>,
    pub ended: CancellationToken,
    /// The initial status, if the event queue was full. The caller must pass it to [`Dispatcher::hear`] before the node's other messages.
    pub unheard: Option<NodeStatus>,
}

/// Two machines claim to be the same node, because one has a copy of the other's disk.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "another machine, at {at}, is this node already. If this machine has a copy of its disk, run `docker swarm leave --force` here and join again"
)]
pub struct Copied {
    at: IpAddr,
}

/// The state that a node last reported.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Said {
    pub state: NodeState,
    pub message: String,
}

/// A node's liveness, according to its heartbeats.
pub struct Pulse {
    /// `None` if this leader has never heard from the node.
    pub heard: Option<Instant>,
    /// `None` while the node has no session.
    pub said: Option<Said>,
}

impl Dispatcher {
    pub fn new(news: mpsc::Sender<News>, clock: Arc<SwarmClock>) -> Dispatcher {
        Dispatcher {
            inner: Mutex::new(Inner::default()),
            wake: Notify::new(),
            news,
            clock,
        }
    }

    /// Starts accepting sessions. Drops the events left in `news` from an earlier term: a node may have died or moved since, and it reports everything again in its next session.
    pub fn begin(&self, news: &mut mpsc::Receiver<News>) {
        while news.try_recv().is_ok() {}
        let mut inner = self.inner.lock();
        *inner = Inner {
            since: Some(Instant::now()),
            // Never reuse an id: the stream of an earlier term's session may still be open.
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

    /// Opens a session, ending an older one of the same node; `None` while another manager leads.
    ///
    /// # Errors
    /// Another machine has a session as this node.
    pub fn open(
        &self,
        node_id: &str,
        source: Option<IpAddr>,
        hello: NodeStatus,
    ) -> Result<Option<Opened>, Copied> {
        // A node that connects from its advertised address is the original.
        if source.is_none_or(|source| source.to_string() != hello.address) {
            self.check_source(node_id, source)?;
        }
        Ok(self.open_checked(node_id, source, hello))
    }

    /// # Errors
    /// Another machine has a session as this node, and sent a heartbeat recently.
    pub fn check_source(&self, node_id: &str, source: Option<IpAddr>) -> Result<(), Copied> {
        let inner = self.inner.lock();
        let patience = inner.heartbeat.unwrap_or(HEARTBEAT) * 2;
        let is_heard = inner.heard.get(node_id).is_some_and(|at| at.elapsed() < patience);
        let known = inner.sessions.get(node_id).and_then(|session| session.source);
        match known.filter(|_| is_heard) {
            Some(at) if source.is_some_and(|source| source != at) => Err(Copied { at }),
            _ => Ok(()),
        }
    }

    fn open_checked(&self, node_id: &str, source: Option<IpAddr>, hello: NodeStatus) -> Option<Opened> {
        let (words, receiver) = mpsc::channel(WORDS);
        let (orders, ordered) = mpsc::channel(ORDERS);
        let ended = CancellationToken::new();
        let mut inner = self.inner.lock();
        inner.since?;
        inner.next_id += 1;
        let id = inner.next_id;
        let heartbeat = inner.heartbeat.unwrap_or(HEARTBEAT);
        let news = News::Node(Box::new(hello.report(node_id)));
        words.try_send(welcome(heartbeat)).ok()?;
        let unheard = self.news.try_send(news).is_err().then(|| hello.clone());
        let session = Session {
            id,
            source,
            peers_digest: hello.peers_digest.clone(),
            hello,
            words,
            orders,
            ended: ended.clone(),
            progress: Progress::default(),
        };
        inner.heard.insert(node_id.to_string(), Instant::now());
        if let Some(older) = inner.sessions.insert(node_id.to_string(), session) {
            older.finish();
        }
        drop(inner);
        self.wake.notify_one();
        Some(Opened {
            id,
            words: receiver,
            orders: ordered,
            ended,
            unheard,
        })
    }

    /// Handles a message from a node's session.
    pub async fn hear(&self, node_id: &str, id: u64, word: AgentMessage) {
        let ended = {
            let mut inner = self.inner.lock();
            let Some(session) = inner.sessions.get_mut(node_id).filter(|session| session.id == id) else {
                return;
            };
            let ended = session.ended.clone();
            if let AgentMessage::Applied(index) = &word
                && session.progress.acknowledge(*index)
            {
                self.wake.notify_one();
            }
            if let AgentMessage::Status(hello) = &word {
                session.hello.clone_from(hello);
            }
            // Only heartbeats count, as in Swarm. Otherwise the death of a node right after a report would be detected up to a period later.
            if let AgentMessage::Heartbeat(beat) = &word {
                inner.heard.insert(node_id.to_string(), Instant::now());
                let ahead = beat.now.saturating_sub(self.clock.now());
                inner.clocks.insert(node_id.to_string(), ahead);
            }
            ended
        };
        let news = match word {
            AgentMessage::Heartbeat(_) | AgentMessage::Applied(_) => return,
            AgentMessage::Report(Report { mut reports }) => {
                reports
                    .iter_mut()
                    .for_each(|report| size::clip_status(&mut report.status));
                News::Tasks {
                    node_id: node_id.to_string(),
                    session: id,
                    reports,
                }
            }
            AgentMessage::Status(hello) => News::Node(Box::new(hello.report(node_id))),
        };
        // An event that is blocked on the queue must not outlive its session.
        tokio::select! {
            biased;
            () = ended.cancelled() => {}
            Ok(()) = self.news.send(news) => {}
            () = self.excuse(node_id) => {}
        }
    }

    /// Keeps advancing the node's last heartbeat time while its heartbeats go unread because the event queue is full. Never returns.
    async fn excuse(&self, node_id: &str) {
        loop {
            let began = Instant::now();
            tokio::time::sleep(EXCUSE).await;
            if let Some(heard) = self.inner.lock().heard.get_mut(node_id) {
                *heard = (*heard + began.elapsed()).min(Instant::now());
            }
        }
    }

    /// Ends the node's session if it still has this id. That does not mark the node as down; only missed heartbeats do.
    pub fn close(&self, node_id: &str, id: u64) {
        let mut inner = self.inner.lock();
        if inner
            .sessions
            .get(node_id)
            .is_some_and(|session| session.id == id)
            && let Some(session) = inner.sessions.remove(node_id)
        {
            session.finish();
            // The session no longer delays the release of tasks.
            self.wake.notify_one();
        }
    }

    /// Ends a node's session, whatever its id.
    pub fn drop_session(&self, node_id: &str) {
        if let Some(session) = self.inner.lock().sessions.remove(node_id) {
            session.finish();
            self.wake.notify_one();
        }
    }

    /// Forwards another manager's request to a node, if this manager leads.
    pub async fn pass_on(&self, node_id: &str, order: ManagerMessage) -> ForwardResponse {
        let leads = self.since().is_some();
        let told = leads && self.order(node_id, order).await;
        ForwardResponse {
            is_leader: leads,
            delivered: told,
        }
    }

    /// Sends a node a request, and waits while its queue is full. Returns false if the node has no session here, or the session ends.
    async fn order(&self, node_id: &str, order: ManagerMessage) -> bool {
        let queue = |session: &Session| (session.orders.clone(), session.ended.clone());
        let Some((orders, ended)) = self.inner.lock().sessions.get(node_id).map(queue) else {
            return false;
        };
        ended
            .run_until_cancelled(orders.send(order))
            .await
            .is_some_and(|sent| sent.is_ok())
    }

    /// Sends the commit proof to all sessions. A node with a full queue gets the next one.
    pub fn tell_seen(&self, seen: &Seen) {
        for (node_id, session) in &self.inner.lock().sessions {
            if session
                .words
                .try_send(ManagerMessage::Seen(seen.clone()))
                .is_err()
            {
                tracing::debug!(node_id, "a slow node misses a commit proof");
            }
        }
    }

    /// When this manager began to lead.
    pub fn since(&self) -> Option<Instant> {
        self.inner.lock().since
    }

    pub fn pulse(&self, node_id: &str) -> Pulse {
        let inner = self.inner.lock();
        Pulse {
            heard: inner.heard.get(node_id).copied(),
            said: inner.sessions.get(node_id).map(|session| Said {
                state: session.hello.state(),
                message: session.hello.problems(),
            }),
        }
    }

    /// The clock offset of each node that has sent a heartbeat, all relative to the same clock.
    pub fn clocks(&self) -> BTreeMap<String, Nanos> {
        self.inner.lock().clocks.clone()
    }

    /// For each node in session that has tested its network: the indexes of the nodes that it cannot reach, or that cannot reach it.
    pub fn reach(&self) -> BTreeMap<String, BTreeSet<u32>> {
        let inner = self.inner.lock();
        let sessions = inner.sessions.iter();
        let told = sessions.filter_map(|(node_id, session)| Some((node_id, session.hello.reach.as_ref()?)));
        told.map(|(node_id, reach)| (node_id.clone(), reach.unreachable.iter().copied().collect()))
            .collect()
    }

    /// For each node in session: the Raft index up to which its tables reflect the state.
    pub fn tables(&self) -> BTreeMap<String, u64> {
        let inner = self.inner.lock();
        let sessions = inner.sessions.iter();
        sessions
            .map(|(node_id, session)| (node_id.clone(), session.progress.clean()))
            .collect()
    }
}

impl Inner {
    /// Sends a changed heartbeat period to all sessions. Nodes get the same grace period as after a leader change.
    fn beat(&mut self, period: Duration) {
        // A session that opened before the term's first round received the default.
        if self.heartbeat.replace(period).unwrap_or(HEARTBEAT) == period {
            return;
        }
        self.since = self.since.map(|_| Instant::now());
        let word = welcome(period);
        for (node_id, session) in &self.sessions {
            // A node with a full queue times out, and gets the period in its next session.
            if session.words.try_send(word.clone()).is_err() {
                tracing::debug!(node_id, "a slow node misses the new heartbeat period");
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
        // If the queue is full, the node still sees the stream end.
        if self
            .words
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
        .map_or(HEARTBEAT, Duration::from_nanos)
}

/// A report from a node, queued for the Raft log.
pub enum News {
    Node(Box<ReportNode>),
    Tasks {
        node_id: String,
        session: u64,
        reports: Vec<TaskReport>,
    },
}

#[cfg(test)]
mod tests;
