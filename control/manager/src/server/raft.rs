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
use crate::raft::peer_discovery::handle_announcement;
use crate::raft::record::VoteRecord;
use crate::raft::request_validation::admit_snapshot;
use crate::raft::types::*;
use crate::rpc::denial;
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
    /// Checks that the caller sends its own vote, and sends it to this member.
    fn check_route<T>(&self, request: &Request<T>, vote: Option<VoteRecord>, to: u64) -> Result<(), Status> {
        check_sender(&caller(request)?, vote.unwrap_or_default().leader)?;
        self.check_recipient(to)
    }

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
        self.check_route(&request, request.get_ref().vote, request.get_ref().to)?;
        let reply = handlers::append(&self.group, request.into_inner()).await?;
        Ok(Response::new(reply))
    }

    async fn vote(&self, request: Request<VoteRequest>) -> Result<Response<VoteResponse>, Status> {
        self.check_route(&request, request.get_ref().vote, request.get_ref().to)?;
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
            .map_err(denial::to_status)?;
        let reply = handlers::install_snapshot(&self.group, vote, meta, data).await?;
        Ok(Response::new(reply))
    }

    async fn discover(&self, request: Request<PeerAddresses>) -> Result<Response<PeerAddresses>, Status> {
        let reply = handle_announcement(&self.group, &caller(&request)?, request.get_ref());
        Ok(Response::new(reply))
    }

    async fn transfer_leader(&self, request: Request<TransferLeaderRequest>) -> Result<Response<()>, Status> {
        self.check_route(&request, request.get_ref().vote, request.get_ref().to)?;
        handlers::transfer_leader(&self.group, request.into_inner()).await?;
        Ok(Response::new(()))
    }

    async fn heartbeat(&self, request: Request<AppendRequest>) -> Result<Response<AppendResponse>, Status> {
        self.check_route(&request, request.get_ref().vote, request.get_ref().to)?;
        let reply = handlers::heartbeat(&self.group, request.into_inner()).await?;
        Ok(Response::new(reply))
    }

    async fn probe(&self, request: Request<Padding>) -> Result<Response<Padding>, Status> {
        Ok(Response::new(request.into_inner()))
    }

    async fn get_status(&self, _request: Request<()>) -> Result<Response<MemberStatus>, Status> {
        Ok(Response::new(handlers::status(&self.group)))
    }
}
