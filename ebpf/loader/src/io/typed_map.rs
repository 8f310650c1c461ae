//! Opens, reads and writes one eBPF map, with errors that name the map. See `ebpf/common/src/maps.rs` for
//! which maps there are.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::{fmt, fs, io};

use aya::maps::lpm_trie::{Key, LpmTrie};
use aya::maps::{Array, HashMap, Map, MapData, MapError, MapInfo, PerCpuArray};
use aya::{Ebpf, Pod};
use skep_common::{FileContext, FileError, chain};
use skep_ebpf_common::map_spec::{self, Capacity};
use skep_ebpf_common::maps;

use crate::core::diff::diff;
use crate::io::{bpffs, program_cache};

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
    #[error("enlarge map {map}: {}", chain(source))]
    Grow { map: &'static str, source: MapError },
    #[error(transparent)]
    Bpffs(#[from] FileError),
}

impl MapsError {
    /// The name of the map, if the error means that it has no space for an entry.
    pub fn full_map(&self) -> Option<&'static str> {
        let Self::Write { map, source } = self else {
            return None;
        };
        let is_full = match source {
            MapError::OutOfBounds { .. } => true,
            MapError::SyscallError(error) => error.io_error.raw_os_error() == Some(libc::E2BIG),
            _ => false,
        };
        is_full.then_some(map)
    }
}

/// An aya map with its name, which is added to all errors.
pub struct TypedMap<M> {
    name: &'static str,
    map: M,
}

// Some of aya's maps do not implement `Debug`.
impl<M> fmt::Debug for TypedMap<M> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(self.name)
    }
}

pub type HashTable<K, V> = TypedMap<HashMap<MapData, K, V>>;
/// A longest-prefix-match map. Its methods take a key as a pair of the prefix length in bits and the data.
pub type PrefixMap<K, V> = TypedMap<LpmTrie<MapData, K, V>>;
pub type ArrayMap<V> = TypedMap<Array<MapData, V>>;
pub type PerCpuCounters = TypedMap<PerCpuArray<MapData, u64>>;

/// An aya map, with the key and value types of the declared maps that it can open.
pub trait Handle: TryFrom<Map, Error = MapError> {
    type Key;
    type Value;
}

impl<K: Pod, V: Pod> Handle for HashMap<MapData, K, V> {
    type Key = K;
    type Value = V;
}

impl<K: Pod, V: Pod> Handle for LpmTrie<MapData, K, V> {
    type Key = map_spec::PrefixKey<K>;
    type Value = V;
}

impl<V: Pod> Handle for Array<MapData, V> {
    type Key = u32;
    type Value = V;
}

impl<V: Pod> Handle for PerCpuArray<MapData, V> {
    type Key = u32;
    type Value = V;
}

impl<M: Handle> TypedMap<M> {
    pub fn new(declared: map_spec::Map<M::Key, M::Value>, map: M) -> Self {
        let name = declared.name();
        Self { name, map }
    }

    /// Takes the map out of a loaded object.
    pub fn open(object: &mut Ebpf, declared: map_spec::Map<M::Key, M::Value>) -> Result<Self, MapsError> {
        let name = declared.name();
        let map = object.take_map(name).ok_or(MapsError::Missing(name))?;
        let map = M::try_from(map).map_err(|source| MapsError::Open { map: name, source })?;
        Ok(Self { name, map })
    }

