//! The values that template expressions evaluate to. Type names and formatting are the same as in Go.

use std::collections::BTreeMap;

/// The maximum number of bytes that an expansion or a function may produce.
pub const MAX_OUTPUT: usize = 4 << 20;

/// Why a function call failed. The text is the same as in Go.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct CallError(pub String);

#[derive(Clone, Debug, PartialEq)]
pub enum Value {
    /// A Go string, which may hold any bytes.
    Text(Vec<u8>),
    Number(i64),
    Bool(bool),
    Map(BTreeMap<String, String>),
    /// A struct, given as its Go type name and its fields.
    Struct(&'static str, Vec<(&'static str, Value)>),
}

impl Value {
    pub fn text(text: &str) -> Value {
        Value::Text(text.into())
    }

    pub fn type_name(&self) -> &'static str {
        match self {
            Value::Text(_) => "string",
            Value::Number(_) => "int",
            Value::Bool(_) => "bool",
            Value::Map(_) => "map[string]string",
            Value::Struct(name, _) => name,
        }
    }

    /// The number of bytes of text in the value.
    pub fn size(&self) -> usize {
        match self {
            Value::Text(text) => text.len(),
            Value::Map(map) => map.iter().map(|(key, value)| key.len() + value.len()).sum(),
            Value::Struct(_, fields) => fields.iter().map(|(_, value)| value.size()).sum(),
            Value::Number(_) | Value::Bool(_) => 0,
        }
    }

    /// Whether the value counts as true in a condition. As in Go, empty values and zero values are false.
    pub fn is_true(&self) -> bool {
        match self {
            Value::Text(text) => !text.is_empty(),
            Value::Number(number) => *number != 0,
            Value::Bool(on) => *on,
            Value::Map(map) => !map.is_empty(),
            Value::Struct(..) => true,
        }
    }

    /// Formats the value as Go's `%v` does.
    pub fn print(&self) -> Vec<u8> {
        match self {
            Value::Text(text) => text.clone(),
            Value::Number(number) => number.to_string().into(),
            Value::Bool(on) => on.to_string().into(),
            Value::Map(map) => {
                let pairs: Vec<String> = map.iter().map(|(key, value)| format!("{key}:{value}")).collect();
                format!("map[{}]", pairs.join(" ")).into()
            }
            Value::Struct(_, fields) => {
                let values: Vec<Vec<u8>> = fields.iter().map(|(_, value)| value.print()).collect();
                [&b"{"[..], &values.join(&b' '), b"}"].concat()
            }
        }
    }
}
