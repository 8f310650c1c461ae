//! Starts and stops the loops that run only on the leading manager, most with a file in `leader/`. Decides how long
//! a leader that has lost its quorum keeps its sessions with the nodes.
//!
//! Each loop reads the applied state and writes by proposals; none calls another.
//!
//! | loop | reads | writes |
//! |---|---|---|
//! | [`planner`] | state | `PlanTasks`, `RankIngressAddresses` |
//! | [`dispatcher`] | state, sessions | assignments to nodes |
//! | [`reports`] | what nodes report | `ReportTasks`, `ReportNode` |
//! | [`liveness`] | when nodes were last heard | `ReportNode` |
//! | [`clocks`] | what time nodes have | `ReportNode` |
//! | [`reach`] | whom nodes do not reach | `ReportNode` |
//! | [`members`] | state, Raft membership | Raft membership |
//! | [`rotation`] | state | `FinishRootRotation` |
//! | [`upgrade`] | state | `RaiseLevel` |
//! | [`audit`] | hashes of the managers' states | Raft membership |
//! | [`seen`] | state | the newest committed index, to nodes |
//! | [`newcomers`] | state, Raft membership | `RemoveNode` |
//! | [`probe_key`] | state, what nodes acknowledged | `TurnProbeKey` |

pub mod audit;
pub mod clocks;
pub mod dispatcher;
pub mod joins;
pub mod liveness;
pub mod members;
pub mod newcomers;
pub mod planner;
pub mod probe_key;
pub mod progress;
pub mod reach;
pub mod reports;
pub mod rotation;
pub mod seen;
pub mod upgrade;

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Interval, MissedTickBehavior, interval};

use crate::manager::Propose;
use crate::raft::group::Group;
use dispatcher::Dispatcher;
use reports::News;

/// Reports waiting at most; a full queue makes the sessions wait, and so the nodes.
const NEWS: usize = 1024;
/// A leader without a quorum for this long gives its sessions up, so that nodes look for another. Longer than the
/// lease: a short stall must not cost every session.
const LOST_QUORUM: Duration = Duration::from_secs(5);
const LOOK: Duration = Duration::from_millis(100);

/// Ticks at once after a rest, and never sooner than `period` after the tick before.
fn pace(period: Duration) -> Interval {
    let mut pace = interval(period);
    pace.set_missed_tick_behavior(MissedTickBehavior::Delay);
    pace
}

/// The leader's side of this manager; idle while another one leads.
pub struct Lead {
    group: Arc<Group>,
    dispatcher: Arc<Dispatcher>,
    news: tokio::sync::Mutex<mpsc::Receiver<News>>,
    /// One change of the Raft membership at a time.
    changes: tokio::sync::Mutex<()>,
    attempts: joins::Attempts,
    audit: audit::Audit,
}

impl Lead {
    pub fn new(group: Arc<Group>) -> Lead {
        let (sender, news) = mpsc::channel(NEWS);
        Lead {
            dispatcher: Arc::new(Dispatcher::new(sender, group.clock().clone())),
            group,
            news: tokio::sync::Mutex::new(news),
            changes: tokio::sync::Mutex::new(()),
            attempts: joins::Attempts::default(),
            audit: audit::Audit::default(),
        }
    }

    pub fn dispatcher(&self) -> &Arc<Dispatcher> {
        &self.dispatcher
    }

    /// Leads whenever this member is elected. Runs for ever.
    pub async fn run(self: Arc<Self>) {
        let mut leader = self.group.leader();
        loop {
            let own = self.group.raft_id();
            if leader
                .wait_for(|leader| leader.as_ref().is_some_and(|l| l.raft_id == own))
                .await
                .is_err()
            {
                return;
            }
            // The first thing a leader needs is a state that holds all that earlier leaders committed.
            if self.group.barrier().await.is_err() || !self.group.leads() {
                tokio::time::sleep(LOOK).await;
                continue;
            }
            tracing::info!(raft_id = own, "this manager leads");
            self.dispatcher.begin(&mut *self.news.lock().await);
            let mut loops = JoinSet::new();
            loops.spawn(planner::plan_and_propose(self.group.clone()));
            loops.spawn(dispatcher::dispatch(self.dispatcher.clone(), self.group.state()));
            loops.spawn(liveness::watch(self.group.clone(), self.dispatcher.clone()));
            loops.spawn(clocks::watch(self.group.clone(), self.dispatcher.clone()));
            loops.spawn(reach::watch(self.group.clone(), self.dispatcher.clone()));
            loops.spawn(reports::propose(self.clone()));
            loops.spawn(members::repair(self.clone()));
            loops.spawn(rotation::finish(self.group.clone()));
            loops.spawn(upgrade::finish(self.group.clone()));
            loops.spawn(audit::watch(self.clone()));
            loops.spawn(seen::tell(self.group.clone(), self.dispatcher.clone()));
            loops.spawn(newcomers::remove(self.clone()));
            loops.spawn(probe_key::renew(self.group.clone(), self.dispatcher.clone()));
            self.until_lost().await;
            loops.shutdown().await;
            self.dispatcher.end();
            tracing::info!(raft_id = own, "this manager no longer leads");
        }
    }

    async fn until_lost(&self) {
        loop {
            tokio::time::sleep(LOOK).await;
            if !self.group.is_heard(LOST_QUORUM) {
                return;
            }
        }
    }
}
