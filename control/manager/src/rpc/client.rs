//! A node's session with the leader. Sets the timeout for opening the session and the delay between attempts.
//! `client/open_session.rs` runs the session, and `client/leader_check.rs` decides when to leave a silent
//! manager. The node's other calls are in `client/node_client.rs`.

mod leader_check;
mod node_client;
mod open_session;
pub mod ping;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use skep_common::backoff::Backoff;
use skep_model::*;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Code, Status, Streaming};

use super::channel::{ANY_MANAGER, Credentials, Dialer, Relay, SESSION_TIMEOUT, Trust, describe_status};
use super::connection_gate::LastRead;
use super::denial::{self, Removal};
use super::secret_contents::ContentCache;
use super::wire::dispatcher_client::DispatcherClient;
use super::wire::{
    AgentMessage, LogRequest, ManagerMessage, ManagerToNode, NodeStatus, NodeToManager, TunnelRequest,
    Welcome,
};
use leader_check::{LeaderLookup as _, RpcLeaderLookup, until_replaced};

pub use node_client::{ClientError, NodeClient};

const BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(2));
const MIN_HEARTBEAT_PERIOD: Duration = Duration::from_millis(100);
/// Capacity of the queue of messages to the manager. The sender waits when it is full.
const SEND_QUEUE_SIZE: usize = 64;
/// Max redirects to follow in one pass over the managers. After that, the client continues with the next
/// manager in its list.
const MAX_REDIRECTS: usize = 3;
/// A node tries a relay only after this long without a session. The other managers still name a dead leader
/// until its lease has expired, and all nodes would ask them for a relay in vain.
const RELAY_DELAY: Duration = Duration::from_secs(3);
/// How long a manager may take to open a session. The connection's own timeout must expire first, because
/// only a failed connection makes the node try a relay.
const OPEN_TIMEOUT: Duration = SESSION_TIMEOUT.saturating_add(Duration::from_secs(1));

pub struct SessionConfig {
    pub credentials: Credentials,
    pub status: NodeStatus,
}

/// A running session client; dropping it ends the session.
pub struct SessionHandle {
    pub events: mpsc::Receiver<SessionEvent>,
    pub sender: mpsc::Sender<NodeMessage>,
}

#[expect(
    clippy::large_enum_variant,
    reason = "few exist at a time, and a box would hide in every match"
)]
#[derive(Clone, Debug)]
pub enum SessionEvent {
    /// A session has opened. The next assignments are a complete set.
    Connected {
        manager: String,
    },
    Assignments(AssignmentsMessage),
    /// The latest log position that this node has seen. The agent must persist it, and send it in its first
    /// status after a restart.
    CommitProof(CommitProof),
    /// A manager requests the log of a container on this node.
    Log(LogRequest),
    /// A manager requests a reverse tunnel, to send an API request for a container on this node.
    Tunnel(TunnelRequest),
    /// The session ended, or no manager accepted one. Reports that were still queued are lost, so send the
    /// state of all tasks again after the next `Connected`.
    Disconnected {
        reason: String,
        /// Set if a manager has refused the session because this node is not in the swarm.
        removal: Option<Removal>,
    },
}

#[expect(
    clippy::large_enum_variant,
    reason = "few exist at a time, and a box would hide in every match"
)]
#[derive(Clone, Debug)]
pub enum NodeMessage {
    Report(Vec<TaskReport>),
    /// This node's network tables reflect all assignments up to this Raft index.
    Applied(u64),
    Status(NodeStatus),
}

