//! Limits how often the leader's loops write to the Raft log, so that they handle changes in batches. Each
//! entry costs every manager two fsyncs and a copy of the changed parts of the state, so a larger swarm uses
//! a longer period.

use std::time::Duration;

use skep_orchestrator::state::ClusterState;
use tokio::time::{Instant, sleep_until};

/// The minimum time between two rounds of a loop in a small swarm.
pub(super) const MIN_PERIOD: Duration = Duration::from_millis(10);
const PERIOD_PER_NODE: Duration = Duration::from_micros(50);
const MAX_PERIOD: Duration = Duration::from_millis(100);

/// The minimum time between two rounds of a loop in this swarm.
pub(super) fn period(state: &ClusterState) -> Duration {
    let nodes = u32::try_from(state.nodes.len()).unwrap_or(u32::MAX);
    (PERIOD_PER_NODE * nodes).clamp(MIN_PERIOD, MAX_PERIOD)
}

/// Remembers when a loop began its last round.
#[derive(Default)]
pub(super) struct Throttle(Option<Instant>);

impl Throttle {
    /// Waits until `period` has passed since the previous call returned.
    pub(super) async fn wait(&mut self, period: Duration) {
        if let Some(last) = self.0.filter(|last| last.elapsed() < period) {
            sleep_until(last + period).await;
        }
        self.0 = Some(Instant::now());
    }
}
