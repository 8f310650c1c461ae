//! The address syntax of Go's package `net/netip`. Since version 29, Docker's API types use it for name
//! servers, subnets, gateways and address pools. A client fails on the entire response if one such value has
//! another syntax, so the API must neither store nor return one.

use std::net::{IpAddr, Ipv6Addr};

use ipnet::IpNet;

/// Whether a JSON string decodes as a `netip.Addr`: an IP address, an IPv6 address with a zone, or nothing.
pub fn is_addr(text: &str) -> bool {
    match text.split_once('%') {
        Some((address, zone)) => !zone.is_empty() && address.parse::<Ipv6Addr>().is_ok(),
        None => text.is_empty() || text.parse::<IpAddr>().is_ok(),
    }
}

/// Whether a JSON string decodes as a `netip.Prefix`: an address with a prefix length, or nothing.
pub fn is_prefix(text: &str) -> bool {
    text.is_empty() || parse_prefix(text).is_some()
}

/// Parses like `netip.ParsePrefix`. Unlike the parser of [`IpNet`], it refuses leading zeros.
pub fn parse_prefix(text: &str) -> Option<IpNet> {
    let (address, length) = text.split_once('/')?;
    let prefix_len = length.parse().ok().filter(|n: &u8| n.to_string() == length)?;
    IpNet::new(address.parse().ok()?, prefix_len).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_follow_go() {
        for good in ["", "1.1.1.1", "fd00::1", "::ffff:1.1.1.1", "fe80::1%eth0"] {
            assert!(is_addr(good), "{good}");
        }
        for bad in [
            "pihole",
            "1.1.1.1:53",
            "01.1.1.1",
            " 1.1.1.1",
            "1.1.1.1%eth0",
            "fe80::1%",
            "fd00::1/64",
        ] {
            assert!(!is_addr(bad), "{bad}");
        }
    }

    #[test]
    fn prefixes_follow_go() {
        for good in ["", "10.0.0.0/8", "10.0.0.1/8", "0.0.0.0/0", "fd00::/64"] {
            assert!(is_prefix(good), "{good}");
        }
        for bad in [
            "10.0.0.0",
            "010.0.0.0/8",
            "10.0.0.0/08",
            "10.0.0.0/+8",
            "10.0.0.0/33",
            "fe80::%eth0/64",
        ] {
            assert!(!is_prefix(bad), "{bad}");
        }
    }
}
