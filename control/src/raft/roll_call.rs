//! Asks the other managers at once whether they hear this leader: before a read, and before a change of members. Decides how
//! long they may take, and refuses a demotion that would cost the quorum. How answers are counted: `rounds.rs`.

use std::collections::BTreeSet;
use std::time::Duration;

use skep_swarm::core::refusal::refuse;
use skep_swarm::model::Code;
use tokio::time::{Instant, sleep, timeout};

use super::group::Group;
use super::propose::{REQUEST_TIMEOUT, RETRY, member_of};
use super::rounds::{Round, is_quorum, keeps_quorum};
use crate::manager::{ControlError, Leader};
use crate::rpc::channel::within;
use crate::rpc::wire::HealthRequest;

/// How long the members may take to answer. A member that was silent gets several pulses in this time.
const ROLL_CALL: Duration = Duration::from_secs(2);

/// Swarm's texts.
pub const LOSS_OF_QUORUM: &str = "can't remove member from the raft: this would result in a loss of quorum";
pub const LAST_MANAGER: &str = "attempting to demote the last manager of the swarm";

impl Group {
    /// The members that hear this leader of `term` after the call began, and the leader itself. Returns as soon as they are enough.
    async fn roll_call(&self, term: u64, is_enough: impl Fn(&BTreeSet<u64>) -> bool) -> BTreeSet<u64> {
        let alone = BTreeSet::from([self.raft_id()]);
        if is_enough(&alone) {
            return alone;
        }
        let round = self.rounds.ask(term);
        let enough = timeout(ROLL_CALL, self.answered(round, is_enough)).await;
        enough.unwrap_or_else(|_| self.present(round))
    }

    /// Waits until enough members have answered the round.
    pub(super) async fn answered(
        &self,
        round: Round,
        is_enough: impl Fn(&BTreeSet<u64>) -> bool,
    ) -> BTreeSet<u64> {
        let mut answers = self.rounds.answers();
        loop {
            let present = self.present(round);
            if is_enough(&present) || answers.changed().await.is_err() {
                return present;
            }
        }
    }

    fn present(&self, round: Round) -> BTreeSet<u64> {
        let mut present = self.rounds.hearers(round);
        present.insert(self.raft_id());
        present
    }

    pub(super) fn is_quorum(&self, present: &BTreeSet<u64>) -> bool {
        let metrics = self.raft().metrics();
        let metrics = metrics.borrow();
        is_quorum(metrics.membership_config.membership().get_joint_config(), present)
    }

    /// Whether the members in `present` can take a voter out, and are a quorum afterwards.
    pub fn keeps_quorum(&self, leaving: u64, present: &BTreeSet<u64>) -> bool {
        keeps_quorum(self.membership().get_joint_config(), leaving, present)
    }

    /// Whether a quorum says after the call began that it has voted for nobody since this leader of `term`.
    pub(super) async fn is_confirmed(&self, term: u64) -> bool {
        let present = self.roll_call(term, |present| self.is_quorum(present)).await;
        self.is_quorum(&present)
    }

    /// Whether a learner and a quorum of the voters answer now. Together they are a quorum when the learner votes, too.
    pub async fn can_add(&self, learner: u64) -> bool {
        let is_enough = |present: &BTreeSet<u64>| present.contains(&learner) && self.is_quorum(present);
        is_enough(&self.roll_call(self.term(), is_enough).await)
    }

    /// The members that answer now. Returns as soon as they are enough to go on without `leaving`.
    pub async fn present_for(&self, leaving: u64) -> BTreeSet<u64> {
        self.roll_call(self.term(), |present| self.keeps_quorum(leaving, present))
            .await
    }

    /// Has the leader find out whether the swarm can go on without a manager.
    ///
    /// # Errors
    /// The swarm cannot, or there is no leader.
    pub async fn check_removal(&self, leaving: u64) -> Result<(), ControlError> {
        let refused = |text: &str| Err(ControlError::Refused(refuse(Code::FailedPrecondition, text)));
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        while Instant::now() < deadline {
            let voters: Vec<u64> = self.membership().voter_ids().collect();
            if !voters.contains(&leaving) {
                return Ok(());
            }
            if voters.len() == 1 {
                return refused(LAST_MANAGER);
            }
            let leader = self.wait_leader(deadline).await?;
            match self.present_at(&leader, leaving).await {
                Some(present) if self.keeps_quorum(leaving, &present) => return Ok(()),
                Some(_) => return refused(LOSS_OF_QUORUM),
                None => sleep(RETRY).await,
            }
        }
        Err(ControlError::NoLeader)
    }

    /// [`Self::present_for`] on the leader. `None`: the leader did not answer, or leads no more.
    async fn present_at(&self, leader: &Leader, leaving: u64) -> Option<BTreeSet<u64>> {
        if leader.raft_id == self.raft_id() {
            let present = self.present_for(leaving).await;
            return self.leads().then_some(present);
        }
        let mut client = self.peers().control(&member_of(leader)).ok()?;
        let request = HealthRequest {
            leaving: Some(leaving),
        };
        let call = client.health(within(request, 2 * ROLL_CALL));
        let reply = timeout(2 * ROLL_CALL, call).await.ok()?.ok()?.into_inner();
        reply.leads.then(|| reply.reachable.into_iter().collect())
    }
}