/// Starts the session client. It keeps reconnecting, tries all managers, and follows redirects to the leader.
pub fn start_session(config: SessionConfig) -> SessionHandle {
    let (events_sender, events) = mpsc::channel(64);
    let (sender, messages) = mpsc::channel(64);
    let credentials = config.credentials;
    let client = SessionClient {
        commit_proof: config.status.seen.clone(),
        managers: RpcLeaderLookup {
            dialer: Dialer::new(Trust::Member(credentials.clone()), Arc::default()),
            credentials,
            cached: Arc::default(),
        },
        status: config.status,
        contents: ContentCache::default(),
        peers_digest: Vec::new(),
        events: events_sender,
        messages,
        failed: BTreeSet::new(),
        links: BTreeMap::new(),
        disconnected_at: Instant::now(),
    };
    tokio::spawn(client.run());
    SessionHandle { events, sender }
}

struct SessionClient {
    managers: RpcLeaderLookup,
    status: NodeStatus,
    commit_proof: Option<CommitProof>,
    contents: ContentCache,
    /// The digest of the peer list in the latest assignments. The node reports the digest when it opens a
    /// session. The agent always has that list: if it does not apply all assignments, it replaces this client
    /// with a new one.
    peers_digest: Vec<u8>,
    events: mpsc::Sender<SessionEvent>,
    messages: mpsc::Receiver<NodeMessage>,
    /// Addresses whose last call failed.
    failed: BTreeSet<String>,
    /// Cached connections, by address, to the managers that have redirected this node since its last session.
    /// During an election, all nodes query these managers repeatedly, and each new connection would cost a
    /// TLS handshake.
    links: BTreeMap<String, Link>,
    /// When the last session ended, or when this client started.
    disconnected_at: Instant,
}

/// A connection to one manager.
struct Link {
    channel: Channel,
    last_read: LastRead,
}

/// Error: the [`SessionHandle`] was dropped.
struct HandleDropped;

/// The outcome of trying each manager once.
enum RoundOutcome {
    Served,
    /// No manager accepted a session. `reason` lists each manager's reason.
    Refused {
        reason: String,
        removal: Option<Removal>,
    },
}

/// A manager's response to a session request.
enum OpenOutcome {
    Session(Box<Session>),
    Redirect(String),
}

struct Session {
    incoming: Streaming<ManagerToNode>,
    outgoing: mpsc::Sender<NodeToManager>,
    heartbeat: Duration,
    last_read: LastRead,
}

impl SessionClient {
    async fn run(mut self) {
        let mut backoff = BACKOFF;
        let mut last_reason = String::new();
        loop {
            match self.try_managers().await {
                Err(HandleDropped) => return,
                // A working session has ended, so look for the next leader at once.
                Ok(RoundOutcome::Served) => {
                    backoff.reset();
                    last_reason.clear();
                }
                Ok(RoundOutcome::Refused { reason, .. }) if reason == last_reason => {}
                Ok(RoundOutcome::Refused { reason, removal }) => {
                    last_reason.clone_from(&reason);
                    let event = SessionEvent::Disconnected { reason, removal };
                    if self.emit(event).await.is_err() {
                        return;
                    }
                }
            }
            // The jitter keeps many nodes from reconnecting at the same time.
            tokio::select! {
                () = tokio::time::sleep(backoff.next(rand::random())) => {}
                () = self.events.closed() => return,
            }
        }
    }

