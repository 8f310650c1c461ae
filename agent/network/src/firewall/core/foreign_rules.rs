//! Finds the rules of other programs that could refuse a published port in Swarm. On a host with such a rule,
//! new connections to the routing mesh pass the firewall (`docker_user.rs`).
//!
//! A rule or a drop policy counts by its position, whatever it matches or does. Only Skep's and Docker's own
//! rules are recognized by their content. If that fails, the host merely loses some speed.

use std::collections::BTreeMap;

use serde_json::Value;
use skep_host::core::iptables::{GATEWAY_BRIDGE, ListedRule, Listing, is_docker_bridge};
use skep_host::core::nft::{self, NftChain};

use crate::firewall::core::nft_listing;

const DOCKER_USER: &str = "DOCKER-USER";
/// The chains to which Docker jumps from FORWARD. It may briefly put these jumps above the one to
/// `DOCKER-USER`.
const DOCKER_CHAINS: [&str; 7] = [
    DOCKER_USER,
    "DOCKER",
    "DOCKER-BRIDGE",
    "DOCKER-CT",
    "DOCKER-FORWARD",
    "DOCKER-INGRESS",
    "DOCKER-ISOLATION-STAGE-1",
];
/// The table of Docker's nftables backend.
const DOCKER_TABLE: &str = "ip docker-bridges";

/// A chain of nftables or iptables.
#[derive(Debug, Default)]
struct Chain {
    /// Whether this is a base chain that a client of Swarm's routing mesh passes, and no NAT chain.
    is_passed: bool,
    has_drop_policy: bool,
    rules: Vec<ListedRule>,
}

/// The chains by table and name. A table's name includes its family, as in `ip filter`.
type Chains = BTreeMap<(String, String), Chain>;

/// Describes the first chain that counts, given the output of `nft --json list ruleset`. That output includes
/// the tables of iptables-nft.
pub fn in_nftables(ruleset: &Value) -> Option<String> {
    let (table, chain) = find(parse_nftables(ruleset))?;
    Some(format!("chain {chain} in nftables table {table}"))
}

/// Describes the first chain that counts, given the output of `iptables-legacy-save`.
pub fn in_legacy_tables(saved: &str) -> Option<String> {
    let (table, chain) = find(parse_iptables(saved))?;
    let table = table.trim_start_matches("ip ");
    Some(format!("chain {chain} in iptables-legacy table {table}"))
}

/// Returns the lines with foreign rules in `DOCKER-USER`, given the output of `iptables-save -t filter`. If
/// iptables cannot list the table, returns the line that says so.
pub fn in_docker_user(saved: &str) -> Vec<String> {
    let listing = Listing::parse(saved);
    let rules = listing.rules("filter", DOCKER_USER).iter();
    let foreign = rules.filter(|rule| !is_own("ip filter", DOCKER_USER, rule));
    let omissions = listing.omissions.iter().filter(|(table, _)| table == "filter");
    foreign
        .map(|rule| format!("-A {DOCKER_USER} {rule}"))
        .chain(omissions.map(|(_, line)| line.clone()))
        .collect()
}

/// Whether Docker's nftables backend drops new connections to `docker_gwbridge`. No other table can override
/// that. The bridge's chain ends with an accept rule only in the gateway mode `nat-unprotected` (moby
/// daemon/libnetwork/drivers/bridge/internal/nftabler/network.go). Returns `None` if there is no such chain.
pub fn docker_filters_gwbridge(ruleset: &Value) -> Option<bool> {
    let name = format!("filter-forward-in__{GATEWAY_BRIDGE}");
    let chain = parse_nftables(ruleset).remove(&(DOCKER_TABLE.to_string(), name))?;
    Some(chain.rules.last().is_none_or(|rule| rule.0 != ["-j", "ACCEPT"]))
}

