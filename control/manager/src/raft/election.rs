//! Runs elections. Decides when a manager without a leader campaigns, which of two candidates goes first, and
//! how long a loser waits. `timing.rs` sets the range of timeouts, and `handlers.rs` handles vote requests.
//!
//! openraft 0.9 has no pre-vote, so its own elections are disabled. A member that has lost contact with the
//! leader first polls the others. It becomes a candidate only if a quorum has lost contact too, and if its
//! own log is recent enough to win. A member that was partitioned therefore does not depose the leader when
//! it returns (Ongaro's thesis, 9.6).

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt};
use skep_common::chain;
use tokio::time::Instant;

use super::group::Group;
use super::heartbeat_rounds::is_quorum;
use super::request_validation::skip_terms;
use super::timing::{LEASE, MAX_ELECTION_TIMEOUT, MIN_ELECTION_TIMEOUT};
use super::types::*;
use crate::rpc::channel::call_with_timeout;
use crate::rpc::wire::{Candidate, PreVoteRequest};

/// How long to wait for the responses to a pre-vote. A reachable member responds within milliseconds, and an
/// unreachable one must not delay the election.
const PRE_VOTE_TIMEOUT: Duration = Duration::from_millis(500);
const TICK_INTERVAL: Duration = Duration::from_millis(50);
/// The max delay before a rejected pre-vote is retried.
const MAX_PRE_VOTE_RETRY_DELAY: Duration = Duration::from_millis(200);
/// The max number of times that the election timeout doubles.
const MAX_DOUBLINGS: u32 = 3;

/// One member's response to a pre-vote.
pub struct PreVoteResult {
    pub raft_id: u64,
    pub has_leader: bool,
    pub last_log_id: Option<LogId>,
}

/// Whether the pre-vote has succeeded. A majority of the voters, counting this member, must have no leader
/// and a log that is not newer than this member's. During a membership change, both voter sets need such a
/// majority.
pub fn may_campaign(
    local_id: u64,
    own_last: Option<LogId>,
    voters: &[BTreeSet<u64>],
    results: &[PreVoteResult],
) -> bool {
    let granted: BTreeSet<u64> = results
        .iter()
        .filter(|result| !result.has_leader && result.last_log_id <= own_last)
        .map(|result| result.raft_id)
        .chain([local_id])
        .collect();
    is_quorum(voters, &granted)
}

/// Decides when this member campaigns next.
struct ElectionTimer {
    /// When the timeout started. A later contact with a leader restarts it.
    start: Instant,
    timeout: Duration,
    /// The number of failed elections since the last leader contact.
    lost: u32,
    /// The earliest time for the next pre-vote.
    retry_at: Instant,
}

impl ElectionTimer {
    fn new() -> ElectionTimer {
        ElectionTimer {
            start: Instant::now(),
            timeout: random_timeout(0),
            lost: 0,
            retry_at: Instant::now(),
        }
    }

    fn reset(&mut self) {
        (self.start, self.lost) = (Instant::now(), 0);
    }

    fn is_due(&self, last_contact: Option<Instant>) -> bool {
        let since = last_contact.map_or(self.start, |last_contact| last_contact.max(self.start));
        since.elapsed() >= self.timeout && Instant::now() >= self.retry_at
    }

    fn record_campaign(&mut self) {
        self.lost += 1;
        self.start = Instant::now();
        self.timeout = random_timeout(self.lost);
    }

    /// Records a rejected pre-vote, and schedules a quick retry. The old leader's lease expires at a
    /// different time on each member, so a member that has just refused may soon agree.
    fn record_rejection(&mut self) {
        self.retry_at = Instant::now() + rand::random_range(TICK_INTERVAL..MAX_PRE_VOTE_RETRY_DELAY);
    }
}

/// Returns a random election timeout, which grows with the number of `lost` elections. Members may be slow to
/// vote, and starting the next election too soon would invalidate the votes that are still in flight.
fn random_timeout(lost: u32) -> Duration {
    rand::random_range(MIN_ELECTION_TIMEOUT..MAX_ELECTION_TIMEOUT) * (1 << lost.min(MAX_DOUBLINGS))
}

