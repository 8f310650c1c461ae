//! Reads and writes query strings and percent-encoding. Decides which values of a flag such as `force` count
//! as false. `response.rs` handles the flags that accept only true and false.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

/// A decoded query string. If a key is repeated, the first value counts, as in Go's `Form.Get`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Query(Vec<(String, String)>);

impl Query {
    pub fn parse(text: &str) -> Query {
        let pairs = text.split('&').filter(|pair| !pair.is_empty()).map(|pair| {
            let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
            (decode(key, true), decode(value, true))
        });
        Query(pairs.collect())
    }

    /// Returns the key's value, or an empty string if the key is absent.
    pub fn get(&self, key: &str) -> &str {
        self.0
            .iter()
            .find(|(k, _)| k == key)
            .map_or("", |(_, value)| value.as_str())
    }

    pub fn has(&self, key: &str) -> bool {
        self.0.iter().any(|(k, _)| k == key)
    }

    /// Parses a boolean flag like `BoolValue` in moby daemon/server/httputils/form.go. Every value is true,
    /// except for a few such as `0` and `false`.
    pub fn flag(&self, key: &str) -> bool {
        let value = self.get(key).trim().to_ascii_lowercase();
        !matches!(value.as_str(), "" | "0" | "no" | "false" | "none")
    }

    /// Replaces a value, or adds it.
    pub fn set(&mut self, key: &str, value: String) {
        self.remove(key);
        self.0.push((key.to_string(), value));
    }

    pub fn remove(&mut self, key: &str) {
        self.0.retain(|(k, _)| k != key);
    }

    pub fn encode(&self) -> String {
        let parts: Vec<String> = self
            .0
            .iter()
            .map(|(key, value)| format!("{}={}", encode(key), encode(value)))
            .collect();
        parts.join("&")
    }
}

/// Decodes percent-encoding. Malformed sequences are left unchanged.
pub fn decode(text: &str, plus_is_space: bool) -> String {
    let text = text.replace('+', if plus_is_space { " " } else { "+" });
    percent_decode_str(&text).decode_utf8_lossy().into_owned()
}

/// Percent-encodes all but RFC 3986's unreserved characters.
pub fn encode(text: &str) -> String {
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC
        .remove(b'-')
        .remove(b'.')
        .remove(b'_')
        .remove(b'~');
    utf8_percent_encode(text, ESCAPED).to_string()
}

/// Percent-encodes a client-supplied name for the end of a path. Returns `None` for names such as `""`, `..`
/// and `a//b`. No object has such a name, and a router that cleans paths, as Go's does, would route the
/// request elsewhere.
pub fn encode_name(name: &str) -> Option<String> {
    let is_clean = name.split('/').all(|segment| !matches!(segment, "" | "." | ".."));
    is_clean.then(|| encode(name))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn values_and_flags() {
        let query = Query::parse("status=true&force=0&filters=%7B%22name%22%3A%5B%22a+b%22%5D%7D&all");
        assert!(query.flag("status"));
        assert!(!query.flag("force"));
        assert!(!query.flag("absent"));
        assert!(query.has("all"));
        assert_eq!(query.get("filters"), r#"{"name":["a b"]}"#);
    }

    #[test]
    fn names_cannot_alter_the_path() {
        for name in ["", ".", "..", "../info", "a//b", "a/", "/a", "a/../b"] {
            assert_eq!(encode_name(name), None, "{name}");
        }
        assert_eq!(encode_name("a/b c").as_deref(), Some("a%2Fb%20c"));
        assert_eq!(encode_name("..a.").as_deref(), Some("..a."));
    }

    proptest! {
        #[test]
        fn decode_undoes_encode(text in "\\PC*") {
            prop_assert_eq!(decode(&encode(&text), true), text);
        }

        #[test]
        fn decode_never_panics(text in "\\PC*") {
            decode(&text, false);
        }
    }
}
