//! A node's session with the leader. Sends heartbeats, and sets the timeout for opening the session and the delay between attempts.
//! `client/silence.rs` decides when to leave a silent manager. The node's other calls are in `client/single.rs`.

pub mod greet;
mod silence;
mod single;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use skep_model::MAX_MESSAGE;
use skep_model::*;
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::task::AbortOnDropHandle;
use tonic::transport::Channel;
use tonic::{Status, Streaming};

use super::channel::{ANY_MANAGER, Credentials, Dialer, PATIENCE, Trust, described};
use super::contents::Contents;
use super::gate::LastRead;
use super::pieces::Pieces;
use super::wire::dispatcher_client::DispatcherClient;
use super::wire::{
    AgentMessage, LogRequest, ManagerMessage, ManagerToNode, NodeHeartbeat, NodeStatus, NodeToManager,
    Report, TunnelRequest,
};
use crate::clock::Clock;
use silence::{Dialed, Managers as _, until_replaced};

pub use single::{ClientError, NodeClient};

const FIRST_PAUSE: Duration = Duration::from_millis(100);
const LONGEST_PAUSE: Duration = Duration::from_secs(2);
/// Words to the manager that wait at most; the sender waits when it is full.
const WORDS: usize = 64;
/// Redirects followed in one round before the managers are asked in turn again.
const REDIRECTS: usize = 3;

pub struct SessionConfig {
    pub credentials: Credentials,
    pub hello: NodeStatus,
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
    /// A session is open; the next assignments are COMPLETE.
    Connected {
        manager: String,
    },
    Assignments(Assignments),
    /// To be kept, and said in the first greeting after a start.
    Seen(Seen),
    /// A manager wants the log of a container of this node.
    Log(LogRequest),
    /// A manager has a request about a container of this node.
    Visit(TunnelRequest),
    /// The session ended, or no manager opened one. Reports not yet taken are lost with the session: send the state of all tasks
    /// again after the next `Connected`.
    Disconnected {
        reason: String,
    },
}

#[expect(
    clippy::large_enum_variant,
    reason = "few exist at a time, and a box would hide in every match"
)]
#[derive(Clone, Debug)]
pub enum NodeMessage {
    Report(Vec<TaskReport>),
    /// The tables of this node hold all of the set with this index.
    Applied(u64),
    Hello(NodeStatus),
}

/// Starts the session client: it reconnects for ever, trying all managers and following the leader.
pub fn session(config: SessionConfig) -> SessionHandle {
    let (events_sender, events) = mpsc::channel(64);
    let (sender, messages) = mpsc::channel(64);
    let credentials = config.credentials;
    let client = SessionClient {
        seen: config.hello.seen.clone(),
        managers: Dialed {
            dialer: Dialer::new(Trust::Member(credentials.clone()), Arc::default()),
            credentials,
            kept: Arc::default(),
        },
        hello: config.hello,
        contents: Contents::default(),
        peers_digest: Vec::new(),
        events: events_sender,
        messages,
        failed: BTreeSet::new(),
        links: BTreeMap::new(),
    };
    tokio::spawn(client.run());
    SessionHandle { events, sender }
}

struct SessionClient {
    managers: Dialed,
    hello: NodeStatus,
    seen: Option<Seen>,
    contents: Contents,
    /// The digest in the last assignments. The agent applies all assignments, or else starts a new client.
    peers_digest: Vec<u8>,
    events: mpsc::Sender<SessionEvent>,
    messages: mpsc::Receiver<NodeMessage>,
    /// Addresses whose last call failed.
    failed: BTreeSet<String>,
    /// By address: the connections to the managers that have redirected this node since its last session. During an election, all
    /// nodes ask these managers again and again, and each new connection would cost a TLS handshake.
    links: BTreeMap<String, Link>,
}

/// A connection to one manager.
struct Link {
    channel: Channel,
    last_read: LastRead,
}

/// The handle was dropped.
struct Dropped;

/// What came of asking all managers.
enum Round {
    Served,
    /// Why each of them opened no session.
    Refused(String),
}

