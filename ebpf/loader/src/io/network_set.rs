//! Writes an eBPF map that holds one set of networks, such as the deny list. The set may be large, so user
//! space keeps no copy of it.

use std::collections::BTreeSet;

use aya::Ebpf;
use aya::maps::MapData;
use aya::maps::lpm_trie::{Key, LpmTrie};
use ipnet::IpNet;
use skep_ebpf_common::AllowedKey;

use crate::io::allow_lists::{Prefix, prefix};
use crate::io::typed_map::{MapsError, is_absent, open};

pub struct NetworkSet {
    name: &'static str,
    map: LpmTrie<MapData, AllowedKey, u32>,
}

impl NetworkSet {
    pub fn open(object: &mut Ebpf, name: &'static str) -> Result<Self, MapsError> {
        let map = open(object, name)?;
        Ok(Self { name, map })
    }

    /// Adds and then removes networks. After an error, only some of the changes are written.
    pub fn update(&mut self, added: &[IpNet], removed: &[IpNet]) -> Result<(), MapsError> {
        added
            .iter()
            .try_for_each(|network| self.insert(prefix(0, network)))?;
        removed
            .iter()
            .try_for_each(|network| self.remove(prefix(0, network)))
    }

    /// Reads the whole map, and writes the difference to `networks`.
    pub fn replace(&mut self, networks: impl Iterator<Item = IpNet>) -> Result<(), MapsError> {
        let map = self.name;
        let keys = self
            .map
            .keys()
            .map(|key| key.map(|key| (key.prefix_len(), key.data())));
        let stale: Result<BTreeSet<Prefix>, _> = keys.collect();
        let mut stale = stale.map_err(|source| MapsError::Read { map, source })?;
        for entry in networks.map(|network| prefix(0, &network)) {
            if !stale.remove(&entry) {
                self.insert(entry)?;
            }
        }
        stale.into_iter().try_for_each(|entry| self.remove(entry))
    }

    fn insert(&mut self, (length, key): Prefix) -> Result<(), MapsError> {
        let map = self.name;
        let result = self.map.insert(&Key::new(length, key), 1, 0);
        result.map_err(|source| MapsError::Write { map, source })
    }

    fn remove(&mut self, (length, key): Prefix) -> Result<(), MapsError> {
        let map = self.name;
        match self.map.remove(&Key::new(length, key)) {
            Err(source) if !is_absent(&source) => Err(MapsError::Remove { map, source }),
            _ => Ok(()),
        }
    }
}
