//! Handles the Raft requests of other managers: entries, snapshots, votes and heartbeats. Decides when this
//! manager refuses its vote. `server/raft.rs` checks the sender, and `network.rs` is the sending side.

use std::time::Duration;

use openraft::Snapshot;
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse, VoteRequest as RaftVoteRequest};
use tonic::Status;

use super::group::Group;
use super::request_validation::{Admission, admit_append, stopped_status};
use super::timing::LEASE;
use super::types::*;
use crate::rpc::wire::*;

pub async fn append(group: &Group, request: AppendRequest) -> Result<AppendResponse, Status> {
    let vote = request.vote.unwrap_or_default();
    let term = vote.term;
    let admission = admit_append(group, &request).await?;
    let rpc = match admission {
        Admission::Pass => AppendEntriesRequest {
            vote: vote.into(),
            prev_log_id: request.prev.map(Into::into),
            entries: request.entries.into_iter().map(Into::into).collect(),
            leader_commit: request.commit.map(Into::into),
        },
        // The logs conflict, so pass the request to openraft without its entries, as a mere heartbeat.
        Admission::Conflict => AppendEntriesRequest {
            vote: vote.into(),
            prev_log_id: None,
            entries: Vec::new(),
            leader_commit: None,
        },
    };
    let response = group.raft().append_entries(rpc).await.map_err(stopped_status)?;
    if !matches!(response, AppendEntriesResponse::HigherVote(_)) {
        group.lease().record_contact(term);
    }
    let outcome = match response {
        AppendEntriesResponse::Success if admission == Admission::Conflict => AppendOutcome::Conflict(()),
        AppendEntriesResponse::Success => AppendOutcome::Success(()),
        AppendEntriesResponse::PartialSuccess(matching) => AppendOutcome::Partial(PartialSuccess {
            matching: matching.map(Into::into),
        }),
        AppendEntriesResponse::Conflict => AppendOutcome::Conflict(()),
        AppendEntriesResponse::HigherVote(vote) => AppendOutcome::HigherVote(vote.into()),
    };
    Ok(AppendResponse {
        outcome: Some(outcome),
    })
}

pub async fn vote(group: &Group, request: VoteRequest) -> Result<VoteResponse, Status> {
    let vote = request.vote.unwrap_or_default();
    let last = request.last_log_id.map(LogId::from);
    // During a leadership transfer, a member may vote without waiting for the old leader's lease to expire.
    let lease = if request.is_handed_over {
        Duration::ZERO
    } else {
        LEASE
    };
    let is_leader = !request.is_handed_over && group.is_leader();
    if !group.history().may_lead(last) || is_leader || !group.lease().try_release(vote.term, lease) {
        return Ok(VoteResponse {
            vote: Some(group.raft().metrics().borrow().vote.into()),
            granted: false,
            last_log_id: group.last_log_id().map(Into::into),
        });
    }
    let rpc = RaftVoteRequest::new(vote.into(), request.last_log_id.map(Into::into));
    let response = group.raft().vote(rpc).await.map_err(stopped_status)?;
    if response.vote_granted {
        group.lease().record_vote();
    }
    Ok(VoteResponse {
        vote: Some(response.vote.into()),
        granted: response.vote_granted,
        last_log_id: response.last_log_id.map(Into::into),
    })
}

/// Installs a snapshot that [`super::request_validation::admit_snapshot`] has accepted.
pub async fn install_snapshot(
    group: &Group,
    vote: Vote,
    meta: SnapshotMeta,
    data: Vec<u8>,
) -> Result<InstallSnapshotResponse, Status> {
    let snapshot = Snapshot {
        meta,
        snapshot: Box::new(std::io::Cursor::new(data)),
    };
    let response = group
        .raft()
        .install_full_snapshot(vote, snapshot)
        .await
        .map_err(stopped_status)?;
    Ok(InstallSnapshotResponse {
        vote: Some(response.vote.into()),
    })
}

pub fn heartbeat(group: &Group, request: HeartbeatRequest) -> HeartbeatResponse {
    let is_running = group.raft().metrics().borrow().running_state.is_ok();
    let is_accepted = is_running && group.lease().record_contact(request.term);
    if is_accepted {
        group.lease().record_quorum(request.term, request.lacks_quorum);
    }
    HeartbeatResponse {
        accepted: is_accepted,
    }
}

/// Handles a pre-vote request from the member `raft_id`.
pub fn pre_vote(group: &Group, raft_id: u64, request: PreVoteRequest) -> PreVoteResponse {
    let lease = group.lease();
    // If this member would refuse its vote, respond as if it had a leader. The candidate then does not start
    // a futile election.
    let refuses = request.candidate.is_some() && lease.is_bound(LEASE);
    let has_leader = group.has_leader_contact() || refuses;
    let last = group.last_log_id();
    if let Some(candidate) = request.candidate
        && !has_leader
    {
        let other = (candidate.last_log_id.map(Into::into), raft_id);
        lease.defer_to_candidate(other, (last, group.raft_id()));
    }
    PreVoteResponse {
        has_leader,
        last_log_id: last.map(Into::into),
        leader_lacks_quorum: !group.is_leader() && lease.leader_within(LEASE).is_none(),
        committed: group.history().lineage.borrow().last().map(Into::into),
    }
}
