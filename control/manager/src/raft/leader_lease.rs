//! Records this manager's last contact with a leader, and the last term in which it voted. These determine
//! when the manager may vote or campaign. `election.rs` runs the elections.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::types::*;

/// Tracks this member's contact with leaders, and its votes. One lock protects both, because a member that
/// has acknowledged a leader must not vote for anybody else until that leader's lease expires.
#[derive(Default)]
pub struct LeaderLease {
    state: Mutex<LeaseState>,
}

#[derive(Default)]
struct LeaseState {
    /// The term and time of the last leader contact.
    leader: Option<(u64, Instant)>,
    /// The leader's term, if its last heartbeat said that it has no quorum.
    lacks_quorum: Option<u64>,
    /// When this member restarted. The member may have granted a lease to a leader just before that.
    restarted: Option<Instant>,
    /// When the election timer was last reset.
    timer: Option<Instant>,
    /// The latest term in which this member voted or campaigned. Leaders of earlier terms are rejected.
    min_term: u64,
    /// Whether this member has begun a campaign whose term is not known yet.
    is_campaigning: bool,
    /// Whether this member is running a pre-vote.
    is_pre_voting: bool,
    /// Whether this member has let another candidate go first since the last leader contact.
    has_deferred: bool,
}

impl LeaderLease {
    /// Creates the lease state of a starting member. `vote` is the vote on its disk. That vote still applies,
    /// and so does any lease that the member may have granted just before the restart.
    pub fn new(vote: Option<Vote>) -> LeaderLease {
        let state = LeaseState {
            restarted: vote.map(|_| Instant::now()),
            min_term: vote.map_or(0, |vote| vote.leader_id.term),
            ..LeaseState::default()
        };
        LeaderLease {
            state: Mutex::new(state),
        }
    }

    /// Records whether the leader of `term` says that it has lost its quorum. A leader without a quorum does
    /// not count as the swarm's leader.
    pub fn record_quorum(&self, term: u64, lacks_quorum: bool) {
        self.state.lock().lacks_quorum = lacks_quorum.then_some(term);
    }

    /// Whether this member accepts a leader of `term`. Returns false once it has voted or campaigned in a
    /// later term.
    pub fn accepts_term(&self, term: u64) -> bool {
        self.state.lock().accepts_term(term)
    }

    /// Whether a leader's lease may still be active. If so, this member must not vote for another candidate.
    pub fn is_bound(&self, lease: Duration) -> bool {
        self.state.lock().is_bound(lease)
    }

    /// Records contact with the leader of `term`. Returns false if this member no longer accepts that term.
    pub fn record_contact(&self, term: u64) -> bool {
        let mut state = self.state.lock();
        if !state.accepts_term(term) {
            return false;
        }
        let now = Instant::now();
        state.leader = Some((term, now));
        state.timer = Some(now);
        state.has_deferred = false;
        true
    }

    /// Must be called before this member votes in `term`. Returns false if a leader's lease still forbids the
    /// vote. Otherwise returns true, and this member rejects leaders of earlier terms from then on.
    pub fn try_release(&self, term: u64, lease: Duration) -> bool {
        let mut state = self.state.lock();
        if state.is_bound(lease) {
            return false;
        }
        state.min_term = state.min_term.max(term);
        true
    }

    /// Must be called before this member campaigns. Returns false if a leader has contacted this member
    /// within `lease`. If it returns true, the caller must call [`Self::set_campaign_term`] afterwards.
    pub fn try_begin_campaign(&self, lease: Duration) -> bool {
        let mut state = self.state.lock();
        if state.has_contact_within(lease) {
            return false;
        }
        state.is_campaigning = true;
        true
    }

    pub fn set_campaign_term(&self, term: u64) {
        let mut state = self.state.lock();
        state.is_campaigning = false;
        state.min_term = state.min_term.max(term);
    }

