//! Adds the IPv6 link-local addresses of local containers to the contents of the maps. Multicast to a group
//! such as ff02::fb has a link-local source, and its replies go to that address.

use std::net::{Ipv4Addr, Ipv6Addr};

use skep_ebpf_common::{Address, EndpointKey, EndpointValue, KEY_V6, SourceKey, SourceValue, endpoint_mac};

use crate::core::map_contents::{Contents, address, network_order};

/// Returns the link-local address of the endpoint with this IPv4 address. The container's kernel derives it
/// from the endpoint's MAC address (RFC 4291, appendix A).
pub fn link_local_address(endpoint: Ipv4Addr) -> Ipv6Addr {
    let [a, b, c, d, e, f] = endpoint_mac(network_order(endpoint));
    Ipv6Addr::from([0xfe, 0x80, 0, 0, 0, 0, 0, 0, a ^ 2, b, c, 0xff, 0xfe, d, e, f])
}

/// Copies the entries of each local IPv6 endpoint to its link-local address, without the VIP. Network policy
/// must already be in `contents`, so that the same rules apply to both addresses.
pub fn add(contents: &mut Contents) {
    for (_, interface) in contents.interfaces.range(KEY_V6..) {
        let ipv4 = Ipv4Addr::from(interface.mac_tail.to_ne_bytes());
        let original = EndpointKey {
            network: interface.network,
            address: interface.address,
        };
        let key = EndpointKey {
            address: address(link_local_address(ipv4).into()),
            ..original
        };
        let vip = Address::default();
        if let Some(workload) = contents.workloads.get(&original).copied() {
            contents.workloads.insert(key, workload);
        }
        if let Some(endpoint) = contents.endpoints.get(&original).copied() {
            contents.endpoints.insert(key, EndpointValue { vip, ..endpoint });
        }
        let source_key = SourceKey {
            container: interface.container,
            address: key.address,
        };
        let source = SourceValue {
            network: interface.network,
            vip,
            policy: interface.policy,
        };
        contents.sources.insert(source_key, source);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_address_is_the_one_that_linux_chooses() {
        let derived = link_local_address(Ipv4Addr::new(10, 0, 1, 10));
        assert_eq!(derived.to_string(), "fe80::42:aff:fe00:10a");
        assert!(address(derived.into()).is_link_local());
    }
}
