//! Lists the addresses, besides loopback, at which a node's own processes can reach published ports. These
//! are the node's addresses and all floating IPs. `ebpf/programs/src/host_socket_rules.rs` decides which
//! connections are redirected.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use skep_ebpf_common::{Address, LocalAddressValue, PLACEHOLDERS, PLACEHOLDERS_COUNT, PublishedFlags};

use crate::core::map_contents::{address, network_order};
use crate::tables::{FloatingIpEntry, Tables};

/// Assigns a placeholder to each dedicated floating IP. A placeholder is a link-local address that stands for
/// the floating IP in the node's own traffic.
///
/// Nodes with the same floating IPs compute the same result. Adding a floating IP changes an existing
/// placeholder only on a hash collision.
pub fn placeholders(floating_ips: &[FloatingIpEntry]) -> BTreeMap<IpAddr, Ipv4Addr> {
    let dedicated: BTreeSet<IpAddr> = floating_ips
        .iter()
        .filter(|entry| entry.dedicated)
        .map(|entry| entry.address)
        .collect();
    let mut taken = BTreeSet::new();
    let mut found = BTreeMap::new();
    for address in dedicated {
        // Fibonacci hashing gives adjacent addresses very different hashes.
        let hash = u32::from_be(self::address(address).words_be[3]).wrapping_mul(0x9e37_79b1);
        let mut slots = (0..PLACEHOLDERS_COUNT).map(|step| hash.wrapping_add(step) % PLACEHOLDERS_COUNT);
        // If no placeholder is free, local sockets treat the floating IP like any remote address.
        if let Some(slot) = slots.find(|slot| taken.insert(*slot)) {
            let placeholder = u32::from(Ipv4Addr::from(PLACEHOLDERS)) + slot;
            found.insert(address, Ipv4Addr::from(placeholder));
        }
    }
    found
}

/// Lists the addresses of all the node's interfaces, and all floating IPs. IPv6 addresses count only
/// while the routing mesh accepts IPv6 clients.
pub fn local_addresses(tables: &Tables, mesh: Ipv4Addr) -> BTreeMap<Address, LocalAddressValue> {
    let uplinks = tables.uplinks.iter().flat_map(|uplink| {
        let outside = u32::from(!uplink.is_secondary);
        uplink.addresses.iter().map(move |found| (found, outside))
    });
    let placeholders = placeholders(&tables.floating_ips);
    let floating = tables.floating_ips.iter().map(|entry| (&entry.address, 1));
    let others = tables.other_addresses.iter().map(|other| (other, 0));
    let has_ipv6 = tables
        .published_v6
        .iter()
        .any(|entry| !entry.flags.contains(PublishedFlags::HOST));
    others
        .chain(uplinks)
        .chain(floating)
        .filter(|(found, _)| found.is_ipv4() || has_ipv6)
        .map(|(found, outside)| {
            let value = LocalAddressValue {
                placeholder_be: network_order(*placeholders.get(found).unwrap_or(&mesh)),
                outside,
            };
            (address(*found), value)
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use skep_ebpf_common::is_placeholder;

    use crate::tables::{FloatingIpEntry, UplinkEntry};

    #[test]
    fn addresses_map_to_mesh_and_dedicated_ones_to_themselves() {
        let mesh = Ipv4Addr::new(169, 254, 1, 1);
        let ip = |last| IpAddr::from([192, 0, 2, last]);
        let floating_ip = |last, dedicated| FloatingIpEntry {
            address: ip(last),
            ifindex: 2,
            dedicated,
        };
        let tables = Tables {
            uplinks: vec![UplinkEntry {
                ifindex: 2,
                // The active node has the floating IPs among its own addresses.
                addresses: vec![ip(1), ip(50), ip(51)],
                ..UplinkEntry::default()
            }],
            other_addresses: vec![IpAddr::from([172, 17, 0, 1]), "fd00::1".parse().unwrap()],
            floating_ips: vec![
                floating_ip(50, false),
                floating_ip(51, true),
                floating_ip(52, false),
            ],
            ..Tables::default()
        };
        let found = local_addresses(&tables, mesh);
        let dedicated = placeholders(&tables.floating_ips);
        assert_eq!(dedicated.keys().collect::<Vec<_>>(), [&ip(51)]);
        assert_eq!(
            found[&address(ip(51))].placeholder_be.to_ne_bytes(),
            dedicated[&ip(51)].octets()
        );
        let expected = [ip(1), ip(50), ip(52), IpAddr::from([172, 17, 0, 1])].map(address);
        assert_eq!(found.len(), expected.len() + 1);
        for address in expected {
            assert_eq!(found[&address].placeholder_be.to_ne_bytes(), mesh.octets());
            let bridge = address == expected[3];
            assert_eq!(found[&address].outside, u32::from(!bridge));
        }
    }

    proptest! {
        /// Placeholders are unique, are within the range, and do not depend on the order of the entries.
        #[test]
        fn placeholders_are_distinct(addresses in proptest::collection::btree_set(any::<u32>(), 0..600)) {
            let entry = |address: &u32| FloatingIpEntry {
                address: IpAddr::V4(Ipv4Addr::from(*address)),
                ifindex: 0,
                dedicated: true,
            };
            let forward: Vec<FloatingIpEntry> = addresses.iter().map(entry).collect();
            let backward: Vec<FloatingIpEntry> = addresses.iter().rev().map(entry).collect();
            let found = placeholders(&forward);
            prop_assert_eq!(&found, &placeholders(&backward));
            let distinct: BTreeSet<&Ipv4Addr> = found.values().collect();
            prop_assert_eq!(distinct.len(), addresses.len().min(PLACEHOLDERS_COUNT as usize));
            for placeholder in distinct {
                prop_assert!(is_placeholder(u32::from_ne_bytes(placeholder.octets())));
            }
        }
    }
}
