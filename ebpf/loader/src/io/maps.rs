//! Opens the eBPF maps as typed tables and caches their contents. Rejects a pinned map if its entries do not
//! have the expected size ("it was created by another build"). `ebpf/programs/src/bin/datapath/maps.rs` sets
//! the capacity of each map.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use aya::Ebpf;
use aya::maps::MapInfo;
use aya::maps::lpm_trie::Key;
use skep_ebpf_common::*;

use crate::core::map_contents::{Contents, content_maps};
use crate::io::allow_lists::AllowedSets;
use crate::io::egress_networks::EgressTable;
use crate::io::network_set::NetworkSet;
use crate::io::typed_map::{ArrayMap, HashTable, MapsError, PerCpuCounters, Table, TypedMap};

/// Names of the pinned maps that user space reads or writes, with the sizes of their keys and values.
const SIZES: &[(&str, usize, usize)] = &[
    size::<u32, u32>("OWN_UNDERLAY"),
    size::<u32, u32>("METRICS_PORT"),
    size::<u32, u32>("MARKS"),
    size::<Address, HolderValue>("HOLDERS"),
    size::<Address, LocalAddressValue>("LOCAL_ADDRESSES"),
    size::<u32, DialedValue>("DIALED"),
    size::<PublishedKey, PublishedValue>("PUBLISHED"),
    size::<Key<AllowedKey>, u32>("ALLOWED"),
    size::<Key<EgressKey>, Ports>("EGRESS_NETWORKS"),
    size::<EgressKey, ResolvedValue>("RESOLVED"),
    size::<ViolationKey, u64>("VIOLATIONS"),
    size::<u32, u32>("POLICY_GENERATION"),
    size::<Key<AllowedKey>, u32>("DENIED"),
    size::<Key<AllowedKey>, u32>("DENY_EXEMPT"),
    size::<u32, Row>("ROWS"),
    size::<u32, TaskValue>("TASKS"),
    size::<FlowKey, FlowValue>("FLOWS"),
    size::<FlowKey, FlowValue>("HALF_OPEN"),
    size::<FlowKey, FlowValue>("HALF_OPEN_UDP"),
    size::<FlowKey, FlowValue>("HALF_OPEN_VIP"),
    size::<FlowKey, FlowValue>("HALF_OPEN_BUSY"),
    size::<RouteKey, RouteValue>("ROUTES"),
    size::<u32, u32>("GATE"),
    size::<u32, u32>("PRESSURE"),
    size::<u32, u32>("OWN_PORTS"),
    size::<(), [u8; FOREIGN_LENGTH]>("FOREIGN"),
    size::<u32, u64>("DROPS"),
    size::<u32, u64>("COUNTERS"),
];

const fn size<K, V>(name: &str) -> (&str, usize, usize) {
    (name, size_of::<K>(), size_of::<V>())
}

/// Checks that the pinned maps have this build's key and value sizes. The kernel copies as many bytes as the
/// map declares, regardless of the buffer's size. Missing maps are skipped.
pub fn check(pins: &Path) -> Result<(), MapsError> {
    for &(name, key, value) in SIZES.iter().chain(CONTENT_SIZES) {
        let path = pins.join(name);
        if !path.exists() {
            continue;
        }
        let info = MapInfo::from_pin(&path).map_err(|source| MapsError::Open { map: name, source })?;
        let found = (info.key_size(), info.value_size());
        let needed = (key as u32, value as u32);
        if found != needed {
            return Err(MapsError::Layout { path, found, needed });
        }
    }
    Ok(())
}

/// Pins some maps of an older layout in `pins` too, so that the new programs keep using them. Open
/// connections depend on these maps. A map is shared only if its key and value sizes are unchanged.
pub fn share(older: &[PathBuf], pins: &Path) -> Result<(), MapsError> {
    const SHARED: [&str; 4] = ["DIALED", "ROUTES", "RESOLVED", "POLICY_GENERATION"];
    for &(name, key, value) in SIZES.iter().filter(|(name, ..)| SHARED.contains(name)) {
        let target = pins.join(name);
        let paths = older.iter().map(|pins| pins.join(name));
        for path in paths.filter(|path| path.exists()) {
            let info = MapInfo::from_pin(&path).map_err(|source| MapsError::Open { map: name, source })?;
            if target.exists() || (info.key_size() as usize, info.value_size() as usize) != (key, value) {
                continue;
            }
            fs::hard_link(&path, &target).map_err(|source| MapsError::Share { path, source })?;
        }
    }
    Ok(())
}

