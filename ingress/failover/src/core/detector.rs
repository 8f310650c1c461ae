//! The failure detector, which decides which nodes are dead. It sets how often nodes are probed.
//! `detector/timeout.rs` decides how long a node may be silent, and `detector/votes.rs` holds the vote.
//! `detector/queries.rs` keeps in contact with the peers that this node does not probe, and
//! `detector/calm.rs` saves probes while all nodes respond.
//! All times are durations since an arbitrary fixed moment.
//!
//! A peer is *seen* each time it acknowledges a new, recent datagram from this node. An acknowledgement needs
//! a round trip, so both sides treat a one-way link as broken, and a replayed datagram proves nothing. A peer
//! is *suspected* when it has not been seen within its [`timeout::AdaptiveTimeout`]. Nodes report their
//! suspects to each other.
//!
//! The nodes that probe a peer are its *observers*. This node *marks* a peer as dead when a majority of the
//! reachable observers suspect it. If this node is an observer itself, it must suspect the peer too. A
//! peer that does not respond to this node, but is not marked, is *unreachable*.

mod calm;
pub mod observers;
mod peer;
mod queries;
pub mod timeout;
mod votes;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use super::message::Envelope;
use observers::observers;
use peer::{Latest, PeerState};

/// The time between two rounds of probes.
pub const INTERVAL: Duration = Duration::from_millis(100);
/// An acknowledgement proves that the peer is alive only if the acknowledged datagram is at most this old.
const MAX_LIVENESS_AGE: Duration = Duration::from_secs(1);
/// An incoming message is ignored if it acknowledges a datagram older than this. The limit lets nodes that
/// exchange one datagram per second lose one.
const MAX_ACK_AGE: Duration = Duration::from_secs(3);
/// If the detector is not called for longer than this, this node was stopped or starved of CPU. A peer is not
/// suspected for being silent during such a gap.
pub const STARVED_AFTER: Duration = Duration::from_millis(250);
/// How long this node does not offer to relax (`detector/calm.rs`) after its start, an alarm or a suspicion.
pub const UNREST: Duration = Duration::from_secs(10);
/// This node counts as isolated when it has seen no peer for this long.
const MAX_CONTACT_GAP: Duration = Duration::from_millis(1500);

/// One node's view of which peers are alive.
#[derive(Debug)]
pub struct FailureDetector {
    self_index: u32,
    boot: u64,
    sequence: u64,
    /// When each of the latest datagrams was sent.
    sent: VecDeque<(u64, Duration)>,
    last_call: Duration,
    /// When this node last resumed after being stopped or starved of CPU.
    awake_since: Duration,
    /// Whether the vote on which peers are dead must be run again.
    dirty: bool,
    next_verdicts: Duration,
    /// When any peer was last seen, and when the last isolation ended.
    last_contact: Duration,
    connected_since: Duration,
    peers: BTreeMap<u32, PeerState>,
    /// The peers that this node probes. With the sets below, it saves each round from visiting all peers.
    monitored: BTreeSet<u32>,
    /// The peers that are marked as dead.
    dead: BTreeSet<u32>,
    has_new_marks: bool,
    /// The peers whose latest list of suspects is not empty.
    accusers: BTreeSet<u32>,
    /// The peers that an observer suspects, each with the time since when.
    accused: BTreeMap<u32, Duration>,
    /// The peers that have not replied to a query, each with the time of the first such query.
    unanswered: BTreeMap<u32, Duration>,
    /// Each node begins its turns at its own index, so that they do not all query the same peer at once.
    last_in_turn: u32,
    /// The time from which this node offers to relax.
    calm_at: Duration,
    is_alarmed: bool,
    has_new_alarm: bool,
}

