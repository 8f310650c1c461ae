//! A snapshot of one node's assignments. A view shares nearly all its data with the catalog and with the
//! views of other nodes. Comparing two views skips the data that they share.

use std::collections::BTreeSet;
use std::sync::Arc;

use skep_model::*;

use super::peers::{Peer, Peers};
use crate::state::Records;

/// The assignments of one network, for the nodes that host it.
#[derive(Clone, Default)]
pub(super) struct NetworkAssignments {
    pub id: NetworkId,
    pub is_encrypted: bool,
    pub network: EncodedAssignment,
    /// The assignments of the services on the network, by service id.
    pub services: Records<EncodedAssignment, ServiceId>,
    /// The assignments of the network's endpoints, by the id of their task or attachment.
    pub endpoints: Records<EncodedAssignment>,
    /// The ids of the nodes that host the network.
    pub hosts: Records<(), NodeId>,
}

impl NetworkAssignments {
    /// The nodes that need each other's WireGuard keys for this network.
    fn encryption_peers(&self) -> Option<&Records<(), NodeId>> {
        self.is_encrypted.then_some(&self.hosts)
    }
}

/// The assignments that only one node receives.
#[derive(Clone, Default)]
pub(super) struct NodeAssignments {
    pub tasks: Records<EncodedAssignment, TaskId>,
    pub ended: Records<EncodedAssignment, TaskId>,
    /// The secrets, configs and attachments that the node needs. See [`super::dependencies`].
    pub dependencies: Arc<Assignments>,
}

/// A snapshot of one node's assignments. The default view is empty.
#[derive(Default)]
pub struct View {
    /// The catalog revision from which this view was built.
    pub(super) revision: u64,
    pub(super) swarm: Option<SwarmAssignment>,
    pub(super) peers: Peers,
    pub(super) published: Records<EncodedAssignment, ServiceId>,
    pub(super) deny_list: Records<EncodedAssignment>,
    /// The assignments of the node's networks, ordered by network id.
    pub(super) networks: Vec<Arc<NetworkAssignments>>,
    pub(super) node: NodeAssignments,
    pub(super) common: Arc<Assignments>,
    pub(super) gateway: Option<Arc<Assignments>>,
    pub(super) volumes: Option<Arc<Assignments>>,
    pub(super) spare_images: Option<Arc<Assignments>>,
}

impl View {
    /// The changes that turn this view into `new`, which must be a later view of the same node. Use the
    /// result only to send it to the node: most of its assignments are already encoded as bytes.
    pub fn changes_to(&self, new: &View) -> AssignmentChanges {
        let mut changes = AssignmentChanges::default();
        changes.put.swarm = new.swarm.clone().filter(|_| new.swarm != self.swarm);
        changes.removed.swarm = (self.swarm.is_some() && new.swarm.is_none()).then(SwarmAssignment::default);
        let encoded = &mut changes.encoded;
        add_encoded(encoded, &self.published, &new.published);
        add_encoded(encoded, &self.deny_list, &new.deny_list);
        add_encoded(encoded, &self.node.tasks, &new.node.tasks);
        add_encoded(encoded, &self.node.ended, &new.node.ended);
        // The peers whose WireGuard keys this node may have gained or lost.
        let mut partners = BTreeSet::new();
        let absent = NetworkAssignments::default();
        let no_peers = Records::default();
        for (old, new) in changed_networks(&self.networks, &new.networks) {
            encoded.add(
                old.map(|network| &network.network),
                new.map(|network| &network.network),
            );
            let old = old.unwrap_or(&absent);
            let new = new.unwrap_or(&absent);
            add_encoded(encoded, &old.services, &new.services);
            add_encoded(encoded, &old.endpoints, &new.endpoints);
            let old = old.encryption_peers().unwrap_or(&no_peers);
            let new = new.encryption_peers().unwrap_or(&no_peers);
            partners.extend(old.changes_to(new).map(|(node_id, ..)| node_id));
        }
        if self.is_mesh_encrypted() != new.is_mesh_encrypted() {
            partners.extend(self.peers.keys());
        }
        let select_old = self.peer_selector();
        let select_new = new.peer_selector();
        let changed = self
            .peers
            .changes_to(&new.peers)
            .filter(|(id, ..)| !partners.contains(id));
        let partners = partners
            .iter()
            .map(|id| (*id, self.peers.get(*id), new.peers.get(*id)));
        for (id, before, after) in changed.chain(partners) {
            encoded.add(
                before.map(|peer| select_old(id, peer)),
                after.map(|peer| select_new(id, peer)),
            );
        }
        add_changes(
            &mut changes,
            Some(&self.node.dependencies),
            Some(&new.node.dependencies),
        );
        add_changes(&mut changes, Some(&self.common), Some(&new.common));
        add_changes(&mut changes, self.gateway.as_ref(), new.gateway.as_ref());
        add_changes(&mut changes, self.volumes.as_ref(), new.volumes.as_ref());
        add_changes(
            &mut changes,
            self.spare_images.as_ref(),
            new.spare_images.as_ref(),
        );
        changes
    }

