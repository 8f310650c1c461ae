//! Numbers the leader's heartbeat rounds, and remembers the last round that each member acknowledged. Also
//! decides whether a set of members is a quorum. `heartbeat.rs` requests the rounds and sends the heartbeats.
//!
//! Rounds use numbers instead of times, because the clock of a paused virtual machine stops, and old
//! acknowledgements would look fresh afterwards.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::{Notify, watch};

/// One round of heartbeats. Later rounds compare greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Round {
    term: u64,
    number: u64,
}

#[derive(Default)]
pub struct Rounds {
    /// The number of the last round that began.
    last_started: AtomicU64,
    requested: Notify,
    /// The last round that each member acknowledged, by Raft id.
    acks: watch::Sender<BTreeMap<u64, Round>>,
}

impl Rounds {
    /// Requests a round that begins after this call. All callers get the same round until that round begins.
    pub fn request(&self, term: u64) -> Round {
        let number = self.last_started.load(Ordering::SeqCst) + 1;
        self.requested.notify_one();
        Round { term, number }
    }

    /// Waits until a round is requested.
    pub async fn wait_for_request(&self) {
        self.requested.notified().await;
    }

    /// Starts the next round. Call this before sending the round's first heartbeat.
    pub fn begin(&self, term: u64) -> Round {
        let number = self.last_started.fetch_add(1, Ordering::SeqCst) + 1;
        Round { term, number }
    }

    /// Records that a member acknowledged `round`. Acknowledgements may arrive out of order.
    pub fn record_ack(&self, raft_id: u64, round: Round) {
        self.acks.send_modify(|acks| {
            let last = acks.entry(raft_id).or_insert(round);
            *last = round.max(*last);
        });
    }

    /// Returns the members that acknowledged this round, or a later round of the same term.
    pub fn acked_members(&self, round: Round) -> BTreeSet<u64> {
        let acks = self.acks.borrow();
        let fresh = acks
            .iter()
            .filter(|(_, last)| last.term == round.term && last.number >= round.number);
        fresh.map(|(id, _)| *id).collect()
    }

    /// Returns a receiver that is notified of every acknowledgement.
    pub fn subscribe(&self) -> watch::Receiver<BTreeMap<u64, Round>> {
        self.acks.subscribe()
    }
}

/// Whether `present` holds a majority of every set of voters. There are two sets while the members change.
pub fn is_quorum(voters: &[BTreeSet<u64>], present: &BTreeSet<u64>) -> bool {
    voters
        .iter()
        .all(|set| set.intersection(present).count() > set.len() / 2)
}

/// Whether the members in `present` can commit the removal of the voter `leaving`, and still form a quorum
/// afterwards.
pub fn keeps_quorum(voters: &[BTreeSet<u64>], leaving: u64, present: &BTreeSet<u64>) -> bool {
    let mut remaining = voters.last().cloned().unwrap_or_default();
    remaining.remove(&leaving);
    is_quorum(voters, present) && is_quorum(&[remaining], present)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_acks_after_request_count() {
        let rounds = Rounds::default();
        let earlier = rounds.begin(4);
        let requested = rounds.request(4);
        let shared = rounds.request(4);
        assert_eq!(requested, shared);
        rounds.record_ack(2, earlier);
        assert!(rounds.acked_members(requested).is_empty());
        rounds.record_ack(2, rounds.begin(4));
        rounds.record_ack(2, earlier);
        rounds.record_ack(3, rounds.begin(5));
        assert_eq!(rounds.acked_members(requested), BTreeSet::from([2]));
    }

    #[test]
    fn a_removal_needs_a_quorum_before_and_after() {
        let keeps = |count: u64, present: &[u64]| {
            keeps_quorum(
                &[(1..=count).collect()],
                count,
                &present.iter().copied().collect(),
            )
        };
        assert!(keeps(3, &[1, 2]) && keeps(3, &[1, 2, 3]) && keeps(4, &[1, 2, 4]));
        assert!(!keeps(3, &[1, 3]) && !keeps(1, &[1]));
        assert!(!keeps(4, &[1, 2]), "two of four cannot commit the removal");
    }
}
