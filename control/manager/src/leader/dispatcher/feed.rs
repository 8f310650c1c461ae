//! Sends each connected node the changes to its assignments, in rounds. Paces the rounds, and limits how many
//! nodes receive their complete assignment set at a time.
//! `control/orchestrator/src/assign/incremental_cache.rs` holds the assignments.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use skep_common::blocking::in_place;
use skep_model::*;
use skep_orchestrator::assign::incremental_cache::Catalog;
use skep_orchestrator::assign::node_view::View;
use skep_orchestrator::state::ClusterState;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::{Dispatcher, heartbeat_period};
use crate::leader::task_release::release;
use crate::rpc::wire::ManagerMessage;

/// The delay before the next round, if a node is still waiting for its assignments.
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// The pause after a round of assignment updates is this duration times the number of sessions, plus
/// [`PAUSE_PER_MESSAGE`] for each message sent. In a large and busy swarm, the pause batches changes into
/// fewer messages, and leaves the leader time for its other work.
const PAUSE_PER_SESSION: Duration = Duration::from_micros(20);
const PAUSE_PER_MESSAGE: Duration = Duration::from_micros(150);
/// Pauses shorter than this are skipped, so a small swarm never waits.
const MIN_PAUSE: Duration = Duration::from_millis(25);
const MAX_PAUSE: Duration = Duration::from_secs(1);
/// The number of nodes that a round serves before it yields to other async tasks. Yielding is slow on a busy
/// leader, because all other ready tasks run first.
const NODES_PER_YIELD: usize = 16;
/// The max number of complete assignment sets in flight. Each set lists all nodes, and stays in the leader's
/// memory until its node has read it.
pub const MAX_COMPLETE_SETS_IN_FLIGHT: usize = 128;
/// After this time, an unacknowledged complete set no longer counts as in flight, because its node may never
/// acknowledge it.
const IN_FLIGHT_TIMEOUT: Duration = Duration::from_millis(500);

#[derive(Default)]
struct Feed {
    state: Arc<ClusterState>,
    catalog: Catalog,
    released: BTreeSet<TaskId>,
    /// The assignments sent to each session, by session id. A session is absent until its complete set has
    /// been sent.
    sent: BTreeMap<u64, SentAssignments>,
}

struct SentAssignments {
    view: View,
    /// The Raft index in the last message sent to the node.
    index: u64,
    /// When the node's complete assignment set was sent.
    started_at: Instant,
}

/// A snapshot of one session, taken at the beginning of a round.
struct Subscriber {
    node_id: NodeId,
    session: u64,
    /// See [`crate::leader::task_release::Progress::applied_index`].
    applied_index: u64,
    /// False if the session's message queue is full.
    has_capacity: bool,
}

/// The result of one round of messages to the nodes.
#[derive(Default)]
struct Round {
    sessions: u32,
    messages: u32,
    /// Whether any node is still waiting for its assignments.
    is_unfinished: bool,
}

/// Sends the nodes their changed assignments whenever the state, the sessions or their acknowledgements
/// change. Runs while this manager leads.
pub async fn dispatch(dispatcher: Arc<Dispatcher>, mut state: watch::Receiver<Arc<ClusterState>>) {
    let mut feed = Feed::default();
    loop {
        let current = state.borrow_and_update().clone();
        let round = feed.run_round(&dispatcher, current).await;
        let pause = PAUSE_PER_SESSION * round.sessions + PAUSE_PER_MESSAGE * round.messages;
        if pause >= MIN_PAUSE {
            sleep(pause.min(MAX_PAUSE)).await;
        }
        tokio::select! {
            changed = state.changed() => if changed.is_err() {
                return;
            },
            () = dispatcher.wake.notified() => {}
            () = sleep(RETRY_DELAY), if round.is_unfinished => {}
        }
    }
}

impl Feed {
    async fn run_round(&mut self, dispatcher: &Dispatcher, state: Arc<ClusterState>) -> Round {
        if !Arc::ptr_eq(&self.state, &state) {
            dispatcher.sync_with_state(&self.state, &state);
            // A new leader encodes all assignments here, which takes seconds in a large swarm.
            in_place(|| self.catalog.sync(&state));
            self.state = state;
        }
        let subscribers = dispatcher.subscribers();
        let open: BTreeSet<u64> = subscribers.iter().map(|subscriber| subscriber.session).collect();
        self.sent.retain(|session, _| open.contains(session));
        self.release(&subscribers);
        let is_in_flight = |subscriber: &&Subscriber| {
            subscriber.applied_index == 0
                && self
                    .sent
                    .get(&subscriber.session)
                    .is_some_and(|sent| sent.started_at.elapsed() < IN_FLIGHT_TIMEOUT)
        };
        let mut complete_sets = subscribers.iter().filter(is_in_flight).count();
        let mut round = Round::default();
        let mut served = 0;
        for subscriber in &subscribers {
            round.sessions += 1;
            let sent = self.sent.get(&subscriber.session);
            if sent.is_some_and(|sent| self.catalog.is_current(&subscriber.node_id, &sent.view)) {
                dispatcher.send(subscriber, self.state.index, None);
                continue;
            }
            // Skip a node that was removed from the state, because an empty assignment set would make it stop
            // everything. Also skip a node until its first session is recorded in the state. Otherwise the
            // node could receive keys and leave, and the swarm would not know that the node has them.
            if !self
                .state
                .nodes
                .get(&subscriber.node_id)
                .is_some_and(|node| node.had_session)
            {
                continue;
            }
            if !subscriber.has_capacity || sent.is_none() && complete_sets >= MAX_COMPLETE_SETS_IN_FLIGHT {
                round.is_unfinished = true;
                continue;
            }
            complete_sets += usize::from(sent.is_none());
            // Always yield after sending a complete set of assignments.
            served += if sent.is_none() { NODES_PER_YIELD } else { 1 };
            self.send_changes(dispatcher, subscriber, &mut round);
            if served >= NODES_PER_YIELD {
                served = 0;
                // Yield, so that the connections can send the queued messages, and heartbeats and Raft can
                // run on this thread.
                tokio::task::yield_now().await;
            }
        }
        // Check again whether any task may now stop. A node that needed no message in this round is up to
        // date, but will send no acknowledgement that would trigger this check.
        if !self.catalog.withdrawn().is_empty() && self.release(&dispatcher.subscribers()) {
            dispatcher.wake.notify_one();
        }
        round
    }

