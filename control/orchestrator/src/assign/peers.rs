//! The items that tell every node about every other node. Their bytes grow with the square of the nodes, so a new leader does not send
//! them again to a node that names their digest.

use std::ops::Deref;
use std::sync::Arc;

use ring::digest::{SHA256, digest};
use skep_model::*;

use crate::state::Records;

/// The two forms of a node's item.
#[derive(PartialEq)]
pub struct Peer {
    pub(super) with_keys: EncodedItem,
    pub(super) without_keys: EncodedItem,
}

impl Peer {
    fn hash(&self) -> u128 {
        let hash = digest(&SHA256, self.without_keys.bytes());
        u128::from_le_bytes(*hash.as_ref().first_chunk().expect("SHA-256 has 32 bytes"))
    }
}

/// Reads like a map by node id. A clone takes constant time.
#[derive(Clone, Default)]
pub struct Peers {
    items: Records<Peer>,
    /// The sum of the items' hashes, which does not depend on the order of the changes.
    sum: u128,
}

impl Peers {
    /// Stores or removes an item. Returns whether anything has changed.
    pub(super) fn set(&mut self, id: &str, peer: Option<Peer>) -> bool {
        let old = self.items.get(id).map(Arc::as_ref);
        if old == peer.as_ref() {
            return false;
        }
        let [before, now] = [old, peer.as_ref()].map(|peer| peer.map_or(0, Peer::hash));
        self.sum = self.sum.wrapping_sub(before).wrapping_add(now);
        match peer {
            Some(peer) => self.items.insert(id.to_string(), Arc::new(peer)),
            None => self.items.remove(id),
        };
        true
    }

    /// See [`Assignments::peers_digest`]. WireGuard keys do not count, because each node is told other keys.
    pub(super) fn digest(&self) -> [u8; 16] {
        self.sum.to_le_bytes()
    }
}

impl Deref for Peers {
    type Target = Records<Peer>;

    fn deref(&self) -> &Records<Peer> {
        &self.items
    }
}
