//! Records when this manager last heard from a leader, and which votes it promised to candidates. This record determines when the manager may vote or campaign. `elect.rs` runs the elections.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::types::*;

/// This member's contact with leaders, and its promises to candidates. One lock covers both, because an acknowledged leader relies on this member not voting for anybody else during the lease.
#[derive(Default)]
pub struct Hearing {
    heard: Mutex<Heard>,
}

#[derive(Default)]
struct Heard {
    /// The term and time of the last leader contact.
    leader: Option<(u64, Instant)>,
    /// The term of a leader whose last heartbeat said that it has no quorum.
    lacks_quorum: Option<u64>,
    /// When this member started again. The member may have promised a leader its lease just before.
    restarted: Option<Instant>,
    /// When the election timer was last reset.
    timer: Option<Instant>,
    /// The latest term in which this member voted or campaigned. Leaders of earlier terms are rejected.
    given_up_before: u64,
    /// This member is campaigning, and does not know the term yet.
    stands: bool,
    /// This member is running a pre-vote.
    asks: bool,
    /// This member has deferred to another candidate since the last leader contact.
    has_let_stand: bool,
}

impl Hearing {
    /// For a member that starts with `vote` on its disk. The promises of its last run still bind the member.
    pub fn after_start(vote: Option<Vote>) -> Hearing {
        let heard = Heard {
            restarted: vote.map(|_| Instant::now()),
            given_up_before: vote.map_or(0, |vote| vote.leader_id.term),
            ..Heard::default()
        };
        Hearing {
            heard: Mutex::new(heard),
        }
    }

    /// Records whether the leader of `term` reports a quorum. A leader without a quorum does not count as the swarm's leader.
    pub fn note_quorum(&self, term: u64, lacks_quorum: bool) {
        self.heard.lock().lacks_quorum = lacks_quorum.then_some(term);
    }

    /// Whether this member has not voted or campaigned in any term after `term`.
    pub fn stays_with(&self, term: u64) -> bool {
        self.heard.lock().stays_with(term)
    }

    /// Whether this member may currently owe a leader the promise not to vote for anybody else.
    pub fn is_bound(&self, lease: Duration) -> bool {
        self.heard.lock().is_bound(lease)
    }

    /// Records contact with the leader of `term`. Returns false if this member no longer accepts that term.
    pub fn heard(&self, term: u64) -> bool {
        let mut heard = self.heard.lock();
        if !heard.stays_with(term) {
            return false;
        }
        let now = Instant::now();
        heard.leader = Some((term, now));
        heard.timer = Some(now);
        heard.has_let_stand = false;
        true
    }

    /// Must be called before this member votes in `term`. Returns false if it is still bound by a leader's lease.
    pub fn gives_up(&self, term: u64, lease: Duration) -> bool {
        let mut heard = self.heard.lock();
        if heard.is_bound(lease) {
            return false;
        }
        heard.given_up_before = heard.given_up_before.max(term);
        true
    }

    /// Must be called before this member campaigns. If it returns true, [`Self::stands_in`] must follow.
    pub fn may_stand(&self, lease: Duration) -> bool {
        let mut heard = self.heard.lock();
        if heard.within(lease) {
            return false;
        }
        heard.stands = true;
        true
    }

    pub fn stands_in(&self, term: u64) {
        let mut heard = self.heard.lock();
        heard.stands = false;
        heard.given_up_before = heard.given_up_before.max(term);
    }

    /// Handles another member's pre-vote. Simultaneous candidates split the vote, so this member lets the other go first. If both are in a pre-vote, the longer log goes first, then the greater Raft id. Defers only once until the next leader contact, so that a member that cannot win does not block the others.
    pub fn lets_stand(&self, other: (Option<LogId>, u64), own: (Option<LogId>, u64)) {
        let mut heard = self.heard.lock();
        let goes_first = if heard.asks { other > own } else { other.0 >= own.0 };
        if goes_first && !heard.has_let_stand {
            heard.has_let_stand = true;
            heard.timer = Some(Instant::now());
        }
    }