/// A manager's first word.
enum Opened {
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
        let mut pause = FIRST_PAUSE;
        let mut told = String::new();
        loop {
            match self.round().await {
                Err(Dropped) => return,
                // A session that worked: look for the next leader at once.
                Ok(Round::Served) => {
                    pause = FIRST_PAUSE;
                    told.clear();
                }
                Ok(Round::Refused(reason)) if reason == told => {}
                Ok(Round::Refused(reason)) => {
                    told.clone_from(&reason);
                    if self.say(SessionEvent::Disconnected { reason }).await.is_err() {
                        return;
                    }
                }
            }
            // Between half and all of it, so that many nodes do not come back together.
            let jittered = pause.mul_f64(rand::random_range(0.5..1.0));
            tokio::select! {
                () = tokio::time::sleep(jittered) => {}
                () = self.events.closed() => return,
            }
            pause = (pause * 2).min(LONGEST_PAUSE);
        }
    }

    /// Asks each manager once until one opens a session, and serves that.
    async fn round(&mut self) -> Result<Round, Dropped> {
        let mut managers = self.managers.addresses();
        // Each dead address takes its time, so the dead ones come last.
        self.failed.retain(|address| managers.contains(address));
        self.links.retain(|address, _| managers.contains(address));
        managers.sort_by_key(|address| self.failed.contains(address));
        let mut listed: BTreeSet<String> = managers.iter().cloned().collect();
        let mut candidates = VecDeque::from(managers);
        let mut redirects = 0;
        // In order, so that the same reasons make the same text.
        let mut reasons = BTreeMap::new();
        while let Some(address) = candidates.pop_front() {
            let opened = self.open(&address).await;
            match opened {
                Ok(_) => self.failed.remove(&address),
                Err(_) => self.failed.insert(address.clone()),
            };
            match opened {
                Ok(Opened::Session(session)) => {
                    // The session began with an older greeting. If the session has broken already, `serve` says why.
                    if self.discard_stale()? {
                        let hello = word(AgentMessage::Status(self.hello.clone()));
                        session.outgoing.send(hello).await.unwrap_or_default();
                    }
                    self.links.clear();
                    let manager = address.clone();
                    self.say(SessionEvent::Connected { manager }).await?;
                    let reason = self.serve_until_replaced(&address, *session).await?;
                    self.say(SessionEvent::Disconnected { reason }).await?;
                    return Ok(Round::Served);
                }
                Ok(Opened::Redirect(leader)) if !leader.is_empty() && redirects < REDIRECTS => {
                    redirects += 1;
                    candidates.push_front(leader);
                }
                Ok(Opened::Redirect(_)) => {
                    reasons.insert(address, "it knows no leader".to_string());
                }
                Err(status) => {
                    reasons.insert(address, described(&status));
                }
            }
            // An address that was found during this round comes next.
            for found in self.managers.addresses() {
                if listed.insert(found.clone()) {
                    candidates.push_front(found);
                }
            }
        }
        let reasons = reasons
            .into_iter()
            .map(|(address, reason)| format!("{address}: {reason}"));
        Ok(Round::Refused(reasons.collect::<Vec<_>>().join("; ")))
    }

    async fn say(&self, event: SessionEvent) -> Result<(), Dropped> {
        self.events.send(event).await.map_err(|_| Dropped)
    }

    /// Drops the words for the previous session: the node says all that matters again in the new one. True: the greeting has changed.
    fn discard_stale(&mut self) -> Result<bool, Dropped> {
        let mut has_changed = false;
        loop {
            match self.messages.try_recv() {
                Ok(NodeMessage::Hello(hello)) => (self.hello, has_changed) = (hello, true),
                Ok(NodeMessage::Report(_) | NodeMessage::Applied(_)) => {}
                Err(mpsc::error::TryRecvError::Empty) => return Ok(has_changed),
                Err(mpsc::error::TryRecvError::Disconnected) => return Err(Dropped),
            }
        }
    }

    fn link(&mut self, address: &str) -> Result<Link, Status> {
        if let Some(link) = self.links.remove(address) {
            link.last_read.note();
            return Ok(link);
        }
        let last_read = LastRead::now();
        let dialer = self.managers.dialer.of_session(&last_read);
        let channel = dialer.channel(address, ANY_MANAGER);
        let channel = channel.map_err(|error| Status::invalid_argument(error.to_string()))?;
        Ok(Link { channel, last_read })
    }

    async fn open(&mut self, address: &str) -> Result<Opened, Status> {
        let link = self.link(address)?;
        let mut client = DispatcherClient::new(link.channel.clone())
            .max_decoding_message_size(MAX_MESSAGE)
            .max_encoding_message_size(MAX_MESSAGE);
        let (outgoing, words) = mpsc::channel(WORDS);
        let hello = word(AgentMessage::Status(NodeStatus {
            seen: self.seen.clone(),
            cached: Some(self.contents.held()),
            peers_digest: self.peers_digest.clone(),
            ..self.hello.clone()
        }));
        outgoing
            .try_send(hello)
            .map_err(|_| Status::internal("a new queue is full"))?;
        let opening = async {
            let mut incoming = client.session(ReceiverStream::new(words)).await?.into_inner();
            let first = incoming.message().await?.and_then(|message| message.message);
            match first {
                Some(ManagerMessage::Welcome(welcome)) => Ok(Opened::Session(Box::new(Session {
                    incoming,
                    outgoing,
                    heartbeat: Duration::from_millis(welcome.heartbeat_period_ms.max(100)),
                    last_read: link.last_read.clone(),
                }))),
                Some(ManagerMessage::Redirect(redirect)) => Ok(Opened::Redirect(redirect.leader)),
                _ => Err(Status::internal("a session begins with Welcome")),
            }
        };
        let opened = tokio::select! {
            biased;
            opened = opening => opened?,
            reason = until_replaced(&self.managers, address, &link.last_read) => return Err(Status::unavailable(reason)),
            () = tokio::time::sleep(PATIENCE) => return Err(Status::deadline_exceeded("the manager did not welcome in time")),
        };
        if matches!(opened, Opened::Redirect(_)) {
            self.links.insert(address.to_string(), link);
        }
        Ok(opened)
    }

    /// Serves a session until it ends, or until another manager leads in the place of its silent manager. Returns the reason.
    async fn serve_until_replaced(&mut self, address: &str, session: Session) -> Result<String, Dropped> {
        let (managers, last_read) = (self.managers.clone(), session.last_read.clone());
        tokio::select! {
            biased;
            reason = self.serve(session) => reason,
            reason = until_replaced(&managers, address, &last_read) => {
                self.failed.insert(address.to_string());
                Ok(reason)
            }
        }
    }

    /// Serves a session until it ends: the reason.
    async fn serve(&mut self, session: Session) -> Result<String, Dropped> {
        let Session {
            mut incoming,
            outgoing,
            heartbeat,
            ..
        } = session;
        // Of their own, for this loop waits while the agent is busy with an event.
        let period = watch::Sender::new(heartbeat);
        let clock = self.managers.credentials.clock.clone();
        let beats = heartbeats(outgoing.clone(), period.subscribe(), clock);
        let _beating = AbortOnDropHandle::new(tokio::spawn(beats));
        let mut pieces = Pieces::default();
        let reason = loop {
            tokio::select! {
                message = incoming.message() => match message {
                    Ok(Some(message)) => match self.hear(message, &mut pieces, &period) {
                        Ok(Some(event)) => self.say(event).await?,
                        Ok(None) => {}
                        Err(reason) => break reason,
                    },
                    Ok(None) => break "the manager closed the session".to_string(),
                    Err(status) => break status.message().to_string(),
                },
                message = self.messages.recv() => {
                    let Some(message) = message else {
                        return Err(Dropped);
                    };
                    for part in self.spoken(message) {
                        if outgoing.send(word(part)).await.is_err() {
                            return Ok("the session broke".to_string());
                        }
                    }
                }
                () = self.events.closed() => return Err(Dropped),
            }
        };
        Ok(reason)
    }

    /// Returns what the agent must learn from a message. An error is the reason why the session ends.
    fn hear(
        &mut self,
        message: ManagerToNode,
        pieces: &mut Pieces,
        period: &watch::Sender<Duration>,
    ) -> Result<Option<SessionEvent>, String> {
        let Some(word) = pieces.join(message).map_err(|error| error.to_string())? else {
            return Ok(None);
        };
        Ok(match word {
            ManagerMessage::Content(item) => {
                self.contents.add(item);
                None
            }
            ManagerMessage::Assignments(mut assignments) => {
                self.contents
                    .fill(&mut assignments)
                    .map_err(|missing| missing.to_string())?;
                self.peers_digest.clone_from(&assignments.peers_digest);
                Some(SessionEvent::Assignments(*assignments))
            }
            ManagerMessage::Seen(seen) => {
                self.seen = Some(seen.clone());
                Some(SessionEvent::Seen(seen))
            }
            ManagerMessage::Log(order) => Some(SessionEvent::Log(order)),
            ManagerMessage::Tunnel(order) => Some(SessionEvent::Visit(order)),
            ManagerMessage::Welcome(welcome) => {
                period.send_replace(Duration::from_millis(welcome.heartbeat_period_ms.max(100)));
                None
            }
            ManagerMessage::Redirect(_) => return Err("the manager no longer leads".to_string()),
            ManagerMessage::Chunk(_) => return Err("the manager sent a piece inside of a piece".to_string()),
        })
    }

    fn spoken(&mut self, message: NodeMessage) -> Vec<AgentMessage> {
        match message {
            NodeMessage::Report(reports) => Report::split(reports)
                .into_iter()
                .map(AgentMessage::Report)
                .collect(),
            NodeMessage::Applied(index) => vec![AgentMessage::Applied(index)],
            NodeMessage::Hello(hello) => {
                self.hello = hello.clone();
                vec![AgentMessage::Status(hello)]
            }
        }
    }
}

fn word(mut word: AgentMessage) -> NodeToManager {
    // A long list of problems must not push the message over the manager's size limit.
    if let AgentMessage::Status(hello) = &mut word {
        hello.message = hello.problems();
    }
    NodeToManager { message: Some(word) }
}

/// Ends with the session's queue. Beats at once when the period changed.
async fn heartbeats(
    outgoing: mpsc::Sender<NodeToManager>,
    mut period: watch::Receiver<Duration>,
    clock: Clock,
) {
    loop {
        let now = *period.borrow_and_update();
        tokio::select! {
            // swarmkit spreads them by a tenth.
            () = tokio::time::sleep(now.mul_f64(rand::random_range(0.9..1.0))) => {}
            Ok(()) = period.changed() => {}
        }
        let beat = NodeHeartbeat { now: clock.now() };
        if outgoing.send(word(AgentMessage::Heartbeat(beat))).await.is_err() {
            return;
        }
    }
}