/// Starts an election whenever one is due. Runs until the Raft core stops.
pub async fn run_elections(group: Arc<Group>) {
    let mut timer = ElectionTimer::new();
    let mut has_campaigned = false;
    loop {
        tokio::time::sleep(TICK_INTERVAL).await;
        let metrics = group.raft().metrics().borrow().clone();
        if metrics.running_state.is_err() {
            return;
        }
        let membership = metrics.membership_config.membership().clone();
        let voters = membership.get_joint_config();
        let is_voter = voters.iter().any(|set| set.contains(&group.raft_id()));
        if group.is_leader() || !is_voter {
            timer.reset();
            continue;
        }
        if !group.history().may_lead(group.last_log_id()) {
            // Do not campaign: this member lacks committed entries, or has not yet asked the other members
            // what is committed.
            timer.start = Instant::now();
            continue;
        }
        if group.lease().has_contact_within(LEASE) {
            timer.lost = 0;
        }
        let alone = voters.iter().all(|set| set.len() == 1);
        let skip_timeout = alone && timer.lost == 0;
        if !skip_timeout && !timer.is_due(group.lease().timer()) {
            continue;
        }
        if metrics.state.is_leader() && !alone {
            // This leader has lost its quorum. openraft keeps trying to reach the other members, so a
            // campaign would not help.
            timer.reset();
            continue;
        }
        if !alone && !pre_vote(&group, &membership).await {
            timer.record_rejection();
            continue;
        }
        if !skip_timeout && !timer.is_due(group.lease().timer()) {
            // Another member has sent its own pre-vote during this member's, which restarted the election
            // timer. Let that member campaign first.
            continue;
        }
        tracing::info!(
            raft_id = group.raft_id(),
            lost = timer.lost,
            "standing for election"
        );
        if let Err(error) = campaign(&group, &mut has_campaigned).await {
            tracing::warn!(error = %chain(&error), "the Raft core does not run");
            return;
        }
        timer.record_campaign();
    }
}

/// Starts an election. Returns once this member has voted for itself.
async fn campaign(group: &Group, has_campaigned: &mut bool) -> Result<(), openraft::error::Fatal<u64>> {
    if !group.lease().try_begin_campaign(LEASE) {
        return Ok(());
    }
    if !std::mem::replace(has_campaigned, true) {
        skip_terms(group).await?;
    }
    let raft = group.raft();
    raft.trigger().elect().await?;
    let term = raft
        .with_raft_state(|state| state.vote_ref().leader_id().term)
        .await?;
    group.lease().set_campaign_term(term);
    Ok(())
}

async fn pre_vote(group: &Group, membership: &Membership) -> bool {
    group.lease().set_pre_voting(true);
    let is_granted = collect_pre_votes(group, membership).await;
    group.lease().set_pre_voting(false);
    is_granted
}

async fn collect_pre_votes(group: &Group, membership: &Membership) -> bool {
    let own_last = group.last_log_id();
    let voters = membership.get_joint_config();
    let others = other_voters(membership, group.raft_id());
    let requests = others
        .iter()
        .map(|(id, member)| request_pre_vote(group, *id, member, own_last));
    let mut requests: FuturesUnordered<_> = requests.collect();
    let mut results = Vec::new();
    // Stop waiting as soon as a quorum agrees, because a dead leader never responds.
    while !may_campaign(group.raft_id(), own_last, voters, &results) {
        match requests.next().await {
            Some(result) => results.extend(result),
            None => return false,
        }
    }
    // The leader may have made contact while the responses were in flight.
    !group.has_leader_contact()
}

async fn request_pre_vote(
    group: &Group,
    raft_id: u64,
    member: &Member,
    own_last: Option<LogId>,
) -> Option<PreVoteResult> {
    let mut client = group.peers().heartbeat(member).ok()?;
    let request = PreVoteRequest {
        candidate: Some(Candidate {
            last_log_id: own_last.map(Into::into),
        }),
    };
    let reply = call_with_timeout(PRE_VOTE_TIMEOUT, request, |request| client.pre_vote(request));
    let reply = reply.await.ok()?;
    Some(PreVoteResult {
        raft_id,
        has_leader: reply.has_leader,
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

    fn response(raft_id: u64, has_leader: bool, last_log_id: Option<LogId>) -> PreVoteResult {
        PreVoteResult {
            raft_id,
            has_leader,
            last_log_id,
        }
    }

    #[test]
    fn campaign_requires_pre_vote_majority() {
        let voters = [BTreeSet::from([1, 2, 3])];
        let can_campaign = |results: &[PreVoteResult]| may_campaign(1, log_id(2, 10), &voters, results);
        assert!(!can_campaign(&[]));
        assert!(can_campaign(&[response(2, false, log_id(2, 10))]));
        assert!(!can_campaign(&[
            response(2, true, log_id(2, 10)),
            response(3, true, log_id(2, 10))
        ]));
        assert!(!can_campaign(&[response(2, false, log_id(2, 11))]));
        assert!(!can_campaign(&[response(2, false, log_id(3, 1))]));
        assert!(can_campaign(&[
            response(2, true, log_id(2, 9)),
            response(3, false, log_id(2, 9))
        ]));
        assert!(!can_campaign(&[response(9, false, None)]));
    }

    #[test]
    fn timeout_grows_after_failed_elections() {
        for lost in 0..10 {
            let growth = 1 << lost.min(MAX_DOUBLINGS);
            let range = MIN_ELECTION_TIMEOUT * growth..MAX_ELECTION_TIMEOUT * growth;
            assert!(range.contains(&random_timeout(lost)), "{lost}");
        }
    }

    #[test]
    fn both_sets_of_a_joint_membership_count() {
        let voters = [BTreeSet::from([1, 2, 3]), BTreeSet::from([1, 4, 5])];
        let none = |id| response(id, false, None);
        assert!(!may_campaign(1, log_id(1, 1), &voters, &[none(2)]));
        assert!(may_campaign(1, log_id(1, 1), &voters, &[none(2), none(5)]));
    }
}
