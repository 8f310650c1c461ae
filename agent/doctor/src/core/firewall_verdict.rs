//! Decides whether a firewall's rules let a packet pass. In case of doubt the packet passes, to avoid false
//! alarms. If a rule has an unknown condition, both outcomes are evaluated, and the more permissive one is
//! used.

use std::collections::BTreeMap;

use skep_host::core::iptables::GATEWAY_BRIDGE;

/// The first packet of a connection.
#[derive(Clone, Copy, Debug)]
pub struct Packet<'a> {
    /// `tcp` or `udp`.
    pub protocol: &'a str,
    pub port: u16,
    /// Input interface. Empty for the copy that the firewall returns to the routing mesh.
    pub from: &'a str,
    /// Output interface. `None` if the packet is for this host.
    pub to: Option<&'a str>,
}

impl Packet<'_> {
    pub fn hook(&self) -> &'static str {
        match self.to {
            None => "input",
            Some(_) if self.from.is_empty() => "output",
            Some(_) => "forward",
        }
    }

    /// The packet's conntrack state, as nft names it.
    pub fn state(&self) -> &'static str {
        if self.hook() == "output" {
            "untracked"
        } else {
            "new"
        }
    }

    /// Whether the destination was translated, which is true for clients of the routing mesh.
    pub fn is_dnat(&self) -> bool {
        self.to == Some(GATEWAY_BRIDGE)
    }
}

/// Whether a rule matches the packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RuleMatch {
    No,
    Maybe,
    Yes,
}

impl RuleMatch {
    pub fn from_bool(is_match: bool) -> RuleMatch {
        if is_match { RuleMatch::Yes } else { RuleMatch::No }
    }

    pub fn invert_if(self, is_inverted: bool) -> RuleMatch {
        match self {
            RuleMatch::Yes if is_inverted => RuleMatch::No,
            RuleMatch::No if is_inverted => RuleMatch::Yes,
            other => other,
        }
    }
}

/// Matches an interface name. `eth+` in iptables and `eth*` in nftables match all names with that prefix.
pub fn match_interface(pattern: &str, name: &str) -> RuleMatch {
    match pattern.strip_suffix(['+', '*']) {
        Some(start) => RuleMatch::from_bool(name.starts_with(start)),
        None => RuleMatch::from_bool(pattern == name),
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    Accept,
    Drop,
    Return,
    Jump(String),
    Goto(String),
    /// A non-terminating action: the rule counts, logs or marks.
    Continue,
}

#[derive(Clone, Debug)]
pub struct Rule {
    pub match_result: RuleMatch,
    pub action: Action,
    /// The rule as shown to the user.
    pub text: String,
}

#[derive(Clone, Debug, Default)]
pub struct Chain {
    /// The chain's hook, such as `input`. `None` if packets do not enter the table at this chain.
    pub hook: Option<String>,
    /// The text that shows the chain's policy to the user. `None` unless the policy is to drop.
    pub drop_policy: Option<String>,
    pub rules: Vec<Rule>,
}

/// Chains by name.
pub type Table = BTreeMap<String, Chain>;

/// What a chain does with the packet. The variants are ordered from least to most permissive.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Verdict {
    /// Holds the text of the rule that dropped the packet.
    Dropped(String),
    /// No rule of the chain decided.
    Undecided,
    Accepted,
}

/// Returns the rule that drops a packet at `hook`, if any. `table` already records which rules match that
/// packet.
pub fn dropped_by(table: &Table, hook: &str) -> Option<String> {
    let mut base_chains = table.values().filter(|chain| chain.hook.as_deref() == Some(hook));
    base_chains.find_map(|chain| match evaluate(table, &chain.rules) {
        Verdict::Dropped(rule) => Some(rule),
        Verdict::Undecided => chain.drop_policy.clone(),
        Verdict::Accepted => None,
    })
}

fn evaluate(table: &Table, rules: &[Rule]) -> Verdict {
    for (number, rule) in rules.iter().enumerate() {
        if rule.match_result == RuleMatch::No {
            continue;
        }
        // An iptables target that is not a chain, such as `LOG`, is non-terminating.
        let evaluate_chain = |chain: &String| {
            table
                .get(chain)
                .map_or(Verdict::Undecided, |chain| evaluate(table, &chain.rules))
        };
        let outcome = match &rule.action {
            Action::Continue => continue,
            Action::Accept => Verdict::Accepted,
            Action::Drop => Verdict::Dropped(rule.text.clone()),
            Action::Return => Verdict::Undecided,
            Action::Goto(chain) => evaluate_chain(chain),
            Action::Jump(chain) => match evaluate_chain(chain) {
                Verdict::Undecided => continue,
                decided => decided,
            },
        };
        return match rule.match_result {
            RuleMatch::Yes => outcome,
            _ => outcome.max(evaluate(table, &rules[number + 1..])),
        };
    }
    Verdict::Undecided
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rule(match_result: RuleMatch, action: Action) -> Rule {
        Rule {
            match_result,
            action,
            text: "the rule".to_string(),
        }
    }

    fn table(policy: Option<&str>, rules: Vec<Rule>) -> Table {
        let entry = Chain {
            hook: Some("input".to_string()),
            drop_policy: policy.map(String::from),
            rules,
        };
        let closed = Chain {
            rules: vec![rule(RuleMatch::Yes, Action::Drop)],
            ..Chain::default()
        };
        Table::from([("INPUT".to_string(), entry), ("closed".to_string(), closed)])
    }

    #[test]
    fn first_matching_rule_wins() {
        let by = |policy, rules| dropped_by(&table(policy, rules), "input");
        let closed = || Action::Jump("closed".to_string());
        assert_eq!(by(None, vec![]), None);
        assert_eq!(by(Some("policy"), vec![]).as_deref(), Some("policy"));
        let accepted = vec![
            rule(RuleMatch::Yes, Action::Accept),
            rule(RuleMatch::Yes, Action::Drop),
        ];
        assert_eq!(by(Some("policy"), accepted), None);
        let other = vec![
            rule(RuleMatch::No, Action::Accept),
            rule(RuleMatch::Yes, closed()),
        ];
        assert_eq!(by(None, other).as_deref(), Some("the rule"));
        let returned = vec![
            rule(RuleMatch::Yes, Action::Return),
            rule(RuleMatch::Yes, Action::Drop),
        ];
        assert_eq!(by(None, returned), None);
    }

    #[test]
    fn uncertain_match_is_not_reported() {
        let by = |policy, rules| dropped_by(&table(policy, rules), "input");
        assert_eq!(by(None, vec![rule(RuleMatch::Maybe, Action::Drop)]), None);
        assert_eq!(
            by(Some("policy"), vec![rule(RuleMatch::Maybe, Action::Accept)]),
            None
        );
        // The packet is dropped whether or not the rule matches.
        let anyway = vec![rule(RuleMatch::Maybe, Action::Drop)];
        assert_eq!(by(Some("policy"), anyway).as_deref(), Some("policy"));
    }
}
