//! Finds the administrator's iptables rules that name `docker_gwbridge` or its subnet. They match the
//! outgoing connections of Swarm's tasks, but not those of Skep's. `skep migrate plan` and `skep doctor` list
//! them.

use std::net::Ipv4Addr;

use ipnet::{IpNet, Ipv4Net};
use skep_host::core::iptables::GATEWAY_BRIDGE;

use crate::links::core::interfaces::NAME_PREFIX;

/// The pool from which overlay networks get their subnets by default.
const OVERLAY_POOL: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(10, 0, 0, 0), 8);

/// Returns such rules in `DOCKER-USER`, and such SNAT rules. `filters` and `nat` are the output of
/// `iptables-save` for these tables. `subnets` are those of the bridge.
pub fn find<'a>(filters: &'a [String], nat: &'a str, subnets: &[IpNet]) -> Vec<&'a str> {
    let mut rules = relevant_rules(filters, nat);
    rules.retain(|rule| names_gwbridge(rule, subnets));
    rules
}

/// Like [`find`], but omits the rules that the administrator has adapted. That is the case if any rule names
/// Skep's interfaces, or if the same rule exists for overlay addresses.
pub fn find_unadapted<'a>(filters: &'a [String], nat: &'a str) -> Vec<&'a str> {
    let all = relevant_rules(filters, nat);
    let interfaces = format!(" {NAME_PREFIX}+ ");
    if all.iter().any(|rule| rule.contains(&interfaces)) {
        return Vec::new();
    }
    let mut rules = find(filters, nat, &masqueraded_subnets(nat));
    rules.retain(|rule| !all.iter().any(|other| is_same_for_overlays(rule, other)));
    rules
}

fn relevant_rules<'a>(filters: &'a [String], nat: &'a str) -> Vec<&'a str> {
    let lines = filters.iter().flat_map(|saved| saved.lines());
    let mut rules = Vec::from_iter(lines.filter(|rule| rule.starts_with("-A DOCKER-USER ")));
    // An exception matters only if another rule may block.
    if rules
        .iter()
        .all(|rule| rule.ends_with("-j ACCEPT") || rule.ends_with("-j RETURN"))
    {
        rules.clear();
    }
    let is_snat = |rule: &&str| rule.starts_with("-A POSTROUTING ") && rule.contains("-j SNAT");
    rules.extend(nat.lines().filter(is_snat));
    rules
}

/// Reads the bridge's subnets from the rules with which Docker masquerades them.
fn masqueraded_subnets(nat: &str) -> Vec<IpNet> {
    let subnet = |rule: &str| match rule.split(' ').collect::<Vec<_>>()[..] {
        ["-A", "POSTROUTING", "-s", subnet, "!", "-o", GATEWAY_BRIDGE, ..] => subnet.parse::<IpNet>().ok(),
        _ => None,
    };
    nat.lines().filter_map(subnet).collect()
}

/// Whether `other` differs from `rule` only in one network, which is part of [`OVERLAY_POOL`].
fn is_same_for_overlays(rule: &str, other: &str) -> bool {
    let pairs = rule.split(' ').zip(other.split(' '));
    match pairs
        .filter(|(first, second)| first != second)
        .collect::<Vec<_>>()[..]
    {
        [(_, word)] => word
            .parse::<Ipv4Net>()
            .is_ok_and(|network| OVERLAY_POOL.contains(&network)),
        _ => false,
    }
}

/// Whether the rule selects packets by `docker_gwbridge` or by its addresses.
fn names_gwbridge(rule: &str, subnets: &[IpNet]) -> bool {
    let words: Vec<&str> = rule.split_whitespace().collect();
    words.windows(2).any(|words| match *words {
        ["-i" | "-o", interface] => match interface.strip_suffix('+') {
            Some(prefix) => !prefix.is_empty() && GATEWAY_BRIDGE.starts_with(prefix),
            None => interface == GATEWAY_BRIDGE,
        },
        ["-s" | "-d", network] => network.parse().is_ok_and(|network: IpNet| {
            subnets
                .iter()
                .any(|subnet| subnet.contains(&network) || network.contains(subnet))
        }),
        _ => false,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const NAT: &str = "-A POSTROUTING -s 172.18.0.0/16 ! -o docker_gwbridge -j MASQUERADE";
    const METADATA: &str = "-A DOCKER-USER -s 172.16.0.0/12 -d 169.254.169.254/32 -j REJECT";

    fn unadapted(rules: &[&str], nat: &str) -> String {
        find_unadapted(&[rules.join("\n")], nat).join("\n")
    }

    #[test]
    fn rules_for_the_bridges_subnet_are_found() {
        assert_eq!(unadapted(&[METADATA], NAT), METADATA);
        assert_eq!(unadapted(&[METADATA], &NAT.replace("172.18.", "192.168.")), "");
        let snat = "-A POSTROUTING -s 172.18.0.0/16 -j SNAT --to-source 192.0.2.7";
        assert_eq!(unadapted(&[], &format!("{snat}\n{NAT}")), snat);
    }

    #[test]
    fn wildcards_that_cover_the_bridge_are_found() {
        let rule = "-A DOCKER-USER -d 169.254.169.254/32 -i docker+ -j DROP";
        assert_eq!(unadapted(&[rule], NAT), rule);
        assert_eq!(unadapted(&[rule.replace("docker+", "br-+").as_str()], NAT), "");
    }

    #[test]
    fn adapted_rules_are_omitted() {
        let with_source = |network: &str| {
            let other = METADATA.replace("172.16.0.0/12", network);
            unadapted(&[METADATA, other.as_str()], NAT)
        };
        assert_eq!(with_source("10.0.0.0/8"), "");
        assert_eq!(with_source("192.168.0.0/16"), METADATA);
        assert_eq!(
            unadapted(&[METADATA, "-A DOCKER-USER -i skep+ -j REJECT"], NAT),
            ""
        );
    }
}
