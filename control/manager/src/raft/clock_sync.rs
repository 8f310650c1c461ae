//! Regularly queries the other managers for their time, with a timeout. `clock.rs` and
//! `control/orchestrator/src/clock_skew.rs` decide which time to use. Managers follow the majority, so one
//! wrong clock cannot expire certificates or delay tasks, even if it is the leader's clock.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use skep_common::timer_grid;
use skep_model::Timestamp;
use tokio::time::Instant;

use super::group::Group;
use super::timing::QUERY_TIMEOUT;
use super::types::Member;

const SYNC_INTERVAL: Duration = Duration::from_secs(10);
/// Delay between attempts while no other manager responds.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Keeps [`Group::clock`] in sync with the other managers. Never returns.
pub async fn run_clock_sync(group: Arc<Group>) {
    loop {
        let membership = group.membership();
        let (local, others): (Vec<_>, Vec<_>) =
            membership.nodes().partition(|(id, _)| **id == group.raft_id());
        // A manager that is about to join has an empty membership. Do not mistake that for a swarm with a
        // single manager.
        let is_alone = others.is_empty() && !local.is_empty();
        let queries = others.iter().map(|(_, member)| read_clock(&group, member));
        let readings = join_all(queries).await.into_iter().flatten();
        // A reading ages while this manager waits for the other responses.
        let clocks: Vec<Timestamp> = readings
            .map(|(time, at)| time.saturating_add(at.elapsed().as_nanos() as Timestamp))
            .collect();
        if clocks.is_empty() && !is_alone {
            tokio::time::sleep(RETRY_DELAY).await;
            continue;
        }
        group.clock().update(clocks);
        timer_grid::sleep(SYNC_INTERVAL).await;
    }
}

/// Returns a member's time, and when its response arrived.
async fn read_clock(group: &Group, member: &Member) -> Option<(Timestamp, Instant)> {
    let reply = group.peers().health(member, None, QUERY_TIMEOUT).await?;
    Some((reply.now, Instant::now()))
}
