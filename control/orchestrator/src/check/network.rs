//! Refuses invalid options of `docker network create`: an MTU that is too small, a subnet of the wrong size,
//! or an ingress network that is `--attachable`. `apply/network.rs` checks for conflicts with other networks.
//!
//! Without these checks, a mistake would show only later, when every task on every node fails.

use ipnet::IpNet;
use skep_model::*;

use super::service::validate_name;
use crate::apply::network::{has_ipv6, requested_vni};
use crate::errors::invalid;
use crate::ipam;

/// The smallest MTUs that a network may have. Each is the minimum MTU of IPv4 (RFC 791) or IPv6 (RFC 8200),
/// plus 50 bytes for the outer headers.
const MIN_MTU: u32 = 68 + 50;
const MIN_MTU_V6: u32 = 1280 + 50;

pub fn validate_spec(spec: &NetworkSpec) -> Result<(), Rejection> {
    validate_name(&spec.name)?;
    if spec.ingress && spec.attachable {
        return Err(invalid("ingress network cannot be attachable"));
    }
    if spec.ingress && spec.internal {
        return Err(invalid(
            "ingress network cannot be internal: tasks reply to clients through it",
        ));
    }
    spec.subnets().iter().try_for_each(validate_syntax)?;
    if spec.is_node_local() {
        // Each node's Docker Engine checks the other options of a node-local network.
        return match spec.ingress {
            true => Err(invalid("Ingress network can only be global scope network")),
            false => Ok(()),
        };
    }
    validate_options(spec)?;
    let mut named = spec.subnets().iter().filter(|config| !config.subnet.is_empty());
    named.try_for_each(validate_subnet)
}

/// Checks that every client can parse the addresses. Tasks show them as the user wrote them.
fn validate_syntax(config: &IpamConfig) -> Result<(), Rejection> {
    for (option, text) in [("subnet", &config.subnet), ("ip-range", &config.range)] {
        if !netip::is_prefix(text) {
            return Err(invalid(format!("invalid {option} {text}: not a CIDR")));
        }
    }
    let reserved = config.reserved.values().map(|text| ("auxiliary address", text));
    for (option, text) in reserved.chain([("gateway", &config.gateway)]) {
        if !netip::is_addr(text) {
            return Err(invalid(format!("invalid {option} {text}: not an IP address")));
        }
    }
    Ok(())
}

fn validate_options(spec: &NetworkSpec) -> Result<(), Rejection> {
    requested_vni(spec)?;
    let min_mtu = if has_ipv6(spec) { MIN_MTU_V6 } else { MIN_MTU };
    match spec.options.get(MTU_OPTION) {
        Some(text) if !text.parse().is_ok_and(|mtu: u32| mtu == 0 || mtu >= min_mtu) => {
            Err(invalid(format!("invalid MTU value: {text}")))
        }
        _ => Ok(()),
    }
}

fn validate_subnet(config: &IpamConfig) -> Result<(), Rejection> {
    let text = &config.subnet;
    let subnet = match text.parse::<IpNet>() {
        Ok(subnet) => subnet.trunc(),
        Err(_) => return Err(invalid(format!("invalid subnet {text}: not a CIDR"))),
    };
    let size = config.requested_size();
    let has_addresses = !(config.gateway.is_empty() && config.range.is_empty() && config.reserved.is_empty());
    if size.is_some() && has_addresses {
        return Err(invalid(format!(
            "invalid subnet {subnet}: it means any subnet of this size, so it cannot have a gateway, an ip-range or auxiliary addresses"
        )));
    }
    let sizes = match subnet {
        IpNet::V4(_) => 8..=29,
        IpNet::V6(_) => 16..=125,
    };
    if size != Some(0) && !sizes.contains(&subnet.prefix_len()) {
        return Err(invalid(format!(
            "invalid subnet {subnet}: its prefix must be /{} to /{}",
            sizes.start(),
            sizes.end()
        )));
    }
    if let IpNet::V6(subnet) = subnet
        && size.is_none()
        && !ipam::is_routable(&subnet)
    {
        return Err(invalid(format!(
            "invalid subnet {subnet}: IPv6 networks are of unique local (fc00::/7) or global (2000::/3) addresses"
        )));
    }
    Ok(())
}
