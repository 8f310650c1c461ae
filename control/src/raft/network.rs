//! Sends log entries, snapshots and votes to the other managers: how long a slow manager or link may take, how much one message
//! carries, and how long a manager that cannot be reached is left alone. The receiving side: `rpc/server/raft.rs`.

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::stream;
use openraft::error::{
    Fatal, InstallSnapshotError, NetworkError, RPCError, RaftError, ReplicationClosed, StreamingError,
    Unreachable,
};
use openraft::network::{Backoff, RPCOption, RaftNetwork, RaftNetworkFactory};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, InstallSnapshotRequest, InstallSnapshotResponse,
    SnapshotResponse, VoteRequest, VoteResponse,
};
use openraft::{EntryPayload, OptionalSend, Snapshot};
use tokio::time::Instant;
use tonic::transport::Channel;
use tonic::{Code, Status};

use super::confirmed::Confirmed;
use super::record::*;
use super::types::*;
use crate::rpc::channel::{Dialer, Kind, within};
use crate::rpc::wire::service::control_client::ControlClient;
use crate::rpc::wire::service::logs_client::LogsClient;
use crate::rpc::wire::service::raft_client::RaftClient;
use crate::rpc::wire::service::visits_client::VisitsClient;
use crate::rpc::wire::{self, AppendOutcome, MAX_MESSAGE};

/// Bytes of a snapshot in one message.
const CHUNK: usize = 1 << 20;
/// Bytes of entries in one append, unless a single one is larger.
const APPEND: usize = 1 << 20;
/// How long a member may take for a call that carries nothing: its disk may be busy.
const SLOWEST_ANSWER: Duration = Duration::from_secs(10);
/// Bytes that a member must be able to take in a second.
const SLOWEST_LINK: usize = 64 << 10;
/// A member that answers nothing for so long, no pulse either, has lost what is under way.
const SILENT: Duration = Duration::from_secs(3);
/// How long a member that cannot be reached is left alone.
const BACKOFF: Duration = Duration::from_millis(200);

/// Channels to the members, and when each last answered.
pub struct Peers {
    calls: Channels,
    /// For entries and snapshots.
    bulk: Channels,
    /// For the leader's pulse and what members ask each other before an election ([`super::pulse`]).
    pulses: Channels,
    answered: Mutex<BTreeMap<u64, Instant>>,
    /// Of each member that hears this leader: in which term, and when the pulse was sent that it answered.
    hearing: Mutex<BTreeMap<u64, (u64, Instant)>>,
    /// The term in which this member stands because the leader asked it to; 0 before.
    asked_term: AtomicU64,
    confirmed: Confirmed,
}

/// The open channels of one kind, by node id and address.
struct Channels {
    dialer: Dialer,
    open: Mutex<BTreeMap<(String, String), Channel>>,
}

fn key(member: &Member) -> (String, String) {
    (member.node_id.clone(), member.address.clone())
}

impl Channels {
    fn new(dialer: Dialer) -> Channels {
        Channels {
            dialer,
            open: Mutex::default(),
        }
    }