fn find(chains: Chains) -> Option<(String, String)> {
    let has_docker_user = chains.contains_key(&("ip filter".to_string(), DOCKER_USER.to_string()));
    let found = chains.into_iter().find(|((table, name), chain)| {
        let has_foreign = |rules: &[ListedRule]| rules.iter().any(|rule| !is_own(table, name, rule));
        match (table.as_str(), name.as_str()) {
            ("ip filter", DOCKER_USER) => has_foreign(&chain.rules),
            // Swarm accepts its clients directly after the jump to DOCKER-USER, and so does Skep.
            ("ip filter", "FORWARD") => {
                let jump = chain.rules.iter().rposition(|rule| rule.0 == ["-j", DOCKER_USER]);
                let without_jump = if has_docker_user { 0 } else { chain.rules.len() };
                has_foreign(&chain.rules[..jump.unwrap_or(without_jump)])
            }
            _ if is_exempt(table) => false,
            _ => chain.is_passed && (chain.has_drop_policy || has_foreign(&chain.rules)),
        }
    });
    found.map(|(key, _)| key)
}

/// Whether the table belongs to Skep, Docker or firewalld. firewalld accepts the clients of published ports
/// before its zones see them. It has its second table only during a reload.
fn is_exempt(table: &str) -> bool {
    let name = table.split_once(' ').map_or(table, |(_, name)| name);
    matches!(
        table,
        DOCKER_TABLE | "inet firewalld" | "inet firewalld_policy_drop"
    ) || name == "skep"
        || name.starts_with("skep_")
}

/// Whether Skep or Docker has written the rule.
fn is_own(table: &str, chain: &str, rule: &ListedRule) -> bool {
    let words = rule.words();
    match (table, chain, words.as_slice()) {
        ("ip filter", _, [.., "--comment", comment, "-j", "ACCEPT" | DOCKER_USER])
            if comment.starts_with("skep") =>
        {
            true
        }
        ("ip filter", DOCKER_USER, words) => words == ["-j", "RETURN"],
        ("ip filter", "FORWARD", [matches @ .., "-j", "ACCEPT"]) => {
            matches.iter().any(|word| is_docker_bridge(word))
        }
        ("ip filter", "FORWARD", [.., "-j", target]) => DOCKER_CHAINS.contains(target),
        // Since version 28, Docker protects the addresses of containers, and ports on the loopback.
        ("ip raw", "PREROUTING", ["-d", _, "!", "-i", bridge, "-j", "DROP"]) => is_docker_bridge(bridge),
        ("ip raw", "PREROUTING", ["-d", address, "!", "-i", "lo", .., "-j", "DROP"]) => {
            address.starts_with("127.")
        }
        _ => false,
    }
}

fn parse_nftables(ruleset: &Value) -> Chains {
    let parse = |listed: NftChain| {
        let chain = Chain {
            is_passed: listed.kind != "nat"
                && matches!(
                    (listed.family, listed.hook),
                    ("netdev" | "inet", "ingress")
                        | ("bridge", "prerouting" | "input")
                        | ("ip" | "inet", "prerouting" | "forward" | "postrouting")
                ),
            has_drop_policy: listed.policy == "drop",
            rules: listed.rules.into_iter().map(nft_listing::read_rule).collect(),
        };
        let table = format!("{} {}", listed.family, listed.table);
        ((table, listed.name.to_string()), chain)
    };
    nft::chains(ruleset).into_iter().map(parse).collect()
}

fn parse_iptables(saved: &str) -> Chains {
    let mut chains = Chains::new();
    for listed in Listing::parse(saved).chains {
        let chain = Chain {
            is_passed: listed.table != "nat"
                && matches!(listed.name.as_str(), "PREROUTING" | "FORWARD" | "POSTROUTING"),
            has_drop_policy: listed.has_drop_policy(),
            rules: listed.rules,
        };
        chains.insert((format!("ip {}", listed.table), listed.name), chain);
    }
    chains
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn docker_user_has_foreign_rules_unless_all_are_recognized() {
        let own = "-A DOCKER-USER -m connmark --mark 0x1 -m comment --comment \"skep-migrate\" -j ACCEPT
-A DOCKER-USER -j RETURN
-A FORWARD -j DROP";
        assert_eq!(in_docker_user(own), [""; 0]);
        for line in [
            "-A DOCKER-USER -s 192.0.2.1/32 -j RETURN",
            "-A DOCKER-USER -m comment --comment skep -j DROP",
            "# Table `filter' is incompatible, use 'nft' tool.",
        ] {
            assert_eq!(in_docker_user(&format!("{own}\n{line}")), [line]);
        }
    }
}
