//! Reads the label `skep.network.sources`, which lets a container act as a router, such as a VPN server. The
//! label lists the networks whose packets the container forwards without masquerading. The data plane applies
//! it in `ebpf/programs/src/bin/datapath/router_containers.rs`.

use std::net::Ipv4Addr;

use ipnet::{IpNet, Ipv4Net};

use crate::ip_networks::parse_networks;
use crate::{Address, InvalidValue, invalid};

/// The label that lists the networks which a container routes for. It can be set on a service or on a plain
/// container.
pub const LABEL: &str = "skep.network.sources";
/// The max number of networks in the label. The data plane holds at most this many per endpoint.
pub const MAX_NETWORKS: usize = 16;
/// Ranges that are not allowed as sources (RFC 6890): "this network", loopback, link-local (which contains
/// the resolver's address), and everything from multicast upwards.
const RESERVED_RANGES: [Ipv4Net; 4] = [
    Ipv4Net::new_assert(Ipv4Addr::UNSPECIFIED, 8),
    Ipv4Net::new_assert(Ipv4Addr::new(127, 0, 0, 0), 8),
    Ipv4Net::new_assert(Ipv4Addr::new(169, 254, 0, 0), 16),
    Ipv4Net::new_assert(Ipv4Addr::new(224, 0, 0, 0), 3),
];

pub fn overlaps(network: IpNet, other: IpNet) -> bool {
    network.contains(&other) || other.contains(&network)
}

/// Parses the value of [`LABEL`]. The error names the invalid network.
pub fn parse(text: &str) -> Result<Vec<Address>, InvalidValue> {
    let networks = parse_networks(text)?;
    if networks.len() > MAX_NETWORKS {
        return Err(invalid!("expected 1 to {MAX_NETWORKS} networks"));
    }
    for network in &networks {
        if network.addr().is_ipv6() {
            return Err(invalid!("{network} is not an IPv4 network"));
        }
        if let Some(reserved) = RESERVED_RANGES
            .into_iter()
            .find(|reserved| overlaps(*network, (*reserved).into()))
        {
            return Err(invalid!("{network} overlaps the reserved range {reserved}"));
        }
    }
    Ok(networks.into_iter().map(Address::from).collect())
}