macro_rules! tables {
    ($($field:ident $name:literal $key:ident $value:ident;)+) => {
        const CONTENT_SIZES: &[(&str, usize, usize)] = &[$(size::<$key, $value>($name),)+];

        /// The maps that hold [`Contents`].
        pub struct ContentTables {
            $(pub $field: Table<$key, $value>,)+
        }

        impl ContentTables {
            fn open(object: &mut Ebpf) -> Result<Self, MapsError> {
                Ok(Self { $($field: Table::open(object, $name)?,)+ })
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
content_maps!(tables);

/// All maps of the data plane.
pub struct Maps {
    pub contents: ContentTables,
    own_underlay: ArrayMap<u32>,
    metrics_port: ArrayMap<u32>,
    marks: HashTable<u32, u32>,
    pub local_addresses: Table<Address, LocalAddressValue>,
    pub published: Table<PublishedKey, PublishedValue>,
    pub allowed: AllowedSets,
    pub egress_networks: EgressTable,
    policy_generation: ArrayMap<u32>,
    pub denied: NetworkSet,
    pub deny_exempt: NetworkSet,
    gate: ArrayMap<u32>,
    own_ports: ArrayMap<u32>,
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
            own_underlay: TypedMap::open(object, "OWN_UNDERLAY")?,
            metrics_port: TypedMap::open(object, "METRICS_PORT")?,
            marks: TypedMap::open(object, "MARKS")?,
            local_addresses: Table::open(object, "LOCAL_ADDRESSES")?,
            published: Table::open(object, "PUBLISHED")?,
            allowed: AllowedSets::open(object)?,
            egress_networks: EgressTable::open(object)?,
            policy_generation: TypedMap::open(object, "POLICY_GENERATION")?,
            denied: NetworkSet::open(object, "DENIED")?,
            deny_exempt: NetworkSet::open(object, "DENY_EXEMPT")?,
            gate: TypedMap::open(object, "GATE")?,
            own_ports: TypedMap::open(object, "OWN_PORTS")?,
            rows: TypedMap::open(object, "ROWS")?,
            tasks: TypedMap::open(object, "TASKS")?,
            drops: TypedMap::open(object, "DROPS")?,
            counters: TypedMap::open(object, "COUNTERS")?,
        })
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

    /// Stores this node's underlay address, in network order. 0 means that it is unknown.
    pub fn set_own_underlay(&mut self, address_be: u32) -> Result<(), MapsError> {
        self.own_underlay.write(0, &[address_be])
    }

    /// Stores the port on which containers may read the node's metrics.
    pub fn set_metrics_port(&mut self, port: Option<u16>) -> Result<(), MapsError> {
        let port_be = u32::from(port.unwrap_or(0).to_be());
        self.metrics_port.write(0, &[port_be])
    }

    /// Makes the programs evaluate network policy again for all open connections.
    pub fn advance_policy_generation(&mut self) -> Result<(), MapsError> {
        self.policy_generation.increment()
    }

    /// Reads a published port's task list, including the records of tasks that were removed.
    pub fn read_tasks(&self, port: &PublishedValue) -> Result<Vec<TaskValue>, MapsError> {
        let slots = port.tasks_base..port.tasks_base + port.records();
        slots.map(|slot| self.tasks.get(slot)).collect()
    }

    /// Records that no flow uses a substitute (SNAT) client port. Call it only while the flow tables are
    /// empty.
    pub fn begin_without_flows(&mut self) -> Result<(), MapsError> {
        self.own_ports.write(0, &[1])
    }

    /// Activates this layout's programs. Until then, they pass packets on to the previous layout's programs.
    pub fn open_gate(&mut self) -> Result<(), MapsError> {
        self.gate.write(0, &[1])
    }
}
