//! Replaces ids, times and similar values with placeholders, because they always differ between two clusters.
//! This also applies to overlay addresses, allocated ports, tokens, certificates and version indexes.

use std::collections::BTreeMap;

use serde_json::Value;

/// JSON members whose values are specific to one cluster.
const OPAQUE: &[&str] = &[
    "Index",
    "PID",
    "TrustRoot",
    "CertIssuerSubject",
    "CertIssuerPublicKey",
    "GlobalAddress",
    "SandboxKey",
    "MacAddress",
    "com.docker.network.driver.overlay.vxlanid_list",
];
/// Ports that Swarm chooses (swarmkit manager/allocator/cnmallocator/portallocator.go).
const CHOSEN_PORTS: std::ops::RangeInclusive<u64> = 30_000..=32_767;

/// Every leaf of a response, by its path.
pub type Leaves = BTreeMap<String, String>;

/// The leaves of a text that may be JSON.
pub fn leaves(path: &str, text: &str, into: &mut Leaves) {
    let text = text.trim();
    let json = text
        .starts_with(['[', '{'])
        .then(|| serde_json::from_str(text).ok());
    match json.flatten() {
        Some(value) => flatten(path, value, into),
        None => {
            into.insert(path.to_string(), normalize(text));
        }
    }
}

fn flatten(path: &str, value: Value, into: &mut Leaves) {
    match value {
        Value::Object(members) if !members.is_empty() => {
            for (key, member) in members {
                let path = format!("{path}.{}", normalize(&key));
                if OPAQUE.contains(&key.as_str()) && !member.is_null() {
                    into.insert(path, "<opaque>".to_string());
                } else {
                    flatten(&path, member, into);
                }
            }
        }
        Value::Array(mut elements) if !elements.is_empty() => {
            // The CLI keeps the values of `--env-add` in a Go map, whose order is random.
            if path.ends_with(".Env") {
                elements.sort_by_key(Value::to_string);
            }
            for (number, element) in sorted(elements).into_iter().enumerate() {
                flatten(&format!("{path}[{number}]"), element, into);
            }
        }
        Value::Number(number) if number.as_u64().is_some_and(|port| CHOSEN_PORTS.contains(&port)) => {
            into.insert(path.to_string(), "<port>".to_string());
        }
        // 0.0 and 0 are one number, which Go writes shorter.
        Value::Number(number) if number.as_f64() == Some(0.0) => {
            into.insert(path.to_string(), "0".to_string());
        }
        Value::String(text) => {
            into.insert(path.to_string(), format!("{:?}", normalize(&text)));
        }
        other => {
            into.insert(path.to_string(), other.to_string());
        }
    }
}

/// Sorts the objects of a list, because their order is arbitrary. Other elements keep their order.
fn sorted(mut elements: Vec<Value>) -> Vec<Value> {
    if elements.iter().all(Value::is_object) {
        elements.sort_by_key(|element| {
            let name = element["Spec"]["Name"].as_str().or(element["Name"].as_str());
            (name.map(ToString::to_string), normalize(&element.to_string()))
        });
    }
    elements
}

/// Replaces the cluster-specific parts of a text with placeholders.
pub fn normalize(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    let mut rest = text;
    while let Some(first) = rest.chars().next() {
        if !first.is_ascii_alphanumeric() {
            out.push(first);
            rest = &rest[first.len_utf8()..];
            continue;
        }
        let (word, replaced) = token(rest);
        out.push_str(&replaced);
        rest = &rest[word..];
    }
    out
}

/// Returns the length of the first token of `text`, and its replacement.
fn token(text: &str) -> (usize, String) {
    let length = |of: fn(char) -> bool| text.find(|c| !of(c)).unwrap_or(text.len());
    let word = &text[..length(|c| c.is_ascii_alphanumeric())];
    let wide = &text[..length(|c| c.is_ascii_alphanumeric() || "-:.+".contains(c))];
    if word == "SWMTKN" || word == "SWMKEY" {
        let token = length(|c| c.is_ascii_alphanumeric() || "-+/=".contains(c));
        return (token, "<token>".to_string());
    }
    if is_time(wide) {
        let zero = wide.starts_with("0001-01-01T00:00:00Z");
        return (wide.len(), if zero { "<no time>" } else { "<time>" }.to_string());
    }
    let dotted = &text[..length(|c| c.is_ascii_digit() || c == '.')];
    if dotted.starts_with("10.") && dotted.trim_end_matches('.').split('.').count() == 4 {
        let dotted = dotted.trim_end_matches('.');
        return (dotted.len(), "<address>".to_string());
    }
    (word.len(), replaced(word).to_string())
}

fn is_time(wide: &str) -> bool {
    let shape: String = wide
        .chars()
        .take(17)
        .map(|c| if c.is_ascii_digit() { '0' } else { c })
        .collect();
    shape == "0000-00-00T00:00:"
}

fn replaced(word: &str) -> &str {
    let hex = word.chars().all(|c| c.is_ascii_hexdigit());
    let small = word.chars().all(|c| c.is_ascii_digit() || c.is_ascii_lowercase());
    let digits = word.chars().filter(char::is_ascii_digit).count();
    match word.len() {
        // One id in 3,000 has no digit.
        25 if small => "<id>",
        64 if hex => "<hex>",
        12 if small && digits > 0 && digits < 12 => "<short id>",
        5 if word.parse().is_ok_and(|port| CHOSEN_PORTS.contains(&port)) => "<port>",
        _ => word,
    }
}
