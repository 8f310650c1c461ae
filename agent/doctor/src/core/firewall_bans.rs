//! Warns about bans in nftables tables, such as those of CrowdSec, if the routing mesh bypasses them. That
//! happens with Docker's nftables backend.

use serde_json::Value;
use skep_model::api::finding::Finding;
use skep_network::firewall::core::nft_bans::{DOCKER_TABLE, find, has_table};

const SKEP_BAN: &str = "ban clients with skep ingress deny add";

pub fn check(ruleset: &Value) -> Option<Finding> {
    if !has_table(ruleset, DOCKER_TABLE) {
        return None;
    }
    let (table, chain) = find(ruleset)?;
    let problem = format!("the routing mesh bypasses the bans of chain {chain} in nftables table {table}");
    Some(Finding::warning("firewall-bans", problem, SKEP_BAN))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Checks a host whose chain at `hook` jumps to a ban. `other` is the name of another table.
    fn found(hook: &str, other: &str) -> Option<Finding> {
        let source = json!({"match": {"op": "==", "left": {"payload": {"protocol": "ip", "field": "saddr"}}, "right": "@banned"}});
        check(&json!({"nftables": [
            {"chain": {"family": "ip", "table": other, "name": "any"}},
            {"chain": {"family": "ip", "table": "crowdsec", "name": "first", "hook": hook}},
            {"rule": {"family": "ip", "table": "crowdsec", "chain": "first", "expr": [{"jump": {"target": "bans"}}]}},
            {"rule": {"family": "ip", "table": "crowdsec", "chain": "bans", "expr": [source, {"drop": null}]}},
        ]}))
    }

    #[test]
    fn bans_that_the_mesh_bypasses_are_named() {
        let finding = found("forward", "docker-bridges").unwrap();
        assert!(
            finding
                .text
                .ends_with("chain first in nftables table ip crowdsec"),
            "{finding:?}"
        );
        assert_eq!(
            found("prerouting", "docker-bridges").unwrap().advice.explanation,
            SKEP_BAN
        );
    }

    #[test]
    fn other_bans_are_not_named() {
        assert!(found("input", "docker-bridges").is_none());
        assert!(found("forward", "nat").is_none());
    }
}
