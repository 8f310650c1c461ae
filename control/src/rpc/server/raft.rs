//! Answers Raft requests of other managers: entries, snapshots, votes and pulses. Decides when this manager
//! refuses its vote, and how large a snapshot may be. The sending side: `raft/network.rs`.
//!
//! Each request must come from the Raft member that the caller's certificate names.

use std::time::Duration;

use openraft::Snapshot;
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse, VoteRequest as RaftVoteRequest};
use skep_swarm::core::trust::Access;
use skep_swarm::model::Subject;
use tonic::{Request, Response, Status, Streaming};

use super::Desk;
use super::guard::{Caller, caller};
use crate::raft::admit::Admission;
use crate::raft::types::*;
use crate::rpc::wire::service::raft_server::Raft;
use crate::rpc::wire::*;

/// Larger than any state; bounds what a peer can make this manager hold.
const MAX_SNAPSHOT: usize = 1 << 30;

fn stopped(error: impl std::error::Error) -> Status {
    Status::unavailable(format!("the Raft core does not run: {error}"))
}

/// A manager may speak only for itself.
fn speaks_as(caller: &Subject, raft_id: u64) -> Result<(), Status> {
    if caller.raft_id == raft_id {
        return Ok(());
    }
    let (own, node_id) = (caller.raft_id, &caller.node_id);
    Err(Status::invalid_argument(format!(
        "the request speaks as Raft member {raft_id}, but node {node_id} is member {own}"
    )))
}

#[tonic::async_trait]
impl Raft for Desk {
    async fn append(&self, request: Request<AppendRequest>) -> Result<Response<AppendReply>, Status> {
        speaks_as(&caller(&request)?, request.get_ref().vote.leader)?;
        let request = request.into_inner();
        let term = request.vote.term;
        let admission = self.group.admit_append(&request).await?;
        let rpc = match admission {
            Admission::Pass => AppendEntriesRequest {
                vote: request.vote.into(),
                prev_log_id: request.prev.map(Into::into),
                entries: request.entries.into_iter().map(Into::into).collect(),
                leader_commit: request.commit.map(Into::into),
            },
            // The leader is heard, and no more.
            Admission::Conflict => AppendEntriesRequest {
                vote: request.vote.into(),
                prev_log_id: None,
                entries: Vec::new(),
                leader_commit: None,
            },
        };
        let response = self.group.raft().append_entries(rpc).await.map_err(stopped)?;
        if !matches!(response, AppendEntriesResponse::HigherVote(_)) {
            self.group.hearing().heard(term);
        }
        let outcome = match response {
            AppendEntriesResponse::Success if admission == Admission::Conflict => {
                AppendOutcome::Conflict(Nothing {})
            }
            AppendEntriesResponse::Success => AppendOutcome::Success(Nothing {}),
            AppendEntriesResponse::PartialSuccess(matching) => AppendOutcome::Partial(Partial {
                matching: matching.map(Into::into),
            }),
            AppendEntriesResponse::Conflict => AppendOutcome::Conflict(Nothing {}),
            AppendEntriesResponse::HigherVote(vote) => AppendOutcome::HigherVote(vote.into()),
        };
        Ok(Response::new(AppendReply {
            outcome: Some(outcome),
        }))
    }

    async fn vote(&self, request: Request<VoteRequest>) -> Result<Response<VoteReply>, Status> {
        speaks_as(&caller(&request)?, request.get_ref().vote.leader)?;
        let request = request.into_inner();
        let last = request.last_log_id.map(LogId::from);
        // A leader that hands over releases its voters.
        let lease = if request.is_handed_over {
            Duration::ZERO
        } else {
            self.group.timing().lease
        };
        let leads = !request.is_handed_over && self.group.leads();
        if !self.group.may_lead(last) || leads || !self.group.hearing().gives_up(request.vote.term, lease) {
            return Ok(Response::new(VoteReply {
                vote: self.group.raft().metrics().borrow().vote.into(),
                granted: false,
                last_log_id: self.group.last_log_id().map(Into::into),
            }));
        }
        let rpc = RaftVoteRequest::new(request.vote.into(), request.last_log_id.map(Into::into));
        let response = self.group.raft().vote(rpc).await.map_err(stopped)?;
        if response.vote_granted {
            self.group.hearing().voted();
        }
        Ok(Response::new(VoteReply {
            vote: response.vote.into(),
            granted: response.vote_granted,
            last_log_id: response.last_log_id.map(Into::into),
        }))
    }

