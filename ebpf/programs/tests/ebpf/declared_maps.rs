//! Tests that the object and the kernel have exactly the maps that `ebpf/common/src/maps.rs` declares.

use std::collections::{BTreeMap, BTreeSet};

use aya::maps::MapInfo;
use object::{Object, ObjectSection, ObjectSymbol, SymbolKind};
use skep_ebpf_common::map_spec::{Capacity, Pinning};
use skep_ebpf_common::maps;
use skep_ebpf_loader::Build;

use crate::lab::{Lab, Node};

/// A map that is defined elsewhere would not be shared with the programs of an earlier agent.
#[test]
fn the_object_has_only_the_declared_maps() {
    let object = object::File::parse(Build::EMBEDDED.object).expect("an ELF file");
    let sections = ["maps", ".maps"].map(|name| object.section_by_name(name).map(|section| section.index()));
    let defined: BTreeSet<&str> = object
        .symbols()
        .filter(|symbol| symbol.kind() == SymbolKind::Data && sections.contains(&symbol.section_index()))
        .map(|symbol| symbol.name().expect("a name"))
        .collect();
    assert_eq!(defined, maps::ALL.iter().map(|map| map.name).collect());
}

#[test]
fn maps_are_pinned_and_sized_as_declared() {
    let lab = Lab::with_flows(65_536);
    let min_lru = 256 * aya::util::online_cpus().expect("the CPUs").len() as u32;
    for map in maps::ALL {
        let pinned = MapInfo::from_pin(lab.nodes[0].pins().join(map.name));
        assert_eq!(pinned.is_ok(), map.is_pinned(), "{}", map.name);
        let Ok(info) = pinned else { continue };
        let entries = match map.capacity {
            Capacity::Fixed(entries) => entries,
            Capacity::Growing(entries) => entries / 16,
            Capacity::Lru(entries) => min_lru.max(entries),
            Capacity::Flows => 65_536,
            Capacity::Routes => 131_072,
            Capacity::Waiting => 16_384,
            Capacity::FinishedTcp => min_lru.max(8192),
            Capacity::FinishedOther => min_lru.max(4096),
            Capacity::Samples => panic!("{} would outlive its reader", map.name),
        };
        assert_eq!(
            (info.key_size(), info.value_size()),
            map.entry_size,
            "{}",
            map.name
        );
        assert_eq!(info.max_entries(), entries, "{}", map.name);
    }
}

#[test]
fn another_layout_keeps_only_the_inherited_maps() {
    let ids = |node: &Node| -> BTreeMap<&str, u32> {
        let id = |name| MapInfo::from_pin(node.pins().join(name)).expect(name).id();
        let pinned = maps::ALL.iter().filter(|map| map.is_pinned());
        pinned.map(|map| (map.name, id(map.name))).collect()
    };
    let mut lab = Lab::new(1);
    let node = &mut lab.nodes[0];
    let before = ids(node);
    drop(node.datapath.take());
    node.build.layout += 1;
    node.open();
    let after = ids(node);
    for map in maps::ALL.iter().filter(|map| map.is_pinned()) {
        let is_kept = before[map.name] == after[map.name];
        assert_eq!(is_kept, map.pinning == Pinning::Inherited, "{}", map.name);
    }
}

/// Capacities depend on the host and on the build. Here, the next agent wants twice the size.
#[test]
fn a_pinned_map_is_reused_with_its_own_capacity() {
    let mut lab = Lab::with_flows(65_536);
    let node = &mut lab.nodes[0];
    let waiting = |node: &Node| {
        let info = MapInfo::from_pin(node.pin(maps::WAITING_MESH)).expect("the pin");
        (info.id(), info.max_entries())
    };
    let before = waiting(node);
    drop(node.datapath.take());
    std::fs::remove_file(node.pin(maps::FLOWS)).expect("unpin");
    node.config.max_flows *= 2;
    node.open();
    assert_eq!(waiting(node), before);
}
