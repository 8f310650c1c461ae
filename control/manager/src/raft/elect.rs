//! Runs elections. Decides when a manager without a leader campaigns, which of two candidates goes first, and how long a loser waits. `timing.rs` sets the range of timeouts, and `control/src/raft/answer.rs` handles vote requests.
//!
//! openraft 0.9 has no pre-vote, so its own elections are disabled. A member that has lost contact with the leader first polls the others. It becomes a candidate only if a quorum has lost contact too, and if its own log is recent enough to win. A member that was partitioned therefore does not depose the leader when it returns (Ongaro's thesis, 9.6).

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt};
use skep_common::chain;
use tokio::time::Instant;

use super::admit::leap;
use super::group::Group;
use super::rounds::is_quorum;
use super::timing::{ELECTION_MAX, ELECTION_MIN, LEASE};
use super::types::*;
use crate::rpc::channel::timely;
use crate::rpc::wire::{Candidate, PreVoteRequest};

/// A reachable member responds within milliseconds. An unreachable one must not delay the election.
const ASK_TIMEOUT: Duration = Duration::from_millis(500);
const LOOK: Duration = Duration::from_millis(50);
/// The max delay before a rejected pre-vote is retried.
const ASK_AGAIN: Duration = Duration::from_millis(200);
/// The max number of times that the election timeout doubles.
const DOUBLINGS: u32 = 3;

/// One member's response to a pre-vote.
pub struct Answer {
    pub raft_id: u64,
    pub hears_leader: bool,
    pub last_log_id: Option<LogId>,
}

/// Whether a majority of every voter set (two during a membership change) has no leader, and no log newer than this member's. `own` counts toward that majority.
pub fn may_stand(own: u64, own_last: Option<LogId>, voters: &[BTreeSet<u64>], answers: &[Answer]) -> bool {
    let willing: BTreeSet<u64> = answers
        .iter()
        .filter(|answer| !answer.hears_leader && answer.last_log_id <= own_last)
        .map(|answer| answer.raft_id)
        .chain([own])
        .collect();
    is_quorum(voters, &willing)
}

/// Decides when this member campaigns next.
struct Clock {
    /// The timeout runs from this time, or from the last leader contact if that is later.
    start: Instant,
    timeout: Duration,
    /// The number of failed elections since the last leader contact.
    lost: u32,
    /// The earliest time for the next pre-vote.
    again: Instant,
}

impl Clock {
    fn new() -> Clock {
        Clock {
            start: Instant::now(),
            timeout: draw(0),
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

    fn stood(&mut self) {
        self.lost += 1;
        self.start = Instant::now();
        self.timeout = draw(self.lost);
    }

    /// Schedules a quick retry of the pre-vote, because each member's lease expires at a different time.
    fn was_refused(&mut self) {
        self.again = Instant::now() + rand::random_range(LOOK..ASK_AGAIN);
    }
}

/// The timeout grows after each failed election. If members are slow to vote, another election would only invalidate the votes in flight.
fn draw(lost: u32) -> Duration {
    rand::random_range(ELECTION_MIN..ELECTION_MAX) * (1 << lost.min(DOUBLINGS))
}

/// Runs until the Raft core stops.
pub async fn elections(group: Arc<Group>) {
    let mut clock = Clock::new();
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
        if !group.history().may_lead(group.last_log_id()) {
            // Other members have entries that this one lacks, or have not been queried yet.
            clock.start = Instant::now();
            continue;
        }
        if group.hearing().within(LEASE) {
            clock.lost = 0;
        }
        let alone = voters.iter().all(|set| set.len() == 1);
        let at_once = alone && clock.lost == 0;
        if !at_once && !clock.is_due(group.hearing().timer()) {
            continue;
        }
        if metrics.state.is_leader() && !alone {
            // This leader has lost its quorum. openraft keeps retrying by itself, and there is nobody else to ask.
            clock.rests();
            continue;
        }
        if !alone && !pre_vote(&group, &membership).await {
            clock.was_refused();
            continue;
        }
        if !at_once && !clock.is_due(group.hearing().timer()) {
            // Another member sent a pre-vote in the meantime, and goes first.
            continue;
        }
        tracing::info!(
            raft_id = group.raft_id(),
            lost = clock.lost,
            "standing for election"
        );
        if let Err(error) = stand(&group, &mut has_stood).await {
            tracing::warn!(error = %chain(&error), "the Raft core does not run");
            return;
        }
        clock.stood();
    }
}

/// Returns when this member has voted for itself.
async fn stand(group: &Group, has_stood: &mut bool) -> Result<(), openraft::error::Fatal<u64>> {
    if !group.hearing().may_stand(LEASE) {
        return Ok(());
    }
    if !std::mem::replace(has_stood, true) {
        leap(group).await?;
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
    // Stop at a quorum, because a dead leader never responds.
    while !may_stand(group.raft_id(), own_last, voters, &answers) {
        match asked.next().await {
            Some(answer) => answers.extend(answer),
            None => return false,
        }
    }
    // The leader may have made contact while the responses were in flight.
    !group.hears_leader()
}

async fn ask(group: &Group, raft_id: u64, member: &Member, own_last: Option<LogId>) -> Option<Answer> {
    let mut client = group.peers().pulse(member).ok()?;
    let request = PreVoteRequest {
        candidate: Some(Candidate {
            last_log_id: own_last.map(Into::into),
        }),
    };
    let reply = timely(ASK_TIMEOUT, request, |request| client.pre_vote(request));
    let reply = reply.await.ok()?;
    Some(Answer {
        raft_id,
        hears_leader: reply.has_leader,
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
    fn timeouts_grow_with_elections_that_made_no_leader() {
        for lost in 0..10 {
            let growth = 1 << lost.min(DOUBLINGS);
            let range = ELECTION_MIN * growth..ELECTION_MAX * growth;
            assert!(range.contains(&draw(lost)), "{lost}");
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
