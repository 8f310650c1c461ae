//! Writes an eBPF map that holds one set of networks, such as the deny list. The set may be large, so user
//! space keeps no copy of it.

use aya::Ebpf;
use ipnet::IpNet;
use skep_ebpf_common::AllowedKey;
use skep_ebpf_common::map_spec::LpmTrie;

use crate::io::allow_lists::prefix;
use crate::io::typed_map::{MapsError, PrefixMap, TypedMap};

pub struct NetworkSet(PrefixMap<AllowedKey, u32>);

impl NetworkSet {
    pub fn open(object: &mut Ebpf, declared: LpmTrie<AllowedKey, u32>) -> Result<Self, MapsError> {
        Ok(Self(TypedMap::open(object, declared)?))
    }

    /// Adds and then removes networks. After an error, only some of the changes are written.
    pub fn update(&mut self, added: &[IpNet], removed: &[IpNet]) -> Result<(), MapsError> {
        for network in added {
            self.0.insert(prefix(0, network), 1)?;
        }
        for network in removed {
            self.0.remove(prefix(0, network))?;
        }
        Ok(())
    }

    /// Makes the map equal to `networks`. Reads all entries, and writes only the differences.
    pub fn replace(&mut self, networks: impl Iterator<Item = IpNet>) -> Result<(), MapsError> {
        let mut stale = self.0.keys()?;
        for entry in networks.map(|network| prefix(0, &network)) {
            if !stale.remove(&entry) {
                self.0.insert(entry, 1)?;
            }
        }
        stale.into_iter().try_for_each(|entry| self.0.remove(entry))
    }
}
