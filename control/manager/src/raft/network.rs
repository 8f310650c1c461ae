//! Sends log entries, snapshots and votes to the other managers. Sets the timeouts for slow managers and
//! links, and the delay before retrying an unreachable manager. `log.rs` limits the size of an append, and
//! `handlers.rs` is the receiving side.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::{StreamExt, stream};
use openraft::error::{
    Fatal, InstallSnapshotError, NetworkError, RPCError, RaftError, ReplicationClosed, StreamingError,
    Unreachable,
};
use openraft::network::{Backoff, RPCOption, RaftNetwork, RaftNetworkFactory};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, InstallSnapshotRequest, InstallSnapshotResponse,
    SnapshotResponse, VoteRequest, VoteResponse,
};
use openraft::{OptionalSend, Snapshot};
use parking_lot::Mutex;
use skep_model::{MAX_MESSAGE_SIZE, NodeId};
use tokio::time::Instant;
use tonic::transport::Channel;
use tonic::{Code, Status};

use super::append_limit::AppendLimit;
use super::confirmed_entries::ConfirmedEntries;
use super::record::*;
use super::types::*;
use crate::rpc::channel::{Dialer, Kind, call_with_timeout, request_with_timeout};
use crate::rpc::wire::control_client::ControlClient;
use crate::rpc::wire::logs_client::LogsClient;
use crate::rpc::wire::raft_client::RaftClient;
use crate::rpc::wire::reverse_tunnel_client::ReverseTunnelClient;
use crate::rpc::wire::{self, AppendOutcome};

/// Max bytes of snapshot data per message. The slowest supported link transfers one message per second.
const SNAPSHOT_CHUNK_SIZE: usize = 64 << 10;
/// An append of up to this many bytes is sent without first checking whether the member already has the
/// entries.
const SMALL_APPEND_BYTES: u64 = 16 << 10;
/// Timeout for a call without payload. It is generous because the member's disk may be busy.
const BASE_RPC_TIMEOUT: Duration = Duration::from_secs(10);
/// Minimum throughput that a member must sustain, in bytes per second.
const MIN_BYTES_PER_SECOND: u64 = 64 << 10;
/// A call in flight is considered lost if the member responds to nothing for this long, not even to
/// heartbeats.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(3);
/// Delay before retrying an unreachable member.
const BACKOFF: Duration = Duration::from_millis(200);

/// Holds the gRPC channels to the other members, and tracks when each member last responded.
pub struct Peers {
    calls: Channels,
    /// Channels for log entries and snapshots.
    bulk: Channels,
    /// Channels for the leader's heartbeats and for pre-votes ([`super::heartbeat`]).
    heartbeats: Channels,
    last_response: Mutex<BTreeMap<u64, Instant>>,
    /// The latest heartbeat that each member acknowledged: its term and the time it was sent.
    heartbeat_acks: Mutex<BTreeMap<u64, (u64, Instant)>>,
    /// Snapshot progress per member: the bytes handed to its connection so far, and the time of the latest
    /// chunk.
    snapshot_progress: Mutex<BTreeMap<u64, (u64, Instant)>>,
    /// The term in which this member campaigns because of a leadership transfer, or 0 if there has been none.
    transfer_term: AtomicU64,
    confirmed: ConfirmedEntries,
    /// Total size of all entries sent, in bytes.
    #[cfg(test)]
    pub(crate) sent: AtomicU64,
}

/// The open channels of one kind, by node id and address.
struct Channels {
    dialer: Dialer,
    open: Mutex<BTreeMap<(NodeId, String), Channel>>,
}

fn key(member: &Member) -> (NodeId, String) {
    (member.node_id.clone(), member.address.clone())
}

impl Channels {
    fn new(dialer: Dialer) -> Channels {
        Channels {
            dialer,
            open: Mutex::default(),
        }
    }

    fn get_or_connect(&self, member: &Member) -> Result<Channel, Status> {
        let key = key(member);
        let mut open = self.open.lock();
        if let Some(channel) = open.get(&key) {
            return Ok(channel.clone());
        }
        let channel = self
            .dialer
            .channel(&member.address, &member.node_id)
            .map_err(|error| Status::invalid_argument(error.to_string()))?;
        open.insert(key, channel.clone());
        Ok(channel)
    }
}

impl Peers {
    pub fn new(dialer: Dialer) -> Peers {
        Peers {
            calls: Channels::new(dialer.clone()),
            bulk: Channels::new(dialer.with_kind(Kind::Bulk)),
            heartbeats: Channels::new(dialer.with_kind(Kind::Heartbeats)),
            last_response: Mutex::new(BTreeMap::new()),
            heartbeat_acks: Mutex::new(BTreeMap::new()),
            snapshot_progress: Mutex::default(),
            transfer_term: AtomicU64::default(),
            confirmed: ConfirmedEntries::default(),
            #[cfg(test)]
            sent: AtomicU64::default(),
        }
    }

