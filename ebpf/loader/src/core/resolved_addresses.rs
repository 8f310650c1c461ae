//! Chooses the entries to remove from `RESOLVED`, the map of the addresses that DNS rules allow. A container
//! can resolve any number of names that match a wildcard, so a service must lose only its own addresses.

use std::collections::BTreeMap;

use skep_ebpf_common::{EgressKey, ResolvedValue};

/// The max number of addresses per service and address family.
pub const MAX_ADDRESSES: usize = 4096;
/// How long an expired address stays in the map, in seconds. An idle TCP connection keeps its flow for that
/// long, and renews the address with its next packet.
const RETENTION_S: u32 = 24 * 3600;

/// The result of [`plan_sweep`].
#[derive(Debug, Default)]
pub struct Sweep {
    pub removed: Vec<EgressKey>,
    /// The number of remaining entries, by `EgressKey::subject`.
    pub counts: BTreeMap<u64, usize>,
}

/// Removes the addresses that expired long ago. A service that has reached [`MAX_ADDRESSES`] loses a quarter
/// of them. If the map is full, the services with the most addresses free an eighth of it. Each service
/// loses its least recently used addresses, but first those that are expired or that no rule has named.
pub fn plan_sweep(entries: Vec<(EgressKey, ResolvedValue)>, capacity: usize, now_s: u32) -> Sweep {
    let is_full = entries.len() >= capacity;
    let mut sweep = Sweep::default();
    let mut by_subject: BTreeMap<u64, Vec<(EgressKey, ResolvedValue)>> = BTreeMap::new();
    for (key, value) in entries {
        if value.expires_s.saturating_add(RETENTION_S) < now_s {
            sweep.removed.push(key);
        } else {
            by_subject.entry(key.subject).or_default().push((key, value));
        }
    }
    let total = |share: usize| -> usize { by_subject.values().map(|own| own.len().min(share)).sum() };
    let mut share = MAX_ADDRESSES;
    while is_full && total(share) > capacity / 8 * 7 {
        share -= 1;
    }
    for (subject, mut own) in by_subject {
        let quota = if own.len() >= MAX_ADDRESSES {
            MAX_ADDRESSES / 4 * 3
        } else {
            own.len()
        };
        let kept = quota.min(share);
        let excess = own.len() - kept;
        own.sort_by_key(|(_, value)| {
            (
                value.expires_s >= now_s && value.patterns[0] != 0,
                value.expires_s,
            )
        });
        sweep.removed.extend(own[..excess].iter().map(|(key, _)| *key));
        sweep.counts.insert(subject, kept);
    }
    sweep
}

/// Puts a pattern into the first slot. If the pattern is new, the last one is lost.
pub fn move_to_front(slots: &mut [u64], pattern: u64) {
    let at = slots.iter().position(|slot| *slot == pattern);
    let end = at.map_or(slots.len(), |at| at + 1);
    slots[..end].rotate_right(1);
    slots[0] = pattern;
}

#[cfg(test)]
mod tests {
    use skep_ebpf_common::Address;

    use super::*;

    /// The addresses of a service. Address `n` expires at the time `n`.
    fn entries(service: u64, count: u32) -> Vec<(EgressKey, ResolvedValue)> {
        let entry = |number| {
            let value = ResolvedValue {
                expires_s: number,
                ..ResolvedValue::default()
            };
            (EgressKey::new(service, Address::v4(number)), value)
        };
        (0..count).map(entry).collect()
    }

    #[test]
    fn an_expired_address_stays_for_a_day() {
        let sweep = plan_sweep(entries(1, 3), 100, RETENTION_S + 1);
        assert_eq!(sweep.removed, [EgressKey::new(1, Address::v4(0))]);
    }

    #[test]
    fn a_service_at_its_limit_loses_its_oldest_addresses() {
        let sweep = plan_sweep([entries(1, 4096), entries(2, 4095)].concat(), 65_536, 0);
        assert_eq!(sweep.counts, BTreeMap::from([(1, 3072), (2, 4095)]));
        let oldest: Vec<EgressKey> = entries(1, 1024).into_iter().map(|(key, _)| key).collect();
        assert_eq!(sweep.removed, oldest);
    }

    #[test]
    fn an_address_of_a_rule_outlives_newer_ones_without_a_rule() {
        let mut all = entries(1, 4096);
        all[0].1.patterns[0] = 7;
        let key = all[0].0;
        assert!(!plan_sweep(all, 65_536, 0).removed.contains(&key));
    }

    #[test]
    fn the_least_recently_resolved_pattern_is_lost() {
        let mut slots = [1, 2, 3];
        move_to_front(&mut slots, 3);
        move_to_front(&mut slots, 4);
        assert_eq!(slots, [4, 3, 1]);
    }

    #[test]
    fn the_largest_services_pay_for_a_full_map() {
        let all = [entries(1, 500), entries(2, 290), entries(3, 10)].concat();
        let sweep = plan_sweep(all, 800, 0);
        assert_eq!(sweep.counts, BTreeMap::from([(1, 400), (2, 290), (3, 10)]));
        assert_eq!(sweep.removed.len(), 100);
    }
}
