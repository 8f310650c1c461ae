//! The peer assignments, which describe every node to every other node. Their total size is quadratic in the
//! number of nodes. A node therefore sends a digest of the peers that it has cached, and a new leader does
//! not resend them if the digest matches.

use std::ops::Deref;
use std::sync::Arc;

use ring::digest::{SHA256, digest};
use skep_model::*;

use crate::state::Records;

/// A node's peer assignment, encoded with and without its WireGuard keys.
#[derive(PartialEq)]
pub struct Peer {
    pub(super) with_keys: EncodedAssignment,
    pub(super) without_keys: EncodedAssignment,
}

impl Peer {
    fn hash(&self) -> u128 {
        let hash = digest(&SHA256, self.without_keys.bytes());
        u128::from_le_bytes(*hash.as_ref().first_chunk().expect("SHA-256 has 32 bytes"))
    }
}

/// All peers, keyed by node id. Cloning takes constant time.
#[derive(Clone, Default)]
pub struct Peers {
    records: Records<Peer, NodeId>,
    /// The sum of the peers' hashes. It does not depend on the order of the changes.
    sum: u128,
}

impl Peers {
    /// Stores or removes a peer. Returns whether anything has changed.
    pub(super) fn set(&mut self, id: &NodeId, peer: Option<Peer>) -> bool {
        let old = self.records.get(id).map(Arc::as_ref);
        if old == peer.as_ref() {
            return false;
        }
        let [before, after] = [old, peer.as_ref()].map(|peer| peer.map_or(0, Peer::hash));
        self.sum = self.sum.wrapping_sub(before).wrapping_add(after);
        match peer {
            Some(peer) => self.records.insert(id.clone(), Arc::new(peer)),
            None => self.records.remove(id),
        };
        true
    }

    /// See [`skep_model::AssignmentsMessage::peers_digest`]. The digest excludes WireGuard keys, because each
    /// node receives different keys.
    pub(super) fn digest(&self) -> [u8; 16] {
        self.sum.to_le_bytes()
    }
}

impl Deref for Peers {
    type Target = Records<Peer, NodeId>;

    fn deref(&self) -> &Records<Peer, NodeId> {
        &self.records
    }
}
