//! Stores the networks of egress rules in the prefix map `EGRESS_NETWORKS`.

use aya::Ebpf;
use aya::maps::lpm_trie::{Key, LpmTrie};
use aya::maps::{MapData, MapError};
use skep_ebpf_common::{EgressKey, Ports};

use crate::core::diff::diff;
use crate::core::policy::EgressNetworks;
use crate::io::typed_map::{MapsError, is_absent, open};

const NAME: &str = "EGRESS_NETWORKS";

/// The map, with a cached copy of its contents.
pub struct EgressTable {
    map: LpmTrie<MapData, EgressKey, Ports>,
    pub actual: EgressNetworks,
}

impl EgressTable {
    pub fn open(object: &mut Ebpf) -> Result<Self, MapsError> {
        let map: LpmTrie<MapData, EgressKey, Ports> = open(object, NAME)?;
        let entries = map
            .iter()
            .map(|entry| entry.map(|(key, ports)| ((key.prefix_len(), key.data()), ports)));
        let actual: Result<_, MapError> = entries.collect();
        let actual = actual.map_err(|source| MapsError::Read { map: NAME, source })?;
        Ok(Self { map, actual })
    }

    /// Writes the entries that are missing or different.
    pub fn add(&mut self, desired: &EgressNetworks) -> Result<(), MapsError> {
        for ((length, key), ports) in diff(&self.actual, desired).0 {
            let written = self.map.insert(&Key::new(length, key), ports, 0);
            written.map_err(|source| MapsError::Write { map: NAME, source })?;
            self.actual.insert((length, key), ports);
        }
        Ok(())
    }

    /// Removes the entries that are not in `desired`.
    pub fn prune(&mut self, desired: &EgressNetworks) -> Result<(), MapsError> {
        for (length, key) in diff(&self.actual, desired).1 {
            match self.map.remove(&Key::new(length, key)) {
                Err(source) if !is_absent(&source) => return Err(MapsError::Remove { map: NAME, source }),
                _ => self.actual.remove(&(length, key)),
            };
        }
        Ok(())
    }
}
