//! Quarantines freed addresses and subnets, so that they are not reused immediately. `LOST_QUARANTINE_PERIOD`
//! is also the time after which tasks on a dead node are orphaned.

use std::ops::Deref;

use ipnet::IpNet;
use skep_model::*;

use crate::shared_map::{self, Prefix, SharedMap};

/// How long a freed address is quarantined. In this time it is reused only as a last resort, because old
/// flows, DNS caches and lagging nodes may still refer to it.
pub const QUARANTINE_PERIOD: Nanos = 120 * SECOND;
/// How long an address stays reserved if its task may still be running on a node that is down. Swarm waits
/// equally long before it gives up a lost task (swarmkit manager/dispatcher, `defaultNodeDownPeriod`).
pub const LOST_QUARANTINE_PERIOD: Nanos = 24 * 3600 * SECOND;

/// The restrictions on reusing a freed address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Quarantine {
    /// Until this time, the address is reused only as a last resort.
    pub until: Timestamp,
    /// The node on which a container may still use the address, or empty. If this field is set, the address
    /// is not reused before `until`, not even as a last resort.
    pub reserved_on: NodeId,
}

impl Quarantine {
    /// The restrictions for an address that no container uses any more.
    pub fn free(now: Timestamp) -> Quarantine {
        Quarantine {
            until: now + QUARANTINE_PERIOD,
            reserved_on: NodeId::new(),
        }
    }

    /// The restrictions for an address whose last container may still run on the given node.
    pub fn reserved(node_id: &NodeId, until: Timestamp) -> Quarantine {
        Quarantine {
            until,
            reserved_on: node_id.clone(),
        }
    }

    pub fn is_reserved(&self) -> bool {
        !self.reserved_on.is_empty()
    }
}

/// A network's id and an address in that network. For the subnet of a removed network, the id is empty.
type Key = (NetworkId, IpNet);

impl shared_map::Key for Key {
    fn prefix(&self) -> Prefix {
        self.0.prefix()
    }
}

impl shared_map::Key for (Timestamp, Key) {
    fn prefix(&self) -> Prefix {
        (self.0.abs_diff(Timestamp::MIN), self.1.prefix().0)
    }
}

/// The quarantined addresses. Dereferences to a read-only map.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct QuarantinedAddresses {
    all: SharedMap<Key, Quarantine>,
    /// The keys of all quarantined addresses, ordered by [`Quarantine::until`].
    by_expiry: SharedMap<(Timestamp, Key), ()>,
}

impl QuarantinedAddresses {
    pub fn in_network<'a>(
        &'a self,
        network_id: &'a NetworkId,
    ) -> impl Iterator<Item = (IpNet, &'a Quarantine)> {
        let found = self.all.iter_from(|(id, _)| id < network_id);
        found.map_while(move |((id, address), quarantine)| {
            (id == network_id).then_some((*address, quarantine))
        })
    }

    pub fn insert(&mut self, key: Key, quarantine: Quarantine) {
        self.remove(&key);
        self.by_expiry.insert((quarantine.until, key.clone()), ());
        self.all.insert(key, quarantine);
    }

    pub fn remove(&mut self, key: &Key) {
        if let Some(quarantine) = self.all.remove(key) {
            self.by_expiry.remove(&(quarantine.until, key.clone()));
        }
    }

    pub fn remove_network(&mut self, network_id: &NetworkId) {
        for (address, _) in self.clone().in_network(network_id) {
            self.remove(&(network_id.clone(), address));
        }
    }

    /// Removes the addresses whose quarantine has ended.
    pub fn expire(&mut self, now: Timestamp) {
        let expired = self.by_expiry.keys().take_while(|(until, _)| *until <= now);
        for key in expired.map(|(_, key)| key.clone()).collect::<Vec<_>>() {
            self.remove(&key);
        }
    }

    /// Shortens the quarantine of the addresses that are reserved on this node, so that it ends no later than
    /// `until`.
    pub fn shorten(&mut self, node_id: &NodeId, until: Timestamp) {
        let later = self
            .by_expiry
            .iter_from(|(end, _)| *end <= until)
            .map(|((_, key), ())| key);
        let reserved = later.filter(|key| self.all[*key].reserved_on == node_id);
        for key in reserved.cloned().collect::<Vec<_>>() {
            self.insert(key, Quarantine::reserved(node_id, until));
        }
    }
}

impl Deref for QuarantinedAddresses {
    type Target = SharedMap<Key, Quarantine>;

    fn deref(&self) -> &Self::Target {
        &self.all
    }
}

impl FromIterator<(Key, Quarantine)> for QuarantinedAddresses {
    fn from_iter<I: IntoIterator<Item = (Key, Quarantine)>>(entries: I) -> Self {
        let mut addresses = Self::default();
        for (key, quarantine) in entries {
            addresses.insert(key, quarantine);
        }
        addresses
    }
}
