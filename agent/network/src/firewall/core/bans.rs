//! Finds the administrator's bans outside `DOCKER-USER`, such as those of fail2ban or CrowdSec. They close
//! Swarm's ports. So they make new connections to the routing mesh pass the firewall, as a rule in
//! `DOCKER-USER` does.
//!
//! A *ban* is a rule that drops or rejects packets by their source address. Docker, ufw, firewalld and
//! Tailscale add none by themselves, so hosts with only their rules still bypass the firewall.

use std::collections::BTreeMap;

use skep_host::core::iptables::split_words;

/// The options that select source addresses. The last two belong to the extension `geoip`.
const SOURCE_OPTIONS: [&str; 5] = ["-s", "--src-range", "--match-set", "--source-country", "--src-cc"];

/// The rules of one table, by chain.
type Chains<'a> = BTreeMap<&'a str, Vec<&'a str>>;

/// Whether the output of `iptables-save` has a ban that packets pass before `DOCKER-USER`. Later rules never
/// see clients of the routing mesh, in Swarm or in Skep.
pub fn has_bans(saved: &str) -> bool {
    let in_prerouting = ["*raw", "*mangle"].into_iter().any(|table| {
        let chains = parse_table(saved, table);
        has_ban(&chains, rules_of(&chains, "PREROUTING"), false)
    });
    let chains = parse_table(saved, "*filter");
    let forward = rules_of(&chains, "FORWARD");
    let jump = forward.iter().position(|rule| rule.ends_with("-j DOCKER-USER"));
    in_prerouting || has_ban(&chains, &forward[..jump.unwrap_or(0)], false)
}

fn parse_table<'a>(saved: &'a str, heading: &str) -> Chains<'a> {
    let table = saved.lines().skip_while(|line| *line != heading);
    let rules = table
        .take_while(|line| *line != "COMMIT")
        .filter_map(|line| line.strip_prefix("-A ")?.split_once(' '));
    let mut chains = Chains::new();
    for (chain, rule) in rules {
        chains.entry(chain).or_default().push(rule);
    }
    chains
}

fn rules_of<'a>(chains: &'a Chains<'a>, name: &str) -> &'a [&'a str] {
    chains.get(name).map(Vec::as_slice).unwrap_or_default()
}

/// Searches `rules` and the chains that they lead to. `has_source` is whether a rule that led here has
/// selected source addresses. The search ends, because the kernel refuses chains that form a loop.
fn has_ban(chains: &Chains<'_>, rules: &[&str], has_source: bool) -> bool {
    rules.iter().any(|rule| {
        let words = split_words(rule);
        let has = |option: &str| words.iter().any(|word| word == option);
        // A rule for one output interface guards another network, such as a VPN.
        if has("-o") && !rule.contains("! -o ") {
            return false;
        }
        let has_source = has_source || SOURCE_OPTIONS.into_iter().any(has);
        let target = words.windows(2).find(|pair| pair[0] == "-j" || pair[0] == "-g");
        match target.map(|pair| pair[1].as_str()) {
            Some("DROP" | "REJECT") => has_source,
            Some(chain) => has_ban(chains, rules_of(chains, chain), has_source),
            None => false,
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The rules of Docker 28, Tailscale and wg-quick, and of ufw with one `route deny`.
    const USUAL: &str = "*raw
-A PREROUTING -d 172.17.0.2/32 ! -i docker0 -j DROP
-A PREROUTING -d 10.9.0.2/32 ! -i wg0 -m addrtype ! --src-type LOCAL -j DROP
COMMIT
*mangle
COMMIT
*filter
-A INPUT -s 192.0.2.1/32 -j DROP
-A FORWARD -j ts-forward
-A FORWARD -j DOCKER-USER
-A FORWARD -j DOCKER-FORWARD
-A FORWARD -j ufw-user-forward
-A FORWARD -j REJECT --reject-with icmp-host-prohibited
-A ts-forward -s 100.64.0.0/10 -o tailscale0 -j DROP
-A ufw-user-forward -s 192.0.2.1/32 -j DROP
COMMIT";

    fn has_bans_with(table: &str, rules: &str) -> bool {
        has_bans(&USUAL.replace(table, &format!("{table}\n{rules}")))
    }

    #[test]
    fn usual_rules_are_no_bans() {
        assert!(!has_bans(USUAL));
        assert!(!has_bans(""));
        assert!(!has_bans_with("*raw", "-A PREROUTING -s 192.0.2.1/32 -j ACCEPT"));
        assert!(!has_bans_with("*raw", "-A OUTPUT -s 192.0.2.1/32 -j DROP"));
    }

    #[test]
    fn bans_before_docker_user_count() {
        for (table, rules) in [
            ("*raw", "-A PREROUTING -m set --match-set blocklist src -j DROP"),
            ("*mangle", "-A PREROUTING ! -s 192.0.2.0/24 -i eth0 -j DROP"),
            (
                "*filter",
                "-A FORWARD -p tcp -j f2b-web\n-A f2b-web -s 192.0.2.1/32 -j REJECT --reject-with tcp-reset",
            ),
            (
                "*filter",
                "-A FORWARD -m set --match-set crowdsec src -g logged\n-A logged -j LOG\n-A logged -j DROP",
            ),
        ] {
            assert!(has_bans_with(table, rules), "{rules}");
        }
    }
}
