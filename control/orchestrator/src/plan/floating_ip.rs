//! Decides in which order nodes take over a floating IP, and spreads the addresses evenly over the nodes. The
//! nodes in this order are the address's owners. Also chooses the observers, the nodes that grant the lease.
//! `control/orchestrator/src/floating_ip.rs` decides who is eligible.
//!
//! The planner moves as few addresses as possible. The first owner stays as long as it is eligible. The other
//! owners keep their order, because the address may already have failed over in that order. For balance, an
//! address moves only to a node that has at least two fewer addresses. A node that comes back is added at the
//! end of the order.

use std::collections::BTreeMap;

use skep_model::*;

use super::time::PlanTime;
use crate::floating_ip::{Candidates, MAX_OWNERS, ServiceIndex, candidates, is_changed_by};
use crate::state::ClusterState;

/// The maximum number of observers per address.
const MAX_OBSERVERS: usize = 7;
/// How long a manager stays stale after a recovery. A restored manager has the index of the host that it
/// replaces, so its session says nothing about that host.
const MANAGER_STALE_TIME: Nanos = 60 * SECOND;

/// A floating IP whose failover order is being computed.
struct Ranking<'a> {
    address: &'a FloatingIp,
    candidates: Candidates<'a>,
    /// Whether the address must not be moved to balance the nodes. Either a user chose the address's node, or
    /// a move would break connections.
    is_sticky: bool,
    owners: Vec<u32>,
}

/// Computes the failover order and the observers of every floating IP. Returns only the results that differ
/// from the state.
pub fn rank(state: &ClusterState, time: PlanTime) -> Vec<FloatingIpRank> {
    if state.floating_ips.is_empty() {
        return Vec::new();
    }
    let index = ServiceIndex::new(state);
    let mut rankings: Vec<Ranking> = state
        .floating_ips
        .values()
        .map(|address| Ranking {
            address,
            candidates: candidates(state, &index, address),
            is_sticky: address.moved_to != 0 || index.move_breaks_connections(address),
            owners: Vec::new(),
        })
        .collect();
    rankings.sort_by_key(|r| r.address.index);
    let primaries = spread(&rankings);
    // For each pair of nodes, the number of addresses whose failover order begins with that pair.
    let mut secondary_counts: BTreeMap<(u32, u32), usize> = BTreeMap::new();
    for (ranking, first) in rankings.iter_mut().zip(&primaries) {
        ranking.keep_owners(*first);
        if let [first, second, ..] = ranking.owners.as_slice() {
            *secondary_counts.entry((*first, *second)).or_default() += 1;
        }
    }
    for ranking in &mut rankings {
        ranking.append_candidates(&mut secondary_counts);
    }
    let ranks = rankings.into_iter().map(|r| FloatingIpRank {
        id: r.address.id.clone(),
        epoch: r.address.epoch,
        observers: select_observers(state, r.address),
        stale_nodes: stale_nodes(state, r.address, time),
        owners: r.owners,
    });
    ranks.filter(|r| differs(state, r)).collect()
}

fn differs(state: &ClusterState, rank: &FloatingIpRank) -> bool {
    let stored = state.floating_ips.get(&rank.id);
    stored.is_some_and(|a| is_changed_by(a, rank))
}

/// The time at which managers stop being stale, if that is still to come.
pub fn managers_stale_until(state: &ClusterState, time: PlanTime) -> Option<Timestamp> {
    let restored = state.cluster.as_ref()?.restored?;
    let until = time.delay_start(restored.at).saturating_add(MANAGER_STALE_TIME);
    let has_stale_nodes = state.floating_ips.values().any(|a| !a.stale_nodes.is_empty());
    (has_stale_nodes && time.now() < until).then_some(until)
}

/// Returns the nodes that stay stale. `apply/floating_ip.rs` removes a worker as soon as it connects.
fn stale_nodes(state: &ClusterState, address: &FloatingIp, time: PlanTime) -> Vec<u32> {
    let stays = |index: &u32| {
        let node = state.nodes.values().find(|n| n.index == *index);
        node.is_some_and(|node| {
            node.raft_id == 0
                || node.state() == NodeState::Down
                || managers_stale_until(state, time).is_some()
        })
    };
    address.stale_nodes.iter().copied().filter(stays).collect()
}

/// Chooses the first-ranked node for each address, so that the addresses are spread evenly.
fn spread(rankings: &[Ranking]) -> Vec<Option<u32>> {
    let mut load: BTreeMap<u32, usize> = BTreeMap::new();
    for node in rankings.iter().flat_map(|r| &r.candidates.all) {
        load.insert(node.index, 0);
    }
    let mut primaries: Vec<Option<u32>> = rankings.iter().map(|r| r.current_primary()).collect();
    for first in primaries.iter().flatten() {
        *load.entry(*first).or_default() += 1;
    }
    for (ranking, first) in rankings.iter().zip(&mut primaries) {
        if first.is_none() {
            let chosen = ranking.least_loaded(&load);
            *first = chosen;
            if let Some(chosen) = chosen {
                *load.entry(chosen).or_default() += 1;
            }
        }
    }
    balance(rankings, &mut primaries, &mut load);
    primaries
}

