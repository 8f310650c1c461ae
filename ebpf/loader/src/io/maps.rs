//! Opens the eBPF maps as typed tables and remembers what they hold. Refuses a pinned map if its entries do
//! not have the expected size ("it was made by another build"). See `ebpf/programs/src/bin/datapath/maps.rs`
//! for how many entries a map can have.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use aya::maps::lpm_trie::Key;
use aya::maps::{Array, HashMap, MapData, MapInfo, PerCpuArray};
use aya::{Ebpf, Pod};
use skep_ebpf_common::*;

use crate::core::map_contents::{Contents, content_maps};
use crate::io::allow_lists::AllowedSets;
use crate::io::egress_networks::EgressTable;
use crate::io::network_set::NetworkSet;
use crate::io::typed_map::{MapsError, Table, open, remove};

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

/// Reuses some maps of an older layout, because open connections depend on them. A map is reused only if its
/// key and value sizes are unchanged.
pub fn share(older: &[PathBuf], pins: &Path) -> Result<(), MapsError> {
    const SHARED: [&str; 4] = ["DIALED", "ROUTES", "RESOLVED", "POLICY_GENERATION"];
    for &(name, key, value) in SIZES.iter().filter(|(name, ..)| SHARED.contains(name)) {
        let target = pins.join(name);
        for path in older
            .iter()
            .map(|pins| pins.join(name))
            .filter(|path| path.exists())
        {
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
    own_underlay: Array<MapData, u32>,
    metrics_port: Array<MapData, u32>,
    marks: HashMap<MapData, u32, u32>,
    pub local_addresses: Table<Address, LocalAddressValue>,
    pub published: Table<PublishedKey, PublishedValue>,
    pub allowed: AllowedSets,
    pub egress_networks: EgressTable,
    policy_generation: Array<MapData, u32>,
    pub denied: NetworkSet,
    pub deny_exempt: NetworkSet,
    gate: Array<MapData, u32>,
    own_ports: Array<MapData, u32>,
    rows: Array<MapData, Row>,
    tasks: Array<MapData, TaskValue>,
    drops: PerCpuArray<MapData, u64>,
    counters: PerCpuArray<MapData, u64>,
}

impl Maps {
    pub fn open(object: &mut Ebpf) -> Result<Self, MapsError> {
        Ok(Self {
            contents: ContentTables::open(object)?,
            own_underlay: open(object, "OWN_UNDERLAY")?,
            metrics_port: open(object, "METRICS_PORT")?,
            marks: open(object, "MARKS")?,
            local_addresses: Table::open(object, "LOCAL_ADDRESSES")?,
            published: Table::open(object, "PUBLISHED")?,
            allowed: AllowedSets::open(object)?,
            egress_networks: EgressTable::open(object)?,
            policy_generation: open(object, "POLICY_GENERATION")?,
            denied: NetworkSet::open(object, "DENIED")?,
            deny_exempt: NetworkSet::open(object, "DENY_EXEMPT")?,
            gate: open(object, "GATE")?,
            own_ports: open(object, "OWN_PORTS")?,
            rows: open(object, "ROWS")?,
            tasks: open(object, "TASKS")?,
            drops: open(object, "DROPS")?,
            counters: open(object, "COUNTERS")?,
        })
    }

    /// Clears the liveness marks of the nodes that are in the kernel's node table but not in `nodes`. A node
    /// that is not in that table yet keeps its mark.
    pub fn unmark_all_but(&mut self, nodes: &BTreeMap<u32, NodeValue>) -> Result<(), MapsError> {
        for node in self
            .contents
            .nodes
            .actual
            .keys()
            .filter(|node| !nodes.contains_key(node))
        {
            remove(&mut self.marks, "MARKS", node)?;
        }
        Ok(())
    }

    /// Stores this node's underlay address, in network order. 0 means that it is unknown.
    pub fn set_own_underlay(&mut self, address_be: u32) -> Result<(), MapsError> {
        set(&mut self.own_underlay, "OWN_UNDERLAY", 0, &[address_be])
    }

    /// Stores the port on which containers may read the node's metrics.
    pub fn set_metrics_port(&mut self, port: Option<u16>) -> Result<(), MapsError> {
        let port_be = u32::from(port.unwrap_or(0).to_be());
        set(&mut self.metrics_port, "METRICS_PORT", 0, &[port_be])
    }

    /// Makes the programs evaluate network policy again for all open connections.
    pub fn advance_policy_generation(&mut self) -> Result<(), MapsError> {
        let map = "POLICY_GENERATION";
        let generation = self.policy_generation.get(&0, 0);
        let generation = generation.map_err(|source| MapsError::Read { map, source })?;
        set(&mut self.policy_generation, map, 0, &[generation.wrapping_add(1)])
    }

    pub fn write_rows(&mut self, base: u32, rows: &[Row]) -> Result<(), MapsError> {
        set(&mut self.rows, "ROWS", base, rows)
    }

    pub fn write_tasks(&mut self, base: u32, tasks: &[TaskValue]) -> Result<(), MapsError> {
        set(&mut self.tasks, "TASKS", base, tasks)
    }

    /// Reads a published port's task list, including the records of tasks that were removed.
    pub fn read_tasks(&self, port: &PublishedValue) -> Result<Vec<TaskValue>, MapsError> {
        let slots = port.tasks_base..port.tasks_base + port.records();
        let tasks: Result<_, _> = slots.map(|slot| self.tasks.get(&slot, 0)).collect();
        tasks.map_err(|source| MapsError::Read { map: "TASKS", source })
    }

    /// Records that no flow uses a substitute (SNAT) client port. Call it only while the flow tables are
    /// empty.
    pub fn begin_without_flows(&mut self) -> Result<(), MapsError> {
        set(&mut self.own_ports, "OWN_PORTS", 0, &[1])
    }

    /// Activates this layout's programs. Until then, they pass packets on to the previous layout's programs.
    pub fn open_gate(&mut self) -> Result<(), MapsError> {
        set(&mut self.gate, "GATE", 0, &[1])
    }

    /// Returns the drop counts, indexed by reason and summed over all CPUs.
    pub fn drops(&self) -> Result<Vec<u64>, MapsError> {
        sums(&self.drops, "DROPS", DROP_SLOTS)
    }

    /// Returns the numbers of received, passed, redirected and dropped packets.
    pub fn counters(&self) -> Result<Vec<u64>, MapsError> {
        sums(&self.counters, "COUNTERS", COUNTER_SLOTS)
    }
}

fn sums(map: &PerCpuArray<MapData, u64>, name: &'static str, slots: u32) -> Result<Vec<u64>, MapsError> {
    (0..slots)
        .map(|slot| {
            let values = map
                .get(&slot, 0)
                .map_err(|source| MapsError::Read { map: name, source })?;
            Ok(values.iter().sum())
        })
        .collect()
}

/// Writes `values` to an array, from the index `base` on.
fn set<V: Pod>(
    array: &mut Array<MapData, V>,
    map: &'static str,
    base: u32,
    values: &[V],
) -> Result<(), MapsError> {
    for (index, value) in (base..).zip(values) {
        let written = array.set(index, value, 0);
        written.map_err(|source| MapsError::Write { map, source })?;
    }
    Ok(())
}
