//! Reads rules as `iptables-save` prints them, and finds the clients whose first packet a rule matches. The options are those of
//! iptables(8) and iptables-extensions(8).

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnet::IpNet;
use skep_host::core::iptables::words;
use skep_network::core::clients::Clients;

/// The match modules that add no condition beyond their options.
const PLAIN_MODULES: [&str; 8] = [
    "tcp",
    "udp",
    "sctp",
    "multiport",
    "conntrack",
    "state",
    "iprange",
    "comment",
];
/// The targets after which the packet continues with the next rule.
const PASSIVE: [&str; 8] = [
    "LOG", "NFLOG", "MARK", "CONNMARK", "TCPMSS", "TRACE", "AUDIT", "SET",
];
/// The comments that mark Skep's own rules. These rules do not restrict clients.
const OWN_COMMENTS: [&str; 2] = ["skep", "skep-move"];

/// The first packet of a connection to a published port, as the chain `DOCKER-USER` sees it: after Docker has changed its destination.
#[derive(Clone, Debug)]
pub struct Packet<'a> {
    /// `tcp`, `udp` or `sctp`.
    pub protocol: &'a str,
    /// The port that the client connected to. `None` stands for any port that no rule mentions.
    pub dialed_port: Option<u16>,
    pub port: Option<u16>,
    /// The possible destination addresses before DNAT. The set is empty if they are unknown.
    pub dialed: Clients,
    /// The possible destination addresses after DNAT. The set is empty if they are unknown.
    pub destination: Clients,
    pub from_interface: &'a str,
    /// The outgoing interface, if known.
    pub to_interface: Option<&'a str>,
}

/// Whether a rule matches a packet. A rule's result is the minimum of the results of its conditions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fit {
    No,
    /// Ordinary clients do not match, but a client could, for example by choosing its source port.
    Unusual,
    /// The result depends on something that an allow list cannot express, such as a rate.
    Maybe,
    Yes,
}

impl Fit {
    fn of(is_match: bool) -> Fit {
        if is_match { Fit::Yes } else { Fit::No }
    }

