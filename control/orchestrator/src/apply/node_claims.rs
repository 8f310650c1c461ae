//! Keeps a node from taking another node's address, host name or WireGuard key. `conditions/claims.rs`
//! reports the refused claims.
//!
//! A refused claim does not fail the node's report, because the node would then count as down. A refused
//! address or host name is stored, and takes effect when the other node gives it up. Two nodes can therefore
//! swap them.

use std::net::IpAddr;
use std::sync::Arc;

use skep_model::*;

use super::context::ApplyContext;
use crate::state::ClusterState;

/// A node has two WireGuard keys during a rotation.
const MAX_TUNNEL_KEYS: usize = 2;

/// The addresses to which other nodes send a node's traffic.
#[derive(Clone, Copy, PartialEq)]
struct Addresses<'a> {
    data_path: Option<IpAddr>,
    local: Option<IpAddr>,
    site: Option<&'a String>,
}

impl<'a> Addresses<'a> {
    fn of(node: &'a Node) -> Self {
        // Every host has the loopback addresses, so they lead to no other node.
        let parse = |text: &str| parse_ip(text).filter(|address| !address.is_loopback());
        Addresses {
            data_path: parse(node.underlay()),
            local: node.description.as_ref().and_then(|d| parse(&d.local_address)),
            site: node
                .spec
                .labels
                .get(Node::SITE_LABEL)
                .filter(|site| !site.is_empty()),
        }
    }

    fn is_empty(self) -> bool {
        self.data_path.is_none() && self.local.is_none()
    }

    /// Returns an address that both nodes claim. Nodes behind NAT may have the same local address, unless
    /// they are at the same site.
    fn shared(self, other: Self) -> Option<IpAddr> {
        let is_same_site = self.site.is_some() && self.site == other.site;
        let pairs = [
            (self.data_path, other.data_path),
            (self.data_path, other.local),
            (self.local, other.data_path),
            (self.local.filter(|_| is_same_site), other.local),
        ];
        pairs
            .into_iter()
            .find_map(|(own, theirs)| own.filter(|_| own == theirs))
    }
}

fn is_gone(node: &Node) -> bool {
    node.has_left || matches!(node.state(), NodeState::Down | NodeState::Disconnected)
}

/// Of the nodes that claim an address, the one with the lowest rank gets it. A node that is up comes first,
/// because hosts rejoin and addresses are reassigned. Then come managers, and then the oldest claim.
fn rank(node: &Node) -> (bool, bool, u64, u32) {
    let is_worker = node.spec.role() != Role::Manager;
    (is_gone(node), is_worker, node.addresses_since, node.index)
}

fn hostname(node: &Node) -> &str {
    node.description.as_ref().map_or("", |d| d.hostname.as_str())
}

fn tunnel_keys(node: &Node) -> &[TunnelKey] {
    node.description
        .as_ref()
        .map_or(&[][..], |d| d.tunnel_keys.as_slice())
}

fn others<'a>(state: &'a ClusterState, node: &'a Node) -> impl Iterator<Item = &'a Node> {
    let nodes = state.nodes.values().map(|other| &**other);
    nodes.filter(move |other| other.id != node.id)
}

fn is_hostname_taken(state: &ClusterState, node: &Node, name: &str) -> bool {
    let has_name = |other: &Node| {
        !other.has_left && other.refused_hostname.is_empty() && hostname(other).eq_ignore_ascii_case(name)
    };
    !name.is_empty() && others(state, node).any(has_name)
}

/// Checks a node's report before it is stored. `old` is the stored record, or `None` if the node joins.
/// `reported` is the description in the report, if it has one.
pub fn check(
    state: &ClusterState,
    at: ApplyContext,
    old: Option<&Node>,
    node: &mut Node,
    reported: Option<&NodeDescription>,
) {
    let addresses = Addresses::of(node);
    if !addresses.is_empty() && old.is_none_or(|old| Addresses::of(old) != addresses) {
        node.addresses_since = at.index;
    }
    if let Some(reported) = reported {
        if !reported.is_partial {
            check_hostname(state, old, node);
        }
        check_tunnel_keys(state, old.map_or(&[][..], tunnel_keys), node);
    }
}

/// As in Swarm, a host may join with any name. A worker may not change its name to that of another node.
fn check_hostname(state: &ClusterState, old: Option<&Node>, node: &mut Node) {
    node.refused_hostname.clear();
    let Some(old) = old.filter(|old| old.had_session && old.spec.role() != Role::Manager) else {
        return;
    };
    let name = hostname(node);
    if !name.eq_ignore_ascii_case(hostname(old)) && is_hostname_taken(state, node, name) {
        let description = node.description.get_or_insert_default();
        node.refused_hostname = std::mem::replace(&mut description.hostname, hostname(old).to_string());
    }
}

