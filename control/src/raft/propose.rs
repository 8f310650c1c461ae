//! Sends writes and reads to the leader: how long a request may take, and when it fails at once because there has been no leader
//! for long. Contains the text "This manager hears no leader. ..."; other errors: `manager.rs`. Also has the leader ask a node
//! for a log or a connection.

use std::sync::atomic::Ordering;
use std::time::Duration;

use async_trait::async_trait;
use openraft::error::{CheckIsLeaderError, ClientWriteError, RaftError};
use prost::Message;
use skep_swarm::core::{check, level};
use skep_swarm::model::*;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;
use tonic::Code;

use super::group::Group;
use super::recall;
use super::types::*;
use crate::manager::{ControlError, Leader, LogError as NodeLogError, LogFigures, Propose};
use crate::rpc::channel::within;
use crate::rpc::line::Line;
use crate::rpc::wire::{
    LogOrder, OrderLog, OrderVisit, Ordered, ProposeRequest, ReadIndexRequest, VisitOrder,
};

/// How long a request may take, the wait for a new leader included: as long as in Swarm (moby daemon/cluster,
/// `swarmRequestTimeout`).
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
/// Once there was no leader for so long, nobody begins to wait for one (swarmkit manager/state/raft, `lostQuorumTimeout`).
const LONG_WITHOUT: Duration = Duration::from_secs(10);
/// How long the leader may take to give a node an order.
const ORDER_TIMEOUT: Duration = Duration::from_secs(5);
pub(super) const RETRY: Duration = Duration::from_millis(50);
/// A manager that has started knows by then who leads and who answers.
const SETTLING: Duration = Duration::from_secs(6);

/// What became of one try to write.
enum Try {
    Applied(Applied),
    /// Nothing happened: the one asked does not lead, or was not reached.
    NotThere,
    /// The leader was lost before it answered: the command may be applied, or may be yet.
    Unknown,
}

impl Group {
    /// An error says at once why there is no point in waiting for an answer.
    fn check_able(&self) -> Result<(), ControlError> {
        if let Some(reason) = Group::halted(self).borrow().clone() {
            return Err(ControlError::Halted(reason));
        }
        self.missing_changes()
            .map_or(Ok(()), |missing| Err(ControlError::Behind(missing)))
    }

    /// Why managers in reach elect no leader though they may be enough: none of them has everything that is known to be committed.
    fn missing_changes(&self) -> Option<String> {
        let past = &self.guard().past;
        let (known, last) = (past.known(), self.guard().last());
        let is_behind = past.has_asked() && !known.is_in(last);
        (is_behind && self.without_leader() > LONG_WITHOUT).then(|| {
            format!(
                "This manager hears no leader. The swarm's newest change is number {}, and this manager has changes up to number {}. If the other \
                 managers have no leader either, start the one that has the missing changes. If it will not return, run \
                 `docker swarm init --force-new-cluster` here: the missing changes are then lost.",
                known.index(),
                last.map_or(0, |last| last.index)
            )
        })
    }