impl FailureDetector {
    /// Creates the detector. `boot` is a random, nonzero ID for this run of the agent.
    pub fn new(self_index: u32, boot: u64, now: Duration) -> Self {
        assert_ne!(boot, 0, "boot ID 0 is reserved for \"nothing received\"");
        Self {
            self_index,
            boot,
            sequence: 0,
            sent: VecDeque::new(),
            last_call: now,
            awake_since: now,
            dirty: false,
            next_verdicts: now,
            last_contact: now,
            connected_since: now,
            peers: BTreeMap::new(),
            monitored: BTreeSet::new(),
            dead: BTreeSet::new(),
            has_new_marks: false,
            accusers: BTreeSet::new(),
            accused: BTreeMap::new(),
            unanswered: BTreeMap::new(),
            last_in_turn: self_index,
            calm_at: now + UNREST,
            is_alarmed: false,
            has_new_alarm: false,
        }
    }

    /// Replaces the set of peers, ignoring this node's own index. New peers start as alive.
    pub fn set_peers(&mut self, indexes: &BTreeSet<u32>, now: Duration) {
        let others = indexes.iter().filter(|index| **index != self.self_index);
        if others.eq(self.peers.keys()) {
            return;
        }
        self.dirty = true;
        self.has_new_marks = true;
        self.peers.retain(|index, _| indexes.contains(index));
        let mut nodes = indexes.clone();
        nodes.insert(self.self_index);
        let mut observers = observers(&nodes);
        self.monitored = observers.remove(&self.self_index).unwrap_or_default();
        for (index, observers) in observers {
            let monitored = self.monitored.contains(&index);
            let peer = self.peers.entry(index).or_insert_with(|| {
                // A new peer is queried until it replies.
                self.unanswered.insert(index, now);
                PeerState::new(INTERVAL, now)
            });
            if monitored && !peer.monitored {
                peer.monitored_since = now;
                peer.restart_clock(now);
            }
            peer.suspected &= monitored;
            peer.monitored = monitored;
            peer.observers = observers;
        }
        self.dead.retain(|index| indexes.contains(index));
        self.accusers.retain(|index| indexes.contains(index));
        self.unanswered
            .retain(|index, _| indexes.contains(index) && !self.monitored.contains(index));
    }

    /// The peers that this node probes.
    pub fn monitored(&self) -> &BTreeSet<u32> {
        &self.monitored
    }