    fn inverted(self) -> Fit {
        match self {
            Fit::No => Fit::Yes,
            Fit::Yes => Fit::No,
            Fit::Unusual | Fit::Maybe => Fit::Maybe,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    Accept,
    Drop,
    Return,
    /// The target may also be an extension that Skep does not know, such as `NFQUEUE`.
    Jump(String),
    Goto(String),
}

#[derive(Clone, Debug)]
struct Condition {
    is_inverted: bool,
    option: String,
    values: Vec<String>,
}

#[derive(Clone, Debug)]
pub struct Rule {
    pub text: String,
    pub action: Action,
    conditions: Vec<Condition>,
}

/// The rules of each chain, without those that cannot affect the verdict.
pub type Chains = BTreeMap<String, Vec<Rule>>;

pub fn chains(saved: &str) -> Chains {
    let mut chains = Chains::new();
    for line in saved.lines() {
        let name = |rest: &str| rest.split(' ').next().unwrap_or_default().to_string();
        if let Some(rest) = line.strip_prefix(':') {
            chains.entry(name(rest)).or_default();
        } else if let Some(rest) = line.strip_prefix("-A ") {
            chains.entry(name(rest)).or_default().extend(Rule::read(line));
        }
    }
    chains
}

impl Rule {
    /// Returns `None` for a rule that decides nothing, and for Skep's own rules.
    fn read(line: &str) -> Option<Rule> {
        let mut words = words(line).into_iter().skip(2);
        let (mut conditions, mut is_inverted) = (Vec::<Condition>::new(), false);
        let action = loop {
            let word = words.next()?;
            match word.as_str() {
                "!" => is_inverted = true,
                "--comment" if OWN_COMMENTS.contains(&words.next()?.as_str()) => return None,
                // The guard above has already consumed the comment's text.
                "--comment" => {}
                "-g" => break Action::Goto(words.next()?),
                "-j" => match words.next()?.as_str() {
                    "ACCEPT" => break Action::Accept,
                    "DROP" | "REJECT" => break Action::Drop,
                    "RETURN" => break Action::Return,
                    target if PASSIVE.contains(&target) => return None,
                    target => break Action::Jump(target.to_string()),
                },
                option if option.starts_with('-') => conditions.push(Condition {
                    is_inverted: std::mem::take(&mut is_inverted),
                    option: option.to_string(),
                    values: Vec::new(),
                }),
                value => conditions.last_mut()?.values.push(value.to_string()),
            }
        };
        Some(Rule {
            text: line.to_string(),
            action,
            conditions,
        })
    }

    /// Returns the source addresses that the rule selects, and whether its other conditions match.
    pub fn matches(&self, packet: &Packet<'_>) -> (Clients, Fit) {
        let (mut sources, mut fit) = (Clients::all(), Fit::Yes);
        for condition in &self.conditions {
            let value = condition.values.first().map_or("", String::as_str);
            let is_source = matches!(condition.option.as_str(), "-s" | "--src-range" | "--ctorigsrc");
            match (addresses(value).filter(|_| is_source), condition.is_inverted) {
                (Some(named), false) => sources = sources.and(&named),
                (Some(named), true) => sources = sources.without(&named),
                (None, false) => fit = fit.min(condition.fit(value, packet)),
                (None, true) => fit = fit.min(condition.fit(value, packet).inverted()),
            }
        }
        (sources, fit)
    }
}

impl Condition {
    fn fit(&self, value: &str, packet: &Packet<'_>) -> Fit {
        let has = |list: &str, word: &str| list.split(',').any(|other| other == word);
        match self.option.as_str() {
            "-m" if PLAIN_MODULES.contains(&value) => Fit::Yes,
            "-p" | "--ctproto" => Fit::of(match value {
                "all" | "0" => true,
                "6" => packet.protocol == "tcp",
                "17" => packet.protocol == "udp",
                "132" => packet.protocol == "sctp",
                name => packet.protocol == name,
            }),
            "-i" => Fit::of(is_interface(value, packet.from_interface)),
            "-o" => packet
                .to_interface
                .map_or(Fit::Maybe, |name| Fit::of(is_interface(value, name))),
            "-d" | "--dst-range" | "--ctreplsrc" => covers(value, &packet.destination),
            "--ctorigdst" => covers(value, &packet.dialed),
            "--dport" | "--dports" | "--ctreplsrcport" => has_port(value, packet.port),
            "--ctorigdstport" => has_port(value, packet.dialed_port),
            // Clients choose their source ports from 1024 upwards.
            "--sport" | "--sports" | "--ctorigsrcport" if matches!(value, "1024:65535" | "0:65535") => {
                Fit::Yes
            }
            "--sport" | "--sports" | "--ctorigsrcport" | "-f" => Fit::Unusual,
            "--ctstate" | "--state" => Fit::of(has(value, "NEW") || has(value, "DNAT")),
            "--ctdir" => Fit::of(value == "ORIGINAL"),
            "--tcp-flags" => {
                let of_first_packet = if has(value, "SYN") || value == "ALL" {
                    "SYN"
                } else {
                    "NONE"
                };
                Fit::of(self.values.get(1).is_some_and(|set| set == of_first_packet))
            }
            _ => Fit::Maybe,
        }
    }
}

fn is_interface(pattern: &str, name: &str) -> bool {
    pattern
        .strip_suffix('+')
        .map_or(pattern == name, |start| name.starts_with(start))
}

/// Parses an address, a network or a range. Returns `None` for a mask such as `255.0.255.0`.
pub fn addresses(text: &str) -> Option<Clients> {
    if let Ok(network) = text.parse::<IpNet>() {
        return Some(Clients::of([network]));
    }
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let (first, last): (IpAddr, IpAddr) = (first.parse().ok()?, last.parse().ok()?);
    Some(Clients::range(first, last))
}

/// Returns `Yes` if `text` covers all `possible` addresses, `No` if it covers none, and `Maybe` otherwise.
fn covers(text: &str, possible: &Clients) -> Fit {
    match addresses(text) {
        Some(named) if Clients::all_v4() == named || Clients::all_v6() == named => Fit::Yes,
        _ if possible.is_empty() => Fit::Maybe,
        Some(named) if possible.without(&named).is_empty() => Fit::Yes,
        Some(named) if possible.and(&named).is_empty() => Fit::No,
        _ => Fit::Maybe,
    }
}

fn has_port(list: &str, port: Option<u16>) -> Fit {
    let fit = |range: &str| {
        let (first, last) = range.split_once(':').unwrap_or((range, range));
        match (first.parse::<u16>(), last.parse::<u16>()) {
            (Ok(first), Ok(last)) => Fit::of(port.is_some_and(|port| (first..=last).contains(&port))),
            _ => Fit::Maybe,
        }
    };
    list.split(',').map(fit).max().unwrap_or(Fit::No)
}