    /// Waits until this member has applied an index.
    async fn wait_applied(&self, index: u64, deadline: Instant) -> Result<(), ControlError> {
        let mut state = self.state();
        let reached = state.wait_for(|state| state.index >= index);
        match tokio::time::timeout_at(deadline, reached).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(ControlError::Stopped),
            Err(_) => Err(unknown(deadline)),
        }
    }

    /// Commits an encoded command if this member leads; `None` if it does not, or is giving the lead away.
    pub async fn write_here(&self, command: Vec<u8>) -> Result<Option<Applied>, ControlError> {
        let Ok(_writing) = self.writing.try_read() else {
            return Ok(None);
        };
        match self.raft().client_write(Proposal(command)).await {
            Ok(response) => match response.data.applied() {
                Ok(applied) => Ok(Some(applied)),
                Err(error) => {
                    tracing::error!(
                        error = &error as &dyn std::error::Error,
                        "cannot decode the answer of apply"
                    );
                    Err(ControlError::Timeout(0))
                }
            },
            Err(RaftError::APIError(ClientWriteError::ForwardToLeader(_))) => Ok(None),
            Err(RaftError::APIError(ClientWriteError::ChangeMembershipError(_))) => Ok(None),
            Err(RaftError::Fatal(_)) => Err(ControlError::Stopped),
        }
    }

    /// The term in which this member leads, if answers to pulses can confirm the lead and all that earlier leaders committed is
    /// applied here. Pulses confirm nothing once a successor was asked, because the successor answers them while it stands.
    fn settled_term(&self) -> Option<u64> {
        let term = {
            let metrics = self.raft().metrics();
            let metrics = metrics.borrow();
            let leads = metrics.running_state.is_ok() && metrics.state.is_leader();
            let applied = metrics.last_applied?.leader_id.term;
            (leads && applied == metrics.current_term).then_some(applied)?
        };
        let has_yielded = self.yielded_term.load(Ordering::Acquire) == term;
        (!has_yielded && self.hearing().stays_with(term)).then_some(term)
    }

    /// The index that a read has to wait for, confirmed by a quorum, if this member leads; `None` if it does not.
    pub async fn read_index_here(&self) -> Result<Option<u64>, ControlError> {
        if self.is_yielding() {
            return Ok(None);
        }
        if let Some(term) = self.settled_term() {
            // Whatever was answered to anybody is applied here.
            let index = self.state().borrow().index;
            return Ok(self.is_confirmed(term).await.then_some(index));
        }
        match self.raft().get_read_log_id().await {
            Ok((read, _)) => Ok(Some(read.map_or(0, |id| id.index))),
            Err(RaftError::APIError(
                CheckIsLeaderError::ForwardToLeader(_) | CheckIsLeaderError::QuorumNotEnough(_),
            )) => Ok(None),
            Err(RaftError::Fatal(_)) => Err(ControlError::Stopped),
        }
    }

    /// Tries once, as long as that leader leads.
    async fn write_at(
        &self,
        leader: &Leader,
        command: Vec<u8>,
        deadline: Instant,
    ) -> Result<Try, ControlError> {
        let mut known = self.leader();
        let lost = known.wait_for(|now| now.as_ref().is_none_or(|now| now.raft_id != leader.raft_id));
        tokio::select! {
            outcome = self.write_by(leader, command, deadline) => outcome,
            _ = lost => Ok(Try::Unknown),
            () = tokio::time::sleep_until(deadline) => Err(unknown(deadline)),
        }
    }

    async fn write_by(
        &self,
        leader: &Leader,
        command: Vec<u8>,
        deadline: Instant,
    ) -> Result<Try, ControlError> {
        if leader.raft_id == self.raft_id() {
            let applied = self.write_here(command).await?;
            return Ok(applied.map_or(Try::NotThere, Try::Applied));
        }
        let Ok(mut client) = self.peers().control(&member_of(leader)) else {
            return Ok(Try::NotThere);
        };
        let left = deadline.saturating_duration_since(Instant::now());
        match client.propose(within(ProposeRequest { command }, left)).await {
            Ok(reply) => Ok(reply.into_inner().applied.map_or(Try::NotThere, Try::Applied)),
            Err(status) if never_sent(&status) => Ok(Try::NotThere),
            Err(_) => Ok(Try::Unknown),
        }
    }

    async fn index_at(&self, leader: &Leader, deadline: Instant) -> Result<Option<u64>, ControlError> {
        if leader.raft_id == self.raft_id() {
            return tokio::time::timeout_at(deadline, self.read_index_here())
                .await
                .unwrap_or(Err(unknown(deadline)));
        }
        let Ok(mut client) = self.peers().control(&member_of(leader)) else {
            return Ok(None);
        };
        let left = deadline.saturating_duration_since(Instant::now());
        let call = client.read_index(within(ReadIndexRequest {}, left));
        match tokio::time::timeout_at(deadline, call).await {
            Ok(Ok(reply)) => Ok(reply.into_inner().index),
            // A read may be asked for again.
            Ok(Err(_)) | Err(_) => Ok(None),
        }
    }

    /// Has the leader give a node an order, by `call`. False: the node does not hear it.
    async fn tell_node<F>(&self, call: impl Fn(Member) -> F + Send + Sync) -> Result<bool, ControlError>
    where
        F: Future<Output = Result<tonic::Response<Ordered>, tonic::Status>> + Send,
    {
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        loop {
            let leader = self.wait_leader(deadline).await?;
            match tokio::time::timeout(ORDER_TIMEOUT, call(member_of(&leader))).await {
                Ok(Ok(reply)) if reply.get_ref().leads => return Ok(reply.get_ref().told),
                Ok(Ok(_)) | Ok(Err(_)) | Err(_) => {}
            }
            if Instant::now() > deadline {
                return Err(ControlError::NoLeader);
            }
            tokio::time::sleep(RETRY).await;
        }
    }

    /// `host:port` of this manager, as nodes reach it.
    fn own_address(&self) -> String {
        let state = self.state().borrow().clone();
        let own = state.nodes.get(self.node_id());
        own.map(|node| node.manager_address.clone()).unwrap_or_default()
    }

    /// Waits for a leader until then, or not at all where there has been none for long.
    pub(super) async fn wait_leader(&self, deadline: Instant) -> Result<Leader, ControlError> {
        let mut leader = self.leader();
        if let Some(leader) = &*leader.borrow() {
            return Ok(leader.clone());
        }
        if self.without_leader() > LONG_WITHOUT {
            return Err(ControlError::NoLeader);
        }
        let found = leader.wait_for(Option::is_some);
        match tokio::time::timeout_at(deadline, found).await {
            Ok(Ok(leader)) => leader.clone().ok_or(ControlError::NoLeader),
            Ok(Err(_)) => Err(ControlError::Stopped),
            Err(_) => Err(ControlError::NoLeader),
        }
    }
}

