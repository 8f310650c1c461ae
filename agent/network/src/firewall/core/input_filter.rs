//! Finds the host's own rules for incoming packets, such as those of ufw and firewalld. In Swarm, they apply to
//! the clients of docker-proxy. On such a host, Skep leaves the same clients to its own proxy (`host_ports/`).

use serde_json::Value;
use skep_host::core::nft;

/// The address families whose incoming packets another program's rules may refuse.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct InputFilters {
    pub ipv4: bool,
    pub ipv6: bool,
}

const ALL: InputFilters = InputFilters {
    ipv4: true,
    ipv6: true,
};

/// Reads the output of `nft --json list ruleset`. Returns `None` for an unknown format.
pub fn in_nftables(ruleset: &Value) -> Option<InputFilters> {
    let mut chains = nft::chains(ruleset);
    chains.retain(|chain| {
        let may_refuse = || chain.policy == "drop" || chain.rules.iter().any(|rule| !accepts(rule));
        (chain.hook, chain.kind) == ("input", "filter") && !chain.table.starts_with("skep") && may_refuse()
    });
    let covers = |family: &str| {
        chains
            .iter()
            .any(|chain| [family, "inet"].contains(&chain.family))
    };
    nft::is_listing(ruleset).then(|| InputFilters {
        ipv4: covers("ip"),
        ipv6: covers("ip6"),
    })
}

fn accepts(rule: &Value) -> bool {
    let verdict = rule["expr"].as_array().and_then(|statements| statements.last());
    verdict.is_some_and(|verdict| verdict.get("accept").is_some())
}

/// The results of all searches. A filter counts until the agent ends, because a reload of the firewall removes
/// its rules for a moment.
#[derive(Debug, Default)]
pub struct InputSearches {
    found: InputFilters,
    has_failed: bool,
}

impl InputSearches {
    /// Whether a search could change [`Self::current`].
    pub fn is_due(&self, has_new_rules: bool) -> bool {
        self.found != ALL && (has_new_rules || self.has_failed)
    }

    /// Records a search. `None` means that it has failed. Both families then count as filtered until the next one.
    pub fn record(&mut self, result: Option<InputFilters>) {
        self.has_failed = result.is_none();
        let InputFilters { ipv4, ipv6 } = result.unwrap_or_default();
        self.found.ipv4 |= ipv4;
        self.found.ipv6 |= ipv6;
    }

    pub fn current(&self) -> InputFilters {
        if self.has_failed { ALL } else { self.found }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Reads a ruleset with one chain, given as `FAMILY TABLE TYPE HOOK POLICY VERDICT...`.
    fn read(chain: &str) -> (bool, bool) {
        let words = Vec::from_iter(chain.split(' '));
        let [family, table, kind, hook, policy, verdicts @ ..] = words.as_slice() else {
            panic!("{chain}")
        };
        let rule = |name, verdict: &str| json!({"rule": {"family": family, "table": table, "chain": name, "expr": [{verdict: null}]}});
        let chain = json!({"family": family, "table": table, "name": "in", "type": kind, "hook": hook, "policy": policy});
        let mut objects = vec![json!({ "chain": chain }), rule("other", "drop")];
        objects.extend(verdicts.iter().map(|verdict| rule("in", verdict)));
        let found = in_nftables(&json!({ "nftables": objects })).unwrap();
        (found.ipv4, found.ipv6)
    }

    #[test]
    fn only_another_programs_input_chain_that_may_refuse_counts() {
        assert_eq!(read("ip filter filter input drop"), (true, false));
        assert_eq!(
            read("ip6 filter filter input accept accept reject"),
            (false, true)
        );
        assert_eq!(read("inet firewalld filter input accept jump"), (true, true));
        for open in [
            "inet filter filter input accept",
            "ip filter filter input accept accept",
            "inet skep filter input accept drop",
            "ip filter filter forward drop",
            "ip nat nat input accept snat",
            "arp filter filter input drop",
        ] {
            assert_eq!(read(open), (false, false), "{open}");
        }
        assert_eq!(in_nftables(&json!({})), None);
    }

    #[test]
    fn an_error_counts_as_a_filter_once_and_a_filter_for_good() {
        let none = InputFilters::default();
        let ipv4 = InputFilters { ipv4: true, ..none };
        let mut searches = InputSearches::default();
        for (result, expected) in [
            (None, ALL),
            (Some(none), none),
            (Some(ipv4), ipv4),
            (Some(none), ipv4),
        ] {
            assert!(searches.is_due(true));
            searches.record(result);
            assert_eq!(searches.current(), expected);
            assert_eq!(searches.is_due(false), result.is_none());
        }
        searches.record(Some(ALL));
        assert!(!searches.is_due(true));
    }
}
