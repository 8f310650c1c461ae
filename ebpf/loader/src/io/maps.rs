//! Opens the eBPF maps as typed tables and caches their contents. Rejects a pinned map if its entries do not
//! have the expected size ("it was created by another build"). `ebpf/common/src/maps.rs` declares the
//! maps.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use aya::Ebpf;
use aya::maps::MapInfo;
use skep_ebpf_common::map_spec::{MapSpec, Pinning};
use skep_ebpf_common::*;

use crate::core::map_contents::Contents;
use crate::io::allow_lists::AllowedSets;
use crate::io::direct_subnets::DirectSubnets;
use crate::io::egress_networks::EgressTable;
use crate::io::network_set::NetworkSet;
use crate::io::typed_map::{ArrayMap, HashTable, MapsError, PerCpuCounters, Table, TypedMap};
use crate::tables::NetworkEntry;

/// Checks that the pinned maps have this build's key and value sizes. The kernel copies as many bytes as the
/// map declares, regardless of the buffer's size. Missing maps are skipped.
pub fn check(pins: &Path) -> Result<(), MapsError> {
    for map in maps::ALL.iter().filter(|map| map.is_pinned()) {
        let path = pins.join(map.name);
        if !path.exists() {
            continue;
        }
        let found = entry_size(map, &path)?;
        let needed = map.entry_size;
        if found != needed {
            return Err(MapsError::Layout { path, found, needed });
        }
    }
    Ok(())
}

/// Pins the [`Pinning::Inherited`] maps of an older layout in `pins` too, so that the new programs keep using
/// them.
pub fn share(older: &[PathBuf], pins: &Path) -> Result<(), MapsError> {
    for map in maps::ALL.iter().filter(|map| map.pinning == Pinning::Inherited) {
        let target = pins.join(map.name);
        let paths = older.iter().map(|pins| pins.join(map.name));
        for path in paths.filter(|path| path.exists() && !target.exists()) {
            if entry_size(map, &path)? == map.entry_size {
                fs::hard_link(&path, &target).map_err(|source| MapsError::Share { path, source })?;
            } else {
                tracing::warn!(
                    map = map.name,
                    "the entries of another layout differ, and are lost"
                );
            }
        }
    }
    Ok(())
}

/// The capacity of a map that is pinned in `pins`, or `None` if it is not there.
pub fn pinned_capacity(map: &MapSpec, pins: &Path) -> Result<Option<u32>, MapsError> {
    let map = map.name;
    let path = pins.join(map);
    if !path.exists() {
        return Ok(None);
    }
    let info = MapInfo::from_pin(path).map_err(|source| MapsError::Open { map, source })?;
    Ok(Some(info.max_entries()))
}

/// The sizes of a key and of a value of the map that is pinned at `path`.
fn entry_size(map: &MapSpec, path: &Path) -> Result<(u32, u32), MapsError> {
    let map = map.name;
    let info = MapInfo::from_pin(path).map_err(|source| MapsError::Open { map, source })?;
    Ok((info.key_size(), info.value_size()))
}