    /// Returns the dialer, for callers that need a dedicated connection.
    pub fn dialer(&self) -> &Dialer {
        &self.calls.dialer
    }

    /// Drops all cached channels, so that later calls reconnect. Members refuse calls on a connection whose
    /// certificate has expired.
    pub fn reset_channels(&self) {
        for channels in [&self.calls, &self.bulk, &self.heartbeats] {
            channels.open.lock().clear();
        }
    }

    /// Returns a client for heartbeats. Call this only on the heartbeat thread, because a channel's I/O runs
    /// on the runtime that first requested the channel.
    pub fn heartbeat(&self, member: &Member) -> Result<RaftClient<Channel>, Status> {
        Ok(RaftClient::new(self.heartbeats.get_or_connect(member)?))
    }

    pub fn raft(&self, member: &Member) -> Result<RaftClient<Channel>, Status> {
        Ok(RaftClient::new(self.calls.get_or_connect(member)?))
    }

    /// Returns a client for messages that may be large.
    fn bulk(&self, member: &Member) -> Result<RaftClient<Channel>, Status> {
        let client = RaftClient::new(self.bulk.get_or_connect(member)?);
        Ok(client
            .max_decoding_message_size(MAX_MESSAGE_SIZE)
            .max_encoding_message_size(MAX_MESSAGE_SIZE))
    }

    pub fn control(&self, member: &Member) -> Result<ControlClient<Channel>, Status> {
        let client = ControlClient::new(self.calls.get_or_connect(member)?);
        Ok(client
            .max_decoding_message_size(MAX_MESSAGE_SIZE)
            .max_encoding_message_size(MAX_MESSAGE_SIZE))
    }

    pub fn logs(&self, member: &Member) -> Result<LogsClient<Channel>, Status> {
        Ok(LogsClient::new(self.calls.get_or_connect(member)?))
    }

    pub fn reverse_tunnel(&self, member: &Member) -> Result<ReverseTunnelClient<Channel>, Status> {
        Ok(ReverseTunnelClient::new(self.calls.get_or_connect(member)?))
    }

    /// Asks a member whether it has a leader, without starting an election. Returns `None` if it does not
    /// respond in time.
    pub async fn query_status(&self, member: &Member, deadline: Duration) -> Option<wire::PreVoteResponse> {
        let mut client = self.raft(member).ok()?;
        let request = wire::PreVoteRequest::default();
        let reply = call_with_timeout(deadline, request, |request| client.pre_vote(request));
        reply.await.ok()
    }

    /// Queries a member for its time and, if it is the leader, for the reachable members. For `leaving`,
    /// see [`wire::HealthRequest`].
    pub async fn health(
        &self,
        member: &Member,
        leaving: Option<u64>,
        deadline: Duration,
    ) -> Option<wire::HealthResponse> {
        let mut client = self.control(member).ok()?;
        let request = wire::HealthRequest { leaving };
        let reply = call_with_timeout(deadline, request, |request| client.health(request));
        reply.await.ok()
    }

    /// Returns the members that responded to one of our Raft RPCs within the given time.
    pub fn responsive(&self, within: Duration) -> Vec<u64> {
        let now = Instant::now();
        self.last_response
            .lock()
            .iter()
            .filter(|(_, at)| now.duration_since(**at) <= within)
            .map(|(id, _)| *id)
            .collect()
    }

    /// Returns the members that acknowledged a heartbeat of `term` that was sent within the given time.
    pub fn acked_members(&self, term: u64, within: Duration) -> Vec<u64> {
        let now = Instant::now();
        self.heartbeat_acks
            .lock()
            .iter()
            .filter(|(_, (ack_term, sent))| *ack_term == term && now.duration_since(*sent) <= within)
            .map(|(id, _)| *id)
            .collect()
    }

    /// Marks the vote requests of `term` as part of a leadership transfer.
    pub fn set_transfer_term(&self, term: u64) {
        self.transfer_term.store(term, Ordering::Release);
    }

    pub(super) fn record_response(&self, raft_id: u64) {
        self.last_response.lock().insert(raft_id, Instant::now());
    }

    /// Returns when a member last responded or accepted a snapshot chunk. Chunks count because heartbeats may
    /// be lost while a snapshot saturates the link.
    pub fn last_activity(&self, raft_id: u64) -> Option<Instant> {
        let responded_at = self.last_response.lock().get(&raft_id).copied();
        responded_at.max(self.snapshot_progress.lock().get(&raft_id).map(|(_, at)| *at))
    }

