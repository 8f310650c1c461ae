//! Moves values from the API's JSON to a stack file, and converts durations, sizes and CPUs to stack file
//! syntax.

use serde_json::{Value, json};

/// Maps one setting: its JSON pointer in the API object, its path in the stack file, and a function that
/// converts the value.
pub type Setting = (&'static str, &'static str, fn(Value) -> Value);

pub fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// Removes a value and returns it, or null if there is none.
pub fn take(from: &mut Value, pointer: &str) -> Value {
    from.pointer_mut(pointer).map(Value::take).unwrap_or_default()
}

/// Removes a member of a map of labels or options.
pub fn take_key(map: &mut Value, key: &str) -> Value {
    let removed = map.as_object_mut().and_then(|map| map.remove(key));
    removed.unwrap_or_default()
}

/// Returns the items of the list at `pointer`, or an empty slice if there is no list.
pub fn array_mut<'a>(from: &'a mut Value, pointer: &str) -> &'a mut [Value] {
    let list = from.pointer_mut(pointer).and_then(Value::as_array_mut);
    list.map(Vec::as_mut_slice).unwrap_or_default()
}

/// Sets the value at a path such as `deploy/mode`, unless the value is empty.
pub fn put(to: &mut Value, path: &str, value: Value) {
    if !is_empty(&value) {
        *path.split('/').fold(to, |parent, key| &mut parent[key]) = value;
    }
}

/// Whether a value is empty. Zero and false do not count as empty, because `parallelism: 0` differs from the
/// default.
fn is_empty(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::String(text) => text.is_empty(),
        Value::Array(list) => list.is_empty(),
        Value::Object(map) => map.is_empty(),
        Value::Bool(_) | Value::Number(_) => false,
    }
}

/// Removes the settings from `from`, and returns them in stack file form.
pub fn translate(from: &mut Value, settings: &[Setting]) -> Value {
    let mut to = json!({});
    for (pointer, path, write) in settings {
        let value = take(from, pointer);
        if !value.is_null() {
            put(&mut to, path, write(value));
        }
    }
    to
}

/// Returns a note for each setting that is left in `rest`, and was therefore not exported.
pub fn remaining(rest: &Value) -> Vec<String> {
    let notes = paths(rest).into_iter();
    let note = |path: String| format!("a stack file cannot express {}", path.trim_start_matches('.'));
    notes.map(note).collect()
}

fn paths(value: &Value) -> Vec<String> {
    let below = |step: String, value| paths(value).into_iter().map(move |path| format!("{step}{path}"));
    match value {
        Value::Object(map) => map
            .iter()
            .flat_map(|(key, value)| below(format!(".{key}"), value))
            .collect(),
        Value::Array(list) if list.iter().any(Value::is_string) => vec![String::new()],
        Value::Array(list) => {
            let numbered = list.iter().enumerate();
            numbered
                .flat_map(|(index, value)| below(format!("[{index}]"), value))
                .collect()
        }
        _ if is_empty(value) || *value == false => Vec::new(),
        _ => vec![String::new()],
    }
}

/// Omits zero and false. Used for settings that have these as their default.
pub fn unless_zero(value: Value) -> Value {
    if value == false || value.as_f64() == Some(0.0) {
        Value::Null
    } else {
        value
    }
}

pub fn duration(nanos: Value) -> Value {
    let units = [("m", 60_000_000_000), ("s", 1_000_000_000), ("ms", 1_000_000)];
    in_largest_unit(&nanos, &units, "ns")
}

pub fn size(bytes: Value) -> Value {
    in_largest_unit(&bytes, &[("G", 1 << 30), ("M", 1 << 20), ("K", 1 << 10)], "")
}

fn in_largest_unit(number: &Value, units: &[(&str, i64)], smallest: &str) -> Value {
    let number = number.as_i64().unwrap_or_default();
    let found = units.iter().find(|(_, size)| number % size == 0);
    let (unit, size) = found.copied().unwrap_or((smallest, 1));
    json!(format!("{}{unit}", number / size))
}

pub fn cpus(billionths: Value) -> Value {
    let number = billionths.as_u64().unwrap_or_default();
    let exact = format!("{}.{:09}", number / 1_000_000_000, number % 1_000_000_000);
    json!(exact.trim_end_matches('0').trim_end_matches('.'))
}