macro_rules! tables {
    (synced { $($(#[$doc:meta])* $name:ident: HashMap<$key:ty, $value:ty>, $entries:expr, $field:ident;)+ }
     $($other_maps:tt)+) => {
        /// The maps that hold [`Contents`].
        pub struct ContentTables {
            $(pub $field: Table<$key, $value>,)+
        }

        impl ContentTables {
            fn open(object: &mut Ebpf) -> Result<Self, MapsError> {
                Ok(Self { $($field: Table::open(object, maps::$name)?,)+ })
            }

            fn grow(&mut self, map: &str, pins: &Path) -> Result<bool, MapsError> {
                match map {
                    $(stringify!($name) => self.$field.grow(pins),)+
                    _ => Ok(false),
                }
            }

            /// Writes missing and changed entries, and returns their number. An entry is written before any
            /// entry that refers to it.
            pub fn add(&mut self, desired: &Contents) -> Result<usize, MapsError> {
                Ok(0 $(+ self.$field.add(&desired.$field)?)+)
            }

            /// Removes the entries that are not in `desired`, and returns their number. Visits the maps in
            /// the reverse order of `add`.
            pub fn prune(&mut self, desired: &Contents) -> Result<usize, MapsError> {
                Ok(prune!(self desired $($field)+))
            }
        }
    };
}

macro_rules! prune {
    ($tables:ident $desired:ident) => { 0 };
    ($tables:ident $desired:ident $first:ident $($rest:ident)*) => {
        prune!($tables $desired $($rest)*) + $tables.$first.prune(&$desired.$first)?
    };
}
with_maps!(tables);

/// All maps of the data plane.
pub struct Maps {
    pub contents: ContentTables,
    settings: ArrayMap<u32>,
    direct_subnets: DirectSubnets,
    marks: HashTable<u32, u32>,
    pub local_addresses: Table<Address, LocalAddressValue>,
    pub published: Table<PublishedKey, PublishedValue>,
    pub withdrawn_ports: HashTable<PublishedKey, u32>,
    pub allowed: AllowedSets,
    pub egress_networks: EgressTable,
    policy_generation: ArrayMap<u32>,
    pub denied: NetworkSet,
    pub deny_exempt: NetworkSet,
    pub rows: ArrayMap<Row>,
    pub tasks: ArrayMap<TaskValue>,
    /// The numbers of dropped packets, indexed by reason.
    pub drops: PerCpuCounters,
    /// The numbers of received, passed, redirected and dropped packets.
    pub counters: PerCpuCounters,
}

impl Maps {
    pub fn open(object: &mut Ebpf) -> Result<Self, MapsError> {
        Ok(Self {
            contents: ContentTables::open(object)?,
            settings: TypedMap::open(object, maps::SETTINGS)?,
            direct_subnets: DirectSubnets::open(object)?,
            marks: TypedMap::open(object, maps::NODE_LIVENESS)?,
            local_addresses: Table::open(object, maps::LOCAL_ADDRESSES)?,
            published: Table::open(object, maps::PUBLISHED)?,
            withdrawn_ports: TypedMap::open(object, maps::WITHDRAWN_PORTS)?,
            allowed: AllowedSets::open(object)?,
            egress_networks: EgressTable::open(object)?,
            policy_generation: TypedMap::open(object, maps::POLICY_GENERATION)?,
            denied: NetworkSet::open(object, maps::DENIED)?,
            deny_exempt: NetworkSet::open(object, maps::DENY_EXEMPT)?,
            rows: TypedMap::open(object, maps::ROWS)?,
            tasks: TypedMap::open(object, maps::TASKS)?,
            drops: TypedMap::open(object, maps::DROPS)?,
            counters: TypedMap::open(object, maps::COUNTERS)?,
        })
    }

    /// Replaces the map with this name by a larger copy. Returns `false` if it cannot grow any further.
    pub fn grow(&mut self, map: &str, pins: &Path) -> Result<bool, MapsError> {
        match map {
            _ if map == maps::PUBLISHED.name() => self.published.grow(pins),
            _ if map == maps::ROWS.name() => self.rows.grow(pins),
            _ if map == maps::TASKS.name() => self.tasks.grow(pins),
            _ => self.contents.grow(map, pins),
        }
    }

    /// Clears the liveness marks of the nodes that have left: those in the map `NODES` but not in `nodes`. A
    /// new node that is not in `NODES` yet keeps its mark.
    pub fn unmark_all_but(&mut self, nodes: &BTreeMap<u32, NodeValue>) -> Result<(), MapsError> {
        let actual = self.contents.nodes.actual.keys();
        for node in actual.filter(|node| !nodes.contains_key(node)) {
            self.marks.remove(node)?;
        }
        Ok(())
    }

    /// Stores this node's underlay address, in network order. 0 turns the fast path off.
    pub fn set_own_underlay(&mut self, address_be: u32) -> Result<(), MapsError> {
        self.settings.write(Setting::OwnUnderlay as u32, &[address_be])
    }

    /// Turns direct paths on for these networks, or off with `None`. They are on only while the map has the
    /// networks' subnets.
    pub fn set_direct_paths(&mut self, networks: Option<&[NetworkEntry]>) -> Result<(), MapsError> {
        let slot = Setting::DirectPaths as u32;
        let Some(networks) = networks else {
            self.settings.write(slot, &[0])?;
            return self.direct_subnets.replace(&[]);
        };
        self.direct_subnets.replace(networks)?;
        self.settings.write(slot, &[1])
    }

    /// Stores the port on which containers may read the node's metrics.
    pub fn set_metrics_port(&mut self, port: Option<u16>) -> Result<(), MapsError> {
        let port_be = u32::from(port.unwrap_or(0).to_be());
        self.settings.write(Setting::MetricsPort as u32, &[port_be])
    }

    /// Makes the programs evaluate network policy again for all open connections.
    pub fn advance_policy_generation(&mut self) -> Result<(), MapsError> {
        self.policy_generation.increment(0)
    }

    /// Reads a published port's task list, including the records of tasks that were removed.
    pub fn read_tasks(&self, port: &PublishedValue) -> Result<Vec<TaskValue>, MapsError> {
        let slots = port.tasks_base..port.tasks_base + port.records();
        slots.map(|slot| self.tasks.get(slot)).collect()
    }

    /// Activates this layout's programs. Until then, they pass packets on to the previous layout's programs.
    pub fn open_gate(&mut self) -> Result<(), MapsError> {
        self.settings.write(Setting::UpgradeGate as u32, &[1])
    }
}
