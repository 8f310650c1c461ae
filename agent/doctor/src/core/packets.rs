//! Decides whether a firewall's rules let a packet pass. In case of doubt the packet passes, so that users do not search for a fault
//! that does not exist. If a rule has an unknown condition, both outcomes are tried, and the more permissive one counts.

use std::collections::BTreeMap;

/// The first packet of a connection.
#[derive(Clone, Copy, Debug)]
pub struct Packet<'a> {
    /// `tcp` or `udp`.
    pub protocol: &'a str,
    pub port: u16,
    /// Input interface.
    pub from: &'a str,
    /// Output interface. `None` if the packet is for this host.
    pub to: Option<&'a str>,
}

impl Packet<'_> {
    pub fn hook(&self) -> &'static str {
        if self.to.is_some() { "forward" } else { "input" }
    }
}

/// Whether a rule matches the packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fit {
    No,
    Maybe,
    Yes,
}

impl Fit {
    pub fn of(fits: bool) -> Fit {
        if fits { Fit::Yes } else { Fit::No }
    }

    pub fn unless(self, is_inverted: bool) -> Fit {
        match self {
            Fit::Yes if is_inverted => Fit::No,
            Fit::No if is_inverted => Fit::Yes,
            other => other,
        }
    }
}

/// Matches an interface name. `eth+` in iptables and `eth*` in nftables match all names with that prefix.
pub fn fits_interface(pattern: &str, name: &str) -> Fit {
    match pattern.strip_suffix(['+', '*']) {
        Some(start) => Fit::of(name.starts_with(start)),
        None => Fit::of(pattern == name),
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
    Nothing,
}

#[derive(Clone, Debug)]
pub struct Rule {
    pub fit: Fit,
    pub action: Action,
    /// The rule as shown to the user.
    pub text: String,
}

#[derive(Clone, Debug, Default)]
pub struct Chain {
    /// `input` or `forward`, if packets enter the table here.
    pub hook: Option<String>,
    /// If the chain's policy is to drop, the policy as shown to the user.
    pub drops_rest: Option<String>,
    pub rules: Vec<Rule>,
}

/// Chains by name.
pub type Table = BTreeMap<String, Chain>;

/// Ordered from least to most permissive.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Fate {
    /// Holds the text of the rule that dropped the packet.
    Dropped(String),
    /// No rule of the chain decided.
    Through,
    Accepted,
}

/// Returns the rule that drops the packet for which the table was parsed.
pub fn dropped_by(table: &Table, hook: &str) -> Option<String> {
    let entries = table.values().filter(|chain| chain.hook.as_deref() == Some(hook));
    let mut dropped = entries.filter_map(|chain| match fate(table, &chain.rules) {
        Fate::Dropped(rule) => Some(rule),
        Fate::Through => chain.drops_rest.clone(),
        Fate::Accepted => None,
    });
    dropped.next()
}

fn fate(table: &Table, rules: &[Rule]) -> Fate {
    for (number, rule) in rules.iter().enumerate() {
        if rule.fit == Fit::No {
            continue;
        }
        let of = |chain: &String| {
            table
                .get(chain)
                .map_or(Fate::Through, |chain| fate(table, &chain.rules))
        };
        let outcome = match &rule.action {
            Action::Nothing => continue,
            Action::Accept => Fate::Accepted,
            Action::Drop => Fate::Dropped(rule.text.clone()),
            Action::Return => Fate::Through,
            Action::Goto(chain) => of(chain),
            Action::Jump(chain) => match of(chain) {
                Fate::Through => continue,
                decided => decided,
            },
        };
        return match rule.fit {
            Fit::Yes => outcome,
            _ => outcome.max(fate(table, &rules[number + 1..])),
        };
    }
    Fate::Through
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rule(fit: Fit, action: Action) -> Rule {
        Rule {
            fit,
            action,
            text: "the rule".to_string(),
        }
    }

    fn table(policy: Option<&str>, rules: Vec<Rule>) -> Table {
        let entry = Chain {
            hook: Some("input".to_string()),
            drops_rest: policy.map(String::from),
            rules,
        };
        let closed = Chain {
            rules: vec![rule(Fit::Yes, Action::Drop)],
            ..Chain::default()
        };
        Table::from([("INPUT".to_string(), entry), ("closed".to_string(), closed)])
    }

    #[test]
    fn the_first_rule_that_fits_decides() {
        let by = |policy, rules| dropped_by(&table(policy, rules), "input");
        let closed = || Action::Jump("closed".to_string());
        assert_eq!(by(None, vec![]), None);
        assert_eq!(by(Some("policy"), vec![]).as_deref(), Some("policy"));
        let accepted = vec![rule(Fit::Yes, Action::Accept), rule(Fit::Yes, Action::Drop)];
        assert_eq!(by(Some("policy"), accepted), None);
        let other = vec![rule(Fit::No, Action::Accept), rule(Fit::Yes, closed())];
        assert_eq!(by(None, other).as_deref(), Some("the rule"));
        let returned = vec![rule(Fit::Yes, Action::Return), rule(Fit::Yes, Action::Drop)];
        assert_eq!(by(None, returned), None);
    }

    #[test]
    fn doubt_is_no_fault() {
        let by = |policy, rules| dropped_by(&table(policy, rules), "input");
        assert_eq!(by(None, vec![rule(Fit::Maybe, Action::Drop)]), None);
        assert_eq!(by(Some("policy"), vec![rule(Fit::Maybe, Action::Accept)]), None);
        // The packet is dropped whether or not the rule matches.
        let anyway = vec![rule(Fit::Maybe, Action::Drop)];
        assert_eq!(by(Some("policy"), anyway).as_deref(), Some("policy"));
    }
}
