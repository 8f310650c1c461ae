//! Tests how long the addresses of DNS rules stay open, and how services share their map.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::Duration;

use aya::Pod;
use aya::maps::{HashMap, Map, MapData};
use skep_ebpf_common::{map_spec, maps};
use skep_ebpf_loader::*;

use super::{WEB, allow, frame, identity, lab, protect_db, send, set_flags};
use crate::lab::Lab;
use crate::packets::{ACK, SYN, TCP, UDP};
use crate::single_packets::OUTSIDE;

const PATTERN: u64 = 7;
const REFUSED: Option<DropReason> = Some(DropReason::EgressRule);
/// An address outlives one such period, but not two.
pub const PERIOD: Duration = Duration::from_secs(40 * 60);

fn change_values<K: Pod, V: Pod>(lab: &Lab, map: map_spec::Map<K, V>, change: impl Fn(&mut V)) {
    let data = MapData::from_pin(lab.nodes[0].pin(map)).expect("a pinned map");
    let map = Map::from_map_data(data).expect("a known type");
    let mut map: HashMap<MapData, K, V> = map.try_into().expect("typed");
    let entries: Vec<(K, V)> = map.iter().collect::<Result<_, _>>().expect("entries");
    for (key, mut value) in entries {
        change(&mut value);
        map.insert(&key, &value, 0).expect("insert");
    }
}

/// Ages the resolved addresses by one [`PERIOD`], because a test cannot advance the kernel's clock. The flows
/// stay, and their next packet is their first in its second.
fn age_addresses(lab: &Lab) {
    change_values(lab, maps::RESOLVED, |address| {
        address.expires_s = address.expires_s.saturating_sub(PERIOD.as_secs() as u32);
    });
    for table in [maps::FLOWS, maps::WAITING_VIP, maps::FINISHED_VIP] {
        change_values(lab, table, |flow| {
            flow.last_seen_s = flow.last_seen_s.saturating_sub(1)
        });
    }
}

/// Has the effect of one [`PERIOD`] without traffic.
pub fn stay_idle(lab: &mut Lab) {
    age_addresses(lab);
    let flows = lab.nodes[0].with(|d| d.flow_tables()).expect("flow tables");
    flows
        .collect(Datapath::now().expect("a clock") + PERIOD)
        .expect("collect");
}

/// `WEB` has a DNS rule for port 443.
fn egress_lab() -> (Lab, ResolvedAddresses) {
    let mut lab = lab(Lab::with_passive_peer(), 0);
    set_flags(&mut lab, WEB, WorkloadFlags::EGRESS_RULES);
    allow(&mut lab, WEB, PATTERN, 443);
    lab.sync();
    let resolved = lab.nodes[0].with(|d| d.resolved_addresses()).expect("a map");
    (lab, resolved)
}

fn admit(resolved: &mut ResolvedAddresses, service: u64, ip: impl Into<IpAddr>) {
    let now = Datapath::now().expect("a clock");
    resolved
        .admit(service, PATTERN, ip.into(), 1, now)
        .expect("admit");
}

fn dial(lab: &mut Lab, source_port: u16, protocol: u8, flags: u8) -> Option<DropReason> {
    send(
        lab,
        WEB,
        &frame(WEB, source_port, OUTSIDE, 443, protocol, flags).bytes(),
    )
}

#[test]
fn a_resolved_address_expires_only_for_new_connections() {
    let (mut lab, mut resolved) = egress_lab();
    assert_eq!(dial(&mut lab, 40_000, TCP, SYN), REFUSED);
    admit(&mut resolved, identity(WEB), OUTSIDE);
    let other_port = frame(WEB, 40_000, OUTSIDE, 80, TCP, SYN);
    assert_eq!(send(&mut lab, WEB, &other_port.bytes()), REFUSED);
    assert_eq!(dial(&mut lab, 40_000, TCP, SYN), None);
    assert_eq!(dial(&mut lab, 40_000, TCP, ACK), None);

    stay_idle(&mut lab);
    stay_idle(&mut lab);
    // An unrelated change has all flows evaluated again.
    protect_db(&mut lab);
    lab.sync();
    assert_eq!(dial(&mut lab, 40_001, TCP, SYN), REFUSED);
    assert_eq!(dial(&mut lab, 40_000, TCP, ACK), None);
    // The open connection has renewed the address.
    assert_eq!(dial(&mut lab, 40_001, TCP, SYN), None);

    lab.tables.policy.rules.clear();
    lab.sync();
    assert_eq!(dial(&mut lab, 40_000, TCP, ACK), REFUSED);
}

/// A statsd client resolves the name once, and then sends from one socket.
#[test]
fn a_resolved_address_stays_open_while_it_is_in_use() {
    let (mut lab, mut resolved) = egress_lab();
    admit(&mut resolved, identity(WEB), OUTSIDE);
    for _ in 0..3 {
        assert_eq!(dial(&mut lab, 40_000, UDP, 0), None);
        age_addresses(&lab);
    }
    assert_eq!(dial(&mut lab, 40_000, UDP, 0), None);
    stay_idle(&mut lab);
    assert_eq!(dial(&mut lab, 40_000, UDP, 0), None);
    stay_idle(&mut lab);
    stay_idle(&mut lab);
    assert_eq!(dial(&mut lab, 40_000, UDP, 0), REFUSED);
}

#[test]
fn other_services_cannot_fill_the_map_of_resolved_addresses() {
    let (mut lab, mut resolved) = egress_lab();
    admit(&mut resolved, identity(WEB), OUTSIDE);
    // Each service stays below its own limit, but together they exceed the map's capacity.
    for service in 1000..1009 {
        for number in 0..3700_u32 {
            admit(&mut resolved, service, Ipv4Addr::from(0x0b00_0000 + number));
            admit(
                &mut resolved,
                service,
                Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, number as u16),
            );
        }
    }
    assert_eq!(dial(&mut lab, 40_000, TCP, SYN), None);
}
