//! Reads untyped JSON, such as the responses of the Docker Engine API.

use serde_json::Value;

/// Returns the elements of an array, or none for any other value.
pub fn list(value: &Value) -> &[Value] {
    value.as_array().map(Vec::as_slice).unwrap_or_default()
}

/// Formats a value without quotes. `null` is empty.
pub fn text(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}