    pub(super) fn asks(&self, asks: bool) {
        self.heard.lock().asks = asks;
    }

    /// Resets the election timer after a vote, to give the candidate time to win.
    pub fn voted(&self) {
        self.heard.lock().timer = Some(Instant::now());
    }

    /// Whether there was leader contact within `period`.
    pub fn within(&self, period: Duration) -> bool {
        self.heard.lock().within(period)
    }

    /// The last leader's term, if it made contact within `period` and has a quorum.
    pub fn leader_within(&self, period: Duration) -> Option<u64> {
        let heard = self.heard.lock();
        let (term, _) = heard.leader.filter(|_| heard.within(period))?;
        (heard.lacks_quorum != Some(term)).then_some(term)
    }

    pub(super) fn timer(&self) -> Option<Instant> {
        self.heard.lock().timer
    }
}

impl Heard {
    fn stays_with(&self, term: u64) -> bool {
        !self.stands && term >= self.given_up_before
    }

    fn is_bound(&self, lease: Duration) -> bool {
        self.within(lease) || self.restarted.is_some_and(|at| at.elapsed() < lease)
    }

    fn within(&self, period: Duration) -> bool {
        self.leader.is_some_and(|(_, at)| at.elapsed() < period)
    }
}

#[cfg(test)]
mod tests {
    use openraft::CommittedLeaderId;

    use super::*;
    use crate::raft::timing::LEASE;

    fn log_id(term: u64, index: u64) -> Option<LogId> {
        Some(LogId::new(CommittedLeaderId::new(term, 1), index))
    }

    #[test]
    fn a_leader_that_was_given_up_is_heard_no_more() {
        let (hearing, lease) = (Hearing::default(), Duration::from_secs(3600));
        assert!(hearing.heard(2));
        assert!(!hearing.gives_up(3, lease) && !hearing.may_stand(lease));
        assert!(hearing.heard(2), "the refusal changed nothing");
        assert!(hearing.gives_up(3, Duration::ZERO), "it hands over");
        assert!(!hearing.heard(2) && hearing.heard(3));
        assert!(hearing.may_stand(Duration::ZERO));
        assert!(!hearing.heard(9), "its own term is not known yet");
        hearing.stands_in(5);
        assert!(!hearing.heard(4) && hearing.heard(5));
        assert_eq!(hearing.leader_within(lease), Some(5));
    }

    #[tokio::test(start_paused = true)]
    async fn promises_outlast_a_restart() {
        let lease = LEASE;
        let hearing = Hearing::after_start(Some(Vote::new(5, 2)));
        assert!(!hearing.heard(4), "the member has voted in term 5");
        assert!(!hearing.gives_up(6, lease), "a leader may rely on the lease");
        tokio::time::advance(lease).await;
        assert!(hearing.gives_up(6, lease));
        assert!(Hearing::after_start(None).gives_up(1, lease));
    }

    #[test]
    fn of_two_that_want_to_stand_one_waits() {
        let waits = |asks: bool, other: (Option<LogId>, u64), own: (Option<LogId>, u64)| {
            let hearing = Hearing::default();
            hearing.asks(asks);
            hearing.lets_stand(other, own);
            hearing.timer().is_some()
        };
        let log = log_id(2, 10);
        assert!(waits(false, (log, 1), (log, 2)) && waits(false, (log, 2), (log, 1)));
        assert!(!waits(true, (log, 1), (log, 2)) && waits(true, (log, 2), (log, 1)));
        assert!(!waits(false, (log_id(2, 9), 3), (log, 2)), "it cannot win");
    }

    #[test]
    fn one_that_cannot_win_keeps_nobody_from_standing() {
        let hearing = Hearing::default();
        hearing.lets_stand((None, 1), (None, 2));
        let first = hearing.timer();
        assert!(first.is_some());
        hearing.lets_stand((None, 1), (None, 2));
        assert_eq!(hearing.timer(), first);
    }
}
