//! Decides which networks are encrypted, and which nodes get each other's WireGuard keys. `--opt encrypted`
//! encrypts one network. `skep swarm encrypt-all on` encrypts all networks and the routing mesh.

use std::collections::{BTreeMap, BTreeSet};

use skep_model::*;

use crate::state::*;

/// This driver option encrypts an overlay network. As in Swarm, its value is ignored (libnetwork
/// drivers/overlay/ov_network.go).
pub const ENCRYPTED_OPTION: &str = "encrypted";
/// A swarm label that encrypts every network and the routing mesh.
pub const LABEL: &str = "skep.network.encrypt";
/// A swarm label that allows unencrypted traffic between public addresses.
pub const ALLOW_PUBLIC_LABEL: &str = "skep.network.allow-public";

pub fn allows_public(state: &ClusterState) -> bool {
    let cluster = state.cluster.as_ref();
    cluster.is_some_and(|c| c.spec.labels.contains_key(ALLOW_PUBLIC_LABEL))
}

pub fn is_always_encrypted(state: &ClusterState) -> bool {
    let cluster = state.cluster.as_ref();
    cluster.is_some_and(|c| c.spec.labels.contains_key(LABEL))
}

/// Whether the network's packets go through WireGuard between nodes. Encrypting the ingress network encrypts
/// the routing mesh.
pub fn is_encrypted(state: &ClusterState, network: &Network) -> bool {
    if network.spec.is_node_local() {
        return false;
    }
    is_always_encrypted(state) || network.spec.options.contains_key(ENCRYPTED_OPTION)
}

pub fn unencrypted_networks(state: &ClusterState) -> Vec<&str> {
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

/// The nodes that share an encrypted network with a given node.
pub enum EncryptionPeers<'a> {
    /// The routing mesh is encrypted, and every node takes part in the mesh.
    All,
    Nodes(BTreeSet<&'a NodeId>),
}

impl<'a> EncryptionPeers<'a> {
    /// Finds the nodes that share an encrypted network with a given node. `hosted` holds the networks of that
    /// node.
    pub fn new(state: &'a ClusterState, hosted: &BTreeMap<&NetworkId, &Network>) -> Self {
        if is_mesh_encrypted(state) {
            return Self::All;
        }
        let encrypted: BTreeSet<&NetworkId> = hosted
            .values()
            .filter(|network| is_encrypted(state, network))
            .map(|network| &network.id)
            .collect();
        let mut nodes = BTreeSet::new();
        if encrypted.is_empty() {
            return Self::Nodes(nodes);
        }
        let is_shared = |network: &NetworkAttachment| encrypted.contains(&network.network_id);
        for task in state.tasks.values() {
            if is_assigned(task) && !has_ended(task) && task.networks.iter().any(is_shared) {
                nodes.insert(&task.node_id);
            }
        }
        let attachments = state.attachments.values().filter(|a| is_shared(&a.network));
        nodes.extend(attachments.map(|a| &a.node_id));
        Self::Nodes(nodes)
    }

    pub fn contains(&self, node_id: &NodeId) -> bool {
        match self {
            Self::All => true,
            Self::Nodes(nodes) => nodes.contains(node_id),
        }
    }
}
