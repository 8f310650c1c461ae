//! Holds the objects that the web UI shows, as JSON text indexed by id. Computes the changes between two sets
//! of objects.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::Serialize;
use serde_json::Value;

/// JSON texts by object id. Unchanged objects are shared between consecutive sets.
pub type Objects = BTreeMap<String, Arc<str>>;

/// Encodes `value` as JSON with sorted keys.
pub fn encode(value: &impl Serialize) -> String {
    serde_json::json!(value).to_string()
}

/// Encodes `value`. Reuses `old` if the text is the same.
pub fn encode_or_reuse(old: Option<&Arc<str>>, value: &impl Serialize) -> Arc<str> {
    let text = encode(value);
    match old.filter(|old| ***old == *text) {
        Some(old) => Arc::clone(old),
        None => text.into(),
    }
}

/// Encodes the objects in `new`, and reuses the unchanged ones from `old`.
pub fn encode_objects<Id: Into<String>, T: Serialize>(
    old: Option<&Objects>,
    new: impl Iterator<Item = (Id, T)>,
) -> Objects {
    let texts = new.map(|(id, value)| {
        let id = id.into();
        let text = encode_or_reuse(old.and_then(|old| old.get(&id)), &value);
        (id, text)
    });
    texts.collect()
}

/// Appends a key and a value to `text`, a JSON object that still lacks its closing brace.
pub fn push_member(text: &mut String, name: &str, value: &str) {
    if !text.ends_with('{') {
        text.push(',');
    }
    text.push_str(&Value::from(name).to_string());
    text.push(':');
    text.push_str(value);
}

/// Appends all objects to the JSON object in `text`, under the key `kind`.
pub fn push_all(text: &mut String, kind: &str, objects: &Objects) {
    let mut members = String::from("{");
    for (id, object) in objects {
        push_member(&mut members, id, object);
    }
    members.push('}');
    push_member(text, kind, &members);
}

/// Appends the new and changed objects to the JSON object in `text`, under the key `kind`. A removed object
/// appears as `null`.
pub fn push_changes(text: &mut String, kind: &str, old: &Objects, new: &Objects) {
    let mut members = String::from("{");
    for (id, object) in new {
        if !old
            .get(id)
            .is_some_and(|old| Arc::ptr_eq(old, object) || old == object)
        {
            push_member(&mut members, id, object);
        }
    }
    for id in old.keys().filter(|id| !new.contains_key(*id)) {
        push_member(&mut members, id, "null");
    }
    if members.len() > 1 {
        members.push('}');
        push_member(text, kind, &members);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_differences_are_written() {
        let set =
            |pairs: &[(&str, u32)]| encode_objects(None, pairs.iter().map(|(id, value)| (*id, json!(value))));
        let old = set(&[("a", 1), ("b", 2), ("gone", 3)]);
        let new = set(&[("a", 1), ("b", 5), ("\"", 6)]);
        let mut text = String::from("{");
        push_changes(&mut text, "none", &old, &old);
        push_changes(&mut text, "some", &old, &new);
        push_all(&mut text, "all", &new);
        text.push('}');
        let written: Value = serde_json::from_str(&text).unwrap();
        let expected = json!({"some": {"b": 5, "\"": 6, "gone": null}, "all": {"a": 1, "b": 5, "\"": 6}});
        assert_eq!(written, expected);
    }
}
