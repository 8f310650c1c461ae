//! Sends writes and reads to the leader, with a timeout. A request fails at once if the swarm has had no
//! leader for a while. Refuses a demotion that would lose the quorum. Contains errors such as "The swarm does
//! not have a leader".

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use openraft::LinearizerOption;
use openraft::errors::RaftError;
use prost::Message;
use skep_common::chain;
use skep_model::*;
use skep_orchestrator::errors::refuse;
use skep_orchestrator::{check, feature_level};
use tokio::time::{Instant, sleep};

use super::batcher::{Batcher, WriteError};
use super::group::{Group, Leader};
use super::leader_transfer::transfer_leadership;
use super::quorum_check::{QUORUM_CHECK_TIMEOUT, reachable_for_removal};
use super::request_ids::RequestIds;
use super::state_machine::Raft;
use super::timing::QUERY_TIMEOUT;
use super::types::other_voters;
use crate::rpc::channel::request_with_timeout;
use crate::rpc::wire::ProposeRequest;

/// Timeout of a request, including the wait for a new leader. Same as in Swarm (moby daemon/cluster,
/// `swarmRequestTimeout`).
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
/// After this long without a leader, new requests fail at once instead of waiting (swarmkit
/// manager/state/raft, `lostQuorumTimeout`).
const LOST_QUORUM_TIMEOUT: Duration = Duration::from_secs(10);
/// The disk counts as hung while a write of the log takes longer than this.
const HUNG_DISK_THRESHOLD: Duration = Duration::from_secs(10);
pub const RETRY_DELAY: Duration = Duration::from_millis(50);

/// The outcome of one write attempt.
enum WriteOutcome {
    Applied(Applied),
    /// Nothing was written: the target is not the leader, or was unreachable.
    NotWritten,
    /// The leader was lost before it responded. The command may have been applied, or may be applied later.
    Unknown,
}

/// Error messages copied from Swarm.
pub const LOSS_OF_QUORUM: &str = "can't remove member from the raft: this would result in a loss of quorum";
pub const LAST_MANAGER: &str = "attempting to demote the last manager of the swarm";

/// Why a proposal or read failed.
#[derive(Debug, thiserror::Error)]
pub enum ControlError {
    /// The state machine refused the command. Nothing changed.
    #[error("{}", .0.message)]
    Refused(Rejection),
    #[error(
        "The swarm does not have a leader. It's possible that too few managers are online. Make sure more than half of the managers are online."
    )]
    NoLeader,
    /// The swarm has a leader, but this manager has no contact with it. Holds the address of a manager that
    /// has.
    #[error(
        "This manager has no contact with the swarm's leader, but the manager at {0} has. Run the command there. Make sure that all managers can reach each other on TCP 2377."
    )]
    CutOff(String),
    /// The outcome is unknown: the command may still be applied.
    #[error("the leader did not respond (after {0} ms): the change may still take effect")]
    Timeout(u64),
    /// The outcome is unknown, as after a timeout. Holds the result of [`Proposer::hung_disk`].
    #[error("{0}. A change may still take effect")]
    HungDisk(String),
    #[error("this manager is shutting down")]
    Stopped,
    /// Every reachable manager lacks some committed changes, so no leader can be elected.
    #[error("{0}")]
    Behind(String),
    /// This manager has halted and must no longer take part in Raft (`crate::raft::halt`).
    #[error("the manager of this node has stopped: {0}")]
    Halted(String),
}

/// Submits writes and reads to the current leader, whichever manager that is.
pub struct Proposer {
    group: Arc<Group>,
    request_ids: RequestIds,
    batcher: Arc<Batcher<Raft>>,
}

impl Proposer {
    pub fn new(group: Arc<Group>) -> Proposer {
        Proposer {
            batcher: Batcher::new(group.raft().clone()),
            group,
            request_ids: RequestIds::default(),
        }
    }

    pub fn group(&self) -> &Arc<Group> {
        &self.group
    }

    /// Transfers leadership to another manager. Writes wait meanwhile. Returns false if this manager is not
    /// the leader, or if no other manager took over.
    pub async fn transfer_leadership(&self) -> bool {
        transfer_leadership(&self.group).await
    }

    /// Commits a change through the leader, and waits until this manager has applied it. Retries until a
    /// leader responds. Retries are safe: the state machine recognizes the command by its request id and
    /// applies it only once (`control/orchestrator/src/response_cache.rs`).
    pub async fn propose(&self, change: Change) -> Result<Applied, ControlError> {
        self.propose_to(change, |_| true).await
    }

