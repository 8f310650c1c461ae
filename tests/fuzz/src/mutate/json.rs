//! Changes one value of a JSON document. The value mostly keeps its type, because a wrong type ends the way
//! in the parser.

use serde_json::{Map, Value, json};

use super::source::Source;
use super::text;

/// Splits a line such as `POST /services/create {"Name":"web"}` into its head and its object.
pub fn split(line: &str) -> Option<(&str, Value)> {
    let (head, object) = line.split_at(line.find(" {")?);
    Some((head, serde_json::from_str(object).ok()?))
}

/// `donor` is a similar document. Its members may be copied to the same place.
pub fn change(source: &mut Source<'_>, document: &mut Value, donor: &Value) {
    let mut pointers = Vec::new();
    list(document, String::new(), &mut pointers);
    let pointer = source.pick(&pointers);
    let Some(value) = document.pointer_mut(pointer) else {
        return;
    };
    if source.one_in(25) {
        *value = other_type(source);
        return;
    }
    match value {
        Value::Null => *value = other_type(source),
        Value::Bool(flag) => *flag = !*flag,
        Value::Number(old) => *value = number(source, old.as_i128().unwrap_or(0)),
        Value::String(text) => *text = text::change(source, text),
        Value::Array(items) => change_array(source, items),
        Value::Object(members) if pointer.ends_with("Labels") || pointer.ends_with("Options") => {
            let word = source.word();
            let word = if source.one_in(2) {
                text::change(source, &word)
            } else {
                word
            };
            let (key, value) = word.split_once('=').unwrap_or((&word, ""));
            members.insert(key.to_string(), json!(value));
        }
        Value::Object(members) => change_object(source, members, donor.pointer(pointer)),
    }
}

/// Lists the JSON pointers (RFC 6901) of all values. Of an array, only the first items count.
fn list(value: &Value, pointer: String, all: &mut Vec<String>) {
    match value {
        Value::Array(items) => {
            for (at, item) in items.iter().enumerate().take(4) {
                list(item, format!("{pointer}/{at}"), all);
            }
        }
        Value::Object(members) => {
            for (key, member) in members {
                let key = key.replace('~', "~0").replace('/', "~1");
                list(member, format!("{pointer}/{key}"), all);
            }
        }
        // Numbers and labels cause most faults, so they are listed more than once.
        Value::Number(_) => all.extend([pointer.clone(), pointer.clone()]),
        _ => {}
    }
    if pointer == "/Labels" {
        all.extend(vec![pointer.clone(); 4]);
    }
    all.push(pointer);
}

fn number(source: &mut Source<'_>, near: i128) -> Value {
    let number = source.number(near);
    serde_json::Number::from_i128(number).map_or(json!(number as f64), Value::Number)
}

fn other_type(source: &mut Source<'_>) -> Value {
    match source.below(7) {
        0 => Value::Null,
        1 => json!(true),
        2 => json!(-0.5),
        3 => number(source, 0),
        4 => json!(source.word()),
        5 => json!({}),
        _ => (0..source.repeats(150)).fold(json!([]), |inner, _| Value::Array(vec![inner])),
    }
}

fn change_array(source: &mut Source<'_>, items: &mut Vec<Value>) {
    let at = source.below(items.len());
    let Some(item) = items.get(at).cloned() else {
        return items.push(other_type(source));
    };
    match source.below(4) {
        0 => drop(items.remove(at)),
        1 => items.extend(vec![item.clone(); source.repeats(item.to_string().len())]),
        _ => {
            let mut changed = item.clone();
            change(source, &mut changed, &item);
            items.push(changed);
        }
    }
}

fn change_object(source: &mut Source<'_>, members: &mut Map<String, Value>, donor: Option<&Value>) {
    let donor_fields = donor.and_then(Value::as_object).filter(|_| !source.one_in(3));
    if let Some((key, value)) = donor_fields.and_then(|map| map.iter().nth(source.below(map.len()))) {
        members.insert(key.clone(), value.clone());
        return;
    }
    let Some(key) = members.keys().nth(source.below(members.len())).cloned() else {
        return;
    };
    let value = members.remove(&key).unwrap_or_default();
    match source.below(4) {
        0 => members.insert(key.to_lowercase(), value),
        1 => members.insert(text::change(source, &key), value),
        _ => None,
    };
}
