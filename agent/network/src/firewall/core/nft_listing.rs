//! Reads nft's listing of a chain into the type that iptables' listing has.
//!
//! iptables refuses to list a chain once another program has added a rule with nft that iptables cannot
//! express. NetBird 0.30 does that. iptables can still check, insert and delete rules in such a chain.
//!
//! nft does not print the options of iptables' extensions, which include comments. So Skep's rules are
//! recognized by their other matches. Of all other rules, only the target, the destination and the
//! interfaces are kept, and whether there are more conditions.

use serde_json::Value;
use skep_host::core::iptables::{ListedChain, ListedRule};
use skep_host::core::nft;
use skep_model::GWBRIDGE;

use crate::firewall::core::docker_user::{accept_rule, jump_rule};
use crate::firewall::core::host_port_rule;
use crate::firewall::core::iptables_rules::{Chain, forwarded_rule};
use crate::links::core::interfaces::{HOST_NAME, NAME_PREFIX};

/// Reads the output of `nft --json list chain` for `chain`.
pub fn read_chain(chain: Chain, listing: &Value) -> ListedChain {
    let chains = nft::chains(listing);
    let mut rules = Vec::from_iter(
        chains
            .iter()
            .flat_map(|chain| &chain.rules)
            .map(|rule| read_rule(rule)),
    );
    // The administrator's rules for Skep's interfaces may look like Skep's, which come later. Without this
    // step, every check would take them for duplicates, and fail to delete them.
    for own in Chain::Forward.rules() {
        for rule in rules.iter_mut().rev().filter(|rule| rule.0 == own).skip(1) {
            rule.0 = CONDITION
                .into_iter()
                .chain(["-j", "ACCEPT"])
                .map(str::to_string)
                .collect();
        }
    }
    ListedChain {
        table: "filter".to_string(),
        name: chain.name().to_string(),
        policy: (chains.iter().find(|chain| !chain.policy.is_empty()))
            .map(|chain| chain.policy.to_uppercase()),
        rules,
    }
}

/// Reads a rule object of `nft --json`.
pub fn read_rule(rule: &Value) -> ListedRule {
    let rule = Rule::parse(rule["expr"].as_array().map_or(&[], Vec::as_slice));
    ListedRule(rule.as_own().unwrap_or_else(|| rule.as_other()))
}

/// Stands for the other conditions of another program's rule.
const CONDITION: [&str; 2] = ["-m", "nft"];

#[derive(Default)]
struct Rule<'a> {
    /// The field, the operator and the value of each of nft's own matches. Unknown parts are empty.
    matches: Vec<[&'a str; 3]>,
    /// The names of the iptables extensions. Any other statement has an empty name.
    extensions: Vec<&'a str>,
    target: Option<&'a str>,
}

impl<'a> Rule<'a> {
    fn parse(statements: &'a [Value]) -> Self {
        let text = |value: &'a Value| value.as_str().unwrap_or_default();
        let mut rule = Self::default();
        for (kind, value) in statements.iter().filter_map(Value::as_object).flatten() {
            match kind.as_str() {
                "counter" => {}
                "accept" => rule.target = Some("ACCEPT"),
                "drop" => rule.target = Some("DROP"),
                "reject" => rule.target = Some("REJECT"),
                "return" => rule.target = Some("RETURN"),
                "jump" | "goto" => rule.target = value["target"].as_str(),
                "xt" if value["type"] == "target" => rule.target = value["name"].as_str(),
                "match" => {
                    let left = &value["left"];
                    let field = left["meta"].get("key").unwrap_or(&left["payload"]["field"]);
                    rule.matches
                        .push([field, &value["op"], &value["right"]].map(text));
                }
                _ => rule.extensions.push(text(&value["name"])),
            }
        }
        rule
    }

    /// Returns the `iptables` arguments if this is one of Skep's rules for forwarded packets.
    fn as_own(&self) -> Option<Vec<String>> {
        let is_skep = |pattern: &str| pattern.strip_suffix('*') == Some(NAME_PREFIX);
        let mut forward = Chain::Forward.rules().into_iter();
        // Every rule of Skep's has a comment. Older versions of nft do not name the extensions.
        match (self.matches.as_slice(), self.extensions.as_slice(), self.target?) {
            (&[["iifname", "==", name]], &[_], "ACCEPT") if is_skep(name) => forward.next(),
            (&[["oifname", "==", name]], &[_, _], "ACCEPT") if is_skep(name) => forward.nth(1),
            (&[["iifname", "==", GWBRIDGE], ["oifname", "!=", GWBRIDGE]], &[_], "ACCEPT") => forward.nth(2),
            (&[["oifname", "==", GWBRIDGE]], &[_, _], "ACCEPT") => forward.nth(3),
            (&[["iifname", "!=", HOST_NAME], ["oifname", "==", bridge]], &[_, _], "ACCEPT") => {
                Some(host_port_rule::rule(bridge))
            }
            (&[["oifname", "!=", HOST_NAME], ["daddr", "==", address]], &[_, _], "ACCEPT") => {
                address.parse().ok().map(accept_rule)
            }
            (&[["daddr", "==", address]], &["conntrack", "comment"], "DOCKER-USER") => {
                address.parse().ok().map(jump_rule)
            }
            (&[], &["connmark", "comment"], "ACCEPT") => Some(forwarded_rule()),
            _ => None,
        }
    }

