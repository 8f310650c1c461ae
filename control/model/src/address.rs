//! An IP address with its prefix length, such as `10.0.1.3/24`. This file also converts it to text and to its
//! stored form. `control/orchestrator/src/ipam/allocator.rs` allocates addresses.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::str::FromStr;

use ipnet::{AddrParseError, IpNet};
use prost::Message;

/// An IP address with the prefix length of its subnet, such as `10.0.1.3/24`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Message)]
#[prost(skip_debug)]
pub struct Address {
    /// The upper 64 bits of the address. IPv4 addresses are stored as IPv4-mapped IPv6 addresses (RFC 4291,
    /// 2.5.5.2).
    #[prost(fixed64, tag = "1")]
    high: u64,
    #[prost(fixed64, tag = "2")]
    low: u64,
    #[prost(uint32, tag = "3")]
    prefix_len: u32,
}

impl Address {
    pub fn ip(self) -> IpAddr {
        Ipv6Addr::from(u128::from(self.high) << 64 | u128::from(self.low)).to_canonical()
    }

    /// Returns the address with its prefix length. An invalid prefix length is replaced by the full length of
    /// the address.
    pub fn net(self) -> IpNet {
        let prefix_len = u8::try_from(self.prefix_len).unwrap_or(u8::MAX);
        IpNet::new(self.ip(), prefix_len).unwrap_or_else(|_| self.ip().into())
    }
}

impl From<IpNet> for Address {
    fn from(net: IpNet) -> Address {
        let bits = match net.addr() {
            IpAddr::V4(address) => u128::from(address.to_ipv6_mapped()),
            IpAddr::V6(address) => u128::from(address),
        };
        Address {
            high: (bits >> 64) as u64,
            low: bits as u64,
            prefix_len: net.prefix_len().into(),
        }
    }
}

/// Creates a host address (`/32` or `/128`).
impl From<IpAddr> for Address {
    fn from(address: IpAddr) -> Address {
        IpNet::from(address).into()
    }
}

impl FromStr for Address {
    type Err = AddrParseError;

    /// Parses an address with or without a prefix length.
    fn from_str(text: &str) -> Result<Address, AddrParseError> {
        match text.parse::<IpAddr>() {
            Ok(address) => Ok(address.into()),
            Err(_) => Ok(text.parse::<IpNet>()?.into()),
        }
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.ip(), self.prefix_len)
    }
}

impl fmt::Debug for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Parses an address with or without a prefix length, and returns only the IP address.
pub fn parse_ip(text: &str) -> Option<IpAddr> {
    Some(text.parse::<Address>().ok()?.ip())
}

/// The IPv4 address of an endpoint, which has at most one.
pub fn v4(addresses: &[Address]) -> Option<Ipv4Addr> {
    addresses.iter().find_map(|address| match address.ip() {
        IpAddr::V4(address) => Some(address),
        IpAddr::V6(_) => None,
    })
}

/// The IPv6 address of an endpoint, which has at most one.
pub fn v6(addresses: &[Address]) -> Option<Ipv6Addr> {
    addresses.iter().find_map(|address| match address.ip() {
        IpAddr::V6(address) => Some(address),
        IpAddr::V4(_) => None,
    })
}

/// Serializes networks as strings, such as `10.0.0.0/8`.
pub mod network_texts {
    use ipnet::IpNet;
    use serde::de::Error;
    use serde::{Deserialize, Deserializer, Serializer};

    pub fn serialize<S: Serializer>(networks: &[IpNet], serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(networks.iter().map(ToString::to_string))
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<IpNet>, D::Error> {
        let texts = Vec::<String>::deserialize(deserializer)?;
        texts
            .iter()
            .map(|text| text.parse().map_err(D::Error::custom))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_round_trips() {
        for text in ["10.0.1.3/24", "fd00:1::3/64", "0.0.0.0/0"] {
            let address: Address = text.parse().unwrap();
            assert_eq!(address.to_string(), text);
            assert_eq!(
                Address::decode(address.encode_to_vec().as_slice()).unwrap(),
                address
            );
        }
        assert_eq!(parse_ip("10.0.1.3/24"), parse_ip("10.0.1.3"));
        assert_eq!(parse_ip("10.0.1.3/33"), None);
        assert_eq!(parse_ip(""), None);
    }
}
