//! Prints a stack file as YAML, with `$` escaped so that the docker CLI substitutes no variables.
//!
//! The CLI reads YAML 1.1, where a bare `on`, `no` or `1_000` is not a string. Libraries for YAML 1.2, such
//! as serde_yaml, leave such words bare. This printer quotes every string value.

use serde_json::Value;

/// The words that YAML 1.1 reads as a boolean or as null, regardless of letter case.
const RESERVED: [&str; 9] = ["y", "n", "yes", "no", "on", "off", "true", "false", "null"];

pub fn write(file: &Value) -> String {
    lines(file).join("\n")
}

fn lines(value: &Value) -> Vec<String> {
    let mut all = Vec::new();
    match value {
        Value::Object(map) if !map.is_empty() => {
            for (name, member) in map {
                let key = key(name);
                let below = lines(member);
                if is_block(member) {
                    all.push(format!("{key}:"));
                    all.extend(below.iter().map(|line| format!("  {line}")));
                } else {
                    all.push(format!("{key}: {}", below.concat()));
                }
            }
        }
        Value::Array(list) if !list.is_empty() => {
            for (index, line) in list.iter().flat_map(|item| lines(item).into_iter().enumerate()) {
                all.push(format!("{} {line}", if index == 0 { '-' } else { ' ' }));
            }
        }
        Value::String(text) => all.push(quoted(&text.replace('$', "$$"))),
        other => all.push(other.to_string()),
    }
    all
}

fn is_block(value: &Value) -> bool {
    value.as_object().is_some_and(|map| !map.is_empty())
        || value.as_array().is_some_and(|list| !list.is_empty())
}

/// Formats a map key. `$` needs no escaping here, because the CLI substitutes no variables in keys.
fn key(name: &str) -> String {
    let is_plain = name.starts_with(|first: char| first.is_ascii_alphabetic())
        && name
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || "._-".contains(c))
        && !RESERVED.contains(&name.to_ascii_lowercase().as_str());
    if is_plain { name.to_string() } else { quoted(name) }
}

/// Quotes a string as in JSON, and also escapes the characters that YAML rejects or reads as line breaks.
fn quoted(text: &str) -> String {
    let escaped = |c: char| match c {
        '\u{7f}'..='\u{9f}' | '\u{2028}' | '\u{2029}' | '\u{feff}' | '\u{fffe}' | '\u{ffff}' => {
            format!("\\u{:04x}", u32::from(c))
        }
        _ => c.to_string(),
    };
    Value::from(text).to_string().chars().map(escaped).collect()
}
