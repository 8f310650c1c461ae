//! Parses the output of `nft --json list ruleset`, and finds the rules that match a given packet, with their
//! actions.

use std::collections::BTreeMap;

use serde_json::Value;
use skep_host::core::nft;

use super::firewall_verdict::{Action, Chain, Packet, Rule, RuleMatch, Table, match_interface};

/// Returns the tables, keyed by `family name`. Includes only the families that IPv4 packets traverse.
pub fn tables(ruleset: &Value, packet: &Packet<'_>) -> BTreeMap<String, Table> {
    let mut tables: BTreeMap<String, Table> = BTreeMap::new();
    for chain in nft::chains(ruleset) {
        if !["ip", "inet"].contains(&chain.family) {
            continue;
        }
        let table = format!("{} {}", chain.family, chain.table);
        let place = format!("chain {} in nftables table {table}", chain.name);
        let text = format!("a rule of {place}");
        let rules = chain.rules.iter().map(|rule| &rule["expr"]);
        let parsed = Chain {
            hook: (chain.kind == "filter").then(|| chain.hook.to_string()),
            drop_policy: (chain.policy == "drop").then(|| format!("the policy of {place}")),
            rules: rules.flat_map(|rule| parse_rule(rule, &text, packet)).collect(),
        };
        tables
            .entry(table)
            .or_default()
            .insert(chain.name.to_string(), parsed);
    }
    for (family, name) in nft::dormant_tables(ruleset) {
        tables.remove(&format!("{family} {name}"));
    }
    tables
}

fn str_field<'a>(object: &'a Value, key: &str) -> &'a str {
    object[key].as_str().unwrap_or_default()
}

/// Parses one rule. An anonymous verdict map yields one rule for each of its elements.
fn parse_rule(statements: &Value, text: &str, packet: &Packet<'_>) -> Vec<Rule> {
    let mut match_result = RuleMatch::Yes;
    let rule = |match_result, action| Rule {
        match_result,
        action,
        text: text.to_string(),
    };
    for statement in statements.as_array().into_iter().flatten() {
        if let Some(action) = verdict(statement) {
            return vec![rule(match_result, action)];
        }
        if let Some(map) = statement.get("vmap") {
            if map["data"].is_string() {
                // The elements of a named map are not looked up. Any of them may accept the packet.
                let key_match = match_expr(&map["key"], "==", &map["data"], packet);
                return vec![rule(match_result.min(key_match), Action::Accept)];
            }
            let elements = map["data"]["set"].as_array().into_iter().flatten();
            let rules = elements.filter_map(|element| {
                let element_match = match_expr(&map["key"], "==", &element[0], packet);
                Some(rule(match_result.min(element_match), verdict(&element[1])?))
            });
            return rules.collect();
        }
        let has_key = |kind: &str| !statement[kind].is_null();
        match_result = match_result.min(match statement.get("match") {
            Some(test) => match_expr(&test["left"], str_field(test, "op"), &test["right"], packet),
            None if ["counter", "log", "comment"].into_iter().any(has_key) => RuleMatch::Yes,
            None => RuleMatch::Maybe,
        });
    }
    Vec::new()
}

fn verdict(statement: &Value) -> Option<Action> {
    let (kind, value) = statement.as_object()?.iter().next()?;
    let target = || str_field(value, "target").to_string();
    match kind.as_str() {
        // The program that reads a queue may accept the packet.
        "accept" | "queue" => Some(Action::Accept),
        "drop" | "reject" => Some(Action::Drop),
        "return" => Some(Action::Return),
        "jump" => Some(Action::Jump(target())),
        "goto" => Some(Action::Goto(target())),
        _ => None,
    }
}

fn match_expr(left: &Value, operator: &str, right: &Value, packet: &Packet<'_>) -> RuleMatch {
    // A field of another protocol, such as IPv6, never matches, whatever the operator.
    let protocol = left["payload"]["protocol"].as_str();
    if protocol.is_some_and(|protocol| !["ether", "ip", "th", packet.protocol].contains(&protocol)) {
        return RuleMatch::No;
    }
    let port = u64::from(packet.port);
    let bound = right.as_u64().filter(|_| left["payload"]["field"] == "dport");
    match (operator, bound) {
        ("==" | "in", _) => match_value(left, right, packet),
        // `!` tests that none of the flags is set.
        ("!=" | "!", _) => match_value(left, right, packet).invert_if(true),
        ("<", Some(bound)) => RuleMatch::from_bool(port < bound),
        ("<=", Some(bound)) => RuleMatch::from_bool(port <= bound),
        (">", Some(bound)) => RuleMatch::from_bool(port > bound),
        (">=", Some(bound)) => RuleMatch::from_bool(port >= bound),
        _ => RuleMatch::Maybe,
    }
}

