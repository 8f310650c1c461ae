//! Lets managers without a leader exchange their addresses, so that they can elect a leader even after all addresses have changed.
//! Decides where and how often a manager looks for the others. `rpc/moves.rs` keeps the new addresses.
//!
//! One known address is enough, because the manager at that address passes on the other addresses. Once there is a leader, each
//! manager asks the leader to record its new address in the membership (`run/promote.rs`).

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use skep_model::Subject;
use tokio::time::{sleep, timeout};

use super::group::Group;
use super::types::Member;
use crate::rpc::wire::PeerAddresses;
use crate::rpc::wire::raft_client::RaftClient;

const PAUSE: Duration = Duration::from_secs(1);
/// Discovery starts after this long without a leader. A normal election takes less.
const LEADERLESS: Duration = Duration::from_secs(2);
const TIMEOUT: Duration = Duration::from_secs(2);

/// Never returns.
pub async fn meet(group: Arc<Group>) {
    loop {
        sleep(PAUSE).await;
        let membership = group.membership();
        let all: Vec<Member> = membership.nodes().map(|(_, member)| member.clone()).collect();
        let is_listed = |id: &str, at: &str| all.iter().any(|m| m.node_id == id && m.address == at);
        group.peers().dialer().moves().retain(is_listed);
        let has_stopped = group.halted().borrow().is_some();
        if !has_stopped && group.without_leader() >= LEADERLESS {
            look(&group, &all).await;
        }
    }
}

/// Contacts each member at its known address, and then tries all other addresses for those that did not respond.
async fn look(group: &Group, all: &[Member]) {
    let moves = group.peers().dialer().moves();
    let others: Vec<&Member> = all.iter().filter(|m| m.node_id != group.node_id()).collect();
    let mut asked = Vec::new();
    for member in &others {
        asked.push(ask(group, member, &member.address));
    }
    let answers = join_all(asked).await;
    // Hosts may have swapped their addresses.
    let mut places: BTreeSet<String> = all.iter().map(|member| member.address.clone()).collect();
    places.extend(moves.hints());
    places.retain(|place| place != moves.own() && !answers.iter().flatten().any(|taken| taken == place));
    let mut asked = Vec::new();
    for (member, answer) in others.iter().zip(&answers) {
        for place in &places {
            if answer.is_none() && *place != member.address {
                asked.push(ask(group, member, place));
            }
        }
    }
    join_all(asked).await;
}

/// Returns the member's address, if the member responds at `place`.
async fn ask(group: &Group, member: &Member, place: &str) -> Option<String> {
    let dialer = group.peers().dialer();
    let mut client = RaftClient::new(dialer.channel(place, &member.node_id).ok()?);
    let reply = timeout(TIMEOUT, client.discover(whereabouts(group))).await;
    let reply = reply.ok()?.ok()?.into_inner();
    learn(group, member, &reply);
    Some(reply.address)
}

/// Handles another manager's address announcement.
pub fn met(group: &Group, caller: &Subject, told: &PeerAddresses) -> PeerAddresses {
    let membership = group.membership();
    let member = membership.get_node(&caller.raft_id);
    if let Some(member) = member.filter(|member| member.node_id == caller.node_id) {
        // A leader decides on new addresses itself.
        if group.leader().borrow().is_none() || told.address == member.address {
            learn(group, member, told);
        }
    }
    whereabouts(group)
}

fn whereabouts(group: &Group) -> PeerAddresses {
    let moves = group.peers().dialer().moves();
    PeerAddresses {
        address: moves.own().to_string(),
        others: moves.known(),
    }
}

fn learn(group: &Group, member: &Member, told: &PeerAddresses) {
    let moves = group.peers().dialer().moves();
    let is_address = |text: &str| text.parse::<SocketAddr>().is_ok();
    if is_address(&told.address) {
        moves.note(&member.node_id, &member.address, &told.address);
    }
    for other in told.others.iter().filter(|other| is_address(other)) {
        moves.hint(other);
    }
}
