//! Computes the rules that are in force while new rules replace old ones. Entries are written one by one. If
//! a port moves from one entry to another, a packet could find it in neither. So each entry first gets its
//! old and its new ports, and loses the old ones only after all entries and workloads are written.
//!
//! An address is excluded as long as the old or the new rules exclude it. Otherwise the `internet` or DNS
//! rules of one side could open what both forbid. Allowed traffic does not need those rules there, because
//! the side with the exclusion allows it by a network.

use std::collections::BTreeMap;

use skep_ebpf_common::{EgressKey, Ports, RuleKey};

use crate::core::policy::EgressNetworks;

/// The desired entries of `RULES`, each with its old ports added.
pub fn rules(old: &BTreeMap<RuleKey, Ports>, new: &BTreeMap<RuleKey, Ports>) -> BTreeMap<RuleKey, Ports> {
    let entries = new.iter();
    entries
        .map(|(key, ports)| (*key, union(Some(ports), old.get(key))))
        .collect()
}

/// The old and the new entries of `EGRESS_NETWORKS`. An entry hides those of larger networks, so it gets all
/// ports that either table allows for its network.
pub fn egress_networks(old: &EgressNetworks, new: &EgressNetworks) -> EgressNetworks {
    let prefixes = old.keys().chain(new.keys());
    prefixes
        .map(|prefix| {
            (
                *prefix,
                union(longest_match(new, *prefix), longest_match(old, *prefix)),
            )
        })
        .collect()
}

fn longest_match(networks: &EgressNetworks, (length, mut key): (u32, EgressKey)) -> Option<&Ports> {
    // The key starts with the 64 bits of the subject.
    for bit in (0..length - u64::BITS).rev() {
        if let Some(ports) = networks.get(&(u64::BITS + bit + 1, key)) {
            return Some(ports);
        }
        key.address.words_be[bit as usize / 32] &= !(0x8000_0000_u32 >> (bit % 32)).to_be();
    }
    networks.get(&(u64::BITS, key))
}

/// An entry has space for the ranges of two rules. If a failed sync has left more, the new ones take
/// precedence.
fn union(new: Option<&Ports>, old: Option<&Ports>) -> Ports {
    let mut both = Ports::default();
    let mut sides = new.into_iter().chain(old);
    for range in sides.clone().flat_map(|ports| ports.without_exclusion().ranges) {
        let mut slots = both.ranges.iter_mut();
        if let Some(slot) = slots.find(|slot| slot.protocols == 0 || **slot == range) {
            *slot = range;
        }
    }
    if sides.any(Ports::is_excluded) {
        both.set_excluded();
    }
    both
}

#[cfg(test)]
mod tests {
    use skep_ebpf_common::{Address, MAX_PORT_RANGES, PortRange};

    use super::*;

    fn ports(numbers: &[u16]) -> Ports {
        let mut ports = Ports::default();
        for (slot, &port) in ports.ranges.iter_mut().zip(numbers) {
            *slot = PortRange {
                first: port,
                last: port,
                protocols: PortRange::TCP,
            };
        }
        ports
    }

    fn prefix(octets: [u8; 4], length: u32) -> (u32, EgressKey) {
        let address = Address::v4(u32::from_ne_bytes(octets));
        (EgressKey::BITS - 32 + length, EgressKey::new(1, address))
    }

    #[test]
    fn a_rule_keeps_its_old_ports() {
        let table = |numbers: &[u16]| BTreeMap::from([(RuleKey::default(), ports(numbers))]);
        assert_eq!(
            rules(&table(&[22, 80]), &table(&[80, 443])),
            table(&[80, 443, 22])
        );
        assert_eq!(rules(&table(&[80]), &table(&[80])), table(&[80]));
    }

    #[test]
    fn two_full_rules_can_swap_their_ports() {
        let all = Vec::from_iter(1..=2 * MAX_PORT_RANGES as u16);
        let (low, high) = all.split_at(MAX_PORT_RANGES);
        let key = |peer| RuleKey { subject: 1, peer };
        let old = BTreeMap::from([(key(1), ports(low)), (key(2), ports(high))]);
        let new = BTreeMap::from([(key(1), ports(high)), (key(2), ports(low))]);
        for entry in rules(&old, &new).values() {
            assert!(all.iter().all(|port| entry.contains(6, *port)), "{entry:?}");
        }
    }

    #[test]
    fn an_exclusion_of_either_side_applies() {
        let excluded = |numbers: &[u16]| {
            let mut ports = ports(numbers);
            ports.set_excluded();
            ports
        };
        let (large, small) = (prefix([10, 0, 0, 0], 8), prefix([10, 129, 0, 0], 16));
        let first = EgressNetworks::from([(large, excluded(&[]))]);
        let second = EgressNetworks::from([(small, ports(&[22]))]);
        let both = EgressNetworks::from([(large, excluded(&[])), (small, excluded(&[22]))]);
        assert_eq!(egress_networks(&first, &second), both);
        assert_eq!(egress_networks(&second, &first), both);
        assert_eq!(egress_networks(&both, &both), both);
    }

    #[test]
    fn a_subnet_hides_no_port_of_a_larger_network() {
        let (large, small) = (prefix([10, 0, 0, 0], 8), prefix([10, 129, 0, 0], 16));
        let first = EgressNetworks::from([(large, ports(&[80]))]);
        let second = EgressNetworks::from([(small, ports(&[22]))]);
        let both = |numbers: &[u16]| EgressNetworks::from([(large, ports(&[80])), (small, ports(numbers))]);
        assert_eq!(egress_networks(&first, &second), both(&[22, 80]));
        assert_eq!(egress_networks(&second, &first), both(&[80, 22]));
    }
}