/// Whether the packet's value for `left` equals `right`, or is one of its elements.
fn match_value(left: &Value, right: &Value, packet: &Packet<'_>) -> RuleMatch {
    if let Some(values) = right["set"].as_array().or(right.as_array()) {
        let all = values.iter().map(|value| match_value(left, value, packet));
        return all.max().unwrap_or(RuleMatch::No);
    }
    // nft prints a set element that has a comment as `{"elem": {"val": ...}}`. Unwrap the value.
    let right = right["elem"].get("val").unwrap_or(right);
    // The result is unknown for a named set (`@name`), which this parser does not look up. It is also unknown
    // for the catch-all element (`*`), which matches only if no other element does.
    if right == "*" || right.as_str().is_some_and(|name| name.starts_with('@')) {
        return RuleMatch::Maybe;
    }
    let interface = |name: Option<&str>| match (right.as_str(), name) {
        (Some(pattern), Some(name)) => match_interface(pattern, name),
        _ => RuleMatch::No,
    };
    match (
        left["meta"]["key"].as_str(),
        left["ct"]["key"].as_str(),
        left["payload"]["field"].as_str(),
    ) {
        (Some("iifname" | "iif"), _, _) => interface(Some(packet.from)),
        (Some("oifname" | "oif"), _, _) => interface(packet.to),
        (Some("l4proto"), _, _) => RuleMatch::from_bool(right == packet.protocol),
        (_, _, Some("protocol")) if right.is_string() => RuleMatch::from_bool(right == packet.protocol),
        (Some("nfproto"), _, _) => RuleMatch::from_bool(right == "ipv4"),
        (_, Some("state"), _) => RuleMatch::from_bool(right == packet.state()),
        (_, Some("status"), _) => RuleMatch::from_bool(packet.is_dnat() && right == "dnat"),
        (_, _, Some("dport")) => match_port(right, packet.port),
        _ => RuleMatch::Maybe,
    }
}