    /// Replaces the map and its pin by a map with the full capacity. `fill` gets the old map, its capacity, and
    /// the new map. Returns `false` if the map cannot grow any further. After an error, the old map stays.
    fn grow_with(
        &mut self,
        pins: &Path,
        fill: impl FnOnce(&Self, u32, &mut Self) -> Result<(), MapsError>,
    ) -> Result<bool, MapsError> {
        let name = self.name;
        let failed = |source| MapsError::Grow { map: name, source };
        let pin = pins.join(name);
        let old = MapInfo::from_pin(&pin).map_err(failed)?;
        let declared = maps::ALL.iter().find(|map| map.name == name);
        let capacity = match declared.map(|map| map.capacity) {
            Some(Capacity::Growing(capacity)) if capacity > old.max_entries() => capacity,
            _ => return Ok(false),
        };
        let kind = old.map_type().map_err(failed)? as u32;
        let params =
            aya_obj::Map::new_from_params(kind, old.key_size(), old.value_size(), capacity, old.map_flags());
        let data = MapData::create(params, name, None).map_err(failed)?;
        let temporary = program_cache::temporary_pin(pins, name);
        bpffs::remove(&temporary)?;
        data.pin(&temporary)
            .map_err(io::Error::other)
            .on_file("pin a map at", &temporary)?;
        let map = Map::from_map_data(data).and_then(M::try_from).map_err(failed)?;
        let mut grown = Self { name, map };
        fill(self, old.max_entries(), &mut grown)?;
        fs::rename(&temporary, &pin).on_file("replace the pin", &pin)?;
        *self = grown;
        Ok(true)
    }
}

impl<M> TypedMap<M> {
    fn check_read<T>(&self, result: Result<T, MapError>) -> Result<T, MapsError> {
        let map = self.name;
        result.map_err(|source| MapsError::Read { map, source })
    }

    fn check_write(&self, result: Result<(), MapError>) -> Result<(), MapsError> {
        let map = self.name;
        result.map_err(|source| MapsError::Write { map, source })
    }

    fn check_remove(&self, result: Result<(), MapError>) -> Result<(), MapsError> {
        let map = self.name;
        match result {
            Err(source) if !is_absent(&source) => Err(MapsError::Remove { map, source }),
            _ => Ok(()),
        }
    }
}

impl<K: Pod, V: Pod> HashTable<K, V> {
    /// Opens another handle to a pinned map.
    pub fn open_pinned(pins: &Path, declared: map_spec::HashMap<K, V>) -> Result<Self, MapsError> {
        let name = declared.name();
        let map: HashMap<MapData, K, V> = MapData::from_pin(pins.join(name))
            .and_then(|data| Map::from_map_data(data)?.try_into())
            .map_err(|source| MapsError::Open { map: name, source })?;
        Ok(Self { name, map })
    }

    pub fn get(&self, key: &K) -> Result<Option<V>, MapsError> {
        match self.map.get(key, 0) {
            Err(error) if is_absent(&error) => Ok(None),
            result => self.check_read(result).map(Some),
        }
    }

    pub fn keys(&self) -> Result<Vec<K>, MapsError> {
        self.check_read(self.map.keys().collect())
    }

    pub fn entries(&self) -> Result<Vec<(K, V)>, MapsError> {
        self.check_read(self.map.iter().collect())
    }

    pub fn insert(&mut self, key: K, value: V) -> Result<(), MapsError> {
        let result = self.map.insert(&key, &value, 0);
        self.check_write(result)
    }

    /// Removes an entry. A missing entry is not an error.
    pub fn remove(&mut self, key: &K) -> Result<(), MapsError> {
        let result = self.map.remove(key);
        self.check_remove(result)
    }
}

impl<K: Pod + Ord, V: Pod> PrefixMap<K, V> {
    pub fn keys(&self) -> Result<BTreeSet<(u32, K)>, MapsError> {
        let pair = |key: Key<K>| (key.prefix_len(), key.data());
        self.check_read(self.map.keys().map(|key| key.map(pair)).collect())
    }

    pub fn entries(&self) -> Result<BTreeMap<(u32, K), V>, MapsError> {
        let pair = |(key, value): (Key<K>, V)| ((key.prefix_len(), key.data()), value);
        self.check_read(self.map.iter().map(|entry| entry.map(pair)).collect())
    }

    pub fn insert(&mut self, (length, key): (u32, K), value: V) -> Result<(), MapsError> {
        let result = self.map.insert(&Key::new(length, key), &value, 0);
        self.check_write(result)
    }

    /// Removes an entry. A missing entry is not an error.
    pub fn remove(&mut self, (length, key): (u32, K)) -> Result<(), MapsError> {
        let result = self.map.remove(&Key::new(length, key));
        self.check_remove(result)
    }
}

