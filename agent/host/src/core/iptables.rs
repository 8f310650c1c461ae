//! Parses rules in the output of `iptables-save`, and recognizes Docker's bridges in them.

pub const GATEWAY_BRIDGE: &str = "docker_gwbridge";

const DEFAULT_BRIDGE: &str = "docker0";

/// Whether Docker created this interface for containers. Docker names its bridges after the first twelve
/// digits of the network's id.
pub fn is_docker_bridge(interface: &str) -> bool {
    let id = interface.strip_prefix("br-");
    matches!(interface, GATEWAY_BRIDGE | DEFAULT_BRIDGE)
        || id.is_some_and(|id| id.len() == 12 && id.bytes().all(|digit| digit.is_ascii_hexdigit()))
}

/// Splits a rule into words. A quoted string, such as a comment or a log prefix, is one word.
pub fn split_words(rule: &str) -> Vec<String> {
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
