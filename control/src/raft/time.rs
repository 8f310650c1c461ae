//! Asks the other managers for their time: how often, and how long a manager may take to answer. Which time then counts: `clock.rs`
//! and `core/clock.rs`.
//!
//! With the time of the majority, a single wrong clock neither expires certificates nor delays tasks, even if it is the leader's.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use skep_swarm::model::Timestamp;

use super::group::Group;
use super::types::*;
use crate::rpc::channel::within;
use crate::rpc::wire::HealthRequest;

const PERIOD: Duration = Duration::from_secs(10);
/// While no other manager answers.
const FIRST: Duration = Duration::from_secs(1);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

impl Group {
    /// Keeps [`Group::clock`] right. Runs for ever.
    pub async fn keep_time(self: Arc<Self>) {
        loop {
            let membership = self.membership();
            let (own, others): (Vec<_>, Vec<_>) =
                membership.nodes().partition(|(id, _)| **id == self.raft_id());
            // One that is about to join knows no members.
            let is_alone = others.is_empty() && !own.is_empty();
            let clocks = join_all(others.iter().map(|(_, member)| self.ask_time(member))).await;
            let clocks: Vec<Timestamp> = clocks.into_iter().flatten().collect();
            if clocks.is_empty() && !is_alone {
                tokio::time::sleep(FIRST).await;
                continue;
            }
            self.clock().hear(clocks);
            tokio::time::sleep(PERIOD).await;
        }
    }

    async fn ask_time(&self, member: &Member) -> Option<Timestamp> {
        let mut client = self.peers().control(member).ok()?;
        let call = client.health(within(HealthRequest::default(), ANSWER_TIMEOUT));
        let reply = tokio::time::timeout(ANSWER_TIMEOUT, call).await.ok()?.ok()?;
        Some(reply.into_inner().now)
    }
}
