//! Tests which client is evicted, and that no limit is ever exceeded.

use std::net::{IpAddr, Ipv6Addr};

use proptest::prelude::*;

use super::*;

const LIMITS: Limits = Limits {
    max_total: 16,
    max_per_client: 4,
    grace: Duration::ZERO,
};
const START: Duration = Duration::ZERO;
const SECOND: Duration = Duration::from_secs(1);

fn source(number: u32) -> Source {
    Source::from(IpAddr::from(number.to_be_bytes()))
}

#[test]
fn client_over_limit_loses_oldest_connection() {
    let mut table = Table::new(LIMITS);
    let (first, _) = table.insert(source(1), START, 0);
    for handle in 1..4 {
        assert_eq!(table.insert(source(1), START, handle).1, None);
    }
    table.renew(first, SECOND);
    assert_eq!(table.insert(source(1), SECOND, 4).1, Some(1));
    assert_eq!(table.insert(source(2), SECOND, 5).1, None);
}

#[test]
fn evicts_client_with_most_connections() {
    let mut table = Table::new(LIMITS);
    let (first, _) = table.insert(source(9), START, 0);
    for handle in 1..16 {
        assert_eq!(table.insert(source(handle % 5), START, handle).1, None);
    }
    assert_eq!(table.insert(source(10), START, 16).1, Some(1));
    table.remove(first);
    assert_eq!(table.insert(source(11), START, 17).1, None);
}

#[test]
fn flood_from_ipv6_prefix_evicts_only_itself() {
    let mut table = Table::new(LIMITS);
    for _ in 0..2 {
        table.insert(source(1), START, "honest");
    }
    for subnet in 0..1000 {
        let address = Ipv6Addr::new(0x2001, 0xdb8, 0, subnet, 0, 0, 0, 1);
        let (_, lost) = table.insert(IpAddr::from(address).into(), START, "flood");
        assert_ne!(lost, Some("honest"));
    }
}

#[test]
fn new_connection_yields_only_to_client_with_fewer() {
    let mut table = Table::new(Limits {
        grace: SECOND,
        ..LIMITS
    });
    for handle in 0..16 {
        table.insert(source(handle / 4), START, handle);
    }
    assert_eq!(table.insert(source(0), START, 16).1, Some(16));
    assert_eq!(table.insert(source(9), START, 17).1, Some(0));
    assert_eq!(table.insert(source(1), SECOND, 18).1, Some(4));
}

#[test]
fn pinned_connection_is_not_evicted() {
    let mut table = Table::new(LIMITS);
    for handle in 0..4 {
        let (number, _) = table.insert(source(1), START, handle);
        table.pin(number);
    }
    assert_eq!(table.insert(source(1), SECOND, 4).1, Some(4));
}

proptest! {
    #[test]
    fn limits_hold_and_no_entry_leaks(
        steps in proptest::collection::vec((0u32..12, 0u8..8), 0..200),
        grace in 0u32..20,
    ) {
        let mut table = Table::new(Limits { grace: SECOND * grace, ..LIMITS });
        for (time, (from, act)) in (0..).zip(steps) {
            let from = source(from * 100);
            let (number, _) = table.insert(from, SECOND * time, ());
            let own = table.entries.values().filter(|entry| entry.source == from);
            prop_assert!(own.count() <= LIMITS.max_per_client && table.entries.len() <= LIMITS.max_total);
            match act {
                0 => table.remove(number).unwrap_or_default(),
                1 => table.pin(number),
                2 => table.renew(number / 2, SECOND * time),
                _ => {}
            }
        }
        for number in 0..=table.last_id {
            table.remove(number);
        }
        prop_assert!(table.clients.is_empty() && table.networks.is_empty() && table.ranking.is_empty());
    }
}
