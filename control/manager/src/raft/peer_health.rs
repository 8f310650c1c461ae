//! Tracks which managers respond to the leader, and how far joining managers have caught up. `docker node ls`
//! shows both, so followers regularly fetch them from the leader.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::catch_up::learner_progress;
use super::group::Group;
use super::timing::QUERY_TIMEOUT;
use crate::rpc::wire::HealthResponse;

const POLL_INTERVAL: Duration = Duration::from_millis(1500);
/// How long a follower keeps the last report while its leader is too slow to send a new one.
const MAX_REPORT_AGE: Duration = Duration::from_secs(20);

pub struct Health {
    group: Arc<Group>,
    /// The leader's last report about the members.
    last_report: Mutex<HealthResponse>,
}

impl Health {
    pub fn new(group: Arc<Group>) -> Health {
        Health {
            group,
            last_report: Mutex::default(),
        }
    }

    /// While this member is a follower, periodically asks the leader which members are reachable.
    pub async fn watch(self: Arc<Self>) {
        let mut fetched_at = Instant::now();
        loop {
            if let Some(report) = self.fetch_report().await {
                *self.last_report.lock() = report;
                fetched_at = Instant::now();
            } else if self.group.leader().borrow().is_none() || fetched_at.elapsed() > MAX_REPORT_AGE {
                *self.last_report.lock() = HealthResponse::default();
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn fetch_report(&self) -> Option<HealthResponse> {
        let leader = self.group.other_leader()?.member();
        let reply = self.group.peers().health(&leader, None, QUERY_TIMEOUT).await?;
        reply.is_leader.then_some(reply)
    }

    /// Whether the leader can reach the member.
    pub fn is_reachable(&self, raft_id: u64) -> bool {
        if raft_id == self.group.raft_id() {
            return true;
        }
        if self.group.is_leader() {
            return self.group.reachable_members().contains(&raft_id);
        }
        self.last_report.lock().reachable.contains(&raft_id)
    }

    /// The percentage of the data that a joining manager has. `None` if the manager is not a learner.
    pub fn join_progress(&self, raft_id: u64) -> Option<u32> {
        self.group
            .membership()
            .non_write_voter_ids()
            .find(|id| *id == raft_id)?;
        let percent = if self.group.is_leader() {
            learner_progress(&self.group).get(&raft_id).copied()
        } else {
            self.last_report.lock().copied.get(&raft_id).copied()
        };
        Some(percent.unwrap_or(0))
    }
}