    /// Returns the indexes of all peers.
    pub fn peers(&self) -> impl Iterator<Item = u32> + '_ {
        self.peers.keys().copied()
    }

    /// The peers that this node suspects.
    pub fn suspected(&self) -> BTreeSet<u32> {
        let is_suspected = |index: &u32| self.peers.get(index).is_some_and(|peer| peer.suspected);
        self.monitored.iter().copied().filter(is_suspected).collect()
    }

    /// Creates the envelope of the next datagram to a peer. Returns `None` for an unknown peer.
    pub fn envelope(&mut self, receiver: u32, now: Duration) -> Option<Envelope> {
        let is_calm = self.offers_calm(receiver, now);
        let peer = self.peers.get_mut(&receiver)?;
        peer.sent = now;
        self.sequence += 1;
        self.sent.push_back((self.sequence, now));
        while self
            .sent
            .front()
            .is_some_and(|(_, at)| now.saturating_sub(*at) > MAX_ACK_AGE)
        {
            self.sent.pop_front();
        }
        let hold = peer
            .latest
            .map_or(Duration::ZERO, |latest| now.saturating_sub(latest.arrived));
        Some(Envelope {
            sender: self.self_index,
            receiver,
            boot: self.boot,
            sequence: self.sequence,
            ack_boot: peer.latest.map_or(0, |latest| latest.boot),
            ack_sequence: peer.latest.map_or(0, |latest| latest.sequence),
            hold_us: u32::try_from(hold.as_micros()).unwrap_or(u32::MAX),
            is_urgent: false,
            is_query: false,
            is_calm,
            is_alarm: self.is_alarmed,
        })
    }

    /// When this node sent the datagram with this sequence number, or `None` if it is unknown or too old.
    fn sent_at(&self, boot: u64, sequence: u64, now: Duration) -> Option<Duration> {
        if boot != self.boot {
            return None;
        }
        let index = self.sent.binary_search_by_key(&sequence, |(sent, _)| *sent);
        let (_, at) = self.sent.get(index.ok()?)?;
        (now.saturating_sub(*at) <= MAX_ACK_AGE).then_some(*at)
    }

    /// Handles the envelope of an authenticated datagram. Returns whether the datagram is fresh: it is not a
    /// duplicate, and acknowledges a recent datagram from this node. The peer's deadline counts from
    /// `arrived`, so it does not depend on when the datagram is read.
    pub fn receive(&mut self, envelope: &Envelope, arrived: Duration, now: Duration) -> bool {
        self.detect_starvation(now);
        if envelope.receiver != self.self_index || envelope.boot == 0 {
            return false;
        }
        let sent_at = self.sent_at(envelope.ack_boot, envelope.ack_sequence, now);
        let Some(peer) = self.peers.get_mut(&envelope.sender) else {
            return false;
        };
        let restarted = peer.latest.is_some_and(|latest| latest.boot != envelope.boot);
        match peer.latest {
            // The datagram is reordered, duplicated or replayed.
            Some(latest) if !restarted && envelope.sequence <= latest.sequence => return false,
            // The peer's boot ID has changed: either the peer has restarted, or this is a replay from an
            // earlier boot. Only a valid acknowledgement proves a restart. But if an acknowledgement were
            // always required, two restarted nodes would wait for each other forever. So the new boot ID is
            // also accepted if the peer is suspected, or has never sent its list of suspects.
            Some(_) if restarted && sent_at.is_none() && peer.report.is_some() && !peer.suspected => {
                return false;
            }
            _ => {}
        }
        peer.latest = Some(Latest {
            boot: envelope.boot,
            sequence: envelope.sequence,
            arrived,
        });
        if restarted {
            peer.responsive_since = None;
        }
        let Some(sent_at) = sent_at else {
            return false;
        };
        peer.last_ack = now;
        // Only a new acknowledgement of a recent datagram proves that the peer still receives this node's
        // datagrams.
        let is_recent = now.saturating_sub(sent_at) <= MAX_LIVENESS_AGE;
        let is_seen = envelope.ack_sequence > peer.acknowledged && is_recent;
        if is_seen {
            peer.acknowledged = envelope.ack_sequence;
            self.dirty |= peer.suspected;
            peer.handle_ack(arrived);
            let hold = Duration::from_micros(u64::from(envelope.hold_us));
            peer.rtt = Some(arrived.saturating_sub(sent_at).saturating_sub(hold));
            self.set_alive(envelope.sender, true);
            self.unanswered.remove(&envelope.sender);
            if now.saturating_sub(self.last_contact) > MAX_CONTACT_GAP {
                self.connected_since = now;
            }
            self.last_contact = now;
        }
        self.follow_flags(envelope, is_seen, now);
        true
    }

    fn set_alive(&mut self, index: u32, alive: bool) {
        let is_new = if alive {
            self.dead.remove(&index)
        } else {
            self.dead.insert(index)
        };
        self.dirty |= is_new;
        self.has_new_marks |= is_new;
        if !alive && let Some(peer) = self.peers.get_mut(&index) {
            peer.responsive_since = None;
        }
    }

    /// Whether the peer needs a reply at once, because it does not know this node's boot ID. Such replies are
    /// rate-limited.
    pub fn needs_immediate_reply(&self, envelope: &Envelope, now: Duration) -> bool {
        envelope.ack_boot != self.boot
            && self.peers.get(&envelope.sender).is_some_and(|peer| {
                peer.latest.is_some_and(|latest| latest.boot == envelope.boot)
                    && now.saturating_sub(peer.sent) >= INTERVAL / 4
            })
    }

    /// Records a peer's suspects. The datagram must be fresh.
    pub fn report(&mut self, sender: u32, suspected: &[u32], now: Duration) {
        if !suspected.is_empty() {
            self.hear_alarm(sender, now);
        }
        if let Some(peer) = self.peers.get_mut(&sender) {
            if suspected.is_empty() {
                self.accusers.remove(&sender);
            } else {
                self.accusers.insert(sender);
            }
            let suspected = suspected.iter().copied().collect();
            self.dirty |= peer
                .report
                .as_ref()
                .is_none_or(|(previous, _)| *previous != suspected);
            peer.report = Some((suspected, now));
        }
    }

    fn detect_starvation(&mut self, now: Duration) {
        if now.saturating_sub(self.last_call) > STARVED_AFTER {
            let peers = self.peers.values_mut().filter(|peer| !peer.suspected);
            peers.for_each(|peer| peer.restart_clock(now));
            self.awake_since = now;
        }
        self.last_call = now;
    }

    /// Updates which peers are suspected and which are marked as dead. Returns whether there is a new
    /// suspect, which should be broadcast at once.
    pub fn poll(&mut self, now: Duration) -> bool {
        self.detect_starvation(now);
        self.update_calm(now);
        let mut changed = false;
        for index in &self.monitored {
            if let Some(peer) = self.peers.get_mut(index)
                && !peer.suspected
                && !peer.is_relaxed
                && now >= peer.last_seen + peer.timeout.limit()
            {
                peer.suspected = true;
                peer.has_baseline = false;
                peer.responsive_since = None;
                changed = true;
            }
        }
        // Vote after changes, and also periodically, because reports expire.
        if changed || self.dirty || now >= self.next_verdicts {
            self.next_verdicts = now + INTERVAL;
            self.vote(now);
        }
        changed
    }

    /// When the next peer times out, or needs an urgent datagram.
    pub fn next_change(&self) -> Option<Duration> {
        let monitored = self.monitored.iter().filter_map(|index| self.peers.get(index));
        let waiting = monitored.filter(|peer| !peer.suspected && !peer.is_relaxed);
        let timeouts = waiting.map(|peer| peer.last_seen + peer.timeout.limit());
        timeouts.chain(self.next_urgent()).min()
    }

    /// Whether a peer is suspected, marked as dead, or unknown.
    pub fn is_suspected(&self, index: u32) -> bool {
        self.peers
            .get(&index)
            .is_none_or(|peer| peer.suspected || self.dead.contains(&index))
    }

    /// Whether a peer is suspected, or was not seen in the last two rounds.
    pub fn is_quiet(&self, index: u32, now: Duration) -> bool {
        let is_overdue = |peer: &PeerState| {
            peer.monitored && !peer.is_relaxed && now.saturating_sub(peer.last_seen) > INTERVAL * 5 / 2
        };
        self.is_suspected(index) || self.peers.get(&index).is_some_and(is_overdue)
    }

    /// The peers for which [`Self::is_quiet`] holds.
    pub fn quiet(&self, now: Duration) -> Vec<u32> {
        let candidates = self.monitored.union(&self.dead).copied();
        candidates.filter(|index| self.is_quiet(*index, now)).collect()
    }

    /// How long a peer has responded without interruption. `None` if it does not respond.
    pub fn responsive_for(&self, index: u32, now: Duration) -> Option<Duration> {
        let since = self.peers.get(&index)?.responsive_since?;
        Some(now.saturating_sub(since))
    }

    /// The time since a peer was last seen. `Duration::MAX` for an unknown peer.
    pub fn silence(&self, index: u32, now: Duration) -> Duration {
        let peer = self.peers.get(&index);
        peer.map_or(Duration::MAX, |peer| now.saturating_sub(peer.last_seen))
    }

    /// Whether the result of [`Self::alive`] may have changed since the last call.
    pub fn take_new_marks(&mut self) -> bool {
        std::mem::take(&mut self.has_new_marks)
    }

    /// Whether each peer is alive, by node index.
    pub fn alive(&self) -> BTreeMap<u32, bool> {
        self.peers()
            .map(|index| (index, !self.dead.contains(&index)))
            .collect()
    }

    /// The latest round-trip times of the peers that have responded, by node index.
    pub fn rtt(&self) -> BTreeMap<u32, Duration> {
        self.peers
            .iter()
            .filter_map(|(index, peer)| Some((*index, peer.rtt?)))
            .collect()
    }
}

#[cfg(test)]
mod tests;