    /// See [`skep_model::AssignmentsMessage::peers_digest`].
    pub fn peers_digest(&self) -> Vec<u8> {
        self.peers.digest().to_vec()
    }

    fn is_mesh_encrypted(&self) -> bool {
        self.swarm.as_ref().is_some_and(|swarm| swarm.mesh_encrypted)
    }

    /// Returns a function that picks which form of a peer assignment this view's node receives: with or
    /// without WireGuard keys.
    fn peer_selector<'a>(&'a self) -> impl Fn(&NodeId, &'a Peer) -> &'a EncodedAssignment {
        let partners: Vec<_> = self
            .networks
            .iter()
            .filter_map(|network| network.encryption_peers())
            .collect();
        move |id, peer| {
            let is_partner = self.is_mesh_encrypted() || partners.iter().any(|nodes| nodes.contains_key(id));
            match is_partner && self.swarm.as_ref().is_some_and(|swarm| swarm.self_node_id != id) {
                true => &peer.with_keys,
                false => &peer.without_keys,
            }
        }
    }
}

fn add_encoded<K: Ord>(
    changes: &mut EncodedChanges,
    old: &Records<EncodedAssignment, K>,
    new: &Records<EncodedAssignment, K>,
) {
    for (_, old, new) in old.changes_to(new) {
        changes.add(old.map(Arc::as_ref), new.map(Arc::as_ref));
    }
}

/// Adds the changes between two sets of assignments. Skips the comparison if both point to the same memory.
fn add_changes(
    changes: &mut AssignmentChanges,
    old: Option<&Arc<Assignments>>,
    new: Option<&Arc<Assignments>>,
) {
    if old.map(Arc::as_ptr) != new.map(Arc::as_ptr) {
        let empty = Assignments::default();
        let diff = old
            .map_or(&empty, Arc::as_ref)
            .changes_to(new.map_or(&empty, Arc::as_ref));
        changes.put.extend([diff.put]);
        changes.removed.extend([diff.removed]);
    }
}

/// Returns the old and new assignments of each network that differs. Both lists must be ordered by id.
fn changed_networks<'a>(
    mut old: &'a [Arc<NetworkAssignments>],
    mut new: &'a [Arc<NetworkAssignments>],
) -> Vec<(Option<&'a NetworkAssignments>, Option<&'a NetworkAssignments>)> {
    let mut changed = Vec::new();
    loop {
        let (takes_old, takes_new) = match (old.first(), new.first()) {
            (None, None) => return changed,
            (Some(before), Some(after)) if Arc::ptr_eq(before, after) => {
                (old, new) = (&old[1..], &new[1..]);
                continue;
            }
            (Some(before), Some(after)) => {
                let ordering = before.id.cmp(&after.id);
                (ordering.is_le(), ordering.is_ge())
            }
            (before, after) => (before.is_some(), after.is_some()),
        };
        let before = takes_old.then(|| old.split_off_first()).flatten();
        let after = takes_new.then(|| new.split_off_first()).flatten();
        changed.push((before.map(Arc::as_ref), after.map(Arc::as_ref)));
    }
}