fn match_port(right: &Value, port: u16) -> RuleMatch {
    let port = u64::from(port);
    let range = &right["range"];
    match (right.as_u64(), range[0].as_u64(), range[1].as_u64()) {
        (Some(number), _, _) => RuleMatch::from_bool(number == port),
        (_, Some(first), Some(last)) => RuleMatch::from_bool((first..=last).contains(&port)),
        _ => RuleMatch::Maybe,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::core::firewall_verdict::dropped_by;

    /// The output of nft 1.0.6 for a typical server's table.
    const RULESET: &str = r#"{"nftables": [
        {"chain": {"family": "inet", "table": "filter", "name": "input", "type": "filter", "hook": "input", "prio": 0, "policy": "drop"}},
        {"rule": {"family": "inet", "table": "filter", "chain": "input", "expr": [{"vmap": {"key": {"ct": {"key": "state"}},
            "data": {"set": [["invalid", {"drop": null}], ["established", {"accept": null}], ["related", {"accept": null}]]}}}]}},
        {"rule": {"family": "inet", "table": "filter", "chain": "input", "expr": [
            {"match": {"op": "==", "left": {"meta": {"key": "iifname"}}, "right": "lo"}}, {"accept": null}]}},
        {"rule": {"family": "inet", "table": "filter", "chain": "input", "expr": [
            {"match": {"op": "==", "left": {"meta": {"key": "iifname"}}, "right": "eth*"}},
            {"match": {"op": "==", "left": {"payload": {"protocol": "tcp", "field": "dport"}}, "right": {"set": [22, {"range": [80, 90]}]}}},
            {"accept": null}]}},
        {"rule": {"family": "inet", "table": "filter", "chain": "input", "expr": [
            {"match": {"op": "==", "left": {"payload": {"protocol": "ip", "field": "saddr"}}, "right": {"prefix": {"addr": "10.0.0.0", "len": 8}}}},
            {"match": {"op": "==", "left": {"payload": {"protocol": "udp", "field": "dport"}}, "right": 4789}}, {"accept": null}]}},
        {"rule": {"family": "inet", "table": "filter", "chain": "input", "expr": [
            {"match": {"op": "==", "left": {"meta": {"key": "l4proto"}}, "right": {"set": ["icmp", "ipv6-icmp"]}}}, {"accept": null}]}},
        {"rule": {"family": "inet", "table": "filter", "chain": "input", "expr": [
            {"match": {"op": "in", "left": {"ct": {"key": "status"}}, "right": "dnat"}}, {"accept": null}]}},
        {"rule": {"family": "inet", "table": "filter", "chain": "input", "expr": [{"limit": {"rate": 5, "burst": 5, "per": "second"}},
            {"counter": {"packets": 0, "bytes": 0}}, {"log": {"prefix": "x"}}, {"reject": {"type": "icmpx", "expr": "admin-prohibited"}}]}}
    ]}"#;

    #[test]
    fn unmatched_packets_are_dropped() {
        let ruleset: Value = serde_json::from_str(RULESET).unwrap();
        let dropped = |protocol, port| {
            let packet = Packet {
                protocol,
                port,
                from: "eth0",
                to: None,
            };
            dropped_by(&tables(&ruleset, &packet)["inet filter"], "input")
        };
        assert_eq!(dropped("tcp", 85), None);
        // The other nodes may be in the allowed range.
        assert_eq!(dropped("udp", 4789), None);
        for (protocol, port) in [("tcp", 2377), ("udp", 7946), ("udp", 85)] {
            assert_eq!(
                dropped(protocol, port).as_deref(),
                Some("the policy of chain input in nftables table inet filter")
            );
        }
    }

    const PACKET: Packet<'static> = Packet {
        protocol: "tcp",
        port: 2377,
        from: "eth0",
        to: None,
    };

    fn dport(protocol: &str) -> Value {
        json!({"payload": {"protocol": protocol, "field": "dport"}})
    }

    /// Whether a rule with one condition matches `PACKET`.
    fn matched(left: &Value, operator: &str, right: Value) -> RuleMatch {
        let statements = json!([{"match": {"op": operator, "left": left, "right": right}}, {"accept": null}]);
        parse_rule(&statements, "", &PACKET)[0].match_result
    }

    #[test]
    fn operators_are_evaluated() {
        for (operator, expected) in [
            ("<", [false, false, true]),
            ("<=", [false, true, true]),
            (">", [true, false, false]),
            (">=", [true, true, false]),
            ("!=", [true, false, true]),
        ] {
            let found = [2376, 2377, 2378].map(|bound| matched(&dport("tcp"), operator, json!(bound)));
            assert_eq!(found, expected.map(RuleMatch::from_bool), "{operator}");
        }
        let state = json!({"ct": {"key": "state"}});
        assert_eq!(
            matched(&state, "!", json!(["established", "related"])),
            RuleMatch::Yes
        );
        let protocol = json!({"meta": {"key": "l4proto"}});
        assert_eq!(matched(&protocol, ">", json!("icmp")), RuleMatch::Maybe);
    }

    #[test]
    fn fields_of_other_protocols_never_match() {
        for operator in ["==", "!=", ">"] {
            assert_eq!(
                matched(&dport("udp"), operator, json!(53)),
                RuleMatch::No,
                "{operator}"
            );
        }
        let source = json!({"payload": {"protocol": "ip6", "field": "saddr"}});
        assert_eq!(matched(&source, "!=", json!("::1")), RuleMatch::No);
    }

    #[test]
    fn the_protocol_in_the_ip_header_is_evaluated() {
        let protocol = json!({"payload": {"protocol": "ip", "field": "protocol"}});
        assert_eq!(matched(&protocol, "==", json!("icmp")), RuleMatch::No);
        assert_eq!(matched(&protocol, "!=", json!("icmp")), RuleMatch::Yes);
        assert_eq!(
            matched(&protocol, "==", json!({"set": ["udp", "tcp"]})),
            RuleMatch::Yes
        );
        // nft prints a number if the host has no name for it.
        assert_eq!(matched(&protocol, "==", json!(6)), RuleMatch::Maybe);
        let next_header = json!({"payload": {"protocol": "ip6", "field": "nexthdr"}});
        assert_eq!(matched(&next_header, "==", json!("tcp")), RuleMatch::No);
    }

    #[test]
    fn named_sets_may_match() {
        for left in [
            json!({"meta": {"key": "iifname"}}),
            json!({"meta": {"key": "l4proto"}}),
            json!({"ct": {"key": "state"}}),
            dport("tcp"),
        ] {
            for operator in ["==", "!="] {
                assert_eq!(
                    matched(&left, operator, json!("@mine")),
                    RuleMatch::Maybe,
                    "{left} {operator}"
                );
            }
        }
    }

    #[test]
    fn named_verdict_maps_may_accept() {
        for (protocol, expected) in [("tcp", RuleMatch::Maybe), ("udp", RuleMatch::No)] {
            let statements = json!([{"vmap": {"key": dport(protocol), "data": "@mine"}}]);
            let rules = parse_rule(&statements, "", &PACKET);
            assert_eq!(rules[0].match_result, expected);
            assert_eq!(rules[0].action, Action::Accept);
        }
    }

    #[test]
    fn commented_and_catch_all_elements_can_match() {
        let interface = json!({"meta": {"key": "iifname"}});
        let commented = json!({"set": ["lo", {"elem": {"val": "eth0", "comment": "uplink"}}]});
        assert_eq!(matched(&interface, "==", commented), RuleMatch::Yes);
        let statements =
            json!([{"vmap": {"key": {"ct": {"key": "state"}}, "data": {"set": [["*", {"accept": null}]]}}}]);
        assert_eq!(
            parse_rule(&statements, "", &PACKET)[0].match_result,
            RuleMatch::Maybe
        );
    }
}
