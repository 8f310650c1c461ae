//! Tests which flows are evicted from a full flow table.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::ops::Range;

use skep_ebpf_common::FLOW_VIP;

use super::*;
use crate::core::map_contents::address;

const LIMIT: usize = 1024;
const HEADROOM: usize = LIMIT / 16;
const UDP: u8 = 17;

fn v4(number: u32) -> IpAddr {
    Ipv4Addr::from(0xc612_0000 + number).into()
}

/// One TCP flow from outside for each number, which is also its port.
fn flows(numbers: Range<u32>, client: impl Fn(u32) -> IpAddr, idle_s: impl Fn(u32) -> u32) -> Vec<Candidate> {
    let flow = |number| Candidate {
        is_reversed: false,
        key: FlowKey {
            protocol: TCP,
            kind: FLOW_MESH,
            client: address(client(number)),
            client_port_be: number as u16,
            ..FlowKey::default()
        },
        idle_s: idle_s(number),
    };
    numbers.map(flow).collect()
}

fn as_kind(mut flows: Vec<Candidate>, kind: u8, protocol: u8) -> Vec<Candidate> {
    for flow in &mut flows {
        (flow.key.kind, flow.key.protocol) = (kind, protocol);
    }
    flows
}

fn waiting(count: u32, kind: u8) -> Vec<FlowKey> {
    let flows = as_kind(flows(5000..5000 + count, v4, |_| 0), kind, TCP);
    flows.iter().map(|flow| flow.key).collect()
}

/// Returns the numbers of the evicted flows.
fn evicted(candidates: &[Vec<Candidate>], waiting: &[FlowKey]) -> Vec<u32> {
    let evicted = select_victims(candidates.concat(), waiting, LIMIT);
    let mut numbers: Vec<u32> = evicted
        .iter()
        .map(|flow| flow.key.client_port_be.into())
        .collect();
    numbers.sort_unstable();
    numbers
}

fn all_in(numbers: &[u32], range: Range<u32>) -> bool {
    numbers.len() >= HEADROOM && numbers.iter().all(|number| range.contains(number))
}

#[test]
fn evicts_only_when_table_is_full() {
    assert!(!is_full(LIMIT * 95 / 100, LIMIT) && is_full(LIMIT, LIMIT));
    assert!(!is_full(LIMIT - HEADROOM, LIMIT), "flows were just evicted");
}

#[test]
fn ties_evict_longest_idle_flows() {
    let numbers = evicted(&[flows(0..1024, v4, |number| number)], &waiting(6, FLOW_MESH));
    assert_eq!(numbers, (1024 - 70..1024).collect::<Vec<_>>());
}

#[test]
fn client_that_fills_table_evicts_only_own_flows() {
    let one: fn(u32) -> IpAddr = |_| v4(9999);
    let twenty = |number| v4(9000 + number % 20);
    let site = |number| Ipv6Addr::new(0x2001, 0xdb8, 1, number as u16, 0, 0, 0, 1).into();
    for (attacker, victims_silence_s) in [(one, 80_000), (twenty, 800), (site, 80_000)] {
        let victims = flows(0..100, |number| v4(number / 10), |_| victims_silence_s);
        let numbers = evicted(&[victims, flows(100..1024, attacker, |_| 0)], &[]);
        assert!(all_in(&numbers, 100..1024), "{numbers:?}");
    }
}

#[test]
fn a_proxy_keeps_its_flows_while_vanished_clients_have_some() {
    let proxy = flows(0..500, |_| v4(9999), |_| 60);
    let numbers = evicted(&[proxy, flows(500..1024, v4, |_| 4000)], &[]);
    assert!(all_in(&numbers, 500..1024), "{numbers:?}");
}

#[test]
fn forged_datagrams_evict_no_connection() {
    let datagrams = as_kind(flows(600..1024, v4, |_| 0), FLOW_MESH, UDP);
    let numbers = evicted(&[flows(0..600, v4, |_| 80_000), datagrams], &[]);
    assert!(all_in(&numbers, 600..1024), "{numbers:?}");
}

#[test]
fn external_flows_never_evict_container_flows() {
    for inside in [100, 500, 900, 1024] {
        let containers = as_kind(flows(0..inside, |_| v4(1), |_| 80_000), FLOW_VIP, TCP);
        let candidates = [containers, flows(inside..1024, v4, |_| 0)];
        let numbers = evicted(&candidates, &waiting(2000, FLOW_MESH));
        assert_eq!(numbers, (inside..1024).collect::<Vec<_>>());
    }
}

#[test]
fn container_flows_evict_external_or_container_flows() {
    for (inside, giving) in [(100, 100..1024), (900, 0..900)] {
        let containers = as_kind(flows(0..inside, |_| v4(1), |_| 5), FLOW_VIP, TCP);
        let candidates = [containers, flows(inside..1024, v4, |_| 500)];
        let numbers = evicted(&candidates, &waiting(HEADROOM as u32, FLOW_VIP));
        assert!(all_in(&numbers, giving), "{numbers:?}");
    }
}
