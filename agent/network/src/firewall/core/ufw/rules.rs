//! Reads the rules that ufw writes to iptables for the user's commands.

use std::fmt;
use std::ops::RangeInclusive;
use std::time::Duration;

use ipnet::IpNet;
use skep_host::core::iptables::{ListedRule, Listing};

/// The chains of `ufw route` and of ufw's other commands, for IPv4 and IPv6.
pub const CHAINS: [[&str; 2]; 2] = [
    ["ufw-user-forward", "ufw-user-input"],
    ["ufw6-user-forward", "ufw6-user-input"],
];

/// How long a chain must be empty or missing until its last rules end. ufw empties its chains to change them,
/// and a reload can take tens of seconds on a busy machine.
const HOLD_TIME: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Verdict {
    #[default]
    Accept,
    Drop,
    Reject,
    Reset,
}

/// A condition that is `None` or empty matches everything.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Rule {
    pub is_ipv6: bool,
    /// Whether the rule is from `ufw route`. It then sees the destination after DNAT.
    pub is_route: bool,
    pub input: Option<String>,
    pub output: Option<String>,
    pub protocol: Option<String>,
    pub source: Option<IpNet>,
    pub destination: Option<IpNet>,
    pub source_ports: Vec<RangeInclusive<u16>>,
    pub ports: Vec<RangeInclusive<u16>>,
    pub verdict: Verdict,
    /// The rule as iptables lists it.
    pub text: String,
}

impl Rule {
    pub fn refuses(&self) -> bool {
        self.verdict != Verdict::Accept
    }
}

impl fmt::Display for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// The rules that decide about a packet, in the order of their chains.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Rules {
    pub known: Vec<Rule>,
    /// The refusing rules with a condition that no command of ufw writes.
    pub unknown: Vec<String>,
}

impl Rules {
    /// Reads the output of `iptables-save -t filter`.
    pub fn parse(saved: &str) -> Self {
        let listing = Listing::parse(saved);
        Self::read(|chain| listing.rules("filter", chain))
    }

    /// Reads the rules of [`CHAINS`].
    pub fn read<'a>(rules_of: impl Fn(&'static str) -> &'a [ListedRule]) -> Self {
        let mut rules = Self::default();
        for (chains, is_ipv6) in CHAINS.into_iter().zip([false, true]) {
            for (chain, is_route) in chains.into_iter().zip([true, false]) {
                for listed in rules_of(chain) {
                    let Some(verdict) = verdict(listed) else { continue };
                    let mut rule = Rule {
                        is_ipv6,
                        is_route,
                        verdict,
                        text: format!("-A {chain} {listed}"),
                        ..Rule::default()
                    };
                    match read_conditions(listed, &mut rule) {
                        Some(()) => rules.known.push(rule),
                        None if rule.refuses() => rules.unknown.push(rule.text),
                        None => {}
                    }
                }
            }
        }
        rules
    }

    pub fn may_refuse_ipv4(&self) -> bool {
        self.known.iter().any(|rule| rule.refuses() && !rule.is_ipv6)
    }
}

/// Returns `None` for the rules that only log or count. `ufw limit` is taken for `ufw allow`.
fn verdict(rule: &ListedRule) -> Option<Verdict> {
    match rule.target() {
        "ACCEPT" | "ufw-user-limit-accept" | "ufw6-user-limit-accept" => Some(Verdict::Accept),
        "DROP" => Some(Verdict::Drop),
        "REJECT" if rule.values("--reject-with").eq(["tcp-reset"]) => Some(Verdict::Reset),
        "REJECT" => Some(Verdict::Reject),
        _ => None,
    }
}

/// Returns `None` if a condition is unknown.
fn read_conditions(listed: &ListedRule, rule: &mut Rule) -> Option<()> {
    // nft would misread other names.
    let interface = |name: &str| (!name.contains(['"', '*', '\\'])).then(|| name.to_string());
    for option in listed.words().chunks(2) {
        match *option {
            ["-i", name] => rule.input = Some(interface(name)?),
            ["-o", name] => rule.output = Some(interface(name)?),
            ["-p", name] => rule.protocol = Some(name.to_string()),
            ["-s", network] => rule.source = Some(network.parse().ok()?),
            ["-d", network] => rule.destination = Some(network.parse().ok()?),
            ["--sport" | "--sports", list] => rule.source_ports = port_ranges(list)?,
            ["--dport" | "--dports", list] => rule.ports = port_ranges(list)?,
            ["-m", "tcp" | "udp" | "multiport" | "comment"] | ["--comment" | "-j" | "--reject-with", _] => {}
            _ => return None,
        }
    }
    Some(())
}

/// Parses a list such as `80,90:95`.
fn port_ranges(list: &str) -> Option<Vec<RangeInclusive<u16>>> {
    let range = |text: &str| {
        let (first, last) = text.split_once(':').unwrap_or((text, text));
        Some(first.parse().ok()?..=last.parse().ok()?)
    };
    list.split(',').map(range).collect()
}

/// The rules of one chain, which outlast a reload of ufw.
#[derive(Debug, Default)]
pub struct HeldChain {
    pub rules: Vec<ListedRule>,
    empty_since: Option<Duration>,
}

impl HeldChain {
    /// Records a listing. `now` is the time since any fixed point.
    pub fn update(&mut self, listed: Vec<ListedRule>, now: Duration) {
        let is_lost = listed.is_empty() && !self.rules.is_empty();
        let since = is_lost.then(|| self.empty_since.unwrap_or(now));
        self.empty_since = since.filter(|since| now < *since + HOLD_TIME);
        if self.empty_since.is_none() {
            self.rules = listed;
        }
    }

    /// Whether the chain must be listed again, even if nothing changes.
    pub fn is_held(&self) -> bool {
        self.empty_since.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rules_outlast_a_reload_but_not_their_removal() {
        let rule = ListedRule(vec!["-j".into(), "DROP".into()]);
        let mut chain = HeldChain::default();
        for (now_s, listed, kept) in [
            (0, 2, 2),
            (90, 0, 2),
            (95, 1, 1),
            (110, 0, 1),
            (169, 0, 1),
            (170, 0, 0),
        ] {
            chain.update(vec![rule.clone(); listed], Duration::from_secs(now_s));
            assert_eq!((chain.rules.len(), chain.is_held()), (kept, kept != listed));
        }
    }

    #[test]
    fn a_refusal_with_an_unknown_condition_is_not_applied() {
        for conditions in [
            "! -s 192.0.2.1/32",
            "-m set --match-set bad src",
            "-i a*b",
            "--dport x",
        ] {
            let line = format!("-A ufw-user-input {conditions} -j DROP");
            let rules = Rules::parse(&line);
            assert_eq!((rules.known, rules.unknown), (Vec::new(), vec![line]));
        }
    }
}
