//! Decides which networks are encrypted, and which nodes get each other's WireGuard keys. `--opt encrypted` encrypts one network.
//! `skep swarm encrypt always` encrypts all networks and the routing mesh.

use std::collections::{BTreeMap, BTreeSet};

use super::state::*;
use crate::model::*;

/// Driver option of an encrypted overlay network. As in Swarm, any value switches encryption on (libnetwork drivers/overlay/ov_network.go).
pub const OPTION: &str = "encrypted";
/// A swarm label that encrypts every network and the routing mesh.
pub const LABEL: &str = "skep.network.encrypt";
/// The only valid value of [`LABEL`].
pub const ALWAYS: &str = "always";

/// Checks [`LABEL`]. The error is a message for the user.
pub fn check_label(spec: &ClusterSpec) -> Result<(), String> {
    match spec.labels.get(LABEL).map(String::as_str) {
        None | Some(ALWAYS) => Ok(()),
        Some(other) => Err(format!("invalid label {LABEL}={other}: expected {ALWAYS}")),
    }
}

pub fn is_always(state: &ClusterState) -> bool {
    let cluster = state.cluster.as_ref();
    cluster.is_some_and(|c| c.spec.labels.contains_key(LABEL))
}

/// Whether the network's packets go through WireGuard between nodes. The routing mesh is encrypted if the ingress network is.
pub fn is_encrypted(state: &ClusterState, network: &Network) -> bool {
    if network.spec.is_node_local() {
        return false;
    }
    is_always(state) || network.spec.options.contains_key(OPTION)
}

/// The names of all networks that are not encrypted.
pub fn plain_networks(state: &ClusterState) -> Vec<&str> {
    let networks = state.networks.values().map(|network| &**network);
    let plain = networks.filter(|network| !is_encrypted(state, network));
    let mut names: Vec<&str> = plain.map(|n| n.spec.name.as_str()).collect();
    names.sort_unstable();
    names
}

pub fn is_mesh_encrypted(state: &ClusterState) -> bool {
    state
        .ingress()
        .is_some_and(|network| is_encrypted(state, network))
}

/// The other nodes that a node shares an encrypted network with.
pub enum Partners<'a> {
    /// The mesh is encrypted, and every node is part of it.
    All,
    These(BTreeSet<&'a str>),
}

impl<'a> Partners<'a> {
    /// The partners of the node that hosts these networks.
    pub fn of(state: &'a ClusterState, hosted: &BTreeMap<&str, &Network>) -> Self {
        if is_mesh_encrypted(state) {
            return Self::All;
        }
        let encrypted: BTreeSet<&str> = hosted
            .values()
            .filter(|network| is_encrypted(state, network))
            .map(|network| network.id.as_str())
            .collect();
        let mut nodes = BTreeSet::new();
        if encrypted.is_empty() {
            return Self::These(nodes);
        }
        let is_shared = |network: &NetworkAttachment| encrypted.contains(network.network_id.as_str());
        for task in state.tasks.values() {
            if is_assigned(task) && !has_ended(task) && task.networks.iter().any(is_shared) {
                nodes.insert(task.node_id.as_str());
            }
        }
        let attachments = state.attachments.values().filter(|a| is_shared(&a.network));
        nodes.extend(attachments.map(|a| a.node_id.as_str()));
        Self::These(nodes)
    }

    pub fn contain(&self, node_id: &str) -> bool {
        match self {
            Self::All => true,
            Self::These(nodes) => nodes.contains(node_id),
        }
    }
}
