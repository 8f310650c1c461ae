//! Firewall rules that limit the rate of UDP queries from outside clients to the swarm's DNS zones. The rules
//! have their own table, which exists only while there is a zone. `io/zone_server.rs` installs it. The DNS
//! server limits TCP connections itself, because a firewall would count forged SYNs, too.
//!
//! UDP queries bypass connection tracking, because a flood would fill the conntrack table that the whole node
//! depends on.

use std::collections::BTreeSet;
use std::net::IpAddr;

use crate::core::netfilter::{OUTPUT_RAW, PREROUTING_RAW};
use crate::core::nft_syntax::{self, delete_table, nft_set};

/// The name of the nftables table, which is in the family `inet`.
pub const TABLE: &str = "skep_dns";

/// A rate limit that is shared by a group of senders.
struct RateLimit {
    /// Part of the name of the nft set that counts the queries.
    name: &'static str,
    /// The nft expression that masks a sender's address, so that all senders in a group share one counter.
    mask: &'static str,
    /// The UDP queries per second that the firewall accepts. The DNS server responds to only half as many.
    rate: u32,
}

const PER_ADDRESS: RateLimit = RateLimit {
    name: "client",
    mask: "",
    rate: 1000,
};
const PER_SUBNET: RateLimit = RateLimit {
    mask: " and ffff:ffff:ffff:ffff::",
    ..PER_ADDRESS
};
/// The limit per IPv6 /48. The limit per /64 is not enough, because a /48 has 65,536 such subnets.
const PER_SITE: RateLimit = RateLimit {
    name: "site",
    mask: " and ffff:ffff:ffff::",
    rate: 10_000,
};

/// The nft keyword, set type and limits of each address family. For IPv6, the limit per /64 is checked before
/// the limit per /48, so that one client cannot use up the quota of its whole /48.
const FAMILIES: [(&str, &str, &[RateLimit]); 2] = [
    ("ip", "ipv4_addr", &[PER_ADDRESS]),
    ("ip6", "ipv6_addr", &[PER_SUBNET, PER_SITE]),
];

/// Returns the script for `nft -f` that replaces the table. If `addresses` is empty, the script removes the
/// table.
pub fn script(addresses: &BTreeSet<IpAddr>) -> String {
    let removal = delete_table(&format!("inet {TABLE}"));
    if addresses.is_empty() {
        return removal;
    }
    let mut sets = String::new();
    let mut queries = String::new();
    let mut replies = String::new();
    for (family, kind, limits) in FAMILIES {
        let in_family = |address: &&IpAddr| nft_syntax::family(**address) == family;
        let zone_addresses: Vec<&IpAddr> = addresses.iter().filter(in_family).collect();
        if zone_addresses.is_empty() {
            continue;
        }
        let zone_addresses = nft_set(zone_addresses);
        let is_query = format!("\t\t{family} daddr {zone_addresses} udp dport 53");
        for RateLimit { name, mask, rate } in limits {
            let set = format!("skep_{name}_{family}");
            let burst = 2 * rate;
            sets +=
                &format!("\tset {set} {{ type {kind}; size 16384; flags dynamic,timeout; timeout 10s; }}\n");
            queries += &format!(
                "{is_query} update @{set} {{ {family} saddr{mask} limit rate over {rate}/second burst {burst} packets }} counter drop\n"
            );
        }
        queries += &format!("{is_query} notrack\n");
        replies += &format!("\t\t{family} saddr {zone_addresses} udp sport 53 notrack\n");
    }
    format!(
        "{removal}table inet {TABLE} {{
{sets}\tchain skep_queries {{
\t\t{PREROUTING_RAW}
{queries}\t}}
\tchain skep_replies {{
\t\t{OUTPUT_RAW}
{replies}\t}}
}}
"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_cover_address_families_in_use() {
        let address = IpAddr::from([192, 0, 2, 1]);
        let text = script(&BTreeSet::from([address]));
        assert!(
            text.contains("ip saddr limit rate over 1000/second") && !text.contains("ip6"),
            "{text}"
        );
        let text = script(&BTreeSet::from(["2001:db8::1".parse().unwrap()]));
        assert!(
            text.contains("ffff:ffff:ffff:: limit rate over 10000/second"),
            "{text}"
        );
        assert_eq!(script(&BTreeSet::new()).lines().count(), 2);
    }
}
