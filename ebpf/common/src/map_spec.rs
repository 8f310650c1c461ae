//! The types that describe an eBPF map. `maps.rs` declares the maps with them.

use core::marker::PhantomData;

/// The kernel keeps this many bytes of a map's name (`BPF_OBJ_NAME_LEN` without the final NUL).
const KERNEL_NAME_LENGTH: usize = 15;

/// How many entries a map holds. The loader computes all but `Fixed` from the node's size, in
/// `ebpf/loader/src/core/table_sizes.rs`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Capacity {
    /// The same on every node. It is 0 for socket storage, which has no limit.
    Fixed(u32),
    /// At most this many entries. The map starts smaller, and the loader replaces it when it is full. The
    /// programs must not write to it.
    Growing(u32),
    /// The entries of an LRU map. A node with many CPUs gets more.
    Lru(u32),
    /// The node's max number of established flows.
    Flows,
    /// Enough for the routes to flows.
    Routes,
    /// Enough for the waiting flows to published ports, or for those of containers.
    Waiting,
    /// Enough for the finished TCP flows to published ports.
    FinishedTcp,
    /// Enough for one other class of finished flows.
    FinishedOther,
    /// The bytes of the ring buffer for `skep flows`.
    Samples,
}

/// Whether a map outlives the agent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Pinning {
    /// The map is pinned in the directory of its [`crate::LAYOUT`]. Another layout starts with an empty map.
    Pinned,
    /// Like `Pinned`, but another layout keeps using the map if its key and value sizes are unchanged. The
    /// map then also keeps its capacity. Open connections depend on such a map.
    Inherited,
    /// The map lives as long as the programs that use it.
    Unpinned,
}

/// The properties of a map, without the types of its entries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MapSpec {
    /// The name of the map in the object, and of its pin.
    pub name: &'static str,
    /// The sizes of a key and of a value, in bytes. Both are 0 if only the programs know them.
    pub entry_size: (u32, u32),
    pub capacity: Capacity,
    pub pinning: Pinning,
}

impl MapSpec {
    /// Whether the map has a pin in the directory of its layout.
    pub const fn is_pinned(&self) -> bool {
        matches!(self.pinning, Pinning::Pinned | Pinning::Inherited)
    }

    /// The truncated name that the kernel reports.
    pub fn kernel_name(&self) -> &'static str {
        self.name.get(..KERNEL_NAME_LENGTH).unwrap_or(self.name)
    }
}

/// A map with keys of type `K` and values of type `V`. The loader opens maps through these values, so a wrong
/// type does not compile.
#[derive(Debug, Clone, Copy)]
pub struct Map<K, V> {
    pub spec: MapSpec,
    entries: PhantomData<(K, V)>,
}

impl<K, V> Map<K, V> {
    pub(crate) const fn new(name: &'static str, capacity: Capacity, pinning: Pinning) -> Self {
        let spec = MapSpec {
            name,
            entry_size: (size_of::<K>() as u32, size_of::<V>() as u32),
            capacity,
            pinning,
        };
        Self {
            spec,
            entries: PhantomData,
        }
    }

    pub const fn name(&self) -> &'static str {
        self.spec.name
    }
}

/// The layout of a key in a longest-prefix-match map (`struct bpf_lpm_trie_key` in linux/bpf.h).
#[derive(Clone, Copy)]
#[repr(C, packed)]
pub struct PrefixKey<K> {
    length: u32,
    data: K,
}

// The kinds of maps. They have the names and parameters of the types in aya-ebpf, so that one declaration
// serves both sides.
pub type HashMap<K, V> = Map<K, V>;
pub type LruHashMap<K, V> = Map<K, V>;
pub type LpmTrie<K, V> = Map<PrefixKey<K>, V>;
pub type Array<V> = Map<u32, V>;
pub type PerCpuArray<V> = Map<u32, V>;
pub type SkStorage<V> = Map<u32, V>;
pub type Queue<V> = Map<(), V>;
pub type ProgramArray = Map<u32, u32>;
pub type DevMapHash = Map<u32, [u32; 2]>;
pub type RingBuf = Map<(), ()>;