pub(super) fn member_of(leader: &Leader) -> Member {
    Member {
        node_id: leader.node_id.clone(),
        address: leader.address.clone(),
    }
}

/// The outcome is not known; says how long the caller has waited.
fn unknown(deadline: Instant) -> ControlError {
    let left = deadline.saturating_duration_since(Instant::now());
    ControlError::Timeout(REQUEST_TIMEOUT.saturating_sub(left).as_millis() as u64)
}

/// Whether a call failed before a byte of it left: the dial failed.
fn never_sent(status: &tonic::Status) -> bool {
    let mut cause = std::error::Error::source(status);
    while let Some(error) = cause {
        if error.is::<tonic::ConnectError>() {
            return true;
        }
        cause = error.source();
    }
    status.code() == Code::PermissionDenied
}

#[async_trait]
impl Propose for Group {
    /// Tried again until somebody answers: the state knows the command by its ticket and applies it once
    /// ([`skep_swarm::core::answers`]).
    async fn propose(&self, change: Change) -> Result<Applied, ControlError> {
        self.check_able()?;
        check::change(&change).map_err(ControlError::Refused)?;
        if level::check(&self.state().borrow(), &change).is_err() {
            // The level may have risen, and this member not have heard of it.
            self.barrier().await?;
            level::check(&self.state().borrow(), &change).map_err(ControlError::Refused)?;
        }
        let waiting = self.tickets.draw();
        let command = Command {
            now: self.clock().now(),
            change: Some(change),
            ticket: Some(waiting.ticket),
        };
        let bytes = command.encode_to_vec();
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        let mut may_be_applied = false;
        loop {
            let leader = match self.wait_leader(deadline).await {
                Err(ControlError::NoLeader) if may_be_applied => return Err(unknown(deadline)),
                found => found?,
            };
            match self.write_at(&leader, bytes.clone(), deadline).await? {
                Try::Applied(applied) => {
                    self.wait_applied(applied.index, deadline).await?;
                    return match applied.refused {
                        Some(refused) => Err(ControlError::Refused(refused)),
                        None => Ok(applied),
                    };
                }
                Try::NotThere => {}
                Try::Unknown => may_be_applied = true,
            }
            if Instant::now() > deadline {
                return Err(if may_be_applied {
                    unknown(deadline)
                } else {
                    ControlError::NoLeader
                });
            }
            tokio::time::sleep(RETRY).await;
        }
    }

