//! The contact with the peers that this node does not probe. A *query* asks such a peer for its state. This
//! file decides which peers are queried, and which paths count as broken.
//!
//! A datagram counts only if it acknowledges a recent datagram from its receiver. After a pause, the receiver
//! therefore ignores the first datagram, and replies with a query. News from such a peer takes one more round
//! trip.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::time::Duration;

use super::{FailureDetector, INTERVAL};
use crate::core::message::Envelope;
use crate::core::path_fault::Silence;

/// The shortest time between two regular queries to one peer.
const QUERY_INTERVAL: Duration = Duration::from_secs(1);
/// A path fault is reported when no packets have passed between two nodes for this long. The timeout allows
/// for several lost datagrams.
const PATH_TIMEOUT: Duration = Duration::from_secs(5);

impl FailureDetector {
    /// Returns the peers to query in this round: `partners`, the peers that have not replied, the peers in
    /// doubt with their observers, and one other peer in turn. The last one finds broken paths and missed
    /// changes.
    pub fn take_queries(&mut self, partners: &BTreeSet<u32>, now: Duration) -> Vec<u32> {
        let mut wanted = partners.clone();
        wanted.extend(self.unanswered.keys());
        for index in self.doubted(now) {
            wanted.insert(index);
            wanted.extend(
                self.peers
                    .get(&index)
                    .into_iter()
                    .flat_map(|peer| &peer.observers),
            );
        }
        wanted.extend(self.next_in_turn());
        let mut due = Vec::new();
        for index in wanted {
            if let Some(peer) = self.peers.get_mut(&index)
                && !peer.monitored
                && now >= peer.next_query
            {
                peer.next_query = now + QUERY_INTERVAL;
                self.unanswered.entry(index).or_insert(now);
                due.push(index);
            }
        }
        due
    }

    fn next_in_turn(&mut self) -> Option<u32> {
        let later = self
            .peers
            .range((Bound::Excluded(self.last_in_turn), Bound::Unbounded));
        let (&next, _) = later.chain(&self.peers).find(|(_, peer)| !peer.monitored)?;
        self.last_in_turn = next;
        Some(next)
    }

    /// Whether to reply with a query, because the datagram is from a peer that this node does not probe, and
    /// acknowledges nothing recent. Such replies are rate-limited. Urgent datagrams have their own limit,
    /// because the reply to another datagram waits for the peer's next round.
    pub fn take_reply_query(&mut self, envelope: &Envelope, now: Duration) -> bool {
        let is_stale = self
            .sent_at(envelope.ack_boot, envelope.ack_sequence, now)
            .is_none();
        let Some(peer) = self.peers.get_mut(&envelope.sender) else {
            return false;
        };
        let next = &mut peer.next_reply_query[usize::from(envelope.is_urgent)];
        let is_due = is_stale && !peer.monitored && envelope.receiver == self.self_index && now >= *next;
        if is_due {
            *next = now + INTERVAL / 4;
        }
        is_due
    }

    /// Returns the peers with a broken path, by node index, each with the direction in which packets are
    /// lost. A peer that this node does not probe is included only after it has left queries unanswered.
    pub fn silences(&self, now: Duration) -> BTreeMap<u32, Silence> {
        let is_long_ago = |at: Duration| now.saturating_sub(at.max(self.awake_since)) > PATH_TIMEOUT;
        let silence = |index: &u32| {
            let peer = self.peers.get(index)?;
            let expected_since = self
                .unanswered
                .get(index)
                .copied()
                .unwrap_or(peer.monitored_since);
            if !is_long_ago(expected_since) {
                None
            } else if peer.latest.is_none_or(|latest| is_long_ago(latest.arrived)) {
                Some((*index, Silence::Inbound))
            } else {
                is_long_ago(peer.last_ack).then_some((*index, Silence::Outbound))
            }
        };
        self.monitored
            .iter()
            .chain(self.unanswered.keys())
            .filter_map(silence)
            .collect()
    }
}
