//! Chooses the entry (such as a connection) to evict when a client exceeds its limit, or when the table is
//! full.
//!
//! A new entry is always admitted first. The table then finds the network with the most entries, and the
//! client with the most entries in that network. That client's oldest entry is evicted. Idle connections
//! therefore cannot block other clients, and a flood evicts its own connections first.

use std::cmp::Reverse;
use std::collections::BTreeMap;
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
    clients: Counts,
    networks: Counts,
}

#[derive(Debug)]
struct Entry<T> {
    source: Source,
    /// When the entry was inserted or last renewed.
    since: Duration,
    is_pinned: bool,
    handle: T,
}

impl<T> Table<T> {
    pub fn new(limits: Limits) -> Table<T> {
        Table {
            limits,
            last_id: 0,
            entries: BTreeMap::new(),
            clients: Counts::default(),
            networks: Counts::default(),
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
            is_pinned: false,
            handle,
        };
        self.entries.insert(self.last_id, entry);
        self.clients.add(source);
        self.networks.add(source.network());
        let victim = self.choose_victim(source, now);
        (self.last_id, victim.and_then(|id| self.remove(id)))
    }

    /// Returns the entry to evict, if a limit is exceeded. `newcomer` is the client whose entry was just
    /// inserted.
    fn choose_victim(&self, newcomer: Source, now: Duration) -> Option<u64> {
        let is_over_share = self.clients.get(newcomer) > self.limits.max_per_client;
        if !is_over_share && self.entries.len() <= self.limits.max_total {
            return None;
        }
        let load = |source: Source| (self.networks.get(source.network()), self.clients.get(source));
        let entries = self.entries.iter();
        let (id, entry) = entries
            .filter(|(_, entry)| !entry.is_pinned && (!is_over_share || entry.source == newcomer))
            .min_by_key(|(id, entry)| (Reverse(load(entry.source)), entry.since, **id))?;
        let is_old = now.saturating_sub(entry.since) >= self.limits.grace;
        let may_evict = is_old || load(entry.source) > load(newcomer);
        Some(if may_evict { *id } else { self.last_id })
    }

    /// Marks the entry as just used, which resets its age.
    pub fn renew(&mut self, id: u64, now: Duration) {
        if let Some(entry) = self.entries.get_mut(&id) {
            entry.since = now;
        }
    }

    /// Exempts the entry from eviction.
    pub fn pin(&mut self, id: u64) {
        if let Some(entry) = self.entries.get_mut(&id) {
            entry.is_pinned = true;
        }
    }

    /// Removes the entry. Returns `None` if it was already evicted.
    pub fn remove(&mut self, id: u64) -> Option<T> {
        let entry = self.entries.remove(&id)?;
        self.clients.remove(entry.source);
        self.networks.remove(entry.source.network());
        Some(entry.handle)
    }
}

/// The number of entries per client or network. Zero counts are removed.
#[derive(Debug, Default)]
struct Counts(BTreeMap<Source, usize>);

impl Counts {
    fn get(&self, source: Source) -> usize {
        self.0.get(&source).copied().unwrap_or(0)
    }

    fn add(&mut self, source: Source) {
        *self.0.entry(source).or_default() += 1;
    }

    fn remove(&mut self, source: Source) {
        match self.get(source) {
            0 | 1 => self.0.remove(&source),
            count => self.0.insert(source, count - 1),
        };
    }
}