    /// Like [`Self::propose`], but for a decision that this manager made as the leader. Fails if another
    /// manager leads, because the decision may be out of date: a leader that resumes after a pause still has
    /// the reports and heartbeats of its old term.
    pub async fn propose_as_leader(&self, change: Change) -> Result<Applied, ControlError> {
        self.propose_to(change, |leader| leader.raft_id == self.group.raft_id())
            .await
    }

    async fn propose_to(
        &self,
        change: Change,
        may_write: impl Fn(&Leader) -> bool,
    ) -> Result<Applied, ControlError> {
        self.check_available()?;
        check::validate_change(&change).map_err(ControlError::Refused)?;
        if feature_level::check(&self.group.state().borrow(), &change).is_err() {
            // Catch up with the leader, and check the feature level again. The level may have been raised in
            // an entry that this member has not applied yet.
            self.barrier().await?;
            feature_level::check(&self.group.state().borrow(), &change).map_err(ControlError::Refused)?;
        }
        let pending = self.request_ids.allocate();
        let command = Command {
            now: self.group.clock().now(),
            change: Some(change),
            request_id: Some(pending.request_id),
        };
        let bytes = command.encode_to_vec();
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        let mut may_be_applied = false;
        loop {
            let leader = self.wait_leader(deadline).await;
            let leader = match leader
                .and_then(|leader| Some(leader).filter(&may_write).ok_or(ControlError::NoLeader))
            {
                Err(_) if may_be_applied => return Err(timeout_error(deadline)),
                found => found?,
            };
            match self.try_write(&leader, bytes.clone(), deadline).await? {
                WriteOutcome::Applied(applied) => {
                    self.wait_applied(applied.index, deadline).await?;
                    return match applied.rejection {
                        Some(refused) => Err(ControlError::Refused(refused)),
                        None => Ok(applied),
                    };
                }
                WriteOutcome::NotWritten => {}
                WriteOutcome::Unknown => may_be_applied = true,
            }
            if Instant::now() > deadline {
                return Err(if may_be_applied {
                    timeout_error(deadline)
                } else {
                    ControlError::NoLeader
                });
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Waits until the local state holds everything that was committed before the call.
    pub async fn barrier(&self) -> Result<(), ControlError> {
        self.check_available()?;
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        loop {
            let leader = self.wait_leader(deadline).await?;
            if let Some(index) = self.read_index_from(&leader, deadline).await? {
                return self.wait_applied(index, deadline).await;
            }
            if Instant::now() > deadline {
                return Err(ControlError::NoLeader);
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Checks with the leader that the swarm keeps its quorum without the manager `leaving`.
    ///
    /// # Errors
    /// Fails if that is the last manager, if the quorum would be lost, or if there is no leader.
    pub async fn check_removal(&self, leaving: u64) -> Result<(), ControlError> {
        self.check_available()?;
        let refused = |text: &str| Err(ControlError::Refused(refuse(Code::FailedPrecondition, text)));
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        while Instant::now() < deadline {
            let voters: Vec<u64> = self.group.membership().voter_ids().collect();
            if !voters.contains(&leaving) {
                return Ok(());
            }
            if voters.len() == 1 {
                return refused(LAST_MANAGER);
            }
            let leader = self.wait_leader(deadline).await?;
            match self.reachable_from(&leader, leaving).await {
                Some(reachable) if self.group.keeps_quorum(leaving, &reachable) => return Ok(()),
                Some(_) => return refused(LOSS_OF_QUORUM),
                None => sleep(RETRY_DELAY).await,
            }
        }
        Err(ControlError::NoLeader)
    }

    /// Runs [`reachable_for_removal`] on the leader. Returns `None` if the leader did not respond
    /// or is no longer the leader.
    async fn reachable_from(&self, leader: &Leader, leaving: u64) -> Option<BTreeSet<u64>> {
        if leader.raft_id == self.group.raft_id() {
            let reachable = reachable_for_removal(&self.group, leaving).await;
            return self.group.is_leader().then_some(reachable);
        }
        let peers = self.group.peers();
        let leader = leader.member();
        let reply = peers
            .health(&leader, Some(leaving), QUORUM_CHECK_TIMEOUT + QUERY_TIMEOUT)
            .await?;
        reply.is_leader.then(|| reply.reachable.into_iter().collect())
    }

    /// Returns a warning for users about this running manager: either no reachable manager has all committed
    /// changes, or this manager's disk was rolled back.
    pub fn notice(&self) -> Option<String> {
        let rollback = self.group.history().high_water_mark.rollback();
        let rollback = rollback.map(|rollback| rollback.message(self.group.history().last()));
        self.missing_changes().or(rollback)
    }

    /// Returns a message for users while this manager's disk hangs.
    pub fn hung_disk(&self) -> Option<String> {
        let duration = self.group.history().log.write_duration();
        duration.filter(|duration| *duration > HUNG_DISK_THRESHOLD)?;
        let others = other_voters(&self.group.membership(), self.group.raft_id());
        let others = Vec::from_iter(others.into_values().map(|member| member.address));
        let text = "the disk with this manager's state directory does not respond";
        Some(match others.is_empty() {
            true => text.to_string(),
            false => format!("{text}: use another manager ({})", others.join(", ")),
        })
    }

    /// Replaces an error that blames the leader or the network, if this manager's own disk hangs.
    pub fn explain(&self, error: ControlError) -> ControlError {
        match error {
            ControlError::NoLeader
            | ControlError::CutOff(_)
            | ControlError::Behind(_)
            | ControlError::Timeout(_) => self.hung_disk().map_or(error, ControlError::HungDisk),
            _ => error,
        }
    }

    /// Fails at once if a request cannot succeed, because this manager has halted or lacks committed changes.
    fn check_available(&self) -> Result<(), ControlError> {
        if let Some(reason) = self.group.halted().borrow().clone() {
            return Err(ControlError::Halted(reason));
        }
        self.missing_changes()
            .map_or(Ok(()), |missing| Err(ControlError::Behind(missing)))
    }

    /// Returns a message for users if no reachable manager has every entry that is known to be committed.
    /// These managers then cannot elect a leader, even if they form a quorum.
    fn missing_changes(&self) -> Option<String> {
        let high_water_mark = &self.group.history().high_water_mark;
        let committed = high_water_mark.committed();
        let last = self.group.history().last();
        let is_behind = high_water_mark.peers_queried() && !committed.is_covered_by(last);
        let is_leaderless =
            self.group.leaderless_for() > LOST_QUORUM_TIMEOUT && self.group.peer_with_leader().is_none();
        (is_behind && is_leaderless).then(|| {
            format!(
                "This manager has no contact with a leader. The swarm's newest change is number {}, and this manager has changes up to number {}. If the other \
                 managers have no leader either, start the one that has the missing changes. If it will not return, run \
                 `docker swarm init --force-new-cluster` here: the missing changes are then lost.",
                committed.index(),
                last.map_or(0, |last| last.index)
            )
        })
    }

    /// Waits until this member has applied an index.
    async fn wait_applied(&self, index: u64, deadline: Instant) -> Result<(), ControlError> {
        let mut state = self.group.state();
        let reached = state.wait_for(|state| state.index >= index);
        match tokio::time::timeout_at(deadline, reached).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(ControlError::Stopped),
            Err(_) => Err(timeout_error(deadline)),
        }
    }

    /// Commits an encoded command if this member is the leader. Returns `None` if it is not, has no quorum,
    /// or is transferring leadership.
    pub async fn write_local(&self, command: Vec<u8>) -> Result<Option<Applied>, ControlError> {
        match self.batcher.write(command).await {
            Ok(response) => Applied::decode(response.as_slice()).map(Some).map_err(|error| {
                tracing::error!(error = %chain(&error), "cannot decode the result of apply");
                ControlError::Timeout(0)
            }),
            Err(WriteError::NotLeader) => Ok(None),
            Err(WriteError::Discarded) => Err(ControlError::Timeout(0)),
            Err(WriteError::Stopped) => Err(ControlError::Stopped),
        }
    }

    /// Returns the index that a read must wait for, confirmed by a quorum. Returns `None` if this member is
    /// not the leader.
    pub async fn read_index_local(&self) -> Result<Option<u64>, ControlError> {
        // A max age of zero rules out the lease: only heartbeats that are sent after this call count.
        let option =
            LinearizerOption::new(Some(Duration::ZERO), true).with_wait_timeout(QUORUM_CHECK_TIMEOUT);
        match self.group.raft().get_read_linearizer(option).await {
            Ok(linearizer) => Ok(Some(linearizer.read_log_id().index())),
            Err(RaftError::APIError(_)) => Ok(None),
            Err(RaftError::Fatal(_)) => Err(ControlError::Stopped),
        }
    }

    /// Makes one write attempt, and abandons it if `leader` loses its leadership.
    async fn try_write(
        &self,
        leader: &Leader,
        command: Vec<u8>,
        deadline: Instant,
    ) -> Result<WriteOutcome, ControlError> {
        let mut leader_rx = self.group.leader();
        let lost = leader_rx.wait_for(|current| {
            current
                .as_ref()
                .is_none_or(|current| current.raft_id != leader.raft_id)
        });
        tokio::select! {
            outcome = self.send_write(leader, command, deadline) => outcome,
            _ = lost => Ok(WriteOutcome::Unknown),
            () = tokio::time::sleep_until(deadline) => Err(timeout_error(deadline)),
        }
    }

    async fn send_write(
        &self,
        leader: &Leader,
        command: Vec<u8>,
        deadline: Instant,
    ) -> Result<WriteOutcome, ControlError> {
        if leader.raft_id == self.group.raft_id() {
            return match self.write_local(command).await {
                Ok(applied) => Ok(applied.map_or(WriteOutcome::NotWritten, WriteOutcome::Applied)),
                Err(ControlError::Timeout(_)) => Ok(WriteOutcome::Unknown),
                Err(error) => Err(error),
            };
        }
        let Ok(mut client) = self.group.peers().control(&leader.member()) else {
            return Ok(WriteOutcome::NotWritten);
        };
        let remaining = deadline.saturating_duration_since(Instant::now());
        match client
            .propose(request_with_timeout(ProposeRequest { command }, remaining))
            .await
        {
            Ok(reply) => Ok(reply
                .into_inner()
                .applied
                .map_or(WriteOutcome::NotWritten, WriteOutcome::Applied)),
            Err(status) if never_sent(&status) => Ok(WriteOutcome::NotWritten),
            Err(_) => Ok(WriteOutcome::Unknown),
        }
    }

    async fn read_index_from(&self, leader: &Leader, deadline: Instant) -> Result<Option<u64>, ControlError> {
        if leader.raft_id == self.group.raft_id() {
            return tokio::time::timeout_at(deadline, self.read_index_local())
                .await
                .unwrap_or(Err(timeout_error(deadline)));
        }
        let Ok(mut client) = self.group.peers().control(&leader.member()) else {
            return Ok(None);
        };
        let remaining = deadline.saturating_duration_since(Instant::now());
        let call = client.read_index(request_with_timeout((), remaining));
        match tokio::time::timeout_at(deadline, call).await {
            Ok(Ok(reply)) => Ok(reply.into_inner().index),
            // A read is safe to retry.
            Ok(Err(_)) | Err(_) => Ok(None),
        }
    }

    /// Waits for a leader until `deadline`. Fails at once if there has been no leader for a long time. Also
    /// fails as soon as this manager stops, for example after a demotion: a stopped manager still reports its
    /// last leader, and never learns of a new one.
    pub async fn wait_leader(&self, deadline: Instant) -> Result<Leader, ControlError> {
        tokio::select! {
            biased;
            () = self.group.stopped() => self.check_available().and(Err(ControlError::Stopped)),
            leader = self.next_leader(deadline) => leader,
        }
    }

    async fn next_leader(&self, deadline: Instant) -> Result<Leader, ControlError> {
        let mut leader = self.group.leader();
        if let Some(leader) = &*leader.borrow() {
            return Ok(leader.clone());
        }
        let no_leader = || {
            let peer = self.group.peer_with_leader();
            peer.map_or(ControlError::NoLeader, ControlError::CutOff)
        };
        if self.group.leaderless_for() > LOST_QUORUM_TIMEOUT {
            return Err(no_leader());
        }
        let found = leader.wait_for(Option::is_some);
        match tokio::time::timeout_at(deadline, found).await {
            Ok(Ok(leader)) => leader.clone().ok_or(ControlError::NoLeader),
            Ok(Err(_)) => Err(ControlError::Stopped),
            Err(_) => Err(no_leader()),
        }
    }
}

/// Returns the error for an unknown outcome, with the time that the caller has waited.
fn timeout_error(deadline: Instant) -> ControlError {
    let remaining = deadline.saturating_duration_since(Instant::now());
    ControlError::Timeout(REQUEST_TIMEOUT.saturating_sub(remaining).as_millis() as u64)
}

/// Whether a call failed before anything was sent, because connecting failed.
fn never_sent(status: &tonic::Status) -> bool {
    let mut cause = std::error::Error::source(status);
    while let Some(error) = cause {
        if error.is::<tonic::ConnectError>() {
            return true;
        }
        cause = error.source();
    }
    status.code() == tonic::Code::PermissionDenied
}