    /// Returns how many bytes of the latest snapshot have been sent to a member.
    pub(super) fn snapshot_sent(&self, raft_id: u64) -> u64 {
        self.snapshot_progress
            .lock()
            .get(&raft_id)
            .map_or(0, |(bytes, _)| *bytes)
    }

    /// Completes once the member has responded to nothing for [`SILENCE_TIMEOUT`], not even to heartbeats.
    async fn wait_for_silence(&self, raft_id: u64) {
        let start = Instant::now();
        loop {
            let last = self.last_activity(raft_id);
            let silent = last.map_or(start, |last| last.max(start)).elapsed();
            if silent >= SILENCE_TIMEOUT {
                return;
            }
            tokio::time::sleep(SILENCE_TIMEOUT - silent).await;
        }
    }

    /// Records a heartbeat acknowledgement. Keeps the newest one, because responses may arrive out of order.
    pub(super) fn record_heartbeat_ack(&self, raft_id: u64, term: u64, sent: Instant) {
        let mut acks = self.heartbeat_acks.lock();
        let last = acks.entry(raft_id).or_insert((term, sent));
        *last = (*last).max((term, sent));
    }
}

/// openraft's connection to one member.
pub struct Connection {
    peers: Arc<Peers>,
    target: u64,
    member: Member,
    /// Whether the leader has found where the member's log ends. From then on, the leader sends only entries
    /// that the member lacks.
    found_log_end: bool,
    append_limit: AppendLimit,
}

impl RaftNetworkFactory<TypeConfig> for Arc<Peers> {
    type Network = Connection;

    async fn new_client(&mut self, target: u64, node: &Member) -> Connection {
        Connection {
            peers: self.clone(),
            target,
            member: node.clone(),
            found_log_end: false,
            append_limit: AppendLimit::NONE,
        }
    }
}

type RpcError<E = RaftError<u64>> = RPCError<u64, Member, E>;

/// Maps a gRPC status to openraft's error. A timeout is retried at once. Any other error causes a backoff, so
/// that a refused connection is not retried in a tight loop.
fn rpc_error<E: std::error::Error>(status: &Status) -> RpcError<E> {
    match status.code() {
        Code::DeadlineExceeded => RPCError::Network(NetworkError::new(status)),
        _ => RPCError::Unreachable(Unreachable::new(status)),
    }
}

/// Returns the timeout for a call that carries `bytes` of payload.
pub fn rpc_timeout(bytes: u64) -> Duration {
    BASE_RPC_TIMEOUT + Duration::from_secs(bytes / MIN_BYTES_PER_SECOND)
}

impl Connection {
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

    /// Sends the entries that follow `prev`, with the vote and the commit index of `rpc`.
    async fn append(
        &self,
        rpc: &AppendEntriesRequest<TypeConfig>,
        prev: Option<LogId>,
        entries: &[LogEntry],
    ) -> Result<AppendEntriesResponse<u64>, RpcError> {
        let bytes = entries.iter().map(entry_bytes).sum();
        let term = rpc.vote.leader_id().term;
        let last = entries.last().map(|entry| entry.log_id).or(prev);
        let request = wire::AppendRequest {
            vote: Some(rpc.vote.into()),
            prev: prev.map(Into::into),
            entries: entries.iter().map(Into::into).collect(),
            commit: rpc.leader_commit.map(Into::into),
            confirmed: self.peers.confirmed.get(self.target, term).map(Into::into),
            to: self.target,
        };
        #[cfg(test)]
        self.peers.sent.fetch_add(bytes, Ordering::Relaxed);
        let deadline = rpc_timeout(bytes);
        let mut client = self.peers.bulk(&self.member).map_err(|s| rpc_error(&s))?;
        let reply = self
            .await_response(deadline, client.append(request_with_timeout(request, deadline)))
            .await
            .map_err(|s| rpc_error(&s))?;
        match reply.outcome {
            Some(AppendOutcome::Success(_)) => {
                self.peers.confirmed.record(self.target, term, last);
                Ok(AppendEntriesResponse::Success)
            }
            Some(AppendOutcome::Partial(partial)) => Ok(AppendEntriesResponse::PartialSuccess(
                partial.matching.map(Into::into),
            )),
            Some(AppendOutcome::Conflict(_)) => Ok(AppendEntriesResponse::Conflict),
            Some(AppendOutcome::HigherVote(vote)) => Ok(AppendEntriesResponse::HigherVote(vote.into())),
            None => Err(rpc_error(&Status::internal("an append reply without outcome"))),
        }
    }
}

