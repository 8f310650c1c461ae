//! Sends openraft's requests to one member: entries, heartbeats, snapshots, votes and leadership transfers.
//! Sets the timeouts for slow managers and links, and the delay before retrying an unreachable manager.
//! `log.rs` limits the size of an append.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use openraft::OptionalSend;
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{Backoff, RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, ConflictHint, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use skep_common::chain;
use tokio::time::Instant;
use tonic::{Code, Status};

use super::{Peers, key};
use crate::raft::append_limit::AppendLimit;
use crate::raft::record::SnapshotMetaRecord;
use crate::raft::types::*;
use crate::rpc::channel::{call_with_timeout, request_with_timeout};
use crate::rpc::wire::{self, AppendOutcome};

/// Max bytes of snapshot data per message. The slowest supported link transfers one message per second.
const SNAPSHOT_CHUNK_SIZE: usize = 64 << 10;
/// Timeout for a call without payload. It is generous because the member's disk may be busy.
const BASE_RPC_TIMEOUT: Duration = Duration::from_secs(10);
/// Minimum throughput that a member must sustain, in bytes per second.
const MIN_BYTES_PER_SECOND: u64 = 64 << 10;
/// Delay before retrying an unreachable member.
const BACKOFF: Duration = Duration::from_millis(200);

/// openraft's connection to one member.
pub struct Connection {
    peers: Arc<Peers>,
    target: u64,
    member: Member,
    is_for_heartbeats: bool,
    append_limit: AppendLimit,
}

impl RaftNetworkFactory<TypeConfig> for Arc<Peers> {
    type Network = Connection;

    async fn new_client(&mut self, target: u64, node: &Member) -> Connection {
        Connection {
            peers: self.clone(),
            target,
            member: node.clone(),
            is_for_heartbeats: false,
            append_limit: AppendLimit::INITIAL,
        }
    }

    async fn new_heartbeat_client(&mut self, target: u64, node: &Member) -> Connection {
        Connection {
            is_for_heartbeats: true,
            ..self.new_client(target, node).await
        }
    }
}

type RpcError = RPCError<TypeConfig>;

/// Returns the timeout for a call that carries `bytes` of payload.
pub fn rpc_timeout(bytes: u64) -> Duration {
    BASE_RPC_TIMEOUT + Duration::from_secs(bytes / MIN_BYTES_PER_SECOND)
}

impl Connection {
    /// Logs a failed request, and maps its status to openraft's error. A timeout is retried at once. Any
    /// other error causes a backoff, so that a refused connection is not retried in a tight loop.
    fn rpc_error(&self, status: &Status) -> RpcError {
        if self.peers.failures.record(self.target) {
            tracing::warn!(
                node_id = self.member.node_id.as_str(), address = self.member.address.as_str(),
                error = %chain(status), "a Raft request to another manager failed"
            );
        }
        match status.code() {
            Code::DeadlineExceeded => RPCError::Network(NetworkError::new(status)),
            _ => RPCError::Unreachable(Unreachable::new(status)),
        }
    }

    /// Fails while the leader with this vote steps down.
    fn check_unmuted(&self, vote: &Vote) -> Result<(), RpcError> {
        if self.peers.is_muted(vote.leader_id.term.0) {
            let status = Status::unavailable("this leader steps down");
            return Err(RPCError::Unreachable(Unreachable::new(&status)));
        }
        Ok(())
    }

    /// Awaits the response to a call on the bulk channel. If the member times out or goes silent, the next
    /// call reconnects: TCP may take minutes to notice that a link works again.
    async fn await_response<T>(
        &self,
        deadline: Duration,
        call: impl Future<Output = Result<tonic::Response<T>, Status>>,
    ) -> Result<T, Status> {
        tokio::select! {
            response = call => {
                let response = response?.into_inner();
                self.peers.record_response(self.target);
                return Ok(response);
            }
            () = tokio::time::sleep(deadline) => {}
            () = self.peers.wait_for_silence(self.target) => {}
        }
        self.peers.bulk.open.lock().remove(&key(&self.member));
        Err(Status::deadline_exceeded("the member did not respond in time"))
    }

    async fn send_entries(
        &self,
        request: wire::AppendRequest,
        bytes: u64,
    ) -> Result<wire::AppendResponse, Status> {
        #[cfg(test)]
        self.peers.sent.fetch_add(bytes, Ordering::Relaxed);
        let deadline = rpc_timeout(bytes);
        let mut client = self.peers.bulk(&self.member)?;
        self.await_response(deadline, client.append(request_with_timeout(request, deadline)))
            .await
    }

    async fn send_heartbeat(&self, request: wire::AppendRequest) -> Result<wire::AppendResponse, Status> {
        let mut client = self.peers.heartbeat(&self.member)?;
        let reply = call_with_timeout(BASE_RPC_TIMEOUT, request, |request| client.heartbeat(request)).await?;
        self.peers.record_response(self.target);
        let mut cannot_call = self.peers.cannot_call.lock();
        match reply.cannot_call_leader {
            true => cannot_call.insert(self.target),
            false => cannot_call.remove(&self.target),
        };
        Ok(reply)
    }

    async fn request_vote(
        &self,
        rpc: VoteRequest<TypeConfig>,
        is_pre_vote: bool,
    ) -> Result<VoteResponse<TypeConfig>, Status> {
        let request = wire::VoteRequest {
            vote: Some(rpc.vote.into()),
            last_log_id: rpc.last_log_id.map(Into::into),
            transfer_from: rpc.leadership_transfer_from.map(Into::into),
            to: self.target,
            is_pre_vote,
        };
        let mut client = self.peers.heartbeat(&self.member)?;
        let reply = call_with_timeout(BASE_RPC_TIMEOUT, request, |request| client.vote(request)).await?;
        self.peers.record_response(self.target);
        Ok(VoteResponse::new(
            Vote::from(reply.vote.unwrap_or_default()),
            reply.last_log_id.map(Into::into),
            reply.granted,
        ))
    }
}

/// Converts the response to an append of the entries after `prev`, up to `last`.
fn append_result(
    reply: wire::AppendResponse,
    prev: Option<LogId>,
    last: Option<LogId>,
) -> Result<AppendResult<TypeConfig>, Status> {
    match (reply.outcome, prev) {
        (Some(AppendOutcome::Success(())), _) => Ok(Ok(last)),
        (Some(AppendOutcome::Conflict(conflict)), Some(log_id)) => {
            let log_ids = |hint: wire::ConflictHint| hint.log_ids.into_iter().map(Into::into).collect();
            let hint = conflict.hint.map(log_ids).map(ConflictHint::new);
            Ok(Err(AppendError::Conflict { log_id, hint }))
        }
        (Some(AppendOutcome::HigherVote(vote)), _) => Ok(Err(AppendError::HigherVote(vote.into()))),
        (Some(AppendOutcome::Busy(())), _) => Err(Status::deadline_exceeded("the member is busy")),
        (Some(AppendOutcome::Conflict(_)), None) | (None, _) => {
            Err(Status::internal("the response does not fit the append"))
        }
    }
}

impl RaftNetworkV2<TypeConfig> for Connection {
    type SnapshotData = Vec<u8>;

    /// Sends as many of the entries as the [`AppendLimit`] allows. openraft then sends the rest again.
    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<AppendResult<TypeConfig>, RpcError> {
        self.check_unmuted(&rpc.vote)?;
        let entries = &rpc.entries[..self.append_limit.count(rpc.entries.iter().map(entry_bytes))];
        let term = rpc.vote.leader_id.term.0;
        let last = entries.last().map(|entry| entry.log_id).or(rpc.prev_log_id);
        let request = wire::AppendRequest {
            vote: Some(rpc.vote.into()),
            prev: rpc.prev_log_id.map(Into::into),
            entries: entries.iter().map(Into::into).collect(),
            commit: rpc.leader_commit.map(Into::into),
            confirmed: self.peers.confirmed.get(self.target, term).map(Into::into),
            to: self.target,
            lacks_quorum: self.peers.lacks_quorum.load(Ordering::Relaxed),
        };
        let reply = if self.is_for_heartbeats {
            self.send_heartbeat(request).await
        } else {
            let bytes = entries.iter().map(entry_bytes).sum();
            self.send_entries(request, bytes).await
        };
        let result = reply.and_then(|reply| append_result(reply, rpc.prev_log_id, last));
        match &result {
            Ok(Ok(_)) => {
                self.peers.confirmed.record(self.target, term, last);
                if entries.len() < rpc.entries.len() {
                    self.append_limit.grow();
                }
            }
            Ok(Err(_)) => {}
            // Treat every error as a possible timeout, because tonic reports an expired `grpc-timeout` as
            // `Cancelled`.
            Err(_) => self.append_limit = AppendLimit::INITIAL,
        }
        result.map_err(|status| self.rpc_error(&status))
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        self.check_unmuted(&vote)?;
        let meta = SnapshotMetaRecord::from(&snapshot.meta);
        let last = snapshot.meta.last_log_id;
        let data = snapshot.snapshot;
        let deadline = rpc_timeout(data.len() as u64);
        let first = wire::SnapshotChunk {
            vote: Some(vote.into()),
            meta: Some(meta),
            data: Vec::new(),
            to: self.target,
        };
        let peers = self.peers.clone();
        let target = self.target;
        // The connection polls for the next chunk only when the member's flow control allows it.
        let rest = stream::iter((0..data.len()).step_by(SNAPSHOT_CHUNK_SIZE)).map(move |start| {
            peers
                .snapshot_progress
                .lock()
                .insert(target, (start as u64, Instant::now()));
            wire::SnapshotChunk {
                data: data[start..data.len().min(start + SNAPSHOT_CHUNK_SIZE)].to_vec(),
                ..Default::default()
            }
        });
        let chunks = stream::iter([first]).chain(rest);
        let mut client = self
            .peers
            .bulk(&self.member)
            .map_err(|status| self.rpc_error(&status))?;
        let call = self.await_response(
            deadline,
            client.install_snapshot(request_with_timeout(chunks, deadline)),
        );
        let reply = tokio::select! {
            closed = cancel => return Err(StreamingError::Closed(closed)),
            reply = call => reply.map_err(|status| self.rpc_error(&status))?,
        };
        let member_vote = Vote::from(reply.vote.unwrap_or_default());
        if member_vote == vote {
            self.peers
                .confirmed
                .record(self.target, vote.leader_id.term.0, last);
        }
        Ok(SnapshotResponse::new(member_vote))
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        self.request_vote(rpc, false)
            .await
            .map_err(|status| self.rpc_error(&status))
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        self.request_vote(rpc, true)
            .await
            .map_err(|status| self.rpc_error(&status))
    }

    /// A refusal is returned as an error, because openraft only logs the outcome.
    async fn transfer_leader(
        &mut self,
        rpc: TransferLeaderRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RpcError> {
        let request = wire::TransferLeaderRequest {
            vote: Some((*rpc.from_leader()).into()),
            successor: *rpc.to_node_id(),
            last_log_id: rpc.last_log_id().copied().map(Into::into),
            to: self.target,
        };
        let mut client = self
            .peers
            .heartbeat(&self.member)
            .map_err(|status| self.rpc_error(&status))?;
        let reply = call_with_timeout(BASE_RPC_TIMEOUT, request, |request| {
            client.transfer_leader(request)
        });
        reply.await.map(Ok).map_err(|status| self.rpc_error(&status))
    }

    fn backoff(&self) -> Option<Backoff> {
        Some(Backoff::new(std::iter::repeat(BACKOFF)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeout_grows_with_append_size() {
        assert_eq!(rpc_timeout(0), BASE_RPC_TIMEOUT);
        assert!(rpc_timeout(1 << 20) >= BASE_RPC_TIMEOUT + Duration::from_secs(16));
    }
}
