//! Defines the eBPF maps that `ebpf/common/src/maps.rs` declares, and the constants that the loader sets.

use core::borrow::Borrow;

use aya_ebpf::Global;
use aya_ebpf::bindings::BPF_F_NO_PREALLOC;
use aya_ebpf::btf_maps::SkStorage;
use aya_ebpf::macros::{btf_map, map};
use aya_ebpf::maps::{
    Array, DevMapHash, HashMap, LpmTrie, LruHashMap, PerCpuArray, ProgramArray, Queue, RingBuf,
};
use skep_ebpf_common::map_spec::{Capacity, MapSpec};
use skep_ebpf_common::*;
use skep_ebpf_programs::flood_detection::{Handshakes, RecentSyns, UdpQuota, VerifiedClient};
use skep_ebpf_programs::flow_history::KindQuota;
use skep_ebpf_programs::multicast::CopyQuota;

use crate::scratch::{EncapBuffer, Scratch};

/// Defines a static for each map. None is marked as pinned, because the loader pins them.
macro_rules! statics {
    ($($group:ident {
        $($(#[$doc:meta])* $name:ident: $kind:ident $(<$($entry:ty),+>)? $(, $setting:expr)+;)+
    })+) => {
        $($(statics!(@one $name, $kind, $kind $(<$($entry),+>)?, &maps::$name.spec);)+)+
    };
    (@one $name:ident, SkStorage, $type:ty, $spec:expr) => {
        #[btf_map]
        pub static $name: $type = SkStorage::new();
    };
    (@one $name:ident, RingBuf, $type:ty, $spec:expr) => {
        #[map]
        pub static $name: $type = RingBuf::with_byte_size(max_entries($spec), 0);
    };
    // Hash maps allocate their entries on demand, because most stay far below their capacity.
    (@one $name:ident, HashMap, $type:ty, $spec:expr) => {
        #[map]
        pub static $name: $type = HashMap::with_max_entries(max_entries($spec), BPF_F_NO_PREALLOC);
    };
    (@one $name:ident, $kind:ident, $type:ty, $spec:expr) => {
        #[map]
        pub static $name: $type = $kind::with_max_entries(max_entries($spec), 0);
    };
}
with_maps!(statics);

/// Reads an entry of a hash map without `unsafe`.
pub trait ReadMap<K, V> {
    fn read(&self, key: impl Borrow<K>) -> Option<&V>;
}

macro_rules! read_map {
    ($kind:ident) => {
        impl<K, V> ReadMap<K, V> for $kind<K, V> {
            #[inline(always)]
            fn read(&self, key: impl Borrow<K>) -> Option<&V> {
                // SAFETY: an entry stays readable until the program ends, even if it is removed or reused
                // meanwhile. The values of all declared maps are plain integers, so any content is valid.
                unsafe { self.get(key) }
            }
        }
    };
}
read_map!(HashMap);
read_map!(LruHashMap);

/// The capacity in the object. The loader replaces it if it depends on the node.
const fn max_entries(spec: &MapSpec) -> u32 {
    match spec.capacity {
        Capacity::Fixed(entries) | Capacity::Lru(entries) => entries,
        _ => 1,
    }
}

#[unsafe(no_mangle)]
static NODE: Global<u32> = Global::new(0);
#[unsafe(no_mangle)]
static VXLAN_IFINDEX: Global<u32> = Global::new(0);
#[unsafe(no_mangle)]
static TUNNEL_IFINDEX: Global<u32> = Global::new(0);
#[unsafe(no_mangle)]
static HOST_IFINDEX: Global<u32> = Global::new(0);
#[unsafe(no_mangle)]
static MESH_VNI: Global<u32> = Global::new(0);
#[unsafe(no_mangle)]
static MESH_VNI_FORWARDED: Global<u32> = Global::new(0);
#[unsafe(no_mangle)]
static RESOLVER_BE: Global<u32> = Global::new(0);
#[unsafe(no_mangle)]
static MESH_ADDRESS_BE: Global<u32> = Global::new(0);
#[unsafe(no_mangle)]
static CONTROL_PORT_BE: Global<u16> = Global::new(0);
#[unsafe(no_mangle)]
static PROBE_PORT_BE: Global<u16> = Global::new(0);
#[unsafe(no_mangle)]
static DATA_PORT_BE: Global<u16> = Global::new(0);
/// 1 during an upgrade, when the previous layout's programs are attached after these programs. The old
/// programs handle the packets until [`Setting::UpgradeGate`] is 1.
#[unsafe(no_mangle)]
static GATED: Global<u32> = Global::new(0);
/// The number of unfinished handshakes per second above which SYNs count as a flood.
#[unsafe(no_mangle)]
static MAX_HANDSHAKES: Global<u32> = Global::new(0);
/// The max number of routes that one node may announce: half the size of `ROUTES`.
#[unsafe(no_mangle)]
static ROUTE_QUOTA: Global<u32> = Global::new(0);
#[unsafe(no_mangle)]
static HOST_MAC: Global<[u8; 6]> = Global::new([0; 6]);

macro_rules! constant {
    ($function:ident, $name:ident, $type:ty) => {
        #[inline(always)]
        pub fn $function() -> $type {
            $name.load()
        }
    };
}

constant!(node, NODE, u32);
constant!(vxlan_ifindex, VXLAN_IFINDEX, u32);
constant!(tunnel_ifindex, TUNNEL_IFINDEX, u32);
constant!(host_ifindex, HOST_IFINDEX, u32);
constant!(mesh_vni, MESH_VNI, u32);
constant!(mesh_vni_forwarded, MESH_VNI_FORWARDED, u32);
constant!(resolver_be, RESOLVER_BE, u32);
constant!(mesh_address_be, MESH_ADDRESS_BE, u32);
constant!(control_port_be, CONTROL_PORT_BE, u16);
constant!(probe_port_be, PROBE_PORT_BE, u16);
constant!(data_port_be, DATA_PORT_BE, u16);
constant!(gated, GATED, u32);
constant!(max_handshakes, MAX_HANDSHAKES, u32);
constant!(route_quota, ROUTE_QUOTA, u32);
constant!(host_mac, HOST_MAC, [u8; 6]);

#[inline(always)]
pub fn setting(slot: Setting) -> u32 {
    SETTINGS.get(slot as u32).copied().unwrap_or(0)
}

/// Whether this is one of the link-local addresses that stand for published ports in a node's own traffic:
/// the mesh address or a placeholder.
#[inline(always)]
pub fn is_host_placeholder(address_be: u32) -> bool {
    address_be == mesh_address_be() || is_placeholder(address_be)
}

/// Whether the node is marked as dead, as unreachable, or as running without its agent.
#[inline(always)]
pub fn is_marked(node: u32) -> bool {
    matches!(mark(node), MARK_GONE | MARK_SILENT | MARK_UNREACHABLE)
}

/// The node's value in `NODE_LIVENESS`, or 0.
#[inline(always)]
pub fn mark(node: u32) -> u32 {
    NODE_LIVENESS.read(node).copied().unwrap_or(0)
}

/// Whether the node is dead. If only its agent is down, a node keeps its flows.
#[inline(always)]
pub fn is_gone(node: u32) -> bool {
    mark(node) == MARK_GONE
}
