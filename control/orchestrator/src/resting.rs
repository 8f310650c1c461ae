//! Quarantines freed addresses and subnets, so that they are not reused immediately. `LOST_REST` is also the time after which tasks on a dead node are orphaned.

use std::ops::Deref;

use ipnet::IpNet;
use skep_model::*;

use crate::shared_map::{self, Prefix, SharedMap};

/// A freed address is reused within this time only as a last resort. The reason is that old flows, DNS caches and lagging nodes may
/// still refer to the address.
pub const REST: Nanos = 120_000_000_000;
/// How long an address stays reserved if its task may still be running on a node that is down. Swarm waits equally long before it
/// gives up a lost task (swarmkit manager/dispatcher, `defaultNodeDownPeriod`).
pub const LOST_REST: Nanos = 24 * 3600 * 1_000_000_000;

/// The restrictions on reusing a freed address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rested {
    /// Until this time, the address is reused only as a last resort.
    pub until: Timestamp,
    /// The node on which a container may still use the address. If this id is set, the address is never reused before `until`.
    pub held_on: String,
}

impl Rested {
    /// The restrictions for an address that no container uses any more.
    pub fn free(now: Timestamp) -> Rested {
        Rested {
            until: now + REST,
            held_on: String::new(),
        }
    }

    /// The restrictions for an address whose last container may still run on the given node.
    pub fn held(node_id: &str, until: Timestamp) -> Rested {
        Rested {
            until,
            held_on: node_id.to_string(),
        }
    }

    pub fn is_held(&self) -> bool {
        !self.held_on.is_empty()
    }
}

/// A network's id and an address in that network. The subnet of a removed network has an empty id.
type Key = (String, IpNet);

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
pub struct RestingAddresses {
    all: SharedMap<Key, Rested>,
    /// The same keys, ordered by [`Rested::until`].
    by_end: SharedMap<(Timestamp, Key), ()>,
}

impl RestingAddresses {
    pub fn of<'a>(&'a self, network_id: &'a str) -> impl Iterator<Item = (IpNet, &'a Rested)> {
        let found = self.all.after(|(id, _)| id.as_str() < network_id);
        found.map_while(move |((id, address), rested)| (id == network_id).then_some((*address, rested)))
    }

    pub fn insert(&mut self, key: Key, rested: Rested) {
        self.remove(&key);
        self.by_end.insert((rested.until, key.clone()), ());
        self.all.insert(key, rested);
    }

    pub fn remove(&mut self, key: &Key) {
        if let Some(rested) = self.all.remove(key) {
            self.by_end.remove(&(rested.until, key.clone()));
        }
    }

    pub fn remove_network(&mut self, network_id: &str) {
        for (address, _) in self.clone().of(network_id) {
            self.remove(&(network_id.to_string(), address));
        }
    }

    /// Removes the addresses whose quarantine has ended.
    pub fn expire(&mut self, now: Timestamp) {
        let over = self.by_end.keys().take_while(|(until, _)| *until <= now);
        for key in over.map(|(_, key)| key.clone()).collect::<Vec<_>>() {
            self.remove(&key);
        }
    }

    /// Ends the quarantine of the addresses that are held on this node at `until` at the latest.
    pub fn shorten(&mut self, node_id: &str, until: Timestamp) {
        let later = self
            .by_end
            .after(|(end, _)| *end <= until)
            .map(|((_, key), ())| key);
        let held = later.filter(|key| self.all[*key].held_on == node_id);
        for key in held.cloned().collect::<Vec<_>>() {
            self.insert(key, Rested::held(node_id, until));
        }
    }
}

impl Deref for RestingAddresses {
    type Target = SharedMap<Key, Rested>;

    fn deref(&self) -> &Self::Target {
        &self.all
    }
}

impl FromIterator<(Key, Rested)> for RestingAddresses {
    fn from_iter<I: IntoIterator<Item = (Key, Rested)>>(entries: I) -> Self {
        let mut resting = Self::default();
        for (key, rested) in entries {
            resting.insert(key, rested);
        }
        resting
    }
}
