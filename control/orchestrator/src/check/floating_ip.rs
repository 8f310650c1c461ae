//! Refuses floating IPs with an invalid prefix, interface or constraint.
//! `apply/floating_ip.rs` checks for conflicts with nodes and networks.

use std::net::Ipv4Addr;

use ipnet::{IpNet, Ipv6Net};
use skep_model::*;

use crate::constraint;
use crate::errors::invalid;
use crate::ipam::{is_host, is_routable};

/// The maximum length of a network interface's name, without the final zero byte (IFNAMSIZ, linux/if.h).
const MAX_INTERFACE_NAME_LEN: usize = 15;

pub fn validate_spec(spec: &FloatingIpSpec) -> Result<(), Rejection> {
    validate_address(&spec.address)?;
    validate_interface(&spec.interface)?;
    for text in &spec.constraints {
        constraint::parse_known(text)
            .map_err(|reason| invalid(format!("invalid constraint '{text}': {reason}")))?;
    }
    Ok(())
}

/// Checks that a floating IP is a valid host address in its subnet.
fn validate_address(text: &str) -> Result<(), Rejection> {
    let net = match text.parse::<IpNet>() {
        Ok(IpNet::V4(net)) => net,
        Ok(IpNet::V6(net)) => return validate_address_v6(net),
        Err(_) => {
            return Err(invalid(format!(
                "invalid floating IP '{text}': expected an address with its prefix length, such as 192.168.50.100/24"
            )));
        }
    };
    let address = net.addr();
    let reject = |what: &str| {
        Err(invalid(format!(
            "{address} cannot be a floating IP: it is {what}"
        )))
    };
    if address.is_loopback() {
        return reject("a loopback address");
    }
    if address.is_multicast() {
        return reject("a multicast address");
    }
    if address.is_link_local() {
        return reject("a link-local address");
    }
    // 0/8 means "this network", and 240/4 is reserved (RFC 6890). 240/4 includes the broadcast address.
    if address.octets()[0] == 0 || address.octets()[0] >= 240 {
        return reject("reserved");
    }
    if net.prefix_len() < 8 {
        return Err(invalid(format!(
            "invalid floating IP {net}: its prefix must be /8 to /32"
        )));
    }
    let edges: [Ipv4Addr; 2] = [net.network(), net.broadcast()];
    if net.prefix_len() < 31 && edges.contains(&address) {
        return reject(&format!("not a host address in {}", net.trunc()));
    }
    Ok(())
}

fn validate_address_v6(net: Ipv6Net) -> Result<(), Rejection> {
    let reason = if !is_routable(&net.addr().into()) {
        "it must be a global (2000::/3) or unique local (fc00::/7) address"
    } else if net.prefix_len() < 32 {
        "its prefix must be /32 to /128"
    } else if !is_host(&net.into(), net.addr().into()) {
        "the first address of a subnet is reserved for routers"
    } else {
        return Ok(());
    };
    Err(invalid(format!("invalid floating IP {net}: {reason}")))
}

fn validate_interface(name: &str) -> Result<(), Rejection> {
    let is_forbidden = |c: char| c.is_whitespace() || c == '/' || c == ':' || c.is_control();
    if name.len() > MAX_INTERFACE_NAME_LEN || name.contains(is_forbidden) || name == "." || name == ".." {
        return Err(invalid(format!("'{name}' cannot be the name of an interface")));
    }
    Ok(())
}