    /// Handles another member's pre-vote by letting that member campaign first, because simultaneous
    /// candidates split the vote. The other member goes first only if its log is at least as recent as this
    /// member's. If both are in a pre-vote and their logs are equal, the greater Raft id goes first. This
    /// member defers only once until it next hears from a leader, so that a member that cannot win does not
    /// block the others.
    pub fn defer_to_candidate(&self, other: (Option<LogId>, u64), local: (Option<LogId>, u64)) {
        let mut state = self.state.lock();
        let has_priority = if state.is_pre_voting {
            other > local
        } else {
            other.0 >= local.0
        };
        if has_priority && !state.has_deferred {
            state.has_deferred = true;
            state.timer = Some(Instant::now());
        }
    }

    pub(super) fn set_pre_voting(&self, is_pre_voting: bool) {
        self.state.lock().is_pre_voting = is_pre_voting;
    }

    /// Resets the election timer after a vote, to give the candidate time to win.
    pub fn record_vote(&self) {
        self.state.lock().timer = Some(Instant::now());
    }

    /// Whether there was leader contact within `period`.
    pub fn has_contact_within(&self, period: Duration) -> bool {
        self.state.lock().has_contact_within(period)
    }

    /// The last leader's term, if it made contact within `period` and has a quorum.
    pub fn leader_within(&self, period: Duration) -> Option<u64> {
        let state = self.state.lock();
        let (term, _) = state.leader.filter(|_| state.has_contact_within(period))?;
        (state.lacks_quorum != Some(term)).then_some(term)
    }

    pub(super) fn timer(&self) -> Option<Instant> {
        self.state.lock().timer
    }
}

impl LeaseState {
    fn accepts_term(&self, term: u64) -> bool {
        !self.is_campaigning && term >= self.min_term
    }

    fn is_bound(&self, lease: Duration) -> bool {
        self.has_contact_within(lease) || self.restarted.is_some_and(|at| at.elapsed() < lease)
    }

    fn has_contact_within(&self, period: Duration) -> bool {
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
    fn released_leader_is_rejected() {
        let lease = LeaderLease::default();
        let duration = Duration::from_secs(3600);
        assert!(lease.record_contact(2));
        assert!(!lease.try_release(3, duration) && !lease.try_begin_campaign(duration));
        assert!(lease.record_contact(2), "the refusal changed nothing");
        assert!(lease.try_release(3, Duration::ZERO), "it hands over");
        assert!(!lease.record_contact(2) && lease.record_contact(3));
        assert!(lease.try_begin_campaign(Duration::ZERO));
        assert!(!lease.record_contact(9), "its own term is not known yet");
        lease.set_campaign_term(5);
        assert!(!lease.record_contact(4) && lease.record_contact(5));
        assert_eq!(lease.leader_within(duration), Some(5));
    }

    #[tokio::test(start_paused = true)]
    async fn lease_survives_restart() {
        let duration = LEASE;
        let lease = LeaderLease::new(Some(Vote::new(5, 2)));
        assert!(!lease.record_contact(4), "the member has voted in term 5");
        assert!(!lease.try_release(6, duration), "a leader may rely on the lease");
        tokio::time::advance(duration).await;
        assert!(lease.try_release(6, duration));
        assert!(LeaderLease::new(None).try_release(1, duration));
    }

    #[test]
    fn one_of_two_candidates_defers() {
        let waits = |is_pre_voting: bool, other: (Option<LogId>, u64), own: (Option<LogId>, u64)| {
            let lease = LeaderLease::default();
            lease.set_pre_voting(is_pre_voting);
            lease.defer_to_candidate(other, own);
            lease.timer().is_some()
        };
        let log = log_id(2, 10);
        assert!(waits(false, (log, 1), (log, 2)) && waits(false, (log, 2), (log, 1)));
        assert!(!waits(true, (log, 1), (log, 2)) && waits(true, (log, 2), (log, 1)));
        assert!(!waits(false, (log_id(2, 9), 3), (log, 2)), "it cannot win");
    }

    #[test]
    fn unelectable_candidate_does_not_block_campaigns() {
        let lease = LeaderLease::default();
        lease.defer_to_candidate((None, 1), (None, 2));
        let first = lease.timer();
        assert!(first.is_some());
        lease.defer_to_candidate((None, 1), (None, 2));
        assert_eq!(lease.timer(), first);
    }
}
