//! Tracks which managers respond to the leader, and how far joining managers have caught up. `docker node ls` shows both, so followers regularly fetch them from the leader.

use std::sync::Arc;

use parking_lot::Mutex;

use super::catch_up::copied;
use super::group::{Group, REACHABLE};
use crate::rpc::wire::HealthResponse;

pub struct Health {
    group: Arc<Group>,
    /// The leader's last report about the members.
    told: Mutex<HealthResponse>,
}

impl Health {
    pub fn new(group: Arc<Group>) -> Health {
        Health {
            group,
            told: Mutex::default(),
        }
    }

    /// While this member is a follower, periodically asks the leader which members are reachable.
    pub async fn watch(self: Arc<Self>) {
        let mut rest = tokio::time::interval(REACHABLE / 2);
        loop {
            rest.tick().await;
            if self.group.leads() {
                continue;
            }
            let told = self.ask_reachable().await.unwrap_or_default();
            *self.told.lock() = told;
        }
    }

    async fn ask_reachable(&self) -> Option<HealthResponse> {
        let leader = self.group.leader().borrow().as_ref()?.member();
        let reply = self.group.peers().health(&leader, None, REACHABLE).await?;
        reply.is_leader.then_some(reply)
    }

    /// Whether the leader can reach the member.
    pub fn reachable(&self, raft_id: u64) -> bool {
        if raft_id == self.group.raft_id() {
            return true;
        }
        if self.group.leads() {
            return self.group.answering().contains(&raft_id);
        }
        self.told.lock().reachable.contains(&raft_id)
    }

    /// The percentage of the data that a joining manager has. `None` if the manager is not a learner.
    pub fn joining(&self, raft_id: u64) -> Option<u32> {
        self.group.membership().learner_ids().find(|id| *id == raft_id)?;
        let known = if self.group.leads() {
            copied(&self.group).get(&raft_id).copied()
        } else {
            self.told.lock().copied.get(&raft_id).copied()
        };
        Some(known.unwrap_or(0))
    }
}
