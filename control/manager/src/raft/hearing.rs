//! Records when this manager last heard from a leader, and which votes it promised to candidates. This record determines when the
//! manager may vote or stand for election. `elect.rs` runs the elections.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::types::*;

/// What this member hears of leaders, and what it promised to candidates. One lock for both: a leader that was told that it is heard
/// relies on it that this member votes for nobody else as long as the lease lasts.
#[derive(Default)]
pub struct Hearing {
    heard: Mutex<Heard>,
}

#[derive(Default)]
struct Heard {
    /// Who spoke last, by its term, and when.
    leader: Option<(u64, Instant)>,
    /// The term of a leader that said in its last pulse that no quorum hears it.
    lacks_quorum: Option<u64>,
    /// When this member started again. The member may have promised a leader its lease just before.
    restarted: Option<Instant>,
    /// When the election timer last started anew.
    timer: Option<Instant>,
    /// This member voted or stood in this term: leaders of earlier ones are none any more.
    given_up_before: u64,
    /// This member stands, and does not know yet in which term.
    stands: bool,
    /// This member is asking the others whether it may stand.
    asks: bool,
    /// It has let another stand first since it heard a leader.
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

    /// Notes what the leader of a term says about its quorum. A leader without a quorum does not count as the swarm's leader.
    pub fn note_quorum(&self, term: u64, lacks_quorum: bool) {
        self.heard.lock().lacks_quorum = lacks_quorum.then_some(term);
    }

    /// Whether this member has voted or stood in no term after `term`.
    pub fn stays_with(&self, term: u64) -> bool {
        self.heard.lock().stays_with(term)
    }

    /// Whether this member may have promised a leader to vote for nobody else now.
    pub fn is_bound(&self, lease: Duration) -> bool {
        self.heard.lock().is_bound(lease)
    }

    /// The leader of a term spoke. False: this member has given it up.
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

    /// To be asked before this member votes in a term. False: a leader spoke within the lease, and this member stays with it.
    pub fn gives_up(&self, term: u64, lease: Duration) -> bool {
        let mut heard = self.heard.lock();
        if heard.is_bound(lease) {
            return false;
        }
        heard.given_up_before = heard.given_up_before.max(term);
        true
    }

    /// To be asked before this member stands; then [`Self::stands_in`] must follow.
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

    /// Another member asks whether it may stand. Two that stand at the same time take each other's votes away, so this one lets
    /// it stand first; of two that ask at the same time, the one with the longer log, or else the greater Raft id, stands. Once only
    /// until a leader is heard: one that cannot win must not keep others from standing.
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

    /// Somebody was voted for: give it time to win.
    pub fn voted(&self) {
        self.heard.lock().timer = Some(Instant::now());
    }

    /// Whether a leader spoke not longer ago than that.
    pub fn within(&self, period: Duration) -> bool {
        self.heard.lock().within(period)
    }

    /// The term of the leader that spoke last, if that was not longer ago and the leader has a quorum.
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