    fn to(&self, member: &Member) -> Result<Channel, Status> {
        let key = key(member);
        let mut open = lock(&self.open);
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
            bulk: Channels::new(dialer.of_kind(Kind::Bulk)),
            pulses: Channels::new(dialer.of_kind(Kind::Pulses)),
            answered: Mutex::new(BTreeMap::new()),
            hearing: Mutex::new(BTreeMap::new()),
            asked_term: AtomicU64::default(),
            confirmed: Confirmed::default(),
        }
    }

    /// The channel to a member, shared by all users. Fails with `InvalidArgument` if its address is malformed.
    pub fn channel(&self, member: &Member) -> Result<Channel, Status> {
        self.calls.to(member)
    }

    /// For connections that are not shared.
    pub fn dialer(&self) -> &Dialer {
        &self.calls.dialer
    }

    /// Dials anew from now on: members refuse calls on a connection once the certificate that it was made with has expired.
    pub fn dial_anew(&self) {
        for channels in [&self.calls, &self.bulk, &self.pulses] {
            lock(&channels.open).clear();
        }
    }

    /// Only for the thread of the pulses: a channel's work is done where it was first asked for.
    pub fn pulse(&self, member: &Member) -> Result<RaftClient<Channel>, Status> {
        Ok(RaftClient::new(self.pulses.to(member)?))
    }

    pub fn raft(&self, member: &Member) -> Result<RaftClient<Channel>, Status> {
        Ok(RaftClient::new(self.calls.to(member)?))
    }

    /// For what may be large.
    fn bulk(&self, member: &Member) -> Result<RaftClient<Channel>, Status> {
        let client = RaftClient::new(self.bulk.to(member)?);
        Ok(client
            .max_decoding_message_size(MAX_MESSAGE)
            .max_encoding_message_size(MAX_MESSAGE))
    }

    pub fn control(&self, member: &Member) -> Result<ControlClient<Channel>, Status> {
        let client = ControlClient::new(self.channel(member)?);
        Ok(client
            .max_decoding_message_size(MAX_MESSAGE)
            .max_encoding_message_size(MAX_MESSAGE))
    }

    pub fn logs(&self, member: &Member) -> Result<LogsClient<Channel>, Status> {
        Ok(LogsClient::new(self.channel(member)?))
    }

    pub fn visits(&self, member: &Member) -> Result<VisitsClient<Channel>, Status> {
        Ok(VisitsClient::new(self.channel(member)?))
    }

    /// Members that answered a Raft RPC of ours not longer ago than `within`.
    pub fn answering(&self, within: Duration) -> Vec<u64> {
        let now = Instant::now();
        lock(&self.answered)
            .iter()
            .filter(|(_, at)| now.duration_since(**at) <= within)
            .map(|(id, _)| *id)
            .collect()
    }

    /// Members that hear the leader of this term, by a pulse that was sent not longer ago than `within`.
    pub fn hearing(&self, term: u64, within: Duration) -> Vec<u64> {
        let now = Instant::now();
        lock(&self.hearing)
            .iter()
            .filter(|(_, (of, sent))| *of == term && now.duration_since(*sent) <= within)
            .map(|(id, _)| *id)
            .collect()
    }

    /// Requests for votes of this term say that the leader hands over.
    pub fn stand_as_asked(&self, term: u64) {
        self.asked_term.store(term, Ordering::Release);
    }

    pub(super) fn note_answer(&self, raft_id: u64) {
        lock(&self.answered).insert(raft_id, Instant::now());
    }

    /// Returns when the member has answered nothing for [`SILENT`], no pulse either.
    async fn silence(&self, raft_id: u64) {
        let start = Instant::now();
        loop {
            let last = lock(&self.answered).get(&raft_id).copied();
            let silent = last.map_or(start, |last| last.max(start)).elapsed();
            if silent >= SILENT {
                return;
            }
            tokio::time::sleep(SILENT - silent).await;
        }
    }

    /// Answers may overtake each other.
    pub(super) fn note_hearing(&self, raft_id: u64, term: u64, sent: Instant) {
        let mut hearing = lock(&self.hearing);
        let last = hearing.entry(raft_id).or_insert((term, sent));
        *last = (*last).max((term, sent));
    }
}

/// A panicking holder leaves the maps whole.
fn lock<T>(mutex: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
}

/// openraft's factory and connection.
#[derive(Clone)]
pub struct Network {
    peers: Arc<Peers>,
}

pub struct Connection {
    peers: Arc<Peers>,
    target: u64,
    member: Member,
}

impl Network {
    pub fn new(peers: Arc<Peers>) -> Network {
        Network { peers }
    }
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = Connection;