/// Balances the floating IPs over the nodes. An address moves if an eligible node has at least two fewer
/// addresses than the address's current node. The move between the nodes whose counts differ most goes first.
/// In a tie, an address that has to move anyway goes first, and then the newest address. Each move makes the
/// counts more even, so the loop ends.
fn balance(rankings: &[Ranking], primaries: &mut [Option<u32>], load: &mut BTreeMap<u32, usize>) {
    loop {
        let load_of = |node: u32| load.get(&node).copied().unwrap_or(0);
        let moves = rankings.iter().zip(primaries.iter()).enumerate();
        let moves =
            moves.filter(|(_, (r, first))| !(r.is_sticky && r.address.owners.first() == first.as_ref()));
        let moves = moves.filter_map(|(nth, (r, first))| {
            let from = (*first)?;
            let to = r.least_loaded(load)?;
            (load_of(from) >= load_of(to) + 2).then_some((nth, from, to))
        });
        let moves_anyway = |nth: usize| rankings[nth].address.owners.first() != primaries[nth].as_ref();
        let best =
            moves.max_by_key(|(nth, from, to)| (load_of(*from) - load_of(*to), moves_anyway(*nth), *nth));
        let Some((nth, from, to)) = best else {
            return;
        };
        primaries[nth] = Some(to);
        *load.entry(from).or_default() -= 1;
        *load.entry(to).or_default() += 1;
    }
}

impl Ranking<'_> {
    fn may_be_first(&self, node: u32) -> bool {
        self.candidates.preferred.iter().any(|n| n.index == node)
    }

    fn may_own(&self, node: u32) -> bool {
        self.candidates.all.iter().any(|n| n.index == node)
    }

    /// Returns the first node in the address's stored failover order that is still eligible for first place
    /// (in `candidates.preferred`).
    fn current_primary(&self) -> Option<u32> {
        let mut owners = self.address.owners.iter().copied();
        owners.find(|owner| self.may_be_first(*owner))
    }

    fn least_loaded(&self, load: &BTreeMap<u32, usize>) -> Option<u32> {
        let nodes = self.candidates.preferred.iter().map(|n| n.index);
        nodes.min_by_key(|node| (load.get(node).copied().unwrap_or(0), *node))
    }

    /// Starts the new failover order with `first`, and appends the nodes of the old order. Among those, the
    /// nodes in `candidates.preferred` come first.
    fn keep_owners(&mut self, first: Option<u32>) {
        let previous = self.address.owners.iter().copied();
        let (preferred, others): (Vec<u32>, Vec<u32>) = previous
            .filter(|owner| Some(*owner) != first && self.may_own(*owner))
            .partition(|owner| self.may_be_first(*owner));
        self.owners = first.into_iter().chain(preferred).chain(others).collect();
    }

    /// Appends the remaining candidates to the failover order. Those in `candidates.preferred` come first. If
    /// possible, addresses with the same first node get different second nodes, so that they fail over to
    /// different nodes.
    fn append_candidates(&mut self, secondary_counts: &mut BTreeMap<(u32, u32), usize>) {
        let Some(first) = self.owners.first().copied() else {
            return;
        };
        let mut new: Vec<u32> = self.candidates.all.iter().map(|n| n.index).collect();
        new.retain(|node| !self.owners.contains(node));
        // Sort by node index, starting after the first owner and wrapping around.
        new.sort_by_key(|node| (*node < first, *node));
        if self.owners.len() == 1 {
            let taken = |node: &u32| secondary_counts.get(&(first, *node)).copied().unwrap_or(0);
            new.sort_by_key(|node| (!self.may_be_first(*node), taken(node)));
            if let Some(second) = new.first() {
                *secondary_counts.entry((first, *second)).or_default() += 1;
            }
        }
        self.owners.extend(new);
        let (preferred, others): (Vec<u32>, Vec<u32>) =
            self.owners.iter().partition(|owner| self.may_be_first(**owner));
        self.owners = preferred.into_iter().chain(others).take(MAX_OWNERS).collect();
    }
}

/// Chooses the observers, the nodes that grant the lease on an address. Their number is odd, so a network
/// partition cannot leave two equal halves. A swarm of two nodes is the exception: both nodes are observers,
/// and the lease follows a special rule. That rule allows two holders, so a larger swarm never has two
/// observers. It keeps a third one, even if that node is down or lost.
///
/// Ready observers stay. Unreachable observers are removed only if a majority of the current observers is
/// ready. Without that majority, this manager may itself be cut off, and the unreachable observers may have
/// granted the lease to another node. No observer is added while most of the current ones are unreachable,
/// because the new observers could form a second majority without them.
///
/// A stale node that is down counts as removed. By recovering the swarm, the user has declared it lost.
fn select_observers(state: &ClusterState, address: &FloatingIp) -> Vec<u32> {
    let current = &address.observers;
    let mut nodes: Vec<(u32, bool)> = state
        .nodes
        .values()
        .filter(|n| n.state() != NodeState::Down || !address.stale_nodes.contains(&n.index))
        .map(|n| (n.index, n.state() == NodeState::Ready))
        .collect();
    nodes.sort_unstable();
    let is_current = |(node, _): &(u32, bool)| current.contains(node);
    let (present, others): (Vec<_>, Vec<_>) = nodes.into_iter().partition(is_current);
    let (alive, unreachable): (Vec<_>, Vec<_>) = present.into_iter().partition(|(_, ready)| *ready);
    let may_add = alive.len() >= unreachable.len();
    let retained = if alive.len() > unreachable.len() {
        Vec::new()
    } else {
        unreachable
    };
    let new = others.into_iter().filter(|(_, ready)| may_add && *ready);
    let mut observers: Vec<u32> = alive
        .into_iter()
        .chain(retained)
        .chain(new)
        .map(|(node, _)| node)
        .collect();
    observers.truncate(match observers.len() {
        few @ 0..=2 => few,
        count => (count - 1 + count % 2).min(MAX_OBSERVERS),
    });
    if observers.len() == 2 {
        let indexes = state.nodes.values().map(|n| n.index);
        let others = indexes.filter(|node| !observers.contains(node));
        let third = others.min_by_key(|node| (!current.contains(node), *node));
        observers.extend(third);
    }
    observers.sort_unstable();
    observers
}
