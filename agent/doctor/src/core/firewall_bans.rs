//! Warns about bans in nftables tables, such as those of CrowdSec, if the routing mesh bypasses them. A *ban*
//! is a rule that drops or rejects packets by their IPv4 source address. The agent finds only those of
//! iptables.

use serde_json::Value;
use skep_model::api::finding::Finding;
use skep_network::firewall::MESH_FILTER_TABLE;

/// The hooks that a client of Swarm's routing mesh passes.
const HOOKS: [&str; 3] = ["ingress", "prerouting", "forward"];
/// The table of Docker's nftables backend. With it, the routing mesh always bypasses the firewall.
const DOCKER_TABLE: &str = "ip docker-bridges";
const SKEP_BAN: &str = "ban clients with skep ingress deny add";

pub fn check(ruleset: &Value) -> Option<Finding> {
    let objects = |kind: &str| {
        let all = ruleset["nftables"].as_array().into_iter().flatten();
        Vec::from_iter(all.filter_map(|object| object.get(kind)))
    };
    let (chains, rules) = (objects("chain"), objects("rule"));
    let has_table = |name: &str| chains.iter().any(|chain| table_of(chain) == name);
    if has_table(MESH_FILTER_TABLE) {
        return None;
    }
    let uses_iptables = !has_table(DOCKER_TABLE);
    let chain = chains.iter().find(|chain| {
        let (table, name) = (table_of(chain), text(&chain["name"]));
        let is_iptables = uses_iptables && matches!(name, "PREROUTING" | "FORWARD");
        // firewalld accepts the clients of published ports before its zones see them.
        let is_managed = table.contains(" skep") || table == DOCKER_TABLE || table == "inet firewalld";
        let is_passed = HOOKS.contains(&text(&chain["hook"])) && chain["family"] != "bridge";
        is_passed && !is_iptables && !is_managed && has_ban(&rules, &table, name)
    })?;
    let problem = format!(
        "the routing mesh bypasses the bans of chain {} in nftables table {}",
        text(&chain["name"]),
        table_of(chain)
    );
    let remedy = match uses_iptables {
        true => format!(
            "{SKEP_BAN}, or keep any rule in DOCKER-USER: iptables -I DOCKER-USER -m comment --comment filter-mesh"
        ),
        false => SKEP_BAN.to_string(),
    };
    Some(Finding::warning("firewall-bans", problem, remedy))
}

/// Searches a chain and the chains that it leads to. The search ends, because the kernel refuses loops.
fn has_ban(rules: &[&Value], table: &str, chain: &str) -> bool {
    let mut in_chain = rules
        .iter()
        .filter(|rule| rule["chain"] == chain && table_of(rule) == table);
    in_chain.any(|rule| {
        let (mut has_source, mut refuses) = (false, false);
        for statement in rule["expr"].as_array().into_iter().flatten() {
            let (left, operator) = (&statement["match"]["left"], &statement["match"]["op"]);
            // A rule for one output interface guards another network, such as a VPN.
            if matches!(text(&left["meta"]["key"]), "oif" | "oifname") && operator == "==" {
                return false;
            }
            if let Some(jump) = statement.get("jump").or(statement.get("goto")) {
                return has_ban(rules, table, text(&jump["target"]));
            }
            has_source |= left["payload"]["protocol"] == "ip" && left["payload"]["field"] == "saddr";
            refuses |= statement.get("drop").or(statement.get("reject")).is_some();
        }
        has_source && refuses
    })
}

fn table_of(object: &Value) -> String {
    format!("{} {}", text(&object["family"]), text(&object["table"]))
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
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
        let finding = found("forward", "nat").unwrap();
        assert!(
            finding
                .text
                .ends_with("chain first in nftables table ip crowdsec"),
            "{finding:?}"
        );
        assert!(finding.remedy.contains("DOCKER-USER"), "{finding:?}");
        assert_eq!(found("prerouting", "docker-bridges").unwrap().remedy, SKEP_BAN);
    }

    #[test]
    fn other_bans_are_not_named() {
        assert!(found("input", "nat").is_none());
        assert!(found("forward", "skep_user").is_none());
    }
}
