//! Helpers for IP addresses.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// Returns the wildcard address of the same family.
pub fn wildcard(address: IpAddr) -> IpAddr {
    match address {
        IpAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        IpAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    }
}
