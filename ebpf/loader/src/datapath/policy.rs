//! Allows connections to the resolved addresses of DNS names in egress rules. Also reads the counters of rule
//! violations. `core/policy.rs` computes the other maps of network policy.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use skep_ebpf_common::map_spec::Capacity;
use skep_ebpf_common::{EgressKey, RESOLVED_LIFETIME_S, RULE_PATTERNS, ResolvedValue, ViolationKey, maps};

use super::{Datapath, DatapathError};
use crate::core::map_contents::address;
use crate::core::resolved_addresses::{MAX_ADDRESSES, move_to_front, plan_sweep};
use crate::io::typed_map::HashTable;

/// The max number of resolved addresses of all services.
const CAPACITY: usize = match maps::RESOLVED.spec.capacity {
    Capacity::Fixed(entries) => entries as usize,
    _ => panic!("RESOLVED has a fixed capacity"),
};
/// The interval between routine removals of expired addresses.
const SWEEP_INTERVAL_S: u32 = 600;

/// A separate handle to the map of resolved addresses, so that a DNS response never waits for
/// [`Datapath::sync`].
#[derive(Debug)]
pub struct ResolvedAddresses {
    map: HashTable<EgressKey, ResolvedValue>,
    /// The number of entries, by `EgressKey::subject`.
    counts: BTreeMap<u64, usize>,
    next_sweep_s: u32,
}

impl ResolvedAddresses {
    /// Lets `service` connect to `ip` under the rule for the DNS `pattern`. `service` and `pattern` are
    /// identity hashes. The address stays usable for `ttl_s`, and at least for an hour. `now` is
    /// [`Datapath::now`].
    ///
    /// # Errors
    /// When the map cannot be read or written.
    pub fn admit(
        &mut self,
        service: u64,
        pattern: u64,
        ip: IpAddr,
        ttl_s: u32,
        now: Duration,
    ) -> Result<(), DatapathError> {
        self.update(EgressKey::new(service, address(ip)), ttl_s, now, |value| {
            move_to_front(&mut value.patterns[..RULE_PATTERNS], pattern);
        })
    }

    /// Like [`Self::admit`], for all `patterns` that match a resolved name, with or without a rule. If the
    /// service gets a rule for one of them later, its connections to `ip` go on.
    ///
    /// # Errors
    /// When the map cannot be read or written.
    pub fn remember(
        &mut self,
        service: u64,
        patterns: &[u64],
        ip: IpAddr,
        ttl_s: u32,
        now: Duration,
    ) -> Result<(), DatapathError> {
        self.update(EgressKey::new(service, address(ip)), ttl_s, now, |value| {
            for pattern in patterns.iter().rev() {
                move_to_front(&mut value.patterns[RULE_PATTERNS..], *pattern);
            }
        })
    }

    /// Creates or renews an entry, and changes its patterns.
    fn update(
        &mut self,
        key: EgressKey,
        ttl_s: u32,
        now: Duration,
        change: impl FnOnce(&mut ResolvedValue),
    ) -> Result<(), DatapathError> {
        let now_s = now.as_secs() as u32;
        let count = self.counts.get(&key.subject).copied().unwrap_or(0);
        let total: usize = self.counts.values().sum();
        if now_s >= self.next_sweep_s || count >= MAX_ADDRESSES || total >= CAPACITY {
            self.sweep(now_s)?;
        }
        let mut value = match self.map.get(&key)? {
            Some(value) => value,
            None => {
                *self.counts.entry(key.subject).or_default() += 1;
                ResolvedValue::default()
            }
        };
        change(&mut value);
        value.expires_s = value
            .expires_s
            .max(now_s.saturating_add(ttl_s.max(RESOLVED_LIFETIME_S)));
        Ok(self.map.insert(key, value)?)
    }

    /// Removes old addresses, and makes room for new ones. Open connections are not affected.
    fn sweep(&mut self, now_s: u32) -> Result<(), DatapathError> {
        let sweep = plan_sweep(self.map.entries()?, CAPACITY, now_s);
        for key in &sweep.removed {
            self.map.remove(key)?;
        }
        self.counts = sweep.counts;
        self.next_sweep_s = now_s + SWEEP_INTERVAL_S;
        Ok(())
    }
}

impl Datapath {
    /// Opens a handle to the resolved addresses. The handle may outlive this `Datapath`.
    ///
    /// # Errors
    /// When the pinned map cannot be opened.
    pub fn resolved_addresses(&self) -> Result<ResolvedAddresses, DatapathError> {
        Ok(ResolvedAddresses {
            map: HashTable::open_pinned(&self.pins, maps::RESOLVED)?,
            counts: BTreeMap::new(),
            next_sweep_s: 0,
        })
    }

    /// Returns the number of packets from local containers that violated a rule. The map holds the most
    /// recent 2,048 combinations of client, server and rule.
    ///
    /// # Errors
    /// When the pinned map cannot be read.
    pub fn violations(&self) -> Result<BTreeMap<ViolationKey, u64>, DatapathError> {
        let violations = HashTable::open_pinned(&self.pins, maps::VIOLATIONS)?;
        Ok(violations.entries()?.into_iter().collect())
    }
}
