//! The election timer. Decides when a manager without a leader starts openraft's pre-vote, and how long it
//! waits after a failed election. `timing.rs` sets the range of timeouts.
//!
//! openraft's own timer has no backoff. If storing a vote takes longer than that timer, each election ends
//! before its winner is heard. That timer also runs on a manager that lacks committed entries.

use std::sync::Arc;
use std::time::Duration;

use openraft::ServerState;
use openraft::errors::Fatal;
use openraft::metrics::RaftServerMetrics;
use skep_common::chain;
use tokio::time::timeout;

use super::group::Group;
use super::timing::{MAX_ELECTION_TIMEOUT, MIN_ELECTION_TIMEOUT};
use super::types::*;

/// The election timeout of the only voter, which has no leader to wait for.
const SOLE_VOTER_TIMEOUT: Duration = Duration::from_millis(50);
/// The max number of times that the election timeout doubles.
const MAX_DOUBLINGS: u32 = 2;
/// For this long after it has stepped down, a manager lets the others campaign first.
const DEFERRAL_PERIOD: Duration = Duration::from_secs(120);

/// Returns a random election timeout. `votes` is the number of votes that this member has cast since it last
/// had a leader. The timeout doubles with each vote after the first.
fn random_timeout(votes: u32) -> Duration {
    let doublings = votes.saturating_sub(1).min(MAX_DOUBLINGS);
    rand::random_range(MIN_ELECTION_TIMEOUT..MAX_ELECTION_TIMEOUT) * (1 << doublings)
}

/// Starts an election whenever one is due. Runs until the Raft core stops.
///
/// The timer restarts whenever openraft's server metrics change: at each contact with a leader, each vote and
/// each change of the membership.
pub async fn run_elections(group: Arc<Group>) {
    let mut changes = group.raft().server_metrics();
    let mut last = changes.borrow_and_update().clone();
    let mut votes = 0;
    let mut is_retry = false;
    while last.state != ServerState::Shutdown {
        let delay = if last.membership_config.voter_ids().eq([last.id]) && !last.state.is_leader() {
            SOLE_VOTER_TIMEOUT
        } else if group.peers().was_muted_within(DEFERRAL_PERIOD) {
            random_timeout(votes) + MAX_ELECTION_TIMEOUT
        } else if is_retry {
            // The old leader's lease expires at a different time on each member, so a member that has just
            // refused the pre-vote may soon agree.
            random_timeout(votes) / 2
        } else {
            random_timeout(votes)
        };
        match timeout(delay, changes.changed()).await {
            Ok(Ok(())) => {
                let current = changes.borrow_and_update().clone();
                votes = record_change(&group, &last, &current, votes);
                (last, is_retry) = (current, false);
            }
            Ok(Err(_)) => return,
            Err(_) if last.state.is_leader() => {}
            Err(_) => {
                if let Err(error) = campaign(&group, last.vote).await {
                    tracing::debug!(error = %chain(&error), "the Raft core does not run");
                    return;
                }
                is_retry = true;
            }
        }
    }
}

/// Handles a change of the server metrics. Returns the new number of votes since the last leader.
fn record_change(
    group: &Group,
    last: &RaftServerMetrics<TypeConfig>,
    current: &RaftServerMetrics<TypeConfig>,
    votes: u32,
) -> u32 {
    let is_leader = current.state.is_leader();
    if is_leader != last.state.is_leader() {
        // A leader needs openraft's timer, because only that timer ends a failed leadership transfer.
        group.raft().runtime_config().elect(is_leader);
    }
    if is_leader || current.last_leader_contact.is_some() {
        return 0;
    }
    if current.vote == last.vote {
        return votes;
    }
    if current.state.is_candidate() {
        tracing::info!(raft_id = current.id, lost = votes, "standing for election");
    }
    votes.saturating_add(1)
}

/// Starts a pre-vote, which openraft follows with an election if a quorum agrees. Does nothing if this member
/// may not lead, or if it has cast a vote after `last_vote`.
async fn campaign(group: &Group, last_vote: Vote) -> Result<(), Fatal<TypeConfig>> {
    // The metrics show a vote only once it is on disk, so the timer may have expired during that write.
    let vote = group.raft().with_raft_state(|state| *state.vote_ref()).await?;
    if vote > last_vote || !group.history().may_lead(group.last_log_id()) {
        return Ok(());
    }
    group.raft().trigger().elect(true).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeout_grows_after_failed_elections() {
        for (votes, growth) in [(0, 1), (1, 1), (2, 2), (3, 4), (40, 4)] {
            let range = MIN_ELECTION_TIMEOUT * growth..MAX_ELECTION_TIMEOUT * growth;
            assert!(range.contains(&random_timeout(votes)), "{votes}");
        }
    }
}