    /// Tries each manager once until one accepts a session, then runs that session.
    async fn try_managers(&mut self) -> Result<RoundOutcome, HandleDropped> {
        let mut managers = self.managers.addresses();
        // Move addresses that failed earlier to the end, because each may cost a timeout.
        self.failed.retain(|address| managers.contains(address));
        self.links.retain(|address, _| managers.contains(address));
        managers.sort_by_key(|address| self.failed.contains(address));
        let mut listed: BTreeSet<String> = managers.iter().cloned().collect();
        let mut candidates = VecDeque::from(managers);
        let mut redirects = 0;
        // The reason why each manager failed. The map is sorted by address, so that the same reasons always
        // produce the same message.
        let mut reasons = BTreeMap::<String, String>::new();
        let mut removal = None;
        // For each leader, the manager that has redirected this node to it.
        let mut named_by = BTreeMap::<String, String>::new();
        while let Some(address) = candidates.pop_front() {
            let opened = match named_by.remove(&address) {
                Some(relay) => {
                    // A manager that knew no leader is reachable, and may have won the election since.
                    let failure = reasons.get(&address).filter(|_| self.failed.contains(&address));
                    self.open_leader(&address, &relay, failure).await
                }
                None if reasons.contains_key(&address) => continue,
                None => self.open(&address, None).await,
            };
            match opened {
                Ok(_) => self.failed.remove(&address),
                Err(_) => self.failed.insert(address.clone()),
            };
            match opened {
                Ok(OpenOutcome::Session(session)) => {
                    // If the node's status changed while the session was opening, send the new status. A send
                    // error is ignored, because `serve` reports a broken session.
                    if self.discard_stale()? {
                        let status = wrap_message(AgentMessage::Status(self.status.clone()));
                        session.outgoing.send(status).await.unwrap_or_default();
                    }
                    self.links.clear();
                    let manager = address.clone();
                    self.emit(SessionEvent::Connected { manager }).await?;
                    let reason = self.serve_until_replaced(&address, *session).await?;
                    self.disconnected_at = Instant::now();
                    let removal = None;
                    self.emit(SessionEvent::Disconnected { reason, removal }).await?;
                    return Ok(RoundOutcome::Served);
                }
                Ok(OpenOutcome::Redirect(leader)) if !leader.is_empty() && redirects < MAX_REDIRECTS => {
                    redirects += 1;
                    named_by.insert(leader.clone(), address);
                    candidates.push_front(leader);
                }
                Ok(OpenOutcome::Redirect(_)) => {
                    reasons.insert(address, "it knows no leader".to_string());
                }
                Err(status) => {
                    removal = removal.max(denial::removal(&status));
                    reasons.insert(address, describe_status(&status));
                }
            }
            // If new manager addresses have become known during this round, try them next.
            for found in self.managers.addresses() {
                if listed.insert(found.clone()) {
                    candidates.push_front(found);
                }
            }
        }
        let reasons = reasons
            .into_iter()
            .map(|(address, reason)| format!("{address}: {reason}"));
        let reason = reasons.collect::<Vec<_>>().join("; ");
        Ok(RoundOutcome::Refused { reason, removal })
    }

    async fn emit(&self, event: SessionEvent) -> Result<(), HandleDropped> {
        self.events.send(event).await.map_err(|_| HandleDropped)
    }

    /// Drops the messages queued for the previous session; the node resends its state in the new one. Returns
    /// true if the node's status has changed.
    fn discard_stale(&mut self) -> Result<bool, HandleDropped> {
        let mut has_changed = false;
        loop {
            match self.messages.try_recv() {
                Ok(NodeMessage::Status(status)) => (self.status, has_changed) = (status, true),
                Ok(NodeMessage::Report(_) | NodeMessage::Applied(_)) => {}
                Err(mpsc::error::TryRecvError::Empty) => return Ok(has_changed),
                Err(mpsc::error::TryRecvError::Disconnected) => return Err(HandleDropped),
            }
        }
    }

    /// Opens a session with the leader that the manager at `relay` has named. If the leader is unreachable,
    /// connects through that manager. `failure` is the result of an earlier attempt in this round. That
    /// attempt is not repeated, because each timeout uses a fifth of the node's grace period.
    async fn open_leader(
        &mut self,
        leader: &str,
        relay: &str,
        failure: Option<&String>,
    ) -> Result<OpenOutcome, Status> {
        if let Some(failure) = failure.filter(|_| self.may_relay()) {
            let session = self.open_relayed(leader, relay, failure).await;
            return session.ok_or_else(|| Status::unavailable(failure));
        }
        match self.open(leader, None).await {
            Err(status) if status.code() == Code::Unavailable && self.may_relay() => {
                let failure = describe_status(&status);
                self.open_relayed(leader, relay, &failure).await.ok_or(status)
            }
            opened => opened,
        }
    }

