//! Lets managers without a leader exchange their addresses, so that they can elect a leader even after all
//! addresses have changed. Decides where and how often a manager looks for the others.
//! `rpc/address_overrides.rs` keeps the new addresses.
//!
//! One known address is enough, because the manager at that address passes on the other addresses. Once there
//! is a leader, each manager asks the leader to record its new address in the membership (`run/promote.rs`).

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use skep_common::timer_grid;
use skep_model::{NodeId, Subject};
use tokio::time::timeout;

use super::group::Group;
use super::timing::QUERY_TIMEOUT;
use super::types::Member;
use crate::rpc::wire::PeerAddresses;
use crate::rpc::wire::raft_client::RaftClient;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Discovery starts after this long without a leader. A normal election takes less.
const LEADERLESS_THRESHOLD: Duration = Duration::from_secs(2);

/// Looks for the other managers whenever there has been no leader for a while. Never returns.
pub async fn run(group: Arc<Group>) {
    loop {
        timer_grid::sleep(POLL_INTERVAL).await;
        let membership = group.membership();
        let members: Vec<Member> = membership.nodes().map(|(_, member)| member.clone()).collect();
        let is_listed = |id: &NodeId, at: &str| members.iter().any(|m| m.node_id == id && m.address == at);
        group.peers().dialer().overrides().retain(is_listed);
        let has_stopped = group.halted().borrow().is_some();
        if !has_stopped && group.leaderless_for() >= LEADERLESS_THRESHOLD {
            discover(&group, &members).await;
        }
    }
}

/// Contacts each member at its known address. If a member does not respond there, looks for it at all other
/// known addresses.
async fn discover(group: &Group, members: &[Member]) {
    let overrides = group.peers().dialer().overrides();
    let others: Vec<&Member> = members.iter().filter(|m| m.node_id != group.node_id()).collect();
    let mut requests = Vec::new();
    for member in &others {
        requests.push(exchange_addresses(group, member, &member.address));
    }
    let responses = join_all(requests).await;
    // Also try the addresses of the other members, because hosts may have swapped their addresses.
    let mut candidates: BTreeSet<String> = members.iter().map(|member| member.address.clone()).collect();
    candidates.extend(overrides.hints());
    candidates.retain(|address| {
        address != overrides.local_address() && !responses.iter().flatten().any(|taken| taken == address)
    });
    let mut requests = Vec::new();
    for (member, response) in others.iter().zip(&responses) {
        for address in &candidates {
            if response.is_none() && *address != member.address {
                requests.push(exchange_addresses(group, member, address));
            }
        }
    }
    join_all(requests).await;
}

/// Exchanges the known manager addresses with the member at `address`. Returns the address that the member
/// reports for itself, or `None` if it does not respond.
async fn exchange_addresses(group: &Group, member: &Member, address: &str) -> Option<String> {
    // A swarm may lack a leader because its managers are slow, so avoid a TLS handshake in each round.
    let mut client = if address == member.address {
        group.peers().raft(member).ok()?
    } else {
        RaftClient::new(group.peers().dialer().channel(address, &member.node_id).ok()?)
    };
    let reply = timeout(QUERY_TIMEOUT, client.discover(local_announcement(group))).await;
    let reply = reply.ok()?.ok()?.into_inner();
    record_addresses(group, member, &reply);
    Some(reply.address)
}

/// Handles another manager's address announcement.
pub fn handle_announcement(group: &Group, caller: &Subject, announced: &PeerAddresses) -> PeerAddresses {
    let membership = group.membership();
    let member = membership.get_node(&caller.raft_id);
    if let Some(member) = member.filter(|member| member.node_id == caller.node_id) {
        // Accept a changed address only while there is no leader. Otherwise the change must go through the
        // leader.
        if group.leader().borrow().is_none() || announced.address == member.address {
            record_addresses(group, member, announced);
        }
    }
    local_announcement(group)
}

fn local_announcement(group: &Group) -> PeerAddresses {
    let overrides = group.peers().dialer().overrides();
    PeerAddresses {
        address: overrides.local_address().to_string(),
        others: overrides.addresses(),
    }
}

fn record_addresses(group: &Group, member: &Member, announced: &PeerAddresses) {
    let overrides = group.peers().dialer().overrides();
    let is_address = |text: &str| text.parse::<SocketAddr>().is_ok();
    if is_address(&announced.address) {
        overrides.record(&member.node_id, &member.address, &announced.address);
    }
    for other in announced.others.iter().filter(|other| is_address(other)) {
        overrides.add_hint(other);
    }
}