    /// Allows a task to stop once all nodes have removed it from their network tables (see
    /// `leader/task_release.rs`). Returns whether anything has changed.
    fn release(&mut self, subscribers: &[Subscriber]) -> bool {
        let applied_indexes = subscribers.iter().map(|subscriber| subscriber.applied_index);
        let withdrawn = self.catalog.withdrawn().iter().map(|(id, at)| (id.clone(), *at));
        let has_changed = release(&mut self.released, withdrawn, applied_indexes);
        if has_changed {
            self.catalog.set_released(&self.released);
        }
        has_changed
    }

    /// Sends a node the changes since its previous assignments.
    fn send_changes(&mut self, dispatcher: &Dispatcher, subscriber: &Subscriber, round: &mut Round) {
        let view = self.catalog.view(&subscriber.node_id);
        let index = self.state.index;
        let sent = self.sent.get(&subscriber.session);
        let mut message = AssignmentsMessage {
            results_in: index,
            peers_digest: view.peers_digest(),
            ..AssignmentsMessage::default()
        };
        if let Some(sent) = sent {
            message.set_kind(AssignmentsKind::Incremental);
            message.applies_to = sent.index;
            message.changes = sent.view.changes_to(&view);
        } else {
            let cached_peers = self.catalog.cached_peers(&dispatcher.peers_digest(subscriber));
            message.set_kind(AssignmentsKind::Complete);
            message.keeps_peers = cached_peers.is_some();
            message.changes = cached_peers.unwrap_or_default().changes_to(&view);
        }
        let started_at = sent.map_or_else(Instant::now, |sent| sent.started_at);
        let (message, sent_index) = match sent {
            Some(sent) if message.changes.is_empty() => (None, sent.index),
            _ => (Some(message), index),
        };
        round.messages += u32::from(message.is_some());
        if dispatcher.send(subscriber, index, message) {
            self.sent.insert(
                subscriber.session,
                SentAssignments {
                    view,
                    index: sent_index,
                    started_at,
                },
            );
        } else {
            round.is_unfinished = true;
        }
    }
}

impl Dispatcher {
    /// Adopts the state's heartbeat period, and forgets the nodes that were removed.
    fn sync_with_state(&self, old: &ClusterState, state: &ClusterState) {
        let mut inner = self.inner.lock();
        inner.set_heartbeat_period(heartbeat_period(state));
        // A removed node can still send heartbeats for a moment, which adds it to `last_heartbeats` again. So
        // the cleanup runs not only when nodes have changed, but also when that map has more nodes than the
        // state.
        if old.nodes.changes_to(&state.nodes).next().is_some()
            || inner.last_heartbeats.len() > state.nodes.len()
        {
            inner
                .last_heartbeats
                .retain(|node_id, _| state.nodes.contains_key(node_id));
            inner
                .clock_offsets
                .retain(|node_id, _| state.nodes.contains_key(node_id));
        }
    }

    fn subscribers(&self) -> Vec<Subscriber> {
        let inner = self.inner.lock();
        let subscribers = inner.sessions.iter().map(|(node_id, session)| Subscriber {
            node_id: node_id.clone(),
            session: session.id,
            applied_index: session.progress.applied_index(),
            has_capacity: session.messages.capacity() > 0,
        });
        subscribers.collect()
    }

    /// Returns the digest of the peers that the node had cached when it opened the session. Empty if the
    /// session has ended.
    fn peers_digest(&self, subscriber: &Subscriber) -> Vec<u8> {
        let mut inner = self.inner.lock();
        let session = inner.session_mut(&subscriber.node_id, subscriber.session);
        session.map_or_else(Vec::new, |session| session.peers_digest.clone())
    }

    /// Sends the message, if there is one, and records that the node was sent the state at `index`. Returns
    /// false if the session has ended or its queue is full.
    fn send(&self, subscriber: &Subscriber, index: u64, message: Option<AssignmentsMessage>) -> bool {
        let mut inner = self.inner.lock();
        let Some(session) = inner.session_mut(&subscriber.node_id, subscriber.session) else {
            return false;
        };
        let is_sent = message.is_some();
        if let Some(message) = message
            && session
                .messages
                .try_send(ManagerMessage::Assignments(message.into()))
                .is_err()
        {
            return false;
        }
        session.progress.record_computed(index, is_sent);
        true
    }
}
