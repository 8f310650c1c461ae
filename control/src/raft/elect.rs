//! Elections: when a manager that hears no leader stands for election, which of two goes first, and how long it waits after a
//! lost election. The shortest and longest timeout: `group.rs` (`Timing`). Answers to requests for votes: `rpc/server/raft.rs`.
//!
//! openraft 0.9 has no pre-vote, so its own elections are off: a member that hears no leader asks the others whether they hear
//! one, and stands only when a quorum hears none and its log is good enough to win. So a member that was cut off does not
//! depose the leader when it returns (Ongaro's thesis, 9.6).

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::time::Instant;

use super::group::{Group, Timing};
use super::rounds::is_quorum;
use super::types::*;
use crate::rpc::channel::within;
use crate::rpc::wire::{Candidate, PreVoteRequest};

/// Milliseconds would do for a member in reach; one that is not must not hold the election up.
const ASK_TIMEOUT: Duration = Duration::from_millis(500);
const LOOK: Duration = Duration::from_millis(50);
/// The longest pause before members that heard a leader are asked again.
const ASK_AGAIN: Duration = Duration::from_millis(200);
/// Doublings of the election timeout at most.
const DOUBLINGS: u32 = 3;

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
        self.lock().lacks_quorum = lacks_quorum.then_some(term);
    }

    /// Whether this member has voted or stood in no term after `term`.
    pub fn stays_with(&self, term: u64) -> bool {
        self.lock().stays_with(term)
    }

    /// Whether this member may have promised a leader to vote for nobody else now.
    pub fn is_bound(&self, lease: Duration) -> bool {
        self.lock().is_bound(lease)
    }

    /// The leader of a term spoke. False: this member has given it up.
    pub fn heard(&self, term: u64) -> bool {
        let mut heard = self.lock();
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
        let mut heard = self.lock();
        if heard.is_bound(lease) {
            return false;
        }
        heard.given_up_before = heard.given_up_before.max(term);
        true
    }

    /// To be asked before this member stands; then [`Self::stands_in`] must follow.
    pub fn may_stand(&self, lease: Duration) -> bool {
        let mut heard = self.lock();
        if heard.within(lease) {
            return false;
        }
        heard.stands = true;
        true
    }

    pub fn stands_in(&self, term: u64) {
        let mut heard = self.lock();
        heard.stands = false;
        heard.given_up_before = heard.given_up_before.max(term);
    }

    /// Another member asks whether it may stand. Two that stand at the same time take each other's votes away, so this one lets
    /// it stand first; of two that ask at the same time, the one with the longer log, or else the greater Raft id, stands. Once only
    /// until a leader is heard: one that cannot win must not keep others from standing.
    pub fn lets_stand(&self, other: (Option<LogId>, u64), own: (Option<LogId>, u64)) {
        let mut heard = self.lock();
        let goes_first = if heard.asks { other > own } else { other.0 >= own.0 };
        if goes_first && !heard.has_let_stand {
            heard.has_let_stand = true;
            heard.timer = Some(Instant::now());
        }
    }

    fn asks(&self, asks: bool) {
        self.lock().asks = asks;
    }

    /// Somebody was voted for: give it time to win.
    pub fn voted(&self) {
        self.lock().timer = Some(Instant::now());
    }

    /// Whether a leader spoke not longer ago than that.
    pub fn within(&self, period: Duration) -> bool {
        self.lock().within(period)
    }

    /// The term of the leader that spoke last, if that was not longer ago and the leader has a quorum.
    pub fn leader_within(&self, period: Duration) -> Option<u64> {
        let heard = self.lock();
        let (term, _) = heard.leader.filter(|_| heard.within(period))?;
        (heard.lacks_quorum != Some(term)).then_some(term)
    }

    fn timer(&self) -> Option<Instant> {
        self.lock().timer
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, Heard> {
        self.heard
            .lock()
            .unwrap_or_else(std::sync::PoisonError::into_inner)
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

/// One member's answer. A member that did not answer has none.
pub struct Answer {
    pub raft_id: u64,
    pub hears_leader: bool,
    pub last_log_id: Option<LogId>,
}

/// Whether to stand: a majority of every voter set (two while the membership changes) hears no leader and has no
/// longer log than ours. `own` counts as such an answer.
pub fn may_stand(own: u64, own_last: Option<LogId>, voters: &[BTreeSet<u64>], answers: &[Answer]) -> bool {
    let willing: BTreeSet<u64> = answers
        .iter()
        .filter(|answer| !answer.hears_leader && answer.last_log_id <= own_last)
        .map(|answer| answer.raft_id)
        .chain([own])
        .collect();
    is_quorum(voters, &willing)
}

/// When this member stands next.
struct Clock {
    /// The timeout runs from here on, or from when a leader was last heard.
    start: Instant,
    timeout: Duration,
    /// Elections since a leader was last heard that made none.
    lost: u32,
    /// Not to be asked before.
    again: Instant,
}

impl Clock {
    fn new(timing: &Timing) -> Clock {
        Clock {
            start: Instant::now(),
            timeout: draw(timing, 0),
            lost: 0,
            again: Instant::now(),
        }
    }

    fn rests(&mut self) {
        (self.start, self.lost) = (Instant::now(), 0);
    }

    fn is_due(&self, heard: Option<Instant>) -> bool {
        let since = heard.map_or(self.start, |heard| heard.max(self.start));
        since.elapsed() >= self.timeout && Instant::now() >= self.again
    }

    fn stood(&mut self, timing: &Timing) {
        self.lost += 1;
        self.start = Instant::now();
        self.timeout = draw(timing, self.lost);
    }

    /// Too few were willing. They may be in a moment: each has heard the leader at another time.
    fn was_refused(&mut self) {
        self.again = Instant::now() + rand::random_range(LOOK..ASK_AGAIN);
    }
}

/// Longer after each election that made no leader: where members take their time to vote, another election only takes away the
/// votes that are on their way.
fn draw(timing: &Timing, lost: u32) -> Duration {
    rand::random_range(timing.election_min..timing.election_max) * (1 << lost.min(DOUBLINGS))
}

/// Runs until the Raft core stops.
pub async fn elections(group: Arc<Group>) {
    let timing = group.timing();
    let mut clock = Clock::new(timing);
    let mut has_stood = false;
    loop {
        tokio::time::sleep(LOOK).await;
        let metrics = group.raft().metrics().borrow().clone();
        if metrics.running_state.is_err() {
            return;
        }
        let membership = metrics.membership_config.membership().clone();
        let voters = membership.get_joint_config();
        let votes = voters.iter().any(|set| set.contains(&group.raft_id()));
        if group.leads() || !votes {
            clock.rests();
            continue;
        }
        if !group.may_lead(group.last_log_id()) {
            // Others know more than this member has, or were not asked yet.
            clock.start = Instant::now();
            continue;
        }
        if group.hearing().within(timing.lease) {
            clock.lost = 0;
        }
        let alone = voters.iter().all(|set| set.len() == 1);
        let at_once = alone && clock.lost == 0;
        if !at_once && !clock.is_due(group.hearing().timer()) {
            continue;
        }
        if metrics.state.is_leader() && !alone {
            // Leads, but has lost its quorum: openraft keeps trying by itself, and nobody else can be asked.
            clock.rests();
            continue;
        }
        if !alone && !pre_vote(&group, &membership).await {
            clock.was_refused();
            continue;
        }
        if !at_once && !clock.is_due(group.hearing().timer()) {
            // Another asked meanwhile, and stands first.
            continue;
        }
        tracing::info!(
            raft_id = group.raft_id(),
            lost = clock.lost,
            "standing for election"
        );
        if let Err(error) = stand(&group, &mut has_stood).await {
            let error = &error as &dyn std::error::Error;
            tracing::warn!(error, "the Raft core does not run");
            return;
        }
        clock.stood(timing);
    }
}

/// Returns when this member has voted for itself.
async fn stand(group: &Group, has_stood: &mut bool) -> Result<(), openraft::error::Fatal<u64>> {
    if !group.hearing().may_stand(group.timing().lease) {
        return Ok(());
    }
    if !std::mem::replace(has_stood, true) {
        group.leap().await?;
    }
    let raft = group.raft();
    raft.trigger().elect().await?;
    let term = raft
        .with_raft_state(|state| state.vote_ref().leader_id().term)
        .await?;
    group.hearing().stands_in(term);
    Ok(())
}

async fn pre_vote(group: &Group, membership: &Membership) -> bool {
    group.hearing().asks(true);
    let may = ask_all(group, membership).await;
    group.hearing().asks(false);
    may
}

async fn ask_all(group: &Group, membership: &Membership) -> bool {
    let own_last = group.last_log_id();
    let voters = membership.get_joint_config();
    let others: BTreeSet<u64> = voters
        .iter()
        .flatten()
        .copied()
        .filter(|id| *id != group.raft_id())
        .collect();
    let asked = others.into_iter().filter_map(|id| {
        membership
            .get_node(&id)
            .map(|member| ask(group, id, member, own_last))
    });
    let mut asked: FuturesUnordered<_> = asked.collect();
    let mut answers = Vec::new();
    // Not all: the leader that died answers nobody.
    while !may_stand(group.raft_id(), own_last, voters, &answers) {
        match asked.next().await {
            Some(answer) => answers.extend(answer),
            None => return false,
        }
    }
    // Answers take time, and the leader may have spoken since.
    !group.hears_leader()
}

async fn ask(group: &Group, raft_id: u64, member: &Member, own_last: Option<LogId>) -> Option<Answer> {
    let mut client = group.peers().pulse(member).ok()?;
    let request = PreVoteRequest {
        stands: Some(Candidate {
            last_log_id: own_last.map(Into::into),
        }),
    };
    let call = client.pre_vote(within(request, ASK_TIMEOUT));
    let reply = tokio::time::timeout(ASK_TIMEOUT, call)
        .await
        .ok()?
        .ok()?
        .into_inner();
    Some(Answer {
        raft_id,
        hears_leader: reply.hears_leader,
        last_log_id: reply.last_log_id.map(Into::into),
    })
}

#[cfg(test)]
mod tests {
    use openraft::CommittedLeaderId;

    use super::*;

    fn log_id(term: u64, index: u64) -> Option<LogId> {
        Some(LogId::new(CommittedLeaderId::new(term, 1), index))
    }

    fn answer(raft_id: u64, hears_leader: bool, last_log_id: Option<LogId>) -> Answer {
        Answer {
            raft_id,
            hears_leader,
            last_log_id,
        }
    }

    #[test]
    fn standing_needs_a_majority_that_hears_no_leader_and_is_not_ahead() {
        let voters = [BTreeSet::from([1, 2, 3])];
        let stand = |answers: &[Answer]| may_stand(1, log_id(2, 10), &voters, answers);
        assert!(!stand(&[]));
        assert!(stand(&[answer(2, false, log_id(2, 10))]));
        assert!(!stand(&[
            answer(2, true, log_id(2, 10)),
            answer(3, true, log_id(2, 10))
        ]));
        assert!(!stand(&[answer(2, false, log_id(2, 11))]));
        assert!(!stand(&[answer(2, false, log_id(3, 1))]));
        assert!(stand(&[
            answer(2, true, log_id(2, 9)),
            answer(3, false, log_id(2, 9))
        ]));
        assert!(!stand(&[answer(9, false, None)]));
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
        let lease = Timing::default().lease;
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

    #[test]
    fn timeouts_grow_with_elections_that_made_no_leader() {
        let timing = Timing::default();
        for lost in 0..10 {
            let growth = 1 << lost.min(DOUBLINGS);
            let range = timing.election_min * growth..timing.election_max * growth;
            assert!(range.contains(&draw(&timing, lost)), "{lost}");
        }
    }

    #[test]
    fn both_sets_of_a_joint_membership_count() {
        let voters = [BTreeSet::from([1, 2, 3]), BTreeSet::from([1, 4, 5])];
        let none = |id| answer(id, false, None);
        assert!(!may_stand(1, log_id(1, 1), &voters, &[none(2)]));
        assert!(may_stand(1, log_id(1, 1), &voters, &[none(2), none(5)]));
    }
}
