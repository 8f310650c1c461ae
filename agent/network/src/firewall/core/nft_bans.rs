//! Finds bans in the administrator's own nftables tables, such as those of CrowdSec. They have the same
//! effect as the iptables bans of `bans.rs`. Both functions read the output of `nft --json list ruleset`.

use serde_json::Value;

/// The hooks that a client of Swarm's routing mesh passes.
const HOOKS: [&str; 3] = ["ingress", "prerouting", "forward"];
/// The table of Docker's nftables backend. With it, the routing mesh always bypasses the firewall.
pub const DOCKER_TABLE: &str = "ip docker-bridges";

/// Whether the ruleset has a chain in this table, which is given as `FAMILY NAME`.
pub fn has_table(ruleset: &Value, table: &str) -> bool {
    objects(ruleset, "chain")
        .iter()
        .any(|chain| table_of(chain) == table)
}

/// Returns the table and the name of the first base chain that drops or rejects clients by their IPv4 address.
pub fn find(ruleset: &Value) -> Option<(String, &str)> {
    let rules = objects(ruleset, "rule");
    let uses_iptables = !has_table(ruleset, DOCKER_TABLE);
    objects(ruleset, "chain").into_iter().find_map(|chain| {
        let (table, name) = (table_of(chain), text(&chain["name"]));
        let is_iptables = uses_iptables && matches!(name, "PREROUTING" | "FORWARD");
        // firewalld accepts the clients of published ports before its zones see them.
        let is_managed = table.contains(" skep") || table == DOCKER_TABLE || table == "inet firewalld";
        let is_passed = HOOKS.contains(&text(&chain["hook"])) && chain["family"] != "bridge";
        let is_found = is_passed && !is_iptables && !is_managed && has_ban(&rules, &table, name);
        is_found.then_some((table, name))
    })
}

fn objects<'a>(ruleset: &'a Value, kind: &str) -> Vec<&'a Value> {
    let all = ruleset["nftables"].as_array().into_iter().flatten();
    all.filter_map(|object| object.get(kind)).collect()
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
