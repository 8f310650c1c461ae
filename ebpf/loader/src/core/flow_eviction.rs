//! Decides when the table of established flows is full, and which flows are then evicted. `datapath/flows.rs`
//! removes them.
//!
//! Flows to published ports are evicted before all others, as long as they fill more than half of the table.
//! A flow between containers is evicted only to free space for another flow between containers. Within either
//! kind, flows are evicted in this order:
//!
//! 1. UDP flows from outside that exceed an eighth of the table, because anybody can forge them by the
//!    million.
//! 2. One client's flows that exceed half of the table. The share is large because a proxy in front of the
//!    swarm is one client.
//! 3. Flows that have been idle for 15 minutes. Docker's Swarm forgets those even in an empty table.
//! 4. Flows of the clients with the most flows, down to the number of flows that every client may keep.
//! 5. The rest.
//!
//! Within each step, the flow that has been idle longest is evicted first.

use std::cmp::Reverse;

use skep_ebpf_common::flow_state::TCP;
use skep_ebpf_common::{Address, FLOW_MESH, FlowKey};

const STALE_AFTER_S: u32 = 900;
/// The number of flows that every client may keep. Clients with up to this many flows rank equally for
/// eviction.
const MIN_CLIENT_QUOTA: usize = 16;

/// An established flow that could be evicted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Candidate {
    pub key: FlowKey,
    pub idle_s: u32,
    /// Whether the connection was opened by the end in `key.server`, not by the end in `key.client`.
    pub is_reversed: bool,
}

/// Whether flows must be evicted. The threshold is slightly below `limit`: flows end all the time, so even an
/// overloaded table is rarely completely full.
pub fn is_full(flows: usize, limit: usize) -> bool {
    flows >= limit - limit / 64
}

/// Selects flows to evict. The goal is space for the `pending` flows, plus a sixteenth of the table.
pub fn select_victims(candidates: Vec<Candidate>, pending: &[FlowKey], limit: usize) -> Vec<Candidate> {
    let is_inside = |key: &FlowKey| key.kind != FLOW_MESH;
    let shortfall = (candidates.len() + pending.len() + limit / 16).saturating_sub(limit);
    let free = limit.saturating_sub(candidates.len());
    let pending_inside = pending.iter().filter(|key| is_inside(key)).count();
    let (inside, outside): (Vec<Candidate>, Vec<Candidate>) =
        candidates.into_iter().partition(|flow| is_inside(&flow.key));
    let beyond_half = (outside.len() + pending.len() - pending_inside).saturating_sub(limit / 2);
    let mut evicted = rank_victims(outside, shortfall.min(beyond_half), limit);
    let replaced = pending_inside.saturating_sub(free + evicted.len());
    evicted.extend(rank_victims(inside, replaced, limit));
    evicted
}

/// Identifies a client: a container, an IPv4 address, or an IPv6 site (/48, RFC 6177). A site counts as one
/// client, because it can use any number of addresses.
fn client(flow: &Candidate) -> (u32, Address) {
    let key = &flow.key;
    if key.kind != FLOW_MESH {
        return (
            key.network,
            if flow.is_reversed { key.server } else { key.client },
        );
    }
    if key.client.to_v4().is_some() {
        return (0, key.client);
    }
    let [first, second, ..] = key.client.words_be;
    let words_be = [first, second & 0xffff_0000_u32.to_be(), 0, 0];
    (0, Address { words_be })
}

fn rank_victims(mut flows: Vec<Candidate>, count: usize, limit: usize) -> Vec<Candidate> {
    if count == 0 {
        return Vec::new();
    }
    let is_forgeable = |flow: &Candidate| flow.key.kind == FLOW_MESH && flow.key.protocol != TCP;
    // Count a client's UDP flows separately from its TCP flows. Otherwise, an attacker could get the client's
    // TCP connections evicted by spoofing datagrams from its address.
    let owner = |flow: &Candidate| (is_forgeable(flow), client(flow));
    flows.sort_unstable_by_key(|flow| (owner(flow), flow.idle_s));
    let owners = flows.chunk_by(|first, other| owner(first) == owner(other));
    let mut ranked: Vec<_> = owners
        .flat_map(|owner_flows| owner_flows.iter().enumerate())
        .map(|(newer_flows, flow)| {
            let is_over_quota = newer_flows >= limit / 2;
            let is_stale = flow.idle_s >= STALE_AFTER_S;
            let excess = if is_stale {
                0
            } else {
                newer_flows.max(MIN_CLIENT_QUOTA - 1)
            };
            ((is_over_quota, is_stale, excess, flow.idle_s), flow)
        })
        .collect();
    ranked.sort_unstable_by_key(|(rank, _)| Reverse(*rank));
    let forgeable = flows.iter().filter(|flow| is_forgeable(flow)).count();
    let mut surplus = forgeable.saturating_sub(limit / 8);
    let mut evicted = Vec::new();
    let mut later = Vec::new();
    for (_, flow) in ranked {
        if surplus > 0 && is_forgeable(flow) {
            surplus -= 1;
            evicted.push(*flow);
        } else if later.len() < count {
            later.push(*flow);
        }
    }
    evicted.extend(later);
    evicted.truncate(count);
    evicted
}

#[cfg(test)]
mod tests;
