//! Gives nodes more time for their heartbeats when the leader itself may be the reason for their silence.
//! Wrongly marking a node as down moves all its tasks, which adds work to an already overloaded leader.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use skep_common::timer_grid;
use skep_model::{NodeId, NodeState};
use skep_orchestrator::state::ClusterState;
use tokio::time::Instant;

/// The interval between liveness checks.
pub const TICK_INTERVAL: Duration = Duration::from_millis(200);
/// If two liveness checks are further apart than this, the gap counts as a stall: this manager was starved of
/// CPU time. A stall delays the nodes' heartbeats by the same amount.
const STALL_THRESHOLD: Duration = Duration::from_secs(1);
/// If two liveness checks are further apart than this, the gap counts as a suspension: this manager did not
/// run at all, for example because its virtual machine was paused.
const SUSPEND_THRESHOLD: Duration = Duration::from_secs(5);
const MAX_STALLS: usize = 256;
/// The extra time that a late node gets for each other late node. When all nodes reconnect to a new leader,
/// none times out as long as the leader opens 20 sessions per second.
const GRACE_PER_LATE_NODE: Duration = Duration::from_millis(50);
/// The extra time that late nodes get if they are the majority. A leader whose port is closed steps down
/// within this time (`raft/step_down.rs`).
const GRACE_FOR_MAJORITY: Duration = Duration::from_secs(30);

/// Tracks when this manager could not receive heartbeats. Silence during those times says nothing about the
/// nodes.
pub struct StallTracker {
    /// The end of the last suspension.
    since: Instant,
    last_tick: Instant,
    /// The end and the length of each stall, oldest first.
    stalls: VecDeque<(Instant, Duration)>,
}

impl StallTracker {
    pub fn new(now: Instant) -> StallTracker {
        StallTracker {
            since: now,
            last_tick: now,
            stalls: VecDeque::new(),
        }
    }

    pub fn tick(&mut self, now: Instant) {
        let gap = now.duration_since(std::mem::replace(&mut self.last_tick, now));
        if gap > SUSPEND_THRESHOLD {
            tracing::warn!(
                ?gap,
                "the leader was suspended: restarting all heartbeat timeouts"
            );
            self.since = now;
        } else if gap > STALL_THRESHOLD {
            self.stalls.push_back((now, gap - TICK_INTERVAL));
            if self.stalls.len() > MAX_STALLS {
                self.stalls.pop_front();
            }
        }
    }

    /// Ticks every [`TICK_INTERVAL`]. Never returns.
    pub async fn run(&mut self) {
        loop {
            timer_grid::sleep(TICK_INTERVAL).await;
            self.tick(Instant::now());
        }
    }

    /// The time between `start` and the last tick, without this manager's stalls.
    pub fn active_time_since(&self, start: Instant) -> Duration {
        let start = start.max(self.since);
        let stalls = self.stalls.iter().rev().take_while(|(end, _)| *end > start);
        let lost = stalls.map(|(end, length)| end.duration_since(start).min(*length));
        self.last_tick.duration_since(start).saturating_sub(lost.sum())
    }
}

/// The nodes whose heartbeats are late. If many are late together, the cause is more likely the leader or its
/// network. Many nodes also need longer to reconnect, because the leader opens their sessions one by one.
#[derive(Default)]
pub struct LateNodes {
    /// The extra time of each late node.
    graces: BTreeMap<NodeId, Duration>,
}

impl LateNodes {
    /// Records which nodes are late now. `late` holds all their ids.
    pub fn update(&mut self, state: &ClusterState, late: &[&NodeId]) {
        let others = u32::try_from(late.len().saturating_sub(1)).unwrap_or(u32::MAX);
        let mut grace = GRACE_PER_LATE_NODE * others;
        if others > 0 && is_leader_suspect(state, late.len()) {
            grace = grace.max(GRACE_FOR_MAJORITY);
        }
        let peak = |id: &NodeId| grace.max(self.grace(id));
        self.graces = late.iter().map(|id| ((*id).clone(), peak(id))).collect();
    }

    /// Returns the extra time that the node gets for its heartbeat. The time does not shrink when other nodes
    /// recover, so the last node to reconnect gets as much time as the first.
    pub fn grace(&self, node_id: &NodeId) -> Duration {
        self.graces.get(node_id).copied().unwrap_or_default()
    }
}

/// Whether most nodes are late, and the swarm has enough managers to elect another leader. With fewer
/// managers, waiting would only delay the replacement of tasks.
fn is_leader_suspect(state: &ClusterState, late: usize) -> bool {
    let up = || {
        state
            .nodes
            .values()
            .filter(|node| node.state() != NodeState::Down)
    };
    late * 2 > up().count() && up().filter(|node| node.raft_id != 0).count() >= 3
}