    async fn new_client(&mut self, target: u64, node: &Member) -> Connection {
        Connection {
            peers: self.peers.clone(),
            target,
            member: node.clone(),
        }
    }
}

type RpcError<E = RaftError<u64>> = RPCError<u64, Member, E>;

/// A member that does not serve us is left alone for a while: a connection it refuses must not be tried in a tight loop.
/// One that was only slow is asked again at once.
fn rpc_error<E: std::error::Error>(status: &Status) -> RpcError<E> {
    match status.code() {
        Code::DeadlineExceeded => RPCError::Network(NetworkError::new(status)),
        _ => RPCError::Unreachable(Unreachable::new(status)),
    }
}

/// Awaits an answer no longer than the deadline, whatever the other end does with it.
async fn timely<T>(
    deadline: Duration,
    call: impl Future<Output = Result<tonic::Response<T>, Status>>,
) -> Result<T, Status> {
    match tokio::time::timeout(deadline, call).await {
        Ok(answer) => answer.map(tonic::Response::into_inner),
        Err(_) => Err(Status::deadline_exceeded("the member did not answer in time")),
    }
}

/// How long a member may take for so many bytes.
fn patience(bytes: usize) -> Duration {
    SLOWEST_ANSWER + Duration::from_secs((bytes / SLOWEST_LINK) as u64)
}

/// How many of the entries one append carries: as many as fit, and one at least.
fn fitting(entries: &[LogEntry]) -> usize {
    let mut bytes = 0;
    let fit = entries.iter().take_while(|entry| {
        bytes += size(entry);
        bytes <= APPEND
    });
    fit.count().max(1).min(entries.len())
}

/// All but commands are small.
fn size(entry: &LogEntry) -> usize {
    match &entry.payload {
        EntryPayload::Normal(proposal) => proposal.0.len(),
        EntryPayload::Blank | EntryPayload::Membership(_) => 0,
    }
}

impl Connection {
    /// Awaits the answer to what may be large. A member that is late or silent is dialled anew for the next call: TCP may take minutes
    /// to notice that a link works again.
    async fn answer<T>(
        &self,
        deadline: Duration,
        call: impl Future<Output = Result<tonic::Response<T>, Status>>,
    ) -> Result<T, Status> {
        tokio::select! {
            answer = call => {
                let answer = answer?.into_inner();
                self.peers.note_answer(self.target);
                return Ok(answer);
            }
            () = tokio::time::sleep(deadline) => {}
            () = self.peers.silence(self.target) => {}
        }
        lock(&self.peers.bulk.open).remove(&key(&self.member));
        Err(Status::deadline_exceeded("the member did not answer in time"))
    }
}

impl RaftNetwork<TypeConfig> for Connection {
    /// Sends the first of many entries only; openraft goes on behind them.
    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<AppendEntriesResponse<u64>, RpcError> {
        let entries = &rpc.entries[..fitting(&rpc.entries)];
        let bytes = entries.iter().map(size).sum();
        let term = rpc.vote.leader_id().term;
        let last = entries.last().map(|entry| entry.log_id).or(rpc.prev_log_id);
        let request = wire::AppendRequest {
            vote: rpc.vote.into(),
            prev: rpc.prev_log_id.map(Into::into),
            entries: entries.iter().map(Into::into).collect(),
            commit: rpc.leader_commit.map(Into::into),
            confirmed: self.peers.confirmed.by(self.target, term).map(Into::into),
        };
        let deadline = patience(bytes);
        let mut client = self.peers.bulk(&self.member).map_err(|s| rpc_error(&s))?;
        let reply = self
            .answer(deadline, client.append(within(request, deadline)))
            .await
            .map_err(|s| rpc_error(&s))?;
        match reply.outcome {
            Some(AppendOutcome::Success(_)) => {
                self.peers.confirmed.note(self.target, term, last);
                if entries.len() < rpc.entries.len() {
                    Ok(AppendEntriesResponse::PartialSuccess(last))
                } else {
                    Ok(AppendEntriesResponse::Success)
                }
            }
            Some(AppendOutcome::Partial(partial)) => Ok(AppendEntriesResponse::PartialSuccess(
                partial.matching.map(Into::into),
            )),
            Some(AppendOutcome::Conflict(_)) => Ok(AppendEntriesResponse::Conflict),
            Some(AppendOutcome::HigherVote(vote)) => Ok(AppendEntriesResponse::HigherVote(vote.into())),
            None => Err(rpc_error(&Status::internal("an append reply without outcome"))),
        }
    }

