//! Adds the receivers of broadcast and multicast, and the subnets' broadcast addresses, to the contents of
//! the maps.

use std::collections::BTreeMap;
use std::iter::once;

use ipnet::IpNet;
use skep_ebpf_common::{
    Address, EndpointKey, InterfaceValue, KEY_V6, MAX_RECEIVERS, NetworkFlags, NetworkValue, Receivers,
};

use crate::tables::NetworkEntry;

/// Returns the contents of `MULTICAST_RECEIVERS`. The arguments are the contents of `INTERFACES` and
/// `NETWORKS`.
///
/// An ingress network gets no list, because it connects services that share no other network. An unknown
/// network gets none either.
pub fn receivers(
    interfaces: &BTreeMap<u32, InterfaceValue>,
    networks: &BTreeMap<u32, NetworkValue>,
) -> BTreeMap<u32, Receivers> {
    let mut lists = BTreeMap::new();
    for (key, interface) in interfaces {
        let network = interface.network | (key & KEY_V6);
        if networks
            .get(&network)
            .is_none_or(|settings| settings.flags.contains(NetworkFlags::INGRESS))
        {
            continue;
        }
        let list = lists.entry(network).or_insert(Receivers {
            count: 0,
            ifindexes: [0; MAX_RECEIVERS],
        });
        if let Some(slot) = list.ifindexes.get_mut(list.count as usize) {
            *slot = key & !KEY_V6;
        }
        list.count += 1;
    }
    lists
}

/// Returns the contents of `BROADCAST_ADDRESSES`.
pub fn broadcast_addresses(networks: &[NetworkEntry]) -> BTreeMap<EndpointKey, u32> {
    let mut addresses = BTreeMap::new();
    for network in networks {
        for subnet in once(&network.subnet).chain(&network.more_subnets) {
            // A /31 has no broadcast address (RFC 3021).
            if let IpNet::V4(subnet) = subnet
                && subnet.prefix_len() < 31
            {
                let key = EndpointKey {
                    network: network.vni,
                    address: Address::v4(u32::from_ne_bytes(subnet.broadcast().octets())),
                };
                addresses.insert(key, 0);
            }
        }
    }
    addresses
}

#[cfg(test)]
mod tests {
    use super::*;

    fn interface(network: u32) -> InterfaceValue {
        InterfaceValue {
            network,
            ..InterfaceValue::default()
        }
    }

    #[test]
    fn each_known_network_but_ingress_has_a_list_for_each_family() {
        let plain = NetworkValue::default();
        let ingress = NetworkValue {
            flags: NetworkFlags::INGRESS,
            ..plain
        };
        let networks = BTreeMap::from([(4096, ingress), (4097, plain), (4097 | KEY_V6, plain)]);
        let interfaces = [(5, 4096), (6, 4097), (7, 4097), (7 | KEY_V6, 4097), (8, 4098)];
        let interfaces = BTreeMap::from(interfaces.map(|(key, network)| (key, interface(network))));
        let lists: Vec<(u32, Vec<u32>)> = receivers(&interfaces, &networks)
            .into_iter()
            .map(|(key, list)| (key, list.ifindexes[..list.count as usize].to_vec()))
            .collect();
        assert_eq!(lists, [(4097, vec![6, 7]), (4097 | KEY_V6, vec![7])]);
    }

    #[test]
    fn an_incomplete_list_has_the_real_count() {
        let networks = BTreeMap::from([(4097, NetworkValue::default())]);
        let interfaces = (1..=2000).map(|ifindex| (ifindex, interface(4097))).collect();
        assert_eq!(receivers(&interfaces, &networks)[&4097].count, 2000);
    }
}
