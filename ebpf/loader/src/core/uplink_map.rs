//! Lists the interfaces that get the program `from_uplink`, and builds the map entries that describe each
//! interface's kind.

use std::collections::BTreeMap;

use skep_ebpf_common::{UplinkFlags, UplinkValue, macvlan_key};

use crate::tables::{Tables, UplinkEntry, UplinkKind};

/// Returns the contents of the `UPLINKS` map.
pub fn map_entries(tables: &Tables) -> BTreeMap<u32, UplinkValue> {
    let mut entries = uplinks(tables);
    for uplink in &tables.uplinks {
        if let UplinkKind::Bridge { macvlans, .. } = &uplink.kind {
            for &bridge_mac in macvlans {
                let flags = UplinkFlags::empty();
                entries.insert(macvlan_key(bridge_mac), UplinkValue { flags, bridge_mac });
            }
        }
    }
    entries
}

/// Returns the interfaces that get the program, each with its entry. An interface that has a floating IP but is not listed as an
/// uplink is assumed to be Ethernet.
pub fn uplinks(tables: &Tables) -> BTreeMap<u32, UplinkValue> {
    let floating_ips = tables.floating_ips.iter().filter(|entry| entry.ifindex != 0);
    let floating_ips = floating_ips.map(|entry| (entry.ifindex, UplinkValue::default()));
    floating_ips
        .chain(tables.uplinks.iter().flat_map(values))
        .collect()
}

fn values(uplink: &UplinkEntry) -> Vec<(u32, UplinkValue)> {
    let mut common = UplinkFlags::empty();
    common.set(UplinkFlags::SECONDARY, uplink.is_secondary);
    common.set(UplinkFlags::DEFAULT_ROUTE, uplink.has_default_route);
    let value = |kind: UplinkFlags, bridge_mac| UplinkValue {
        flags: kind | common,
        bridge_mac,
    };
    let uplink_entry = |kind| (uplink.ifindex, value(kind, [0; 6]));
    match &uplink.kind {
        UplinkKind::Ethernet => vec![uplink_entry(UplinkFlags::empty())],
        UplinkKind::RawIp => vec![uplink_entry(UplinkFlags::RAW_IP)],
        UplinkKind::Bridge { mac, ports, .. } => {
            let ports = ports
                .iter()
                .map(|port| (*port, value(UplinkFlags::BRIDGE_PORT, *mac)));
            ports.chain([uplink_entry(UplinkFlags::BRIDGE)]).collect()
        }
        UplinkKind::Unattached => Vec::new(),
    }
}