    fn may_relay(&self) -> bool {
        self.disconnected_at.elapsed() >= RELAY_DELAY
    }

    /// `failure` says why the direct connection has failed. The relay refuses if it has another leader by now,
    /// because this node may reach that one directly.
    async fn open_relayed(&mut self, leader: &str, relay: &str, failure: &str) -> Option<OpenOutcome> {
        let route = Relay {
            through: relay.to_string(),
            leader: leader.to_string(),
        };
        let opened = self.open(leader, Some(route)).await;
        match &opened {
            Ok(_) => tracing::warn!(
                leader,
                relay,
                failure,
                "this node reaches the leader only through another manager"
            ),
            Err(status) => tracing::debug!(leader, relay, %status, "a relayed session did not open"),
        }
        opened.ok()
    }

    fn link(&mut self, address: &str, relay: Option<Relay>) -> Result<Link, Status> {
        if let Some(link) = self.links.remove(address).filter(|_| relay.is_none()) {
            link.last_read.touch();
            return Ok(link);
        }
        let last_read = LastRead::now();
        let dialer = self.managers.dialer.for_session(&last_read, relay);
        let channel = dialer.channel(address, ANY_MANAGER);
        let channel = channel.map_err(|error| Status::invalid_argument(error.to_string()))?;
        Ok(Link { channel, last_read })
    }

    async fn open(&mut self, address: &str, relay: Option<Relay>) -> Result<OpenOutcome, Status> {
        let is_direct = relay.is_none();
        let link = self.link(address, relay)?;
        let mut client = DispatcherClient::new(link.channel.clone())
            .max_decoding_message_size(MAX_MESSAGE_SIZE)
            .max_encoding_message_size(MAX_MESSAGE_SIZE);
        let (outgoing, requests) = mpsc::channel(SEND_QUEUE_SIZE);
        let status = wrap_message(AgentMessage::Status(NodeStatus {
            seen: self.commit_proof.clone(),
            cached: Some(self.contents.cached_keys()),
            peers_digest: self.peers_digest.clone(),
            ..self.status.clone()
        }));
        outgoing
            .try_send(status)
            .map_err(|_| Status::internal("a new queue is full"))?;
        let opening = async {
            let mut incoming = client.session(ReceiverStream::new(requests)).await?.into_inner();
            let first = incoming.message().await?.and_then(|message| message.message);
            match first {
                Some(ManagerMessage::Welcome(welcome)) => Ok(OpenOutcome::Session(Box::new(Session {
                    incoming,
                    outgoing,
                    heartbeat: heartbeat_period(&welcome),
                    last_read: link.last_read.clone(),
                }))),
                Some(ManagerMessage::Redirect(redirect)) => Ok(OpenOutcome::Redirect(redirect.leader)),
                _ => Err(Status::internal("a session begins with Welcome")),
            }
        };
        let opened = tokio::select! {
            biased;
            opened = opening => opened?,
            reason = until_replaced(&self.managers, address, &link.last_read) => return Err(Status::unavailable(reason)),
            () = tokio::time::sleep(OPEN_TIMEOUT) => return Err(Status::deadline_exceeded("the manager did not open the session in time")),
        };
        if matches!(opened, OpenOutcome::Redirect(_)) && is_direct {
            self.links.insert(address.to_string(), link);
        }
        Ok(opened)
    }
}

fn heartbeat_period(welcome: &Welcome) -> Duration {
    Duration::from_millis(welcome.heartbeat_period_ms).max(MIN_HEARTBEAT_PERIOD)
}

fn wrap_message(mut message: AgentMessage) -> NodeToManager {
    // Truncate a long list of problems, so that the message stays within the manager's size limit.
    if let AgentMessage::Status(status) = &mut message {
        status.message = status.problems();
        status.findings = skep_orchestrator::size_limits::truncate_findings(&status.findings);
    }
    NodeToManager {
        message: Some(message),
    }
}