    fn as_other(&self) -> Vec<String> {
        let mut options = Vec::new();
        for (field, option) in [("daddr", "-d"), ("iifname", "-i"), ("oifname", "-o")] {
            options.extend(self.matches.iter().find_map(|matched| match *matched {
                [name, _, value] if name != field || value.is_empty() => None,
                [_, "==", value] => Some(vec![option, value]),
                [_, "!=", value] => Some(vec!["!", option, value]),
                _ => None,
            }));
        }
        if options.len() < self.matches.len() + self.extensions.len() {
            options.push(CONDITION.to_vec());
        }
        options.extend(self.target.map(|target| vec!["-j", target]));
        options.into_iter().flatten().map(str::to_string).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use serde_json::json;

    use super::*;
    use crate::firewall::core::docker_user::{AcceptChange, has_rules, plan_accept};
    use crate::firewall::core::iptables_rules::{ForwardChange, first_filter, plan_forward};

    const ADDRESS: Option<Ipv4Addr> = Some(Ipv4Addr::new(172, 18, 0, 2));

    /// Returns a rule's statements as nft 1.0.6 and 1.1.7 print them.
    fn statements(name: &str) -> Value {
        let meta = |key: &str, op: &str, name: &str| json!({"match": {"op": op, "left": {"meta": {"key": key}}, "right": name}});
        let xt = |name: &str| json!({"xt": {"type": "match", "name": name}});
        let daddr = json!({"match": {"op": "==", "left": {"payload": {"protocol": "ip", "field": "daddr"}}, "right": "172.18.0.2"}});
        let state = json!({"match": {"op": "in", "left": {"ct": {"key": "state"}}, "right": ["established", "related"]}});
        let counter = json!({"counter": {"packets": 0, "bytes": 0}});
        let accept = json!({"accept": null});
        let (conntrack, comment) = (xt("conntrack"), xt("comment"));
        match name {
            "netbird" => json!([meta("oifname", "==", "wt0"), state, counter, accept]),
            "from" => json!([meta("iifname", "==", "skep*"), comment, counter, accept]),
            "bridge" => json!([
                meta("iifname", "==", GWBRIDGE),
                meta("oifname", "!=", GWBRIDGE),
                comment,
                counter,
                accept
            ]),
            "to" => json!([
                meta("oifname", "==", "skep*"),
                conntrack,
                comment,
                counter,
                accept
            ]),
            "return" => json!([
                meta("oifname", "==", GWBRIDGE),
                conntrack,
                comment,
                counter,
                accept
            ]),
            "mesh" => json!([
                meta("oifname", "!=", "skep0"),
                daddr,
                conntrack,
                comment,
                counter,
                accept
            ]),
            "jump" => json!([daddr, conntrack, comment, counter, {"jump": {"target": "DOCKER-USER"}}]),
            "reject" => json!([counter, {"xt": {"type": "target", "name": "REJECT"}}]),
            "drop" => json!([state, {"drop": null}]),
            chain => json!([counter, {"jump": {"target": chain}}]),
        }
    }

    fn listed(chain: Chain, rules: &str) -> ListedChain {
        let mut objects = vec![json!({"chain": {"policy": "drop"}})];
        objects.extend(
            rules
                .split(' ')
                .map(|name| json!({"rule": {"expr": statements(name)}})),
        );
        read_chain(chain, &json!({"nftables": objects}))
    }

    #[test]
    fn missing_rules_get_their_usual_positions() {
        let forward = listed(Chain::Forward, "netbird DOCKER-USER DOCKER-FORWARD reject");
        assert!(forward.has_drop_policy(), "{forward:?}");
        assert_eq!(first_filter(&forward), Some(Chain::DockerUser));
        assert_eq!(plan_forward(&forward), ForwardChange::InsertAt(4));
        assert_eq!(plan_accept(&forward, true, ADDRESS).missing[0].0, 3);
        let too_late = listed(Chain::Forward, "netbird reject from to bridge return");
        assert_eq!(plan_forward(&too_late), ForwardChange::InsertAt(2));
    }

    #[test]
    fn own_rules_are_recognized() {
        for rules in [
            "netbird DOCKER-USER mesh DOCKER-FORWARD from to bridge return reject",
            "jump mesh netbird drop return bridge to from",
            // The first rule is the administrator's.
            "from netbird DOCKER-USER mesh DOCKER-FORWARD from to bridge return",
        ] {
            let forward = listed(Chain::Forward, rules);
            assert_eq!(plan_forward(&forward), ForwardChange::Keep, "{forward:?}");
            assert_eq!(
                plan_accept(&forward, true, ADDRESS),
                AcceptChange::default(),
                "{forward:?}"
            );
        }
    }

    #[test]
    fn only_rules_that_may_refuse_count_in_docker_user() {
        assert!(has_rules(&listed(Chain::DockerUser, "netbird drop").rules));
        assert!(!has_rules(&listed(Chain::DockerUser, "netbird").rules));
    }
}
