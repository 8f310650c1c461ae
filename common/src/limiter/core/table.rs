//! Chooses the place (such as a connection) to evict when a client has used up its share, or when all places are taken.
//!
//! The newcomer is always admitted. The table finds the network with the most places, and the client with the most places in that
//! network. That client loses its oldest place. So idle connections keep nobody out, and a flood evicts its own connections first.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use super::source::Source;

#[cfg(test)]
mod tests;

#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Places of all clients together.
    pub in_all: usize,
    /// Places of one client.
    pub of_one: usize,
    /// A place younger than this gives way only to a client that has fewer places. Other newcomers are refused. Without a grace, a client
    /// that asks faster than it is answered would push out each of its questions before the answer comes.
    pub grace: Duration,
}

/// The places that are taken. `T` is the handle by which the owner of the table ends a place.
#[derive(Debug)]
pub struct Table<T> {
    limits: Limits,
    last: u64,
    entries: BTreeMap<u64, Entry<T>>,
    clients: Counts,
    networks: Counts,
}

#[derive(Debug)]
struct Entry<T> {
    source: Source,
    /// When the place was taken or renewed.
    since: Duration,
    is_pinned: bool,
    handle: T,
}

impl<T> Table<T> {
    pub fn new(limits: Limits) -> Table<T> {
        Table {
            limits,
            last: 0,
            entries: BTreeMap::new(),
            clients: Counts::default(),
            networks: Counts::default(),
        }
    }

    /// Lower limits apply only to new entries.
    pub fn set_limits(&mut self, limits: Limits) {
        self.limits = limits;
    }

    /// Returns the number of the new place, and the handle of the place that is given up for it. That is the newcomer's own handle if the
    /// newcomer is refused. `now`: the time since any fixed moment.
    pub fn enter(&mut self, source: Source, now: Duration, handle: T) -> (u64, Option<T>) {
        self.last += 1;
        let entry = Entry {
            source,
            since: now,
            is_pinned: false,
            handle,
        };
        self.entries.insert(self.last, entry);
        self.clients.add(source);
        self.networks.add(source.network());
        let surplus = self.surplus(source, now);
        (self.last, surplus.and_then(|number| self.leave(number)))
    }

    /// The place that must go, now that `newcomer` has taken the last one.
    fn surplus(&self, newcomer: Source, now: Duration) -> Option<u64> {
        let is_over_share = self.clients.of(newcomer) > self.limits.of_one;
        if !is_over_share && self.entries.len() <= self.limits.in_all {
            return None;
        }
        let load = |source: Source| (self.networks.of(source.network()), self.clients.of(source));
        let entries = self.entries.iter();
        let (number, entry) = entries
            .filter(|(_, entry)| !entry.is_pinned && (!is_over_share || entry.source == newcomer))
            .min_by_key(|(number, entry)| (Reverse(load(entry.source)), entry.since, **number))?;
        let is_old = now.saturating_sub(entry.since) >= self.limits.grace;
        Some(match is_old || load(entry.source) > load(newcomer) {
            true => *number,
            false => self.last,
        })
    }

    /// The place is in use. It counts as new from now on.
    pub fn renew(&mut self, number: u64, now: Duration) {
        if let Some(entry) = self.entries.get_mut(&number) {
            entry.since = now;
        }
    }

    /// The place never gives way from now on.
    pub fn pin(&mut self, number: u64) {
        if let Some(entry) = self.entries.get_mut(&number) {
            entry.is_pinned = true;
        }
    }

    /// Frees the place, unless it was given up before.
    pub fn leave(&mut self, number: u64) -> Option<T> {
        let entry = self.entries.remove(&number)?;
        self.clients.remove(entry.source);
        self.networks.remove(entry.source.network());
        Some(entry.handle)
    }
}

/// How many places each client or network has. Those without a place are forgotten.
#[derive(Debug, Default)]
struct Counts(BTreeMap<Source, usize>);

impl Counts {
    fn of(&self, source: Source) -> usize {
        self.0.get(&source).copied().unwrap_or(0)
    }

    fn add(&mut self, source: Source) {
        *self.0.entry(source).or_default() += 1;
    }

    fn remove(&mut self, source: Source) {
        match self.of(source) {
            0 | 1 => self.0.remove(&source),
            count => self.0.insert(source, count - 1),
        };
    }
}