impl<V: Pod> ArrayMap<V> {
    /// Opens another handle to a pinned array.
    pub fn open_pinned_array(pins: &Path, declared: map_spec::Array<V>) -> Result<Self, MapsError> {
        let name = declared.name();
        let map: Array<MapData, V> = MapData::from_pin(pins.join(name))
            .and_then(|data| Map::from_map_data(data)?.try_into())
            .map_err(|source| MapsError::Open { map: name, source })?;
        Ok(Self { name, map })
    }

    pub fn get(&self, index: u32) -> Result<V, MapsError> {
        self.check_read(self.map.get(&index, 0))
    }

    /// Writes `values` to consecutive slots, starting at `base`.
    pub fn write(&mut self, base: u32, values: &[V]) -> Result<(), MapsError> {
        for (index, value) in (base..).zip(values) {
            let result = self.map.set(index, value, 0);
            self.check_write(result)?;
        }
        Ok(())
    }

    /// Replaces the array by a larger copy. Returns `false` if it cannot grow any further.
    pub fn grow(&mut self, pins: &Path) -> Result<bool, MapsError> {
        self.grow_with(pins, |old, slots, new| {
            (0..slots).try_for_each(|slot| new.write(slot, &[old.get(slot)?]))
        })
    }
}

impl ArrayMap<u32> {
    /// Adds 1 to a slot, wrapping around on overflow.
    pub fn increment(&mut self, index: u32) -> Result<(), MapsError> {
        let next = self.get(index)?.wrapping_add(1);
        self.write(index, &[next])
    }
}

impl PerCpuCounters {
    /// Opens another handle to pinned counters.
    pub fn open_pinned_counters(
        pins: &Path,
        declared: map_spec::PerCpuArray<u64>,
    ) -> Result<Self, MapsError> {
        let name = declared.name();
        let map: PerCpuArray<MapData, u64> = MapData::from_pin(pins.join(name))
            .and_then(|data| Map::from_map_data(data)?.try_into())
            .map_err(|source| MapsError::Open { map: name, source })?;
        Ok(Self { name, map })
    }

    /// The sum of one counter over all CPUs.
    pub fn sum(&self, slot: u32) -> Result<u64, MapsError> {
        self.check_read(self.map.get(&slot, 0).map(|values| values.iter().sum()))
    }

    /// Returns the first `slots` counters, each summed over all CPUs.
    pub fn sums(&self, slots: u32) -> Result<Vec<u64>, MapsError> {
        (0..slots).map(|slot| self.sum(slot)).collect()
    }
}

/// A map that only user space writes, with a cached copy of its contents.
#[derive(Debug)]
pub struct Table<K, V> {
    map: HashTable<K, V>,
    pub actual: BTreeMap<K, V>,
}

impl<K: Pod + Ord, V: Pod + PartialEq> Table<K, V> {
    pub fn open(object: &mut Ebpf, declared: map_spec::HashMap<K, V>) -> Result<Self, MapsError> {
        let map: HashTable<K, V> = TypedMap::open(object, declared)?;
        let actual = map.entries()?.into_iter().collect();
        Ok(Self { map, actual })
    }

    pub fn write(&mut self, key: K, value: V) -> Result<(), MapsError> {
        self.map.insert(key, value)?;
        self.actual.insert(key, value);
        Ok(())
    }

    pub fn remove(&mut self, key: &K) -> Result<(), MapsError> {
        self.map.remove(key)?;
        self.actual.remove(key);
        Ok(())
    }

    /// Replaces the map by a larger copy. Returns `false` if it cannot grow any further.
    pub fn grow(&mut self, pins: &Path) -> Result<bool, MapsError> {
        let mut entries = self.actual.iter();
        self.map.grow_with(pins, |_, _, new| {
            entries.try_for_each(|(key, value)| new.insert(*key, *value))
        })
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

pub fn is_absent(error: &MapError) -> bool {
    match error {
        MapError::KeyNotFound => true,
        MapError::SyscallError(error) => error.io_error.raw_os_error() == Some(libc::ENOENT),
        _ => false,
    }
}
