//! Makes a leader step down if its heartbeats arrive but it cannot do its work. That is so if most managers
//! cannot call it, or if it commits nothing because its entries do not reach them. Typical causes are a
//! firewall that closes the leader's port, and a link that loses large packets.
//!
//! A *probe* tells a broken link from a slow link or disk. It sends a few kilobytes in both directions over
//! a new connection, and touches no disk. A follower probes only while its requests or its relays to the leader
//! fail. A node whose session fails asks for a relay, so that counts too. A firewall that drops only new
//! connections causes no election until then, because an election would end the sessions that still work.
//!
//! To step down, the leader sends no appends or heartbeats for a while. To Raft these are lost messages, so no
//! voting rule changes. The others elect a leader, or else this one goes on. A leadership transfer would not
//! work, because it needs a successor that has every entry.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use skep_common::backoff::Backoff;
use skep_common::timer_grid;
use tokio::time::{Instant, sleep, timeout};

use super::group::{Group, Leader};
use super::quorum::is_quorum;
use super::timing::{LEASE, QUERY_TIMEOUT};
use super::types::*;

/// The time between two checks of a member that passes them.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);
/// A member counts as unreachable if no probe succeeds for this long.
const PROBE_TIMEOUT: Duration = Duration::from_secs(15);
/// How long a failed relay counts. A node without a session asks again sooner.
const RELAY_FAILURE_TTL: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The leader probes the other voters if it has committed none of its pending entries for this long.
const STALL_THRESHOLD: Duration = Duration::from_secs(2);
/// The minimum and the maximum time between two step-downs of one manager. If all managers have the fault, a
/// new leader does not help, and each election interrupts the work that still succeeds.
const MIN_BACKOFF: Duration = Duration::from_secs(30);
const MAX_BACKOFF: Duration = Duration::from_secs(600);
/// The backoff starts again at its minimum after this long without a fault.
const BACKOFF_RESET: Duration = Duration::from_secs(1200);

/// Runs the follower's and the leader's part. Never returns.
pub async fn run(group: Arc<Group>) {
    tokio::join!(watch_leader(&group), step_down_on_faults(&group));
}

/// Probes each leader that this member follows. The responses to that leader's heartbeats carry the result.
async fn watch_leader(group: &Group) {
    let mut changes = group.leader();
    loop {
        changes.mark_unchanged();
        tokio::select! {
            () = probe_leader(group, group.other_leader()) => {}
            _ = changes.changed() => {}
        }
        *group.unreachable_leader.lock() = None;
    }
}

async fn probe_leader(group: &Group, leader: Option<Leader>) {
    let Some(leader) = leader else {
        return std::future::pending().await;
    };
    loop {
        sleep(PROBE_INTERVAL).await;
        // With fewer than three voters, the others have no quorum without the leader.
        while group.membership().voter_ids().count() >= 3 && !can_call(group, &leader).await {
            if group.unreachable_leader.lock().replace(leader.raft_id).is_none() {
                tracing::warn!(address = leader.address, "this manager cannot call the leader");
            }
        }
        *group.unreachable_leader.lock() = None;
    }
}

/// Whether this follower's requests and relays work, or else a probe succeeds, within [`PROBE_TIMEOUT`].
async fn can_call(group: &Group, leader: &Leader) -> bool {
    let member = leader.member();
    let is_recent =
        |(raft_id, at): (u64, Instant)| raft_id == leader.raft_id && at.elapsed() < RELAY_FAILURE_TTL;
    let until_working = async {
        loop {
            let relays_fail = group.failed_relay.lock().is_some_and(is_recent);
            if !relays_fail && group.peers().check_requests(&member).await.is_ok() {
                return true;
            }
            sleep(POLL_INTERVAL).await;
        }
    };
    let probing = async {
        sleep(QUERY_TIMEOUT).await;
        is_reachable(group, &member).await
    };
    tokio::select! {
        biased;
        works = until_working => works,
        passed = timeout(PROBE_TIMEOUT, probing) => passed.unwrap_or(false),
    }
}

