//! Handles the Raft requests of other managers: entries, heartbeats, snapshots, votes and leadership
//! transfers. `server/raft.rs` checks the sender, and `network/connection.rs` is the sending side.

use std::time::Duration;

use openraft::raft::{self, AppendEntriesRequest, AppendError};
use tokio::time::timeout;
use tonic::Status;

use super::group::Group;
use super::request_validation::{Admission, admit_append, stopped_status};
use super::types::*;
use crate::rpc::wire::*;

/// How long a heartbeat waits for the Raft core, which does not respond while it stores a vote or a snapshot.
const BUSY_TIMEOUT: Duration = Duration::from_millis(400);

pub async fn append(group: &Group, request: AppendRequest) -> Result<AppendResponse, Status> {
    let vote = Vote::from(request.vote.unwrap_or_default());
    let admission = admit_append(group, &request).await?;
    let rpc = match admission {
        Admission::Pass => AppendEntriesRequest {
            vote,
            prev_log_id: request.prev.map(Into::into),
            entries: request.entries.into_iter().map(Into::into).collect(),
            leader_commit: request.commit.map(Into::into),
        },
        // The logs conflict, so pass the request to openraft without its entries, as a mere heartbeat.
        Admission::Conflict => AppendEntriesRequest {
            vote,
            prev_log_id: None,
            entries: Vec::new(),
            leader_commit: None,
        },
    };
    let result = group.raft().append_entries(rpc).await.map_err(stopped_status)?;
    if !matches!(result, Err(AppendError::HigherVote(_))) {
        group.record_leader_quorum(vote, request.lacks_quorum);
    }
    let outcome = match result {
        Ok(_) if admission == Admission::Conflict => AppendOutcome::Conflict(Conflict::default()),
        Ok(_) => AppendOutcome::Success(()),
        Err(AppendError::Conflict { hint, .. }) => AppendOutcome::Conflict(Conflict {
            hint: hint.map(|hint| ConflictHint {
                log_ids: hint.log_ids.into_iter().map(Into::into).collect(),
            }),
        }),
        Err(AppendError::HigherVote(vote)) => AppendOutcome::HigherVote(vote.into()),
    };
    Ok(AppendResponse {
        outcome: Some(outcome),
        cannot_call_leader: false,
    })
}

/// Like [`append`], but also responds while the Raft core is busy. The leader then knows that this member is
/// alive, and does not cancel the request that the core is working on.
pub async fn heartbeat(group: &Group, request: AppendRequest) -> Result<AppendResponse, Status> {
    let sender = request.vote.unwrap_or_default().leader;
    let outcome = match timeout(BUSY_TIMEOUT, append(group, request)).await {
        Ok(response) => response?.outcome,
        Err(_) => Some(AppendOutcome::Busy(())),
    };
    Ok(AppendResponse {
        outcome,
        cannot_call_leader: *group.unreachable_leader.lock() == Some(sender),
    })
}

/// Handles a vote or a pre-vote. Refuses a candidate that lacks an entry that is known to be committed.
pub async fn vote(group: &Group, request: VoteRequest) -> Result<VoteResponse, Status> {
    let rpc = raft::VoteRequest {
        vote: request.vote.unwrap_or_default().into(),
        last_log_id: request.last_log_id.map(Into::into),
        leadership_transfer_from: request.transfer_from.map(Into::into),
    };
    let response = if !group.history().may_lead(rpc.last_log_id) {
        let vote = group.raft().metrics().borrow_watched().vote;
        raft::VoteResponse::new(vote, group.last_log_id(), false)
    } else if request.is_pre_vote {
        group.raft().pre_vote(rpc).await.map_err(stopped_status)?
    } else {
        group.raft().vote(rpc).await.map_err(stopped_status)?
    };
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
    let snapshot = Snapshot { meta, snapshot: data };
    let response = group
        .raft()
        .install_full_snapshot(vote, snapshot)
        .await
        .map_err(stopped_status)?;
    Ok(InstallSnapshotResponse {
        vote: Some(response.vote.into()),
    })
}

/// Ends the leader's lease. If this member is the successor, it also campaigns. openraft ignores the request
/// unless this member follows its sender.
pub async fn transfer_leader(group: &Group, request: TransferLeaderRequest) -> Result<(), Status> {
    let rpc = raft::TransferLeaderRequest::new(
        request.vote.unwrap_or_default().into(),
        request.successor,
        request.last_log_id.map(Into::into),
    );
    let response = group.raft().handle_transfer_leader(rpc).await;
    let response = response.map_err(stopped_status)?;
    response.map_err(|refusal| Status::failed_precondition(refusal.to_string()))
}

pub fn status(group: &Group) -> MemberStatus {
    MemberStatus {
        has_leader: group.has_leader(),
        committed: group.history().lineage.borrow().last().map(Into::into),
    }
}
