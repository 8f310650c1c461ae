//! Finds nftables chains that close the routing mesh, on a host whose firewall filters the mesh's clients. A
//! client's first packet passes the hook `forward` there, and a copy of it then passes `output` on its way to
//! the loopback. Also warns if Docker's own rules close `docker_gwbridge`.

use serde_json::Value;
use skep_host::core::iptables::GATEWAY_BRIDGE;
use skep_model::api::finding::{Finding, FindingId};
use skep_network::firewall::MESH_FILTER_TABLE;
use skep_network::firewall::core::foreign_rules::{docker_filters_gwbridge, in_nftables};

use super::firewall_verdict::{Packet, RuleMatch, dropped_by};
use super::nft;

pub fn check(ruleset: &Value, uplink: &str) -> Option<Finding> {
    let client = Packet {
        protocol: "tcp",
        port: 443,
        from: uplink,
        to: Some(GATEWAY_BRIDGE),
    };
    // Many output chains accept port 443, which would hide that the other ports are closed.
    let copy = Packet {
        port: 30_000,
        from: "",
        to: Some("lo"),
        ..client
    };
    let (rule, remedy) = if let Some(rule) = blocking_rule(ruleset, &copy) {
        let accept = "oifname \"lo\" ct state untracked accept";
        (rule, format!("add at the top of that chain: {accept}"))
    } else {
        let rule = blocking_rule(ruleset, &client)?;
        let accept = format!("oifname \"{GATEWAY_BRIDGE}\" ct status dnat accept");
        let remedy = format!("to open all published ports, add to that chain, after your bans: {accept}");
        (rule, remedy)
    };
    let text = format!("the firewall closes ports of the routing mesh: {rule}");
    Some(Finding::warning(FindingId::FirewallMesh, text, remedy))
}

/// Warns if Docker drops new connections to `docker_gwbridge`. Host ports are behind that bridge, and the
/// routing mesh cannot apply the host's rules then.
pub fn check_gwbridge(ruleset: &Value) -> Option<Finding> {
    if docker_filters_gwbridge(ruleset) != Some(true) {
        return None;
    }
    let mut text = format!("Docker's nftables backend filters {GATEWAY_BRIDGE}, so host ports are closed");
    if let Some(chain) = in_nftables(ruleset) {
        text += &format!(". So is the routing mesh, which cannot apply {chain}");
    }
    let remedy = format!("disconnect all containers from {GATEWAY_BRIDGE}, so that the agent can open it");
    Some(Finding::warning(FindingId::GwbridgeFiltered, text, remedy))
}

/// Returns `None` if the packet may pass, or if the routing mesh bypasses the firewall.
pub fn blocking_rule(ruleset: &Value, packet: &Packet<'_>) -> Option<String> {
    let mut tables = nft::tables(ruleset, packet);
    if !tables.contains_key(MESH_FILTER_TABLE) {
        return None;
    }
    // The agent adds its accept rules to the table of iptables.
    tables.retain(|name, _| name != "ip filter" && !name.contains(" skep"));
    if packet.hook() == "output" {
        // A rule for some destinations or users is not meant for the copy, and is unlikely to accept it.
        for chain in tables.values_mut().flat_map(|table| table.values_mut()) {
            chain.rules.retain(|rule| rule.match_result == RuleMatch::Yes);
        }
    }
    tables.values().find_map(|table| dropped_by(table, packet.hook()))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn condition(left: Value, right: &str) -> Value {
        json!({"match": {"op": "==", "left": left, "right": right}})
    }

    /// Checks a chain with the policy drop and one accept rule. `skep_table` is the name of another table.
    fn remedy(skep_table: &str, hook: &str, conditions: &[Value]) -> Option<String> {
        let expr = [conditions.to_vec(), vec![json!({"accept": null})]].concat();
        let ruleset = json!({"nftables": [
            {"chain": {"family": "ip", "table": skep_table, "name": "any"}},
            {"chain": {"family": "inet", "table": "mine", "name": "c", "type": "filter", "hook": hook, "policy": "drop"}},
            {"rule": {"family": "inet", "table": "mine", "chain": "c", "expr": expr}},
        ]});
        check(&ruleset, "eth0").map(|finding| finding.advice.explanation)
    }

    #[test]
    fn output_chain_must_accept_the_copy() {
        let state = |name: &str| condition(json!({"ct": {"key": "state"}}), name);
        let destination = condition(
            json!({"payload": {"protocol": "ip", "field": "daddr"}}),
            "192.0.2.1",
        );
        for other in [state("new"), destination] {
            let found = remedy("skep_user", "output", &[other]).unwrap();
            assert!(found.ends_with("ct state untracked accept"), "{found}");
        }
        let interface = condition(json!({"meta": {"key": "oifname"}}), "lo");
        assert_eq!(
            remedy("skep_user", "output", &[interface, state("untracked")]),
            None
        );
        // The mesh bypasses the firewall of this host.
        assert_eq!(remedy("other", "output", &[state("new")]), None);
    }

    #[test]
    fn filtered_bridge_is_reported_with_the_hosts_chain() {
        let found = |bridge: &str, verdict: &str, hook: &str| {
            let chain = format!("filter-forward-in__{bridge}");
            let finding = check_gwbridge(&json!({"nftables": [
                {"rule": {"family": "ip", "table": "docker-bridges", "chain": chain, "expr": [{verdict: null}]}},
                {"chain": {"family": "ip", "table": "mine", "name": "c", "hook": hook, "policy": "drop"}},
            ]}));
            finding.map(|finding| finding.text).unwrap_or_default()
        };
        assert!(found(GATEWAY_BRIDGE, "drop", "forward").ends_with("chain c in nftables table ip mine"));
        assert!(found(GATEWAY_BRIDGE, "drop", "input").ends_with("host ports are closed"));
        assert_eq!(found(GATEWAY_BRIDGE, "accept", "forward"), "");
        assert_eq!(found("docker0", "drop", "forward"), "");
    }

    #[test]
    fn forward_chain_must_accept_the_client() {
        let to = |name: &str| {
            let interface = condition(json!({"meta": {"key": "oifname"}}), name);
            let dnat = condition(json!({"ct": {"key": "status"}}), "dnat");
            remedy("skep_user", "forward", &[interface, dnat])
        };
        assert!(to("skep*").is_some_and(|found| found.ends_with("ct status dnat accept")));
        assert_eq!(to("docker_gwbridge"), None);
    }
}
