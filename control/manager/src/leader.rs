//! Starts and stops the loops that run only on the leader. Each loop has a file in `leader/`. This file also
//! decides how long a leader that has lost its quorum keeps its sessions with the nodes.
//!
//! Each loop reads the applied state and proposes commands. No loop calls another loop. The loops are tested
//! in `leader/tests/`, and full terms in `run/tests/terms.rs`.
//!
//! | loop | reads | writes |
//! |---|---|---|
//! | [`planner`] | state | `PlanTasks`, `RankFloatingIps` |
//! | [`dispatcher`] | state, sessions | assignments to nodes |
//! | [`node_reports`] | what nodes report | `ReportTasks`, `ReportNode` |
//! | [`liveness`] | the nodes' last heartbeats | `ReportNode` |
//! | [`clock_skew`] | the nodes' clocks | `ReportNode` |
//! | [`reachability`] | which nodes cannot be reached | `ReportNode` |
//! | [`membership_repair`] | state, Raft membership | Raft membership |
//! | [`root_rotation`] | state | `FinishRootRotation` |
//! | [`upgrade`] | state | `RaiseLevel` |
//! | [`ban_expiry`] | state | `UpdateDenyList` |
//! | [`consistency_check`] | hashes of the managers' states | Raft membership |
//! | [`commit_broadcast`] | state | the newest committed index, to nodes |
//! | [`stale_joins`] | state, Raft membership | `RemoveNode` |
//! | [`probe_key`] | state, what nodes acknowledged | `RotateProbeKey` |
//! | [`secret_revision_gc`] | state | `ExpireContents` |

pub mod background_jobs;
pub mod ban_expiry;
pub mod clock_skew;
pub mod commit_broadcast;
pub mod consistency_check;
pub mod dispatcher;
pub mod liveness;
mod log_access;
pub mod member_removal;
pub mod membership_repair;
pub mod node_reports;
pub mod planner;
pub mod probe_key;
pub mod reachability;
pub mod root_rotation;
pub mod secret_revision_gc;
pub mod stale_joins;
pub mod task_release;
#[cfg(test)]
mod tests;
pub mod upgrade;
pub mod voter_promotion;
pub mod write_throttle;

use std::sync::Arc;
use std::time::Duration;

use skep_common::watch_channel::publish;
use tokio::sync::{Mutex, mpsc, watch};
use tokio::task::JoinSet;

use crate::raft::group::Group;
use crate::raft::propose::Proposer;
use crate::raft::timing::LEASE;
use consistency_check::Audit;
use dispatcher::{Dispatcher, NodeEvent};
use member_removal::Members;
use voter_promotion::Joins;

/// The max number of queued reports. A full queue applies backpressure to the sessions, and so to the nodes.
const EVENT_QUEUE_CAPACITY: usize = 1024;
/// A leader without a quorum for this long closes its sessions, so that nodes look for another leader. The
/// timeout is longer than the leader lease, so that a short stall does not end every session.
const QUORUM_LOSS_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The pause between two checks of the lease while the lease cannot end sooner.
const LONG_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Runs this manager's leader loops. Idle while another manager leads.
pub struct LeaderRunner {
    group: Arc<Group>,
    proposer: Arc<Proposer>,
    events: Arc<Mutex<mpsc::Receiver<NodeEvent>>>,
    /// Whether the leader's loops are running and its lease is valid. [`background_jobs`] run only with a
    /// valid lease, because they have effects outside the swarm.
    pub is_leading: watch::Sender<bool>,
    pub dispatcher: Arc<Dispatcher>,
    pub members: Arc<Members>,
    pub joins: Arc<Joins>,
    pub audit: Arc<Audit>,
}

/// When dropped, ends the node sessions and background jobs of this leader's term, even if the manager stops
/// during the term. Otherwise a session that waits for space in the report queue would keep the stopped
/// manager in memory forever.
struct TermGuard<'a>(&'a LeaderRunner);

impl Drop for TermGuard<'_> {
    fn drop(&mut self) {
        self.0.is_leading.send_replace(false);
        self.0.dispatcher.end();
    }
}

impl LeaderRunner {
    pub fn new(proposer: Arc<Proposer>) -> LeaderRunner {
        let group = proposer.group().clone();
        let (sender, events) = mpsc::channel(EVENT_QUEUE_CAPACITY);
        let dispatcher = Arc::new(Dispatcher::new(sender, group.clock().clone()));
        let members = Arc::new(Members::new(proposer.clone(), dispatcher.clone()));
        LeaderRunner {
            joins: Arc::new(Joins::new(group.clone(), members.clone())),
            audit: Arc::new(Audit::new(proposer.clone(), members.clone())),
            events: Arc::new(Mutex::new(events)),
            is_leading: watch::Sender::new(false),
            group,
            proposer,
            dispatcher,
            members,
        }
    }

    /// Runs the leader loops whenever this member is elected. Never returns.
    pub async fn run(self: Arc<Self>) {
        let own = self.group.raft_id();
        loop {
            self.group.wait_for_leadership().await;
            // A new leader must first apply everything that earlier leaders committed.
            if self.proposer.barrier().await.is_err() || !self.group.is_leader() {
                tokio::time::sleep(POLL_INTERVAL).await;
                continue;
            }
            tracing::info!(raft_id = own, "this manager leads");
            self.dispatcher.begin(&mut *self.events.lock().await);
            let term = TermGuard(&self);
            let mut loops = self.start_loops();
            self.is_leading.send_replace(true);
            self.wait_for_leadership_loss().await;
            loops.shutdown().await;
            drop(term);
            tracing::info!(raft_id = own, "this manager no longer leads");
        }
    }

    fn start_loops(&self) -> JoinSet<()> {
        let group = || self.group.clone();
        let proposer = || self.proposer.clone();
        let dispatcher = || self.dispatcher.clone();
        let members = || self.members.clone();
        let mut loops = JoinSet::new();
        loops.spawn(planner::plan_and_propose(proposer()));
        loops.spawn(dispatcher::feed::dispatch(dispatcher(), self.group.state()));
        loops.spawn(liveness::watch(proposer(), dispatcher()));
        loops.spawn(clock_skew::watch(proposer(), dispatcher()));
        loops.spawn(reachability::watch(proposer(), dispatcher()));
        loops.spawn(node_reports::propose(
            proposer(),
            dispatcher(),
            self.events.clone(),
        ));
        loops.spawn(membership_repair::repair(group(), members(), self.joins.clone()));
        loops.spawn(root_rotation::finish(proposer()));
        loops.spawn(upgrade::finish(proposer()));
        loops.spawn(ban_expiry::expire(proposer()));
        loops.spawn(secret_revision_gc::expire(proposer()));
        loops.spawn(consistency_check::watch(self.audit.clone()));
        loops.spawn(commit_broadcast::broadcast(group(), dispatcher()));
        loops.spawn(stale_joins::remove(group(), members()));
        loops.spawn(probe_key::rotate(proposer(), dispatcher()));
        loops
    }

    async fn wait_for_leadership_loss(&self) {
        let mut leader = self.group.leader();
        loop {
            let outlasts_long_poll = self.group.has_quorum_within(LEASE - LONG_POLL_INTERVAL);
            let pause = if outlasts_long_poll {
                LONG_POLL_INTERVAL
            } else {
                POLL_INTERVAL
            };
            tokio::select! {
                () = tokio::time::sleep(pause) => {}
                Ok(()) = leader.changed() => {}
            }
            if !self.group.has_quorum_within(QUORUM_LOSS_TIMEOUT) {
                return;
            }
            publish(&self.is_leading, self.group.is_leader());
        }
    }
}
