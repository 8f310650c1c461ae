//! Writes the eBPF map that tells the network of a packet without a VXLAN header.

use std::collections::BTreeMap;
use std::iter::once;

use aya::Ebpf;
use skep_ebpf_common::{AllowedKey, maps};

use crate::io::allow_lists::prefix;
use crate::io::typed_map::{MapsError, PrefixMap, TypedMap};
use crate::tables::NetworkEntry;

pub struct DirectSubnets {
    map: PrefixMap<AllowedKey, u32>,
    actual: BTreeMap<(u32, AllowedKey), u32>,
}

impl DirectSubnets {
    pub fn open(object: &mut Ebpf) -> Result<Self, MapsError> {
        let map: PrefixMap<AllowedKey, u32> = TypedMap::open(object, maps::DIRECT_SUBNETS)?;
        let actual = map.entries()?;
        Ok(Self { map, actual })
    }

    /// Makes the map list the subnets of `networks`. After an error, the next call writes the rest.
    pub fn replace(&mut self, networks: &[NetworkEntry]) -> Result<(), MapsError> {
        let mut desired = BTreeMap::new();
        for network in networks {
            let subnets = once(&network.subnet).chain(&network.more_subnets);
            desired.extend(subnets.map(|subnet| (prefix(0, subnet), network.vni)));
        }
        for (key, vni) in &desired {
            if self.actual.get(key) != Some(vni) {
                self.map.insert(*key, *vni)?;
                self.actual.insert(*key, *vni);
            }
        }
        let stale = self.actual.keys().filter(|key| !desired.contains_key(*key));
        for key in stale.copied().collect::<Vec<_>>() {
            self.map.remove(key)?;
            self.actual.remove(&key);
        }
        Ok(())
    }
}
