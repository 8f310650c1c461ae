//! Opens, reads and writes one eBPF map, with errors that name the map. See `maps.rs` for which maps there
//! are.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use aya::maps::{HashMap, Map, MapData, MapError};
use aya::{Ebpf, Pod};
use skep_common::chain;

use crate::core::diff::diff;

#[derive(Debug, thiserror::Error)]
pub enum MapsError {
    #[error("the eBPF object has no map {0}")]
    Missing(&'static str),
    #[error(
        "pinned map {path} has keys of {} and values of {} bytes, this version needs {} and {}: \
         it was created by another build; remove the directory and start again",
        found.0, found.1, needed.0, needed.1
    )]
    Layout {
        path: PathBuf,
        found: (u32, u32),
        needed: (u32, u32),
    },
    #[error("hard-link {path}: {source}")]
    Share { path: PathBuf, source: io::Error },
    #[error("open map {map}: {}", chain(source))]
    Open { map: &'static str, source: MapError },
    #[error("read map {map}: {}", chain(source))]
    Read { map: &'static str, source: MapError },
    #[error("write map {map}: {}", chain(source))]
    Write { map: &'static str, source: MapError },
    #[error("remove from map {map}: {}", chain(source))]
    Remove { map: &'static str, source: MapError },
}

/// A map that only user space writes, with a cached copy of its contents.
#[derive(Debug)]
pub struct Table<K, V> {
    name: &'static str,
    map: HashMap<MapData, K, V>,
    pub actual: BTreeMap<K, V>,
}

impl<K: Pod + Ord, V: Pod + PartialEq> Table<K, V> {
    pub fn open(object: &mut Ebpf, name: &'static str) -> Result<Self, MapsError> {
        let map: HashMap<MapData, K, V> = open(object, name)?;
        let actual = map
            .iter()
            .collect::<Result<BTreeMap<K, V>, MapError>>()
            .map_err(|source| MapsError::Read { map: name, source })?;
        Ok(Self { name, map, actual })
    }

    pub fn write(&mut self, key: K, value: V) -> Result<(), MapsError> {
        insert(&mut self.map, self.name, key, value)?;
        self.actual.insert(key, value);
        Ok(())
    }

    pub fn remove(&mut self, key: &K) -> Result<(), MapsError> {
        remove(&mut self.map, self.name, key)?;
        self.actual.remove(key);
        Ok(())
    }

    /// Writes the entries that are missing or different. Returns their number.
    pub fn add(&mut self, desired: &BTreeMap<K, V>) -> Result<usize, MapsError> {
        let (written, _) = diff(&self.actual, desired);
        for (key, value) in &written {
            self.write(*key, *value)?;
        }
        Ok(written.len())
    }

    /// Removes the entries that are not in `desired`. Returns their number.
    pub fn prune(&mut self, desired: &BTreeMap<K, V>) -> Result<usize, MapsError> {
        let (_, removed) = diff(&self.actual, desired);
        for key in &removed {
            self.remove(key)?;
        }
        Ok(removed.len())
    }
}

/// Opens another handle to a pinned map.
pub fn open_pinned<K: Pod, V: Pod>(
    pins: &Path,
    name: &'static str,
) -> Result<HashMap<MapData, K, V>, MapsError> {
    MapData::from_pin(pins.join(name))
        .and_then(|data| Map::HashMap(data).try_into())
        .map_err(|source| MapsError::Open { map: name, source })
}

pub fn insert<K: Pod, V: Pod>(
    map: &mut HashMap<MapData, K, V>,
    name: &'static str,
    key: K,
    value: V,
) -> Result<(), MapsError> {
    map.insert(key, value, 0)
        .map_err(|source| MapsError::Write { map: name, source })
}

/// Removes an entry. A missing entry is not an error.
pub fn remove<K: Pod, V: Pod>(
    map: &mut HashMap<MapData, K, V>,
    name: &'static str,
    key: &K,
) -> Result<(), MapsError> {
    match map.remove(key) {
        Err(source) if !is_absent(&source) => Err(MapsError::Remove { map: name, source }),
        _ => Ok(()),
    }
}

pub fn keys<K: Pod, V: Pod>(map: &HashMap<MapData, K, V>, name: &'static str) -> Result<Vec<K>, MapsError> {
    map.keys()
        .collect::<Result<_, MapError>>()
        .map_err(|source| MapsError::Read { map: name, source })
}

pub fn is_absent(error: &MapError) -> bool {
    match error {
        MapError::KeyNotFound => true,
        MapError::SyscallError(error) => error.io_error.raw_os_error() == Some(libc::ENOENT),
        _ => false,
    }
}

pub fn open<M: TryFrom<Map, Error = MapError>>(
    object: &mut Ebpf,
    name: &'static str,
) -> Result<M, MapsError> {
    let map = object.take_map(name).ok_or(MapsError::Missing(name))?;
    map.try_into()
        .map_err(|source| MapsError::Open { map: name, source })
}
