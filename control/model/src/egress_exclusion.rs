//! The entries of `skep.network.egress` that begin with `!`, and the networks that they stand for.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;

use crate::ip_networks::parse_network;
use crate::{InvalidValue, invalid};

const fn v4(octets: [u8; 4], prefix_len: u8) -> IpNet {
    let [a, b, c, d] = octets;
    IpNet::new_assert(IpAddr::V4(Ipv4Addr::new(a, b, c, d)), prefix_len)
}

const fn v6(segments: [u16; 8], prefix_len: u8) -> IpNet {
    let [a, b, c, d, e, f, g, h] = segments;
    IpNet::new_assert(IpAddr::V6(Ipv6Addr::new(a, b, c, d, e, f, g, h)), prefix_len)
}

const LINK_LOCAL: IpNet = v4([169, 254, 0, 0], 16);
const PRIVATE: [IpNet; 6] = [
    v4([10, 0, 0, 0], 8),
    v4([100, 64, 0, 0], 10),
    LINK_LOCAL,
    v4([172, 16, 0, 0], 12),
    v4([192, 168, 0, 0], 16),
    v6([0xfc00, 0, 0, 0, 0, 0, 0, 0], 7),
];
/// Most clouds use link-local addresses. The others belong to Alibaba Cloud, Azure, Scaleway, AWS, Akamai and
/// Google Cloud.
const METADATA: [IpNet; 7] = [
    LINK_LOCAL,
    v4([100, 100, 100, 200], 32),
    v4([168, 63, 129, 16], 32),
    v6([0xfd00, 0x42, 0, 0, 0, 0, 0, 0x42], 128),
    v6([0xfd00, 0xec2, 0, 0, 0, 0, 0, 0x254], 128),
    v6([0xfd00, 0xa9fe, 0xa9fe, 0, 0, 0, 0, 1], 128),
    v6([0xfd20, 0xce, 0, 0, 0, 0, 0, 0x254], 128),
];
/// NAT64's well-known prefix, 64:ff9b::/96 (RFC 6052).
const NAT64: u128 = 0x0064_ff9b << 96;

/// Addresses that stay closed although another entry covers them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exclusion {
    Private,
    Metadata,
    Network(IpNet),
}

impl Exclusion {
    /// Parses an entry. Returns `None` if the entry is not an exclusion.
    pub fn parse(entry: &str) -> Option<Result<Self, InvalidValue>> {
        Some(match entry.strip_prefix('!')? {
            "private" => Ok(Self::Private),
            "metadata" => Ok(Self::Metadata),
            network => parse_network(network).map(Self::Network).map_err(|reason| {
                invalid!("only private, metadata and networks can be excluded, and {reason}")
            }),
        })
    }

    /// The excluded networks. Each IPv4 network also appears in its NAT64 form, for the same hosts.
    pub fn networks(self) -> Vec<IpNet> {
        let listed = match self {
            Self::Private => PRIVATE.to_vec(),
            Self::Metadata => METADATA.to_vec(),
            Self::Network(network) => vec![network],
        };
        let translated = listed.iter().filter_map(|network| match network {
            IpNet::V4(network) => {
                let address = Ipv6Addr::from(NAT64 | u128::from(network.addr().to_bits()));
                Some(IpNet::new_assert(address.into(), 96 + network.prefix_len()))
            }
            IpNet::V6(_) => None,
        });
        listed.iter().copied().chain(translated).collect()
    }
}

#[cfg(test)]
mod tests {
    use crate::policy_rules::{count_entries, parse_egress};

    use super::*;

    #[test]
    fn an_exclusion_covers_both_families_and_nat64() {
        for (entry, address, expected) in [
            ("!metadata", "169.254.169.254", true),
            ("!metadata", "64:ff9b::a9fe:a9fe", true),
            ("!metadata", "fd00:ec2::254", true),
            ("!metadata", "10.0.0.1", false),
            ("!private", "172.31.0.1", true),
            ("!private", "fd12::1", true),
            ("!private", "172.32.0.1", false),
            ("!203.0.113.0/24", "64:ff9b::cb00:7107", true),
            ("!203.0.113.0/24", "64:ff9b::cb00:7207", false),
        ] {
            let networks = Exclusion::parse(entry).unwrap().unwrap().networks();
            let address: IpAddr = address.parse().unwrap();
            let is_covered = networks.iter().any(|network| network.contains(&address));
            assert_eq!(is_covered, expected, "{entry}: {address}");
        }
    }

    #[test]
    fn an_exclusion_that_cannot_work_is_refused() {
        for (text, expected) in [
            ("!metadata", "exclusions alone allow nothing"),
            ("all,!example.com", "only private, metadata and networks"),
            ("all,!10.1.2.3/8", "write 10.0.0.0/8"),
            ("all,!private:22", "an exclusion has no ports"),
            ("10.0.0.0/8:80,!10.0.0.0/8", "10.0.0.0/8 is both"),
            ("169.254.0.0/16,!metadata", "169.254.0.0/16 is both"),
            ("all,!::/0", "::/0 is both"),
        ] {
            let error = parse_egress(text).unwrap_err().to_string();
            assert!(error.contains(expected), "{text}: {error}");
        }
        assert!(parse_egress("all:443, !private, !fd00::/8, 100.64.0.0/10").is_ok());
    }

    #[test]
    fn a_keyword_counts_as_several_entries() {
        assert_eq!(count_entries("all,!10.0.0.0/8,web"), 3);
        assert_eq!(count_entries("all, !metadata, !private"), 12);
    }
}
