//! Keeps the gRPC channels to the other managers, and tracks when each of them last responded.
//! `network/connection.rs` sends openraft's requests, and `handlers.rs` is the receiving side.

mod connection;
mod failure_log;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use skep_model::{MAX_MESSAGE_SIZE, NodeId};
use tokio::time::Instant;
use tonic::Status;
use tonic::transport::Channel;

use super::confirmed_entries::ConfirmedEntries;
use super::types::*;
use crate::rpc::channel::{Dialer, Kind, call_with_timeout};
use crate::rpc::wire;
use crate::rpc::wire::control_client::ControlClient;
use crate::rpc::wire::logs_client::LogsClient;
use crate::rpc::wire::raft_client::RaftClient;
use crate::rpc::wire::reverse_tunnel_client::ReverseTunnelClient;
use failure_log::FailureLog;

pub use connection::rpc_timeout;

/// A call in flight is considered lost if the member responds to nothing for this long, not even to
/// heartbeats.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a leader that steps down sends no appends or heartbeats. The time suffices for an election over
/// slow links.
const MUTE_DURATION: Duration = Duration::from_secs(10);
/// The size of a probe in bytes. It needs packets of the full size on an Ethernet link.
const PROBE_BYTES: usize = 4 << 10;

/// Holds the gRPC channels to the other members, and tracks when each member last responded.
pub struct Peers {
    calls: Channels,
    /// Channels for log entries and snapshots.
    bulk: Channels,
    /// Channels for heartbeats, votes and leadership transfers. The receiver serves them on its Raft thread.
    heartbeats: Channels,
    last_response: Mutex<BTreeMap<u64, Instant>>,
    /// Snapshot progress per member: the bytes handed to its connection so far, and the time of the latest
    /// chunk.
    snapshot_progress: Mutex<BTreeMap<u64, (u64, Instant)>>,
    /// Whether this member is a leader that no quorum has acknowledged for a while.
    lacks_quorum: AtomicBool,
    /// The members whose last response said that they cannot call this leader.
    cannot_call: Mutex<BTreeSet<u64>>,
    /// The term in which this member last stepped down, and the time.
    muted: Mutex<Option<(u64, Instant)>>,
    confirmed: ConfirmedEntries,
    failures: FailureLog,
    /// Total size of all entries sent, in bytes.
    #[cfg(test)]
    pub(crate) sent: std::sync::atomic::AtomicU64,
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
            snapshot_progress: Mutex::default(),
            lacks_quorum: AtomicBool::default(),
            cannot_call: Mutex::default(),
            muted: Mutex::default(),
            confirmed: ConfirmedEntries::default(),
            failures: FailureLog::default(),
            #[cfg(test)]
            sent: Default::default(),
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

    /// Returns a client for heartbeats. Call this only on the Raft thread, because a channel's I/O runs
    /// on the runtime that first requested the channel.
    fn heartbeat(&self, member: &Member) -> Result<RaftClient<Channel>, Status> {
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

    /// Asks a member whether it has a leader. Returns `None` if it does not respond in time.
    pub async fn query_status(&self, member: &Member, deadline: Duration) -> Option<wire::MemberStatus> {
        let mut client = self.raft(member).ok()?;
        let reply = call_with_timeout(deadline, (), |request| client.get_status(request));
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

    /// Exchanges [`PROBE_BYTES`] with a member over a new connection. Like a node's session, the probe fails
    /// soon if the member's host does not respond, but waits for a member that is short of CPU time.
    pub(super) async fn probe(&self, member: &Member) -> Result<(), Status> {
        let channel = Channels::new(self.dialer().with_kind(Kind::Session)).get_or_connect(member)?;
        Self::exchange_padding(RaftClient::new(channel)).await
    }

    /// Like [`Self::probe`], but over the connection that this manager's requests use.
    pub(super) async fn check_requests(&self, member: &Member) -> Result<(), Status> {
        Self::exchange_padding(self.raft(member)?).await
    }

    async fn exchange_padding(mut client: RaftClient<Channel>) -> Result<(), Status> {
        let padding = vec![0; PROBE_BYTES];
        client.probe(wire::Padding { padding }).await.map(drop)
    }

    /// Whether the member has reported that it cannot call this leader.
    pub(super) fn cannot_call_leader(&self, raft_id: u64) -> bool {
        self.cannot_call.lock().contains(&raft_id)
    }

    /// Drops the appends, heartbeats and snapshots of `term` for [`MUTE_DURATION`].
    pub(super) fn mute(&self, term: u64) {
        *self.muted.lock() = Some((term, Instant::now()));
    }

    pub(super) fn was_muted_within(&self, period: Duration) -> bool {
        self.muted.lock().is_some_and(|(_, at)| at.elapsed() < period)
    }

    fn is_muted(&self, term: u64) -> bool {
        let muted = *self.muted.lock();
        muted.is_some_and(|(muted, at)| muted == term && at.elapsed() < MUTE_DURATION)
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

    /// Sets whether this leader's requests tell the followers that it cannot commit.
    pub(super) fn set_lacks_quorum(&self, lacks_quorum: bool) {
        self.lacks_quorum.store(lacks_quorum, Ordering::Relaxed);
    }

    fn record_response(&self, raft_id: u64) {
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
}