    async fn install_snapshot(
        &mut self,
        _rpc: InstallSnapshotRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<InstallSnapshotResponse<u64>, RpcError<RaftError<u64, InstallSnapshotError>>> {
        // Never called: full_snapshot below sends snapshots as one stream.
        Err(rpc_error(&Status::unimplemented("snapshots are sent whole")))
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
        let deadline = patience(data.len());
        let first = wire::SnapshotChunk {
            vote: Some(vote.into()),
            meta: Some(meta),
            data: Vec::new(),
        };
        let chunks: Vec<wire::SnapshotChunk> = std::iter::once(first)
            .chain(data.chunks(CHUNK).map(|part| wire::SnapshotChunk {
                data: part.to_vec(),
                ..Default::default()
            }))
            .collect();
        let failed = |status: &Status| match rpc_error::<Fatal<u64>>(status) {
            RPCError::Unreachable(error) => StreamingError::Unreachable(error),
            _ => StreamingError::Network(NetworkError::new(status)),
        };
        let mut client = self.peers.bulk(&self.member).map_err(|s| failed(&s))?;
        let call = self.answer(
            deadline,
            client.install_snapshot(within(stream::iter(chunks), deadline)),
        );
        let reply = tokio::select! {
            closed = cancel => return Err(StreamingError::Closed(closed)),
            reply = call => reply.map_err(|s| failed(&s))?,
        };
        Ok(SnapshotResponse::new(reply.vote.into()))
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<u64>,
        _option: RPCOption,
    ) -> Result<VoteResponse<u64>, RpcError> {
        let request = wire::VoteRequest {
            vote: rpc.vote.into(),
            last_log_id: rpc.last_log_id.map(Into::into),
            is_handed_over: self.peers.asked_term.load(Ordering::Acquire) == rpc.vote.leader_id().term,
        };
        let deadline = patience(0);
        let mut client = self.peers.raft(&self.member).map_err(|s| rpc_error(&s))?;
        let reply = timely(deadline, client.vote(within(request, deadline)))
            .await
            .map_err(|s| rpc_error(&s))?;
        self.peers.note_answer(self.target);
        let last_log_id = reply.last_log_id.map(Into::into);
        Ok(VoteResponse::new(
            Vote::from(reply.vote),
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
    use openraft::CommittedLeaderId;

    use super::*;

    fn entry(index: u64, bytes: usize) -> LogEntry {
        LogEntry {
            log_id: LogId::new(CommittedLeaderId::new(1, 1), index),
            payload: EntryPayload::Normal(Proposal(vec![0; bytes])),
        }
    }

    #[test]
    fn an_append_carries_what_fits_and_one_entry_at_least() {
        assert_eq!(fitting(&[]), 0);
        assert_eq!(fitting(&[entry(1, 3 * APPEND), entry(2, 1)]), 1);
        let entries: Vec<LogEntry> = (0..9).map(|index| entry(index, APPEND / 4)).collect();
        assert_eq!(fitting(&entries), 4);
        assert_eq!(fitting(&entries[..2]), 2);
    }

    #[test]
    fn a_large_append_may_take_longer() {
        assert_eq!(patience(0), SLOWEST_ANSWER);
        assert!(patience(1 << 20) >= SLOWEST_ANSWER + Duration::from_secs(16));
    }
}