    async fn install_snapshot(
        &self,
        request: Request<Streaming<SnapshotChunk>>,
    ) -> Result<Response<SnapshotReply>, Status> {
        let caller = request.extensions().get::<Caller>().cloned();
        let Caller(names) = caller.ok_or_else(|| Status::unauthenticated("nobody sends this snapshot"))?;
        let mut chunks = request.into_inner();
        let first = chunks
            .message()
            .await?
            .ok_or_else(|| Status::invalid_argument("an empty snapshot stream"))?;
        let (Some(vote), Some(meta)) = (first.vote, first.meta) else {
            return Err(Status::invalid_argument("a snapshot stream without head"));
        };
        speaks_as(&names.subject, vote.leader)?;
        tracing::info!(from = names.subject.node_id, "receiving a snapshot");
        let mut data = first.data;
        while let Some(chunk) = chunks.message().await? {
            if data.len() + chunk.data.len() > MAX_SNAPSHOT {
                return Err(Status::resource_exhausted("the snapshot is too large"));
            }
            data.extend_from_slice(&chunk.data);
        }
        let meta = SnapshotMeta::from(meta);
        let vote = Vote::from(vote);
        self.group.admit_snapshot(vote, meta.last_log_id, &data).await?;
        // It took a while.
        self.admit(&names, Access::Member)
            .map_err(|denied| Status::permission_denied(denied.to_string()))?;
        let snapshot = Snapshot {
            meta,
            snapshot: Box::new(std::io::Cursor::new(data)),
        };
        let response = self
            .group
            .raft()
            .install_full_snapshot(vote, snapshot)
            .await
            .map_err(stopped)?;
        Ok(Response::new(SnapshotReply {
            vote: response.vote.into(),
        }))
    }

    async fn meet(&self, request: Request<Whereabouts>) -> Result<Response<Whereabouts>, Status> {
        Ok(Response::new(
            self.group.met(&caller(&request)?, request.get_ref()),
        ))
    }

    async fn take_over(&self, request: Request<Nothing>) -> Result<Response<Nothing>, Status> {
        let node_id = caller(&request)?.node_id;
        let leader = self.group.leader().borrow().clone();
        if leader.is_none_or(|leader| leader.node_id != node_id) {
            return Err(Status::failed_precondition(
                "only the leader gives its place away",
            ));
        }
        self.group.take_over().await.map_err(stopped)?;
        Ok(Response::new(Nothing {}))
    }

    async fn pulse(&self, request: Request<PulseRequest>) -> Result<Response<PulseReply>, Status> {
        let PulseRequest {
            term,
            leader,
            lacks_quorum,
        } = *request.get_ref();
        speaks_as(&caller(&request)?, leader)?;
        let works = self.group.raft().metrics().borrow().running_state.is_ok();
        let hears = works && self.group.hearing().heard(term);
        if hears {
            self.group.hearing().note_quorum(term, lacks_quorum);
        }
        Ok(Response::new(PulseReply { hears }))
    }

    async fn pre_vote(&self, request: Request<PreVoteRequest>) -> Result<Response<PreVoteReply>, Status> {
        let (hearing, lease) = (self.group.hearing(), self.group.timing().lease);
        // A candidate must not begin an election in which this member would refuse its vote.
        let refuses = request.get_ref().stands.is_some() && hearing.is_bound(lease);
        let (hears_leader, last) = (self.group.hears_leader() || refuses, self.group.last_log_id());
        if let Some(candidate) = request.get_ref().stands
            && !hears_leader
        {
            let other = (candidate.last_log_id.map(Into::into), caller(&request)?.raft_id);
            hearing.lets_stand(other, (last, self.group.raft_id()));
        }
        Ok(Response::new(PreVoteReply {
            hears_leader,
            last_log_id: last.map(Into::into),
            leader_lacks_quorum: !self.group.leads() && hearing.leader_within(lease).is_none(),
            committed: self.group.guard().lineage.borrow().last().map(Into::into),
        }))
    }
}