    async fn barrier(&self) -> Result<(), ControlError> {
        self.check_able()?;
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        loop {
            let leader = self.wait_leader(deadline).await?;
            if let Some(index) = self.index_at(&leader, deadline).await? {
                return self.wait_applied(index, deadline).await;
            }
            // A manager that has stopped, for example after a demotion, still names its last leader.
            if self.raft().metrics().borrow().running_state.is_err() {
                self.check_able()?;
                return Err(ControlError::Stopped);
            }
            if Instant::now() > deadline {
                return Err(ControlError::NoLeader);
            }
            tokio::time::sleep(RETRY).await;
        }
    }

    async fn node_log(
        &self,
        node_id: &str,
        container_id: &str,
        query: &str,
    ) -> Result<mpsc::Receiver<Result<Vec<u8>, NodeLogError>>, NodeLogError> {
        let place = self.logs().wait_for(node_id);
        let request = OrderLog {
            node_id: node_id.to_string(),
            order: LogOrder {
                id: place.id().to_string(),
                container_id: container_id.to_string(),
                query: query.to_string(),
                address: self.own_address(),
                manager_id: self.node_id().to_string(),
            },
        };
        let told = self.tell_node(|leader| {
            let (client, request) = (self.peers().logs(&leader), within(request.clone(), ORDER_TIMEOUT));
            async move { client?.order(request).await }
        });
        let away = || NodeLogError::NodeAway(node_id.to_string());
        if !told.await.map_err(|_| NodeLogError::NoLeader)? {
            return Err(away());
        }
        place.begun().await.ok_or_else(away)
    }

    async fn visit(
        &self,
        node_id: &str,
        container_id: &str,
        uid: Option<u32>,
    ) -> Result<Option<Line>, ControlError> {
        let place = self.visits().wait_for(node_id);
        let request = OrderVisit {
            node_id: node_id.to_string(),
            order: VisitOrder {
                id: place.id().to_string(),
                container_id: container_id.to_string(),
                address: self.own_address(),
                manager_id: self.node_id().to_string(),
                uid,
            },
        };
        let told = self.tell_node(|leader| {
            let (client, request) = (
                self.peers().visits(&leader),
                within(request.clone(), ORDER_TIMEOUT),
            );
            async move { client?.order(request).await }
        });
        match told.await? {
            true => Ok(place.begun().await),
            false => Ok(None),
        }
    }

    fn log_figures(&self) -> LogFigures {
        let metrics = self.raft().metrics();
        let metrics = metrics.borrow();
        LogFigures {
            term: metrics.current_term,
            last: self.last_log_id().map_or(0, |id| id.index),
            applied: metrics.last_applied.map_or(0, |id| id.index),
            snapshot: metrics.snapshot.map_or(0, |id| id.index),
        }
    }

    fn reachable(&self, raft_id: u64) -> bool {
        if raft_id == self.raft_id() {
            return true;
        }
        if self.leads() {
            return self.answering().contains(&raft_id);
        }
        self.told().reachable.contains(&raft_id)
    }

    fn has_peers(&self) -> bool {
        self.membership().voter_ids().any(|id| id != self.raft_id())
    }

    fn joining(&self, raft_id: u64) -> Option<u32> {
        Group::joining(self, raft_id)
    }

    async fn check_removal(&self, raft_id: u64) -> Result<(), ControlError> {
        self.check_able()?;
        Group::check_removal(self, raft_id).await
    }

    fn notice(&self) -> Option<String> {
        let setback = *self.guard().past.setback().borrow();
        let setback = setback.map(|setback| setback.text(self.guard().last()));
        self.missing_changes().or(setback)
    }

    async fn led_elsewhere(&self) -> Option<String> {
        recall::led_elsewhere(self).await
    }

    fn look_at(&self, address: &str) {
        self.peers().dialer().moves().hint(address);
    }

    fn halted(&self) -> watch::Receiver<Option<String>> {
        Group::halted(self)
    }

    fn is_stranded(&self) -> bool {
        Group::is_stranded(self)
    }

    fn is_settling(&self) -> bool {
        let is_connected = || {
            let others = self.membership();
            self.leader().borrow().is_some() && others.voter_ids().all(|id| self.reachable(id))
        };
        self.age() < SETTLING && !is_connected()
    }
}
