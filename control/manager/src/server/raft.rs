//! Receives the Raft requests of other managers, and limits the size of a snapshot. `raft/handlers.rs`
//! handles the requests.
//!
//! Each request must come from the Raft member that the caller's certificate names, and must be meant for
//! this member.

use skep_model::Subject;
use skep_orchestrator::authorization::Access;
use tonic::{Request, Response, Status, Streaming};

use super::ServerState;
use super::authorization::{caller, caller_claims};
use crate::raft::handlers;
use crate::raft::leader_transfer::take_over;
use crate::raft::peer_discovery::handle_announcement;
use crate::raft::request_validation::{admit_snapshot, stopped_status};
use crate::raft::types::*;
use crate::rpc::wire::raft_server::Raft;
use crate::rpc::wire::*;

/// Max snapshot size in bytes. It exceeds any real state, and bounds the memory that a peer can make this
/// manager use.
const MAX_SNAPSHOT_SIZE: usize = 1 << 30;

/// Checks that the sender named in a request matches the caller's certificate.
fn check_sender(caller: &Subject, raft_id: u64) -> Result<(), Status> {
    if caller.raft_id == raft_id {
        return Ok(());
    }
    let caller_id = caller.raft_id;
    let node_id = &caller.node_id;
    Err(Status::invalid_argument(format!(
        "the request speaks as Raft member {raft_id}, but node {node_id} is member {caller_id}"
    )))
}

impl ServerState {
    /// Checks that the request is addressed to this member's current Raft id. A manager that was offline may
    /// still address this node by an earlier id. The log for that id is gone, so this node must not respond
    /// as that member.
    fn check_recipient(&self, to: u64) -> Result<(), Status> {
        let local_id = self.group.raft_id();
        if to == local_id {
            return Ok(());
        }
        Err(Status::failed_precondition(format!(
            "the request is for Raft member {to}, but this node is member {local_id} now"
        )))
    }
}

#[tonic::async_trait]
impl Raft for ServerState {
    async fn append(&self, request: Request<AppendRequest>) -> Result<Response<AppendResponse>, Status> {
        let sender = request.get_ref().vote.unwrap_or_default().leader;
        check_sender(&caller(&request)?, sender)?;
        self.check_recipient(request.get_ref().to)?;
        let reply = handlers::append(&self.group, request.into_inner()).await?;
        Ok(Response::new(reply))
    }

    async fn vote(&self, request: Request<VoteRequest>) -> Result<Response<VoteResponse>, Status> {
        let sender = request.get_ref().vote.unwrap_or_default().leader;
        check_sender(&caller(&request)?, sender)?;
        self.check_recipient(request.get_ref().to)?;
        let reply = handlers::vote(&self.group, request.into_inner()).await?;
        Ok(Response::new(reply))
    }

    async fn install_snapshot(
        &self,
        request: Request<Streaming<SnapshotChunk>>,
    ) -> Result<Response<InstallSnapshotResponse>, Status> {
        let claims = caller_claims(&request)?;
        let mut chunks = request.into_inner();
        let first = chunks
            .message()
            .await?
            .ok_or_else(|| Status::invalid_argument("an empty snapshot stream"))?;
        let (Some(vote), Some(meta)) = (first.vote, first.meta) else {
            return Err(Status::invalid_argument("a snapshot stream without a header"));
        };
        check_sender(&claims.subject, vote.leader)?;
        self.check_recipient(first.to)?;
        tracing::info!(from = claims.subject.node_id.as_str(), "receiving a snapshot");
        let mut data = first.data;
        while let Some(chunk) = chunks.message().await? {
            if data.len() + chunk.data.len() > MAX_SNAPSHOT_SIZE {
                return Err(Status::resource_exhausted("the snapshot is too large"));
            }
            data.extend_from_slice(&chunk.data);
        }
        let meta = SnapshotMeta::from(meta);
        let vote = Vote::from(vote);
        admit_snapshot(&self.group, vote, meta.last_log_id, &data).await?;
        // Check again that the sender is a member, because receiving the snapshot may have taken a long time.
        self.authorizer
            .admit(&claims, Access::Member)
            .map_err(|denied| Status::permission_denied(denied.to_string()))?;
        let reply = handlers::install_snapshot(&self.group, vote, meta, data).await?;
        Ok(Response::new(reply))
    }

    async fn discover(&self, request: Request<PeerAddresses>) -> Result<Response<PeerAddresses>, Status> {
        let reply = handle_announcement(&self.group, &caller(&request)?, request.get_ref());
        Ok(Response::new(reply))
    }

    async fn timeout_now(&self, request: Request<()>) -> Result<Response<()>, Status> {
        let node_id = caller(&request)?.node_id;
        let leader = self.group.leader().borrow().clone();
        if leader.is_none_or(|leader| leader.node_id != node_id) {
            return Err(Status::failed_precondition(
                "only the leader can transfer leadership",
            ));
        }
        take_over(&self.group).await.map_err(stopped_status)?;
        Ok(Response::new(()))
    }

    async fn heartbeat(
        &self,
        request: Request<HeartbeatRequest>,
    ) -> Result<Response<HeartbeatResponse>, Status> {
        check_sender(&caller(&request)?, request.get_ref().leader)?;
        self.check_recipient(request.get_ref().to)?;
        let reply = handlers::heartbeat(&self.group, request.into_inner());
        Ok(Response::new(reply))
    }

    async fn pre_vote(&self, request: Request<PreVoteRequest>) -> Result<Response<PreVoteResponse>, Status> {
        let raft_id = caller(&request)?.raft_id;
        let reply = handlers::pre_vote(&self.group, raft_id, request.into_inner());
        Ok(Response::new(reply))
    }
}
