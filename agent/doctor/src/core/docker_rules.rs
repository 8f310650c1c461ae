//! Decides whether the containers on one of Docker's bridges can still reach the outside. `nft flush ruleset`
//! removes Docker's NAT rules, and Docker restores them only when it starts.

use ipnet::Ipv4Net;
use skep_model::api::advice::Advice;
use skep_model::api::finding::{Finding, FindingId};

pub fn advice() -> Advice {
    Advice::new(
        "remove 'flush ruleset' from /etc/nftables.conf, and restore the rules with 'systemctl restart docker'. \
         That restarts this node's containers, unless live-restore is on. See whether it is",
        "docker info --format '{{.LiveRestoreEnabled}}'",
    )
}

/// Describes the problem. `networks` are the names of the affected networks.
pub fn problem(networks: &[String]) -> String {
    format!(
        "Docker's firewall rules are gone, so containers on these networks cannot reach other hosts: {}",
        networks.join(", ")
    )
}

pub fn finding(problem: String) -> Finding {
    Finding::error(FindingId::DockerRules, problem, advice())
}

/// Whether a rule may translate the source addresses of `subnet`. `listing` is the output of `iptables-save`
/// or of `nft list ruleset`. The host's own rules count, too. Skep's tables do not, because they serve only
/// overlay networks.
pub fn is_translated(subnet: Ipv4Net, listing: &str) -> bool {
    let mut is_own_table = false;
    listing.lines().any(|line| {
        let words = Vec::from_iter(line.split_whitespace().map(|word| word.trim_matches('"')));
        if let ["table", _, name, ..] = words[..] {
            is_own_table = name.starts_with("skep");
        }
        !is_own_table && translates(subnet, &words)
    })
}

/// A source that is not a single network, such as a set, may match. A rule for marked packets belongs to a
/// VPN or the like.
fn translates(subnet: Ipv4Net, rule: &[&str]) -> bool {
    let has = |names: &[&str]| rule.iter().any(|word| names.contains(word));
    let source = rule.windows(2).find(|pair| ["-s", "saddr"].contains(&pair[0]));
    let source = source.and_then(|pair| {
        let address = pair[1].parse::<std::net::Ipv4Addr>().map(Ipv4Net::from);
        pair[1].parse().ok().or(address.ok())
    });
    has(&["MASQUERADE", "SNAT", "masquerade", "snat"])
        && !has(&["mark", "ip6"])
        && source.is_none_or(|source: Ipv4Net| source.contains(&subnet))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_rule_that_may_match_the_subnet_counts() {
        let subnet = "172.17.0.0/16".parse().unwrap();
        for (listing, expected) in [
            ("", false),
            ("-A POSTROUTING -s 172.17.0.0/16 ! -o docker0 -j MASQUERADE", true),
            (
                "-A POSTROUTING -s 172.16.0.0/12 -j SNAT --to-source 192.0.2.1",
                true,
            ),
            ("-A POSTROUTING -s 172.18.0.0/16 ! -o br-1 -j MASQUERADE", false),
            (
                "-A POSTROUTING -s 172.17.0.2/32 -d 172.17.0.2/32 -j MASQUERADE",
                false,
            ),
            (
                "-A ts-postrouting -m mark --mark 0x40000/0xff0000 -j MASQUERADE",
                false,
            ),
            (
                "table ip docker-bridges {\noifname != \"docker0\" ip saddr 172.17.0.0/16 counter masquerade",
                true,
            ),
            ("table ip own {\nip saddr 172.17.0.2 masquerade", false),
            ("table inet skep {\niifgroup 7 masquerade\n}", false),
            (
                "table inet skep {\n}\ntable inet own {\noifname \"eth0\" masquerade",
                true,
            ),
        ] {
            assert_eq!(is_translated(subnet, listing), expected, "{listing}");
        }
    }
}
