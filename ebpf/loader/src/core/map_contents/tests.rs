//! Tests the computed contents of the eBPF maps. The cases include draining tasks, VIPs whose tasks are not
//! known yet, IPv4 together with IPv6, floating IPs and unknown networks.

use super::*;
use crate::tables::{EndpointEntry, FloatingIpEntry, LocalEndpoint, ServiceEntry, UplinkEntry};
use std::net::Ipv4Addr;

fn ip(last: u8) -> IpAddr {
    IpAddr::V4(Ipv4Addr::new(10, 0, 1, last))
}

fn tables(backends: Vec<IpAddr>) -> Tables {
    let endpoint = |last: u8, local| EndpointEntry {
        vni: 4097,
        address: ip(last),
        node: 1,
        local,
    };
    Tables {
        endpoints: vec![
            endpoint(
                3,
                Some(LocalEndpoint {
                    ifindex: 7,
                    container: 9,
                    is_leaf: true,
                }),
            ),
            endpoint(4, None),
        ],
        services: vec![ServiceEntry {
            vni: 4097,
            vip: ip(2),
            backends,
            prefers_local: false,
        }],
        networks: vec![network("10.0.1.0/24", ip(1))],
        ..Tables::default()
    }
}

fn network(subnet: &str, gateway: IpAddr) -> NetworkEntry {
    NetworkEntry {
        vni: 4097,
        subnet: subnet.parse().expect("a subnet"),
        more_subnets: Vec::new(),
        gateway,
        mtu: 1450,
        internal: false,
        ingress: false,
        encrypted: false,
    }
}

fn build_contents(tables: &Tables, actual: &BTreeMap<EndpointKey, EndpointValue>) -> Contents {
    contents(tables, actual, &BTreeMap::new())
}

#[test]
fn a_withdrawn_task_keeps_its_vip_while_it_drains() {
    let before = build_contents(&tables(vec![ip(3), ip(4)]), &BTreeMap::new());
    assert_eq!(before.endpoints[&endpoint_key(4097, ip(2))].backends, 2);
    let after = build_contents(&tables(vec![ip(4)]), &before.endpoints);
    let endpoint = after.endpoints[&endpoint_key(4097, ip(3))];
    assert_eq!(endpoint.vip, address(ip(2)));
    assert_eq!(endpoint.flags, EndpointFlags::LEAF);
    assert_eq!(after.sources.values().next().map(|s| s.vip), Some(address(ip(2))));
    assert_eq!(after.interfaces[&7].vip, address(ip(2)));
    let mut gone = tables(vec![]);
    gone.services.clear();
    assert!(
        build_contents(&gone, &after.endpoints).endpoints[&endpoint_key(4097, ip(3))]
            .vip
            .is_none()
    );
}

#[test]
fn a_backend_without_an_endpoint_is_left_out() {
    let contents = build_contents(&tables(vec![ip(3), ip(99)]), &BTreeMap::new());
    assert_eq!(contents.endpoints[&endpoint_key(4097, ip(2))].backends, 1);
    assert_eq!(contents.backends.len(), 1);
}

#[test]
fn a_remote_backend_keeps_its_flows_while_a_local_one_is_preferred() {
    let mut tables = tables(vec![ip(3), ip(4)]);
    tables.services[0].prefers_local = true;
    let contents = build_contents(&tables, &BTreeMap::new());
    let chosen: Vec<Address> = contents
        .backends
        .values()
        .map(|backend| backend.address)
        .collect();
    assert_eq!(chosen, [address(ip(3))]);
    let remote = contents.endpoints[&endpoint_key(4097, ip(4))];
    assert_eq!(remote.vip, address(ip(2)));
    assert_eq!(remote.flags, EndpointFlags::SERVING);
}

#[test]
fn addresses_keep_their_bytes() {
    assert_eq!(address(ip(7)).to_v4(), Some(u32::from_ne_bytes([10, 0, 1, 7])));
    let v6: IpAddr = "fd00::1".parse().expect("an address");
    assert_eq!(address(v6).to_v4(), None);
    assert_eq!(address(v6).words_be[0], 0xfd00_0000_u32.to_be());
}

#[test]
fn each_family_has_its_records_and_one_mac_address() {
    let v6 = |last| IpAddr::from([0xfd00, 1, 0, 0, 0, 0, 0, last]);
    let mut both = tables(vec![ip(3)]);
    let mut endpoint = both.endpoints[0].clone();
    endpoint.address = v6(3);
    both.endpoints.push(endpoint);
    both.networks.push(network("fd00:1::/64", v6(1)));
    for network in &mut both.networks {
        (network.ingress, network.encrypted) = (true, true);
    }
    let contents = build_contents(&both, &BTreeMap::new());
    assert_eq!(contents.networks[&4097].gateway, address(ip(1)));
    assert_eq!(contents.networks[&(4097 | KEY_V6)].gateway, address(v6(1)));
    let tail = u32::from_ne_bytes([10, 0, 1, 3]);
    for (key_bit, ip) in [(0, ip(3)), (KEY_V6, v6(3))] {
        let interface = contents.interfaces[&(7 | key_bit)];
        assert_eq!((interface.ingress, interface.mac_tail), (address(ip), tail));
        let network_config = contents.networks[&(4097 | key_bit)];
        assert_eq!(
            (interface.address, interface.network_config),
            (address(ip), network_config)
        );
        let endpoint = contents.endpoints[&endpoint_key(4097, ip)];
        assert_eq!(endpoint.mac_tail, tail);
        assert!(endpoint.flags.contains(EndpointFlags::ENCRYPTED));
    }
}

#[test]
fn floating_ip_stays_a_swarm_address_on_active_node() {
    let all = Tables {
        uplinks: vec![UplinkEntry {
            ifindex: 2,
            addresses: vec![ip(1), ip(100)],
            ..UplinkEntry::default()
        }],
        floating_ips: vec![
            FloatingIpEntry {
                address: ip(100),
                ifindex: 2,
                dedicated: false,
            },
            FloatingIpEntry {
                address: ip(101),
                ifindex: 9,
                dedicated: true,
            },
        ],
        ..Tables::default()
    };
    let own = contents(&all, &BTreeMap::new(), &BTreeMap::from([(2, [7; 6])])).own_addresses;
    assert_eq!(own[&address(ip(1))].flags, OwnAddressFlags::empty());
    let shared = own[&address(ip(100))];
    assert_eq!(
        (shared.ifindex, shared.flags, shared.mac),
        (2, OwnAddressFlags::FLOATING_IP, [7; 6])
    );
    let gone = own[&address(ip(101))];
    assert_eq!(
        (gone.ifindex, gone.flags),
        (0, OwnAddressFlags::FLOATING_IP | OwnAddressFlags::DEDICATED)
    );
}

#[test]
fn unknown_network_allows_no_sends_and_no_cleartext() {
    let mut unknown = tables(vec![ip(3)]);
    unknown.networks.clear();
    let contents = build_contents(&unknown, &BTreeMap::new());
    assert_eq!(contents.interfaces[&7].network_config, UNKNOWN_NETWORK);
    let endpoint = contents.endpoints[&endpoint_key(4097, ip(3))];
    assert!(endpoint.flags.contains(EndpointFlags::ENCRYPTED));
}