/// Whether a probe of the member succeeds within [`PROBE_TIMEOUT`].
async fn is_reachable(group: &Group, member: &Member) -> bool {
    let probing = async {
        while let Err(status) = group.peers().probe(member).await {
            tracing::debug!(address = member.address, %status, "a probe of another manager failed");
            sleep(POLL_INTERVAL).await;
        }
    };
    timeout(PROBE_TIMEOUT, probing).await.is_ok()
}

async fn step_down_on_faults(group: &Group) {
    let mut backoff = Backoff::new(MIN_BACKOFF * 2, MAX_BACKOFF);
    loop {
        let watched_since = Instant::now();
        let reason = tokio::select! {
            () = until_most_cannot_call(group) => "most managers cannot call it",
            () = until_replication_fails(group) => "its entries do not reach the other managers",
        };
        if watched_since.elapsed() > BACKOFF_RESET {
            backoff.reset();
        }
        tracing::warn!(
            "this manager gives up leadership, because {reason}: check its firewall and the MTU of its links"
        );
        group.peers().mute(group.term());
        sleep(backoff.next(rand::random())).await;
    }
}

/// The other members that respond to this leader. Empty on other managers.
fn responding(group: &Group) -> BTreeSet<u64> {
    let members = group.peers().responsive(LEASE).into_iter();
    members.filter(|_| group.is_leader()).collect()
}

/// Returns when a quorum of members reports in two checks in a row that they cannot call this leader. One
/// check is not enough, because a member's probe also times out while that member is paused.
async fn until_most_cannot_call(group: &Group) {
    let mut checks = 0;
    while checks < 2 {
        group.wait_for_leadership().await;
        timer_grid::sleep(POLL_INTERVAL).await;
        let mut members = responding(group);
        members.retain(|raft_id| group.peers().cannot_call_leader(*raft_id));
        let is_most = !members.is_empty() && is_quorum(group.membership().get_joint_config(), &members);
        checks = if is_most { checks + 1 } else { 0 };
    }
}

/// Returns when this leader commits nothing and reaches no quorum with probes, although the other members
/// that respond to its heartbeats form a quorum.
async fn until_replication_fails(group: &Group) {
    loop {
        group.wait_for_leadership().await;
        timer_grid::sleep(POLL_INTERVAL).await;
        let Some(stalled) = pending_after(group) else {
            continue;
        };
        let progress = async {
            while pending_after(group) == Some(stalled) {
                sleep(POLL_INTERVAL).await;
            }
        };
        let failure = async {
            sleep(STALL_THRESHOLD).await;
            while reaches_quorum(group).await
                || !is_quorum(group.membership().get_joint_config(), &responding(group))
            {
                sleep(PROBE_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            () = progress => {}
            () = failure => return,
        }
    }
}

/// If this member leads and has entries that are not committed, returns its term and the index of its last
/// committed entry.
fn pending_after(group: &Group) -> Option<(u64, Option<u64>)> {
    let last = group.last_log_id().map(|id| id.index);
    let metrics = group.raft().metrics();
    let metrics = metrics.borrow_watched();
    let committed = metrics.cluster_committed.map(|id| id.index);
    (metrics.state.is_leader() && last > committed).then_some((metrics.current_term.0, committed))
}

/// Whether this member and the voters that pass a probe form a quorum.
async fn reaches_quorum(group: &Group) -> bool {
    let membership = group.membership();
    let probe = |(raft_id, member): (u64, Member)| async move {
        is_reachable(group, &member).await.then_some(raft_id)
    };
    let voters = other_voters(&membership, group.raft_id()).into_iter();
    let mut probes: FuturesUnordered<_> = voters.map(probe).collect();
    let mut reached = BTreeSet::from([group.raft_id()]);
    while !is_quorum(membership.get_joint_config(), &reached) {
        let Some(passed) = probes.next().await else {
            return false;
        };
        reached.extend(passed);
    }
    true
}