impl RaftNetwork<TypeConfig> for Connection {
    /// Sends entries to the member.
    ///
    /// A new leader must first find the end of the member's log, and commits nothing meanwhile. openraft
    /// searches by sending entries, starting from the middle of the leader's log. To speed up the search,
    /// this function sends up to two empty appends before a large batch. The first checks whether the member
    /// already has the batch. The second checks whether it has the entry before the batch.
    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<AppendEntriesResponse<u64>, RpcError> {
        if !self.found_log_end && rpc.entries.iter().map(entry_bytes).sum::<u64>() > SMALL_APPEND_BYTES {
            // Ask whether the member has the newest entry in the batch that an earlier leader wrote. Asking
            // about an entry of the current term would be useless, because no member has one at the start of
            // the term.
            let ids = || rpc.entries.iter().map(|entry| entry.log_id);
            let older = ids().rfind(|id| id.leader_id.term < rpc.vote.leader_id().term);
            let last = older.or(ids().next_back());
            match self.append(&rpc, last, &[]).await? {
                AppendEntriesResponse::Success => return Ok(AppendEntriesResponse::PartialSuccess(last)),
                AppendEntriesResponse::Conflict => {}
                response => return Ok(response),
            }
            match self.append(&rpc, rpc.prev_log_id, &[]).await? {
                AppendEntriesResponse::Success => self.found_log_end = true,
                response => return Ok(response),
            }
        }
        if rpc.prev_log_id.is_none() && !rpc.entries.is_empty() {
            self.append_limit.restart();
        }
        let entries = &rpc.entries[..self.append_limit.count(rpc.entries.iter().map(entry_bytes))];
        let response = self.append(&rpc, rpc.prev_log_id, entries).await;
        // After a large append has failed, send smaller ones. Treat every error as a possible timeout,
        // because tonic reports an expired `grpc-timeout` as `Cancelled`.
        if response.is_err() && entries.iter().map(entry_bytes).sum::<u64>() > SMALL_APPEND_BYTES {
            self.append_limit.restart();
        }
        match response? {
            AppendEntriesResponse::Success if entries.len() < rpc.entries.len() => {
                self.append_limit.grow();
                let last = entries.last().map(|entry| entry.log_id);
                Ok(AppendEntriesResponse::PartialSuccess(last))
            }
            response => Ok(response),
        }
    }

    async fn install_snapshot(
        &mut self,
        _rpc: InstallSnapshotRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<InstallSnapshotResponse<u64>, RpcError<RaftError<u64, InstallSnapshotError>>> {
        // Never called: full_snapshot below sends snapshots as one stream.
        Err(rpc_error(&Status::unimplemented(
            "snapshots are not sent in chunks",
        )))
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot<TypeConfig>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<u64>, StreamingError<TypeConfig, Fatal<u64>>> {
        let meta = SnapshotMetaRecord::from(&snapshot.meta);
        let data = snapshot.snapshot.into_inner();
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
        let failed = |status: &Status| match rpc_error::<Fatal<u64>>(status) {
            RPCError::Unreachable(error) => StreamingError::Unreachable(error),
            _ => StreamingError::Network(NetworkError::new(status)),
        };
        let mut client = self.peers.bulk(&self.member).map_err(|s| failed(&s))?;
        let call = self.await_response(
            deadline,
            client.install_snapshot(request_with_timeout(chunks, deadline)),
        );
        let reply = tokio::select! {
            closed = cancel => return Err(StreamingError::Closed(closed)),
            reply = call => reply.map_err(|s| failed(&s))?,
        };
        Ok(SnapshotResponse::new(reply.vote.unwrap_or_default().into()))
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<u64>,
        _option: RPCOption,
    ) -> Result<VoteResponse<u64>, RpcError> {
        let request = wire::VoteRequest {
            vote: Some(rpc.vote.into()),
            last_log_id: rpc.last_log_id.map(Into::into),
            is_handed_over: self.peers.transfer_term.load(Ordering::Acquire) == rpc.vote.leader_id().term,
            to: self.target,
        };

        let mut client = self.peers.raft(&self.member).map_err(|s| rpc_error(&s))?;
        let reply = call_with_timeout(rpc_timeout(0), request, |request| client.vote(request)).await;
        let reply = reply.map_err(|s| rpc_error(&s))?;
        self.peers.record_response(self.target);
        let last_log_id = reply.last_log_id.map(Into::into);
        Ok(VoteResponse::new(
            Vote::from(reply.vote.unwrap_or_default()),
            last_log_id,
            reply.granted,
        ))
    }

    fn backoff(&self) -> Backoff {
        Backoff::new(std::iter::repeat(BACKOFF))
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
