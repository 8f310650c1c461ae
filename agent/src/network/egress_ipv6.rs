//! Lets containers with an IPv6 address reach the outside, if the host has an IPv6 default route. The firewall masquerades them.

use std::collections::BTreeMap;

use crate::network::NetworkError;
use crate::network::core::links::Snapshot;
use crate::network::core::records::{Local, mac};
use crate::network::io::links::Links;
use crate::network::io::{iptables, sysctl};

/// Turns on forwarding and adds missing routes. Changes nothing on a host without such containers.
pub async fn sync(
    links: &Links,
    snapshot: &Snapshot,
    locals: &BTreeMap<String, Local>,
) -> Result<(), NetworkError> {
    let external = locals.values().filter(|local| !local.internal);
    let endpoints = external.filter_map(|local| {
        Some((
            local.address_v6?,
            snapshot.by_index(local.ifindex)?,
            mac(local.address),
        ))
    });
    let endpoints: Vec<_> = endpoints.collect();
    if endpoints.is_empty() {
        return Ok(());
    }
    if !sysctl::is_forwarding_ipv6() {
        if snapshot.default_routes_v6.is_empty() {
            return Ok(());
        }
        iptables::restrict_ipv6_forwarding().await?;
        sysctl::forward_ipv6()?;
    }
    for (address, link, mac) in endpoints {
        if !snapshot.own_routes_v6.contains(&address) {
            links.route_ipv6(link, address, mac).await?;
        }
    }
    Ok(())
}
