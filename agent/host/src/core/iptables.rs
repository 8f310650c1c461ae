//! Parses the output of `iptables-save` and `iptables -S`, and recognizes Docker's bridges in it.

use std::fmt;

pub const GATEWAY_BRIDGE: &str = "docker_gwbridge";

const DEFAULT_BRIDGE: &str = "docker0";

/// The chains of one or more tables.
#[derive(Debug, Default)]
pub struct Listing {
    pub chains: Vec<ListedChain>,
    /// The comments in which iptables says that it cannot list all of a table, each with that table's name.
    pub omissions: Vec<(String, String)>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ListedChain {
    pub table: String,
    pub name: String,
    /// `ACCEPT` or `DROP`. Only a built-in chain has a policy.
    pub policy: Option<String>,
    pub rules: Vec<ListedRule>,
}

/// The arguments of a rule, without `-A CHAIN` and without quotes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListedRule(pub Vec<String>);

impl Listing {
    /// Skips unknown lines. The output of `iptables -S` names no table, and counts as the table `filter`.
    pub fn parse(text: &str) -> Self {
        let mut listing = Self::default();
        let mut table = "filter";
        for line in text.lines() {
            if let Some(name) = line.strip_prefix('*') {
                table = name;
            } else if let Some((name, _)) = line
                .strip_prefix("# Table `")
                .and_then(|rest| rest.split_once('\''))
            {
                listing.omissions.push((name.to_string(), line.to_string()));
            } else if let Some(rule) = line.strip_prefix("-A ") {
                let mut words = split_words(rule.trim_end());
                listing
                    .entry(table, &words.remove(0))
                    .rules
                    .push(ListedRule(words));
            } else if let Some(declaration) = [":", "-P ", "-N "]
                .iter()
                .find_map(|head| line.strip_prefix(head))
            {
                let mut words = declaration.split(' ');
                let chain = listing.entry(table, words.next().unwrap_or_default());
                chain.policy = words.next().filter(|policy| *policy != "-").map(str::to_string);
            }
        }
        listing
    }

    fn entry(&mut self, table: &str, name: &str) -> &mut ListedChain {
        let found = self
            .chains
            .iter()
            .position(|chain| chain.name == name && chain.table == table);
        let at = found.unwrap_or_else(|| {
            self.chains.push(ListedChain {
                table: table.to_string(),
                name: name.to_string(),
                ..ListedChain::default()
            });
            self.chains.len() - 1
        });
        &mut self.chains[at]
    }

    pub fn table(&self, name: &'static str) -> impl Iterator<Item = &ListedChain> {
        self.chains.iter().filter(move |chain| chain.table == name)
    }

    /// Empty if there is no such chain.
    pub fn rules(&self, table: &'static str, chain: &str) -> &[ListedRule] {
        let found = self.table(table).find(|other| other.name == chain);
        found.map_or(&[], |chain| &chain.rules)
    }
}

impl ListedChain {
    /// Parses the output of `iptables -S CHAIN`.
    pub fn parse(text: &str) -> Self {
        Listing::parse(text).chains.pop().unwrap_or_default()
    }

    pub fn has_drop_policy(&self) -> bool {
        self.policy.as_deref() == Some("DROP")
    }
}

impl ListedRule {
    pub fn words(&self) -> Vec<&str> {
        self.0.iter().map(String::as_str).collect()
    }

    /// The word after each `option`.
    pub fn values(&self, option: &'static str) -> impl Iterator<Item = &str> {
        let pairs = self.0.windows(2).filter(move |pair| pair[0] == option);
        pairs.map(|pair| pair[1].as_str())
    }

    /// The value of `-j`; empty without one.
    pub fn target(&self) -> &str {
        self.values("-j").last().unwrap_or_default()
    }

    pub fn has_comment(&self, text: &str) -> bool {
        self.values("--comment").any(|comment| comment == text)
    }
}

impl fmt::Display for ListedRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let quoted = |word: &String| match word.contains([' ', '"']) {
            true => format!("{word:?}"),
            false => word.clone(),
        };
        f.write_str(&Vec::from_iter(self.0.iter().map(quoted)).join(" "))
    }
}

/// Whether Docker created this interface for containers. Docker names its bridges after the first twelve
/// digits of the network's id.
pub fn is_docker_bridge(interface: &str) -> bool {
    let id = interface.strip_prefix("br-");
    matches!(interface, GATEWAY_BRIDGE | DEFAULT_BRIDGE)
        || id.is_some_and(|id| id.len() == 12 && id.bytes().all(|digit| digit.is_ascii_hexdigit()))
}

/// Splits a rule into words. A quoted string, such as a comment or a log prefix, is one word.
fn split_words(rule: &str) -> Vec<String> {
    let mut words = Vec::new();
    let mut word = String::new();
    let mut is_quoted = false;
    let mut characters = rule.chars();
    while let Some(character) = characters.next() {
        match character {
            '\\' if is_quoted => word.extend(characters.next()),
            '"' => is_quoted = !is_quoted,
            ' ' if !is_quoted => words.push(std::mem::take(&mut word)),
            other => word.push(other),
        }
    }
    words.push(word);
    words
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_formats_give_the_same_chain() {
        let rule = r#"-m comment --comment "not -j \"DROP\"" -j ACCEPT"#;
        let saved = format!(
            "*raw\n:OUTPUT ACCEPT [0:0]\nCOMMIT\n*filter\n:OUTPUT DROP [1:2]\n-A OUTPUT {rule}\nCOMMIT"
        );
        let chain = ListedChain::parse(&format!("-P OUTPUT DROP\n-A OUTPUT {rule}\n"));
        assert_eq!(Vec::from_iter(Listing::parse(&saved).table("filter")), [&chain]);
        assert!(chain.has_drop_policy());
        assert_eq!(
            (chain.rules[0].target(), chain.rules[0].to_string().as_str()),
            ("ACCEPT", rule)
        );
    }
}
