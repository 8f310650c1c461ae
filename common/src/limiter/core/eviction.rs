//! Chooses the entry (such as a connection) to evict when a client exceeds its limit, or when the table is
//! full.
//!
//! A new entry is always admitted first. The table then finds the network with the most entries, and the
//! client with the most entries in that network. That client's oldest entry is evicted. Idle connections
//! therefore cannot block other clients, and a flood evicts its own connections first.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::time::Duration;

use super::client_address::Source;

#[cfg(test)]
mod tests;

#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The maximum number of entries of all clients together.
    pub max_total: usize,
    /// The maximum number of entries per client.
    pub max_per_client: usize,
    /// How long a new entry is protected from eviction. During this time, the entry can be evicted only to
    /// admit a client that has fewer entries than the entry's owner. If the arriving client has at least as
    /// many, its own entry is rejected instead. Without this protection, a client that sends queries too fast
    /// would evict its own queries before they are answered.
    pub grace: Duration,
}

/// The admitted entries. `T` is the handle with which the table's owner closes an evicted entry.
#[derive(Debug)]
pub struct Table<T> {
    limits: Limits,
    last_id: u64,
    entries: BTreeMap<u64, Entry<T>>,
    /// The entries in the order of eviction. Without this index, each packet of a flood would search the table.
    clients: BTreeMap<Source, Group<Age>>,
    networks: BTreeMap<Source, Group<Rank<Age>>>,
    ranking: BTreeSet<Rank<Rank<Age>>>,
}

/// An entry's `since` and its id.
type Age = (Duration, u64);
/// Sorts the groups with the most entries first, and equal ones by their first candidate.
type Rank<K> = (Reverse<usize>, K);

#[derive(Debug)]
struct Entry<T> {
    source: Source,
    /// When the entry was inserted or last renewed.
    since: Duration,
    handle: T,
}

impl<T> Table<T> {
    pub fn new(limits: Limits) -> Table<T> {
        Table {
            limits,
            last_id: 0,
            entries: BTreeMap::new(),
            clients: BTreeMap::new(),
            networks: BTreeMap::new(),
            ranking: BTreeSet::new(),
        }
    }

    /// Changes the limits. Lower limits take effect only when new entries are inserted.
    pub fn set_limits(&mut self, limits: Limits) {
        self.limits = limits;
    }

    /// Inserts an entry. Returns its id, and the handle of the evicted entry if a limit was exceeded. If the
    /// new entry is rejected, returns `handle` itself. `now` is the time since any fixed instant.
    pub fn insert(&mut self, source: Source, now: Duration, handle: T) -> (u64, Option<T>) {
        self.last_id += 1;
        let entry = Entry {
            source,
            since: now,
            handle,
        };
        self.entries.insert(self.last_id, entry);
        let age = (now, self.last_id);
        self.update_client(source, |client| {
            client.entries += 1;
            client.candidates.insert(age);
        });
        let victim = self.choose_victim(source, now);
        (self.last_id, victim.and_then(|id| self.remove(id)))
    }

    /// Returns the entry to evict, if a limit is exceeded. `newcomer` is the client whose entry was just
    /// inserted.
    fn choose_victim(&self, newcomer: Source, now: Duration) -> Option<u64> {
        let client = self.clients.get(&newcomer)?;
        let (since, id) = if client.entries > self.limits.max_per_client {
            *client.candidates.first()?
        } else if self.entries.len() > self.limits.max_total {
            let (_, (_, age)) = self.ranking.first()?;
            *age
        } else {
            return None;
        };
        let load = |source: Source| {
            Some((
                self.networks.get(&source.network())?.entries,
                self.clients.get(&source)?.entries,
            ))
        };
        let is_old = now.saturating_sub(since) >= self.limits.grace;
        let may_evict = is_old || load(self.entries.get(&id)?.source) > load(newcomer);
        Some(if may_evict { id } else { self.last_id })
    }

    /// Marks the entry as just used, which resets its age.
    pub fn renew(&mut self, id: u64, now: Duration) {
        if let Some(entry) = self.entries.get_mut(&id) {
            let (source, since) = (entry.source, mem::replace(&mut entry.since, now));
            self.update_client(source, |client| {
                if client.candidates.remove(&(since, id)) {
                    client.candidates.insert((now, id));
                }
            });
        }
    }

    /// Exempts the entry from eviction.
    pub fn pin(&mut self, id: u64) {
        if let Some(&Entry { source, since, .. }) = self.entries.get(&id) {
            self.update_client(source, |client| {
                client.candidates.remove(&(since, id));
            });
        }
    }

    /// Removes the entry. Returns `None` if it was already evicted.
    pub fn remove(&mut self, id: u64) -> Option<T> {
        let entry = self.entries.remove(&id)?;
        self.update_client(entry.source, |client| {
            client.entries -= 1;
            client.candidates.remove(&(entry.since, id));
        });
        Some(entry.handle)
    }

    /// Changes a client's group, and ranks the client and its network again.
    fn update_client(&mut self, source: Source, change: impl FnOnce(&mut Group<Age>)) {
        let client = self.clients.entry(source).or_default();
        let network = self.networks.entry(source.network()).or_default();
        if let Some(rank) = network.rank() {
            self.ranking.remove(&rank);
        }
        if let Some(rank) = client.rank() {
            network.candidates.remove(&rank);
        }
        network.entries -= client.entries;
        change(client);
        network.entries += client.entries;
        network.candidates.extend(client.rank());
        self.ranking.extend(network.rank());
        if client.entries == 0 {
            self.clients.remove(&source);
        }
        if network.entries == 0 {
            self.networks.remove(&source.network());
        }
    }
}

/// A client or a network.
#[derive(Debug, Default)]
struct Group<K> {
    entries: usize,
    /// A client's entries that are not pinned, or a network's clients that have such entries.
    candidates: BTreeSet<K>,
}

impl<K: Copy + Ord> Group<K> {
    fn rank(&self) -> Option<Rank<K>> {
        Some((Reverse(self.entries), *self.candidates.first()?))
    }
}
