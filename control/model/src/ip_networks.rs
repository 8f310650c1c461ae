//! Parses lists of IP networks in labels.

use std::net::IpAddr;

use ipnet::IpNet;

use crate::{InvalidValue, invalid};

/// The max number of networks in one label.
const MAX_NETWORKS: usize = 1024;

/// Parses networks and addresses that are separated by commas. The error names the invalid network.
pub fn parse_networks(text: &str) -> Result<Vec<IpNet>, InvalidValue> {
    let networks = text.split(',').map(|part| parse_network(part.trim()));
    let mut networks = networks.collect::<Result<Vec<IpNet>, _>>()?;
    networks.sort_unstable();
    networks.dedup();
    if networks.len() > MAX_NETWORKS {
        let count = networks.len();
        return Err(invalid!(
            "{count} networks are too many, the limit is {MAX_NETWORKS}"
        ));
    }
    Ok(networks)
}

pub fn parse_network(text: &str) -> Result<IpNet, InvalidValue> {
    let network = match text.parse::<IpAddr>() {
        Ok(address) => IpNet::from(address),
        Err(_) => text.parse().map_err(|_| {
            invalid!("'{text}' is not a network: expected a list such as 10.0.0.0/8,192.168.1.7,fd00::/8")
        })?,
    };
    if network.trunc() != network {
        let truncated = network.trunc();
        let address = network.addr();
        return Err(invalid!(
            "'{text}' is not a network: write {truncated} or {address}"
        ));
    }
    match network.addr() {
        IpAddr::V6(address) if address.to_ipv4_mapped().is_some() => Err(invalid!(
            "'{text}' is an IPv4 address in IPv6 form: write it as IPv4"
        )),
        _ => Ok(network),
    }
}
