//! Asks the other managers whether the swarm has a leader. A manager without a leader cannot tell by itself
//! whether the quorum is lost or only its own port is closed. Recovering a swarm that works would split it.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::time::sleep;

use super::group::Group;
use super::timing::QUERY_TIMEOUT;
use super::types::*;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Keeps [`Group::peer_with_leader`] up to date. Never returns.
pub async fn run(group: Arc<Group>) {
    let mut leader = group.leader();
    while leader.wait_for(Option::is_none).await.is_ok() {
        let search = async {
            loop {
                let peer = find_peer_with_leader(&group).await;
                *group.peer_with_leader.lock() = peer;
                sleep(POLL_INTERVAL).await;
            }
        };
        tokio::select! {
            () = search => {}
            _ = leader.wait_for(Option::is_some) => {}
        }
        *group.peer_with_leader.lock() = None;
    }
}

/// Returns the address of another reachable member that has a leader with a quorum, or is that leader. Also
/// works after this manager has stopped.
pub async fn find_peer_with_leader(group: &Group) -> Option<String> {
    let query = |member: Member| async move {
        let reply = group.peers().query_status(&member, QUERY_TIMEOUT).await?;
        reply.has_leader.then_some(member.address)
    };
    let members = other_voters(&group.membership(), group.raft_id()).into_values();
    let mut queries: FuturesUnordered<_> = members.map(query).collect();
    while let Some(found) = queries.next().await {
        if found.is_some() {
            return found;
        }
    }
    None
}
