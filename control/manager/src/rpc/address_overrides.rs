//! Keeps the new addresses of managers that have moved, until the Raft membership has them. Connections to
//! those managers go to the new addresses. `raft/peer_discovery.rs` finds these addresses.
//!
//! These addresses are not stored. Every connection checks the other manager's certificate, so a wrong
//! address does no harm.

use std::collections::{BTreeMap, VecDeque};

use parking_lot::Mutex;
use skep_model::NodeId;

/// Max number of candidate addresses (hints) that are kept. The oldest is dropped first.
const MAX_HINTS: usize = 16;

/// Overrides for the addresses of managers that have moved. All addresses are `host:port`.
#[derive(Default)]
pub struct AddressOverrides {
    local_address: String,
    inner: Mutex<Inner>,
}

#[derive(Default)]
struct Inner {
    /// For each node id, the address in the membership and the current address.
    moved: BTreeMap<NodeId, (String, String)>,
    /// Candidate addresses at which a manager may be reachable.
    hints: VecDeque<String>,
}

impl AddressOverrides {
    /// Creates an empty set of overrides for the manager at `local_address`.
    pub fn new(local_address: &str) -> AddressOverrides {
        AddressOverrides {
            local_address: local_address.to_string(),
            inner: Mutex::default(),
        }
    }

    pub fn local_address(&self) -> &str {
        &self.local_address
    }

    /// Returns the address to dial for a node that is listed at `address`.
    pub fn resolve(&self, node_id: &str, address: &str) -> String {
        match self.inner.lock().moved.get(node_id) {
            Some((listed, current)) if listed == address => current.clone(),
            _ => address.to_string(),
        }
    }

    /// Records that a manager has moved from `listed`, its address in the Raft membership, to the address
    /// `now`.
    pub fn record(&self, node_id: &NodeId, listed: &str, now: &str) {
        let mut inner = self.inner.lock();
        if listed == now {
            inner.moved.remove(node_id);
            return;
        }
        let new = (listed.to_string(), now.to_string());
        if inner.moved.insert(node_id.clone(), new.clone()) != Some(new) {
            tracing::info!(
                node_id = node_id.as_str(),
                listed,
                now,
                "a manager is at another address"
            );
        }
    }

    /// Forgets the managers for which `is_listed(node id, old address)` is no longer true.
    pub fn retain(&self, is_listed: impl Fn(&NodeId, &str) -> bool) {
        let mut inner = self.inner.lock();
        inner
            .moved
            .retain(|node_id, (listed, _)| is_listed(node_id, listed));
    }

    /// The new addresses of all managers that have moved.
    pub fn addresses(&self) -> Vec<String> {
        self.inner
            .lock()
            .moved
            .values()
            .map(|(_, current)| current.clone())
            .collect()
    }

    pub fn add_hint(&self, address: &str) {
        let hints = &mut self.inner.lock().hints;
        hints.retain(|hint| hint != address);
        hints.push_front(address.to_string());
        hints.truncate(MAX_HINTS);
    }

    pub fn hints(&self) -> Vec<String> {
        self.inner.lock().hints.iter().cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn override_ends_when_manager_returns_or_is_relisted() {
        let overrides = AddressOverrides::default();
        overrides.record(&"n1".into(), "a:1", "b:1");
        assert_eq!(overrides.resolve("n1", "a:1"), "b:1");
        assert_eq!(overrides.resolve("n1", "c:1"), "c:1");
        assert_eq!(overrides.resolve("n2", "a:1"), "a:1");
        overrides.record(&"n1".into(), "a:1", "a:1");
        assert_eq!(overrides.resolve("n1", "a:1"), "a:1");
        overrides.record(&"n1".into(), "a:1", "b:1");
        overrides.retain(|_, listed| listed != "a:1");
        assert_eq!(overrides.resolve("n1", "a:1"), "a:1");
    }
}