/// Nodes ignore a key that two peers have, so a copy would cut off the key's owner. The owner always reports
/// a key first, because other nodes learn it from the managers.
fn check_tunnel_keys(state: &ClusterState, stored: &[TunnelKey], node: &mut Node) {
    let is_taken = |key: &TunnelKey| {
        let members = others(state, node).filter(|other| !other.has_left);
        let mut keys = members.flat_map(tunnel_keys);
        !key.public_key.is_empty() && keys.any(|other| other.public_key == key.public_key)
    };
    // A starting agent reports no keys. Its tunnel is still running, so the other nodes must keep the peer.
    let reported = match tunnel_keys(node) {
        [] => stored,
        keys => keys,
    };
    let first = reported.iter().take(MAX_TUNNEL_KEYS);
    let accepted = first.filter(|&key| stored.contains(key) || !is_taken(key));
    let accepted: Vec<TunnelKey> = accepted.cloned().collect();
    let has_refused_key = accepted.len() < reported.len();
    node.has_refused_key = has_refused_key;
    if let Some(description) = &mut node.description {
        description.tunnel_keys = accepted;
    }
}

/// Decides the claims again that depend on one node. Call this after the node was added, changed or removed.
/// `old` is its earlier record.
pub fn settle(state: &mut ClusterState, at: ApplyContext, id: &NodeId, old: Option<&Node>) {
    let new = state.nodes.get(id).cloned();
    let new = new.as_deref();
    let versions = [old, new];
    let [before, after] = versions.map(|node| node.map(|node| (Addresses::of(node), rank(node))));
    let claimed = [before, after]
        .into_iter()
        .flatten()
        .map(|(addresses, _)| addresses);
    let claimed: Vec<Addresses<'_>> = claimed.filter(|addresses| !addresses.is_empty()).collect();
    if before != after && !claimed.is_empty() {
        settle_addresses(state, at, |node| {
            let own = Addresses::of(node);
            node.id == *id || claimed.iter().any(|addresses| addresses.shared(own).is_some())
        });
    }
    let [before, after] =
        versions.map(|node| node.map(|node| (hostname(node), &node.refused_hostname, node.has_left)));
    if before.is_some() && before != after {
        settle_hostnames(state, at);
    }
}

/// Updates [`Node::address_conflict`] of the nodes that `is_affected` selects.
pub fn settle_addresses(state: &mut ClusterState, at: ApplyContext, is_affected: impl Fn(&Node) -> bool) {
    let nodes = state.nodes.values().map(|node| &**node);
    let affected = nodes.filter(|&node| is_affected(node));
    let changes = affected.filter_map(|node| {
        let conflict = address_conflict(state, node).unwrap_or_default();
        (conflict != node.address_conflict).then(|| (node.id.clone(), conflict))
    });
    for (id, conflict) in changes.collect::<Vec<_>>() {
        edit(state, at, &id, |node| node.address_conflict = conflict);
    }
}

fn address_conflict(state: &ClusterState, node: &Node) -> Option<String> {
    let own = Addresses::of(node);
    if let Some(address) = own
        .data_path
        .filter(|address| state.floating_ip(*address).is_some())
    {
        return Some(format!("{address} is a floating IP"));
    }
    let preferred = others(state, node).filter(|other| rank(other) < rank(node));
    let owners = preferred.filter_map(|other| Some((other, own.shared(Addresses::of(other))?)));
    let (owner, address) = owners.min_by_key(|(owner, _)| rank(owner))?;
    Some(format!("{address} belongs to node {}", owner.id))
}

/// Gives nodes the refused host names that have become free.
fn settle_hostnames(state: &mut ClusterState, at: ApplyContext) {
    let waiting = state
        .nodes
        .values()
        .filter(|node| !node.refused_hostname.is_empty());
    for node in waiting.cloned().collect::<Vec<Arc<Node>>>() {
        if !is_hostname_taken(state, &node, &node.refused_hostname) {
            edit(state, at, &node.id, |node| {
                let name = std::mem::take(&mut node.refused_hostname);
                node.description.get_or_insert_default().hostname = name;
            });
        }
    }
}

fn edit(state: &mut ClusterState, at: ApplyContext, id: &NodeId, change: impl FnOnce(&mut Node)) {
    if let Some(record) = state.nodes.get_mut(id) {
        let node = Arc::make_mut(record);
        change(node);
        at.touch(&mut node.meta);
    }
}
