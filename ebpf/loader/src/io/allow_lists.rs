//! Stores which clients may connect to published ports, as numbered sets of networks in an eBPF map. Equal
//! sets are stored once. The map's capacity is set in `ebpf/common/src/maps.rs`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use aya::Ebpf;
use ipnet::IpNet;
use skep_ebpf_common::{AllowedKey, KEY_V6, maps};

use crate::core::map_contents::address;
use crate::io::typed_map::{MapsError, PrefixMap, TypedMap};

/// The number of key bits that precede the address. They hold the set's number.
const SET_BITS: u32 = 32;
/// The number of key bits that precede the IPv4 part of an IPv4-mapped address.
const MAPPED_BITS: u32 = SET_BITS + 96;

/// One entry of the map: the prefix length in bits, and the key.
pub type Prefix = (u32, AllowedKey);

pub struct AllowedSets {
    map: PrefixMap<AllowedKey, u32>,
    /// The sets that are in the kernel, by set number.
    actual: BTreeMap<u32, BTreeSet<Prefix>>,
    /// Maps the contents of each set to the set's number. In these contents, the number in each `AllowedKey`
    /// is cleared, so that two sets with the same networks compare equal.
    numbers: BTreeMap<BTreeSet<Prefix>, u32>,
}

impl AllowedSets {
    pub fn open(object: &mut Ebpf) -> Result<Self, MapsError> {
        let map: PrefixMap<AllowedKey, u32> = TypedMap::open(object, maps::ALLOWED)?;
        let mut actual: BTreeMap<u32, BTreeSet<Prefix>> = BTreeMap::new();
        for prefix in map.keys()? {
            actual.entry(prefix.1.set & !KEY_V6).or_default().insert(prefix);
        }
        let unnumbered = |(length, key): &Prefix| {
            let set = key.set & KEY_V6;
            (*length, AllowedKey { set, ..*key })
        };
        let numbers = actual.iter();
        let numbers = numbers.map(|(number, set)| (set.iter().map(unnumbered).collect(), *number));
        let numbers = numbers.collect();
        Ok(Self { map, actual, numbers })
    }

    /// Returns the number of the set with these networks, and writes the set if it is new. Returns 0 for an
    /// empty list.
    pub fn intern(&mut self, networks: &[IpNet]) -> Result<u32, MapsError> {
        if networks.is_empty() {
            return Ok(0);
        }
        let contents = prefixes(0, networks);
        if let Some(number) = self.numbers.get(&contents) {
            return Ok(*number);
        }
        let last = self.actual.keys().next_back().copied().unwrap_or(0);
        let mut numbers = (last + 1..KEY_V6).chain(1..last);
        let number = numbers
            .find(|number| !self.actual.contains_key(number))
            .unwrap_or(0);
        for prefix in prefixes(number, networks) {
            self.map.insert(prefix, 1)?;
            // Add each entry to `actual` as soon as it is written. If a later insert fails, `prune` can then
            // remove the incomplete set.
            self.actual.entry(number).or_default().insert(prefix);
        }
        self.numbers.insert(contents, number);
        Ok(number)
    }

    /// Removes all sets whose numbers are not in `used`.
    pub fn prune(&mut self, used: &BTreeSet<u32>) -> Result<(), MapsError> {
        self.numbers.retain(|_, number| used.contains(number));
        let unused = self.actual.keys().filter(|number| !used.contains(number));
        for number in unused.copied().collect::<Vec<u32>>() {
            for prefix in &self.actual[&number] {
                self.map.remove(*prefix)?;
            }
            self.actual.remove(&number);
        }
        Ok(())
    }
}

/// Converts the networks of the set `number` to map entries.
fn prefixes(number: u32, networks: &[IpNet]) -> BTreeSet<Prefix> {
    networks.iter().map(|network| prefix(number, network)).collect()
}

/// Converts a network of the set `number` to a map entry.
pub fn prefix(number: u32, network: &IpNet) -> Prefix {
    let (before, key_bit) = match network.addr() {
        IpAddr::V4(_) => (MAPPED_BITS, 0),
        IpAddr::V6(_) => (SET_BITS, KEY_V6),
    };
    let key = AllowedKey {
        set: number | key_bit,
        address: address(network.network()),
    };
    (before + u32::from(network.prefix_len()), key)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn families_do_not_mix() {
        let networks = ["10.1.0.0/16", "::/0", "192.0.2.7/32"].map(|text| text.parse().unwrap());
        let lengths: Vec<(u32, u32)> = prefixes(5, &networks)
            .into_iter()
            .map(|(length, key)| (length, key.set))
            .collect();
        assert_eq!(lengths, [(32, 5 | KEY_V6), (144, 5), (160, 5)]);
        assert_eq!(AllowedKey::BITS, 160);
    }
}
