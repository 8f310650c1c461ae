//! Parses filters (`--filter` of `docker ... ls` and `prune`), which clients send as `{"key":["v"]}` or
//! `{"key":{"v":true}}`. A value matches exactly, by prefix, or as a label. Returns the error "invalid
//! filter". The filters of each kind of object are in that object's file, such as `services.rs`.

use std::collections::BTreeMap;

use serde_json::Value;

use super::dto::Labels;

/// The values of each filter key. A key matches if any of its values matches. For labels, all values must
/// match.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Filters(BTreeMap<String, Vec<String>>);

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FilterError {
    #[error("invalid filter '{0}'")]
    Key(String),
    #[error("invalid filter: {0}")]
    Json(String),
}

impl Filters {
    /// Parses the query value. Rejects keys that are not in `allowed_keys`.
    pub fn parse(text: &str, allowed_keys: &[&str]) -> Result<Filters, FilterError> {
        let filters = Filters::parse_any(text)?;
        match filters.0.keys().find(|key| !allowed_keys.contains(&key.as_str())) {
            Some(key) => Err(FilterError::Key(key.clone())),
            None => Ok(filters),
        }
    }

    /// Parses the query value, and accepts any key.
    pub fn parse_any(text: &str) -> Result<Filters, FilterError> {
        if text.is_empty() {
            return Ok(Filters::default());
        }
        let value: BTreeMap<String, Value> =
            serde_json::from_str(text).map_err(|error| FilterError::Json(error.to_string()))?;
        let mut filters = BTreeMap::new();
        for (key, values) in value {
            let values: Vec<String> = match values {
                Value::Array(elements) => elements
                    .into_iter()
                    .map(|element| match element {
                        Value::String(text) => Ok(text),
                        other => Err(FilterError::Json(format!("{other} is not a string"))),
                    })
                    .collect::<Result<_, _>>()?,
                Value::Object(members) => members
                    .into_iter()
                    .filter(|(_, on)| *on != Value::Bool(false))
                    .map(|(value, _)| value)
                    .collect(),
                other => return Err(FilterError::Json(format!("{other} is neither a list nor a map"))),
            };
            filters.insert(key, values);
        }
        Ok(Filters(filters))
    }

    pub fn get(&self, key: &str) -> &[String] {
        self.0.get(key).map_or(&[], Vec::as_slice)
    }

    pub fn has(&self, key: &str) -> bool {
        self.0.contains_key(key)
    }

    /// Removes a key and returns its values.
    pub fn take(&mut self, key: &str) -> Vec<String> {
        self.0.remove(key).unwrap_or_default()
    }

    /// Whether the filters `label` and `label!` select an object with these labels for pruning.
    pub fn should_prune(&self, labels: &Labels) -> bool {
        self.matches_labels("label", labels) && !(self.has("label!") && self.matches_labels("label!", labels))
    }

    /// Replaces each value of `key` for which `map` returns `Some`.
    pub fn map_values(&mut self, key: &str, map: impl Fn(&str) -> Option<String>) {
        for value in self.0.get_mut(key).into_iter().flatten() {
            if let Some(other) = map(value) {
                *value = other;
            }
        }
    }

    /// Whether `key` has no filter, or one of its values equals `actual`.
    pub fn matches_exact(&self, key: &str, actual: &str) -> bool {
        self.matches_any(key, |value| value == actual)
    }

    /// Whether `key` has no filter, or one of its values is a prefix of `actual`.
    pub fn matches_prefix(&self, key: &str, actual: &str) -> bool {
        self.matches_any(key, |prefix| actual.starts_with(prefix))
    }

    pub fn matches_any(&self, key: &str, matches: impl Fn(&str) -> bool) -> bool {
        let values = self.get(key);
        values.is_empty() || values.iter().any(|value| matches(value))
    }

    /// Whether `labels` satisfies every value of the filter `key`. A value is `name` or `name=value`.
    pub fn matches_labels(&self, key: &str, labels: &Labels) -> bool {
        self.get(key).iter().all(|filter| match filter.split_once('=') {
            Some((name, value)) => labels.get(name).is_some_and(|actual| actual == value),
            None => labels.contains_key(filter),
        })
    }

    /// Encodes the filters as a query value.
    pub fn encode(&self) -> String {
        serde_json::to_string(&self.0).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_both_filter_formats() {
        let list = Filters::parse(r#"{"name":["a","b"]}"#, &["name"]).unwrap();
        let map = Filters::parse(r#"{"name":{"a":true,"b":true,"c":false}}"#, &["name"]).unwrap();
        assert_eq!(list, map);
        assert!(list.matches_prefix("name", "abc"));
        assert!(!list.matches_prefix("name", "cab"));
        assert!(list.matches_exact("name", "a"));
        assert!(!list.matches_exact("name", "ab"));
    }

    #[test]
    fn unknown_keys_and_bad_values_are_refused() {
        let error = Filters::parse(r#"{"x":["a"]}"#, &["name"]).unwrap_err();
        assert_eq!(error.to_string(), "invalid filter 'x'");
        assert!(Filters::parse(r#"{"name":3}"#, &["name"]).is_err());
        assert!(Filters::parse("name=a", &["name"]).is_err());
        assert!(Filters::parse("", &[]).is_ok());
    }

    #[test]
    fn labels_must_all_match() {
        let labels = Labels::from([("a".into(), "1".into()), ("b".into(), "2".into())]);
        let filters = |text| Filters::parse_any(text).unwrap();
        assert!(filters(r#"{"label":["a","b=2"]}"#).matches_labels("label", &labels));
        assert!(!filters(r#"{"label":["a","b=3"]}"#).matches_labels("label", &labels));
        assert!(filters("{}").matches_labels("label", &labels));
    }
}
