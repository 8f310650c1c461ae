//! Parses the JSON of requests as Go does: field names are case-insensitive, and `null` means absent. Reports
//! missing fields, and "invalid JSON: ..." with the field's path. `control/model/src/json.rs` writes JSON.

use std::fmt;

use serde::de::value::StringDeserializer;
use serde::de::{
    DeserializeOwned, DeserializeSeed, Deserializer, Error, Expected, MapAccess, SeqAccess, Unexpected,
    Visitor,
};
use serde::forward_to_deserialize_any;
use serde_json::{Map, Value};

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReadError {
    /// The field's type rejected the value. Holds Swarm's error message.
    Rejected(String),
    /// The value has the wrong type, such as a string where the API expects a number.
    WrongType { path: String, reason: String },
}

impl std::error::Error for ReadError {}

impl fmt::Display for ReadError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ReadError::Rejected(text) => f.write_str(text),
            ReadError::WrongType { path, reason } if path.is_empty() => {
                write!(f, "invalid JSON: {reason}")
            }
            ReadError::WrongType { path, reason } => write!(f, "invalid JSON: {path}: {reason}"),
        }
    }
}

impl Error for ReadError {
    fn custom<T: fmt::Display>(message: T) -> ReadError {
        ReadError::Rejected(message.to_string())
    }

    fn invalid_type(found: Unexpected, expected: &dyn Expected) -> ReadError {
        ReadError::WrongType {
            path: String::new(),
            reason: format!("invalid type: {found}, expected {expected}"),
        }
    }

    fn invalid_value(found: Unexpected, expected: &dyn Expected) -> ReadError {
        ReadError::WrongType {
            path: String::new(),
            reason: format!("invalid value: {found}, expected {expected}"),
        }
    }

    fn missing_field(field: &'static str) -> ReadError {
        ReadError::Rejected(match field {
            // This message is from moby daemon/cluster/convert/service.go.
            "TaskTemplate" | "ContainerSpec" => "mismatched Runtime and *Spec fields".to_string(),
            // In Go, an absent string is an empty string.
            _ => format!("invalid {field}: \"\""),
        })
    }
}

impl ReadError {
    fn with_parent(self, name: &str) -> ReadError {
        match self {
            ReadError::WrongType { path, reason } => ReadError::WrongType {
                path: match path.as_str() {
                    "" => name.to_string(),
                    inner if inner.starts_with('[') => format!("{name}{inner}"),
                    inner => format!("{name}.{inner}"),
                },
                reason,
            },
            refused => refused,
        }
    }
}

/// Deserializes `value` by Go's rules. The error says what is wrong, and where.
pub fn read<T: DeserializeOwned>(value: Value) -> Result<T, ReadError> {
    T::deserialize(GoDeserializer(value))
}

struct GoDeserializer(Value);

impl<'de> Deserializer<'de> for GoDeserializer {
    type Error = ReadError;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ReadError> {
        match self.0 {
            Value::Array(elements) => visitor.visit_seq(Elements {
                rest: elements.into_iter(),
                index: 0,
            }),
            Value::Object(members) => visitor.visit_map(Members::new(members, &[])),
            Value::String(text) => visitor.visit_string(text),
            Value::Bool(on) => visitor.visit_bool(on),
            Value::Null => visitor.visit_unit(),
            Value::Number(number) => match (number.as_u64(), number.as_i64()) {
                (Some(number), _) => visitor.visit_u64(number),
                (None, Some(number)) => visitor.visit_i64(number),
                (None, None) => visitor.visit_f64(number.as_f64().unwrap_or(f64::NAN)),
            },
        }
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _name: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, ReadError> {
        match self.0 {
            Value::Object(members) => visitor.visit_map(Members::new(members, fields)),
            Value::Array(_) => Err(ReadError::invalid_type(Unexpected::Seq, &visitor)),
            other => GoDeserializer(other).deserialize_any(visitor),
        }
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ReadError> {
        match self.0 {
            Value::Null => visitor.visit_none(),
            value => visitor.visit_some(GoDeserializer(value)),
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _name: &'static str,
        visitor: V,
    ) -> Result<V::Value, ReadError> {
        visitor.visit_newtype_struct(self)
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf unit unit_struct seq tuple
        tuple_struct map enum identifier ignored_any
    }
}

/// The members of an object, without those that are `null`.
struct Members {
    rest: std::vec::IntoIter<(String, Value)>,
    value: Option<(String, Value)>,
}

impl Members {
    /// For a struct, renames the members to the exact spelling in `fields`. For a map (`fields` is empty),
    /// keeps the user's keys.
    fn new(mut members: Map<String, Value>, fields: &[&str]) -> Members {
        members.retain(|_, value| !value.is_null());
        let mut named: Vec<(String, Value)> = Vec::with_capacity(members.len());
        for field in fields {
            let is_match = |name: &&String| name.eq_ignore_ascii_case(field);
            let found = match members.contains_key(*field) {
                true => Some((*field).to_string()),
                false => members.keys().find(is_match).cloned(),
            };
            let value = found.and_then(|name| members.remove(&name));
            named.extend(value.map(|value| ((*field).to_string(), value)));
        }
        if fields.is_empty() {
            named = members.into_iter().collect();
        }
        Members {
            rest: named.into_iter(),
            value: None,
        }
    }
}

impl<'de> MapAccess<'de> for Members {
    type Error = ReadError;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>, ReadError> {
        self.value = self.rest.next();
        let Some((name, _)) = &self.value else {
            return Ok(None);
        };
        seed.deserialize(StringDeserializer::new(name.clone())).map(Some)
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, ReadError> {
        let (name, value) = self.value.take().unwrap_or_default();
        seed.deserialize(GoDeserializer(value))
            .map_err(|error| error.with_parent(&name))
    }
}

struct Elements {
    rest: std::vec::IntoIter<Value>,
    index: usize,
}

impl<'de> SeqAccess<'de> for Elements {
    type Error = ReadError;

    fn next_element_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<Option<T::Value>, ReadError> {
        let Some(value) = self.rest.next() else {
            return Ok(None);
        };
        let path = format!("[{}]", self.index);
        self.index += 1;
        seed.deserialize(GoDeserializer(value))
            .map(Some)
            .map_err(|error| error.with_parent(&path))
    }
}

/// Sets the field `name` in the JSON object `body`, replacing it in any letter case. Returns `None` if `body`
/// is not an object.
pub fn with_member(body: &[u8], name: &str, value: Value) -> Option<Vec<u8>> {
    let Ok(Value::Object(mut members)) = serde_json::from_slice(body) else {
        return None;
    };
    members.retain(|given, _| !given.eq_ignore_ascii_case(name));
    members.insert(name.to_string(), value);
    Some(Value::Object(members).to_string().into_bytes())
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use skep_model::{NodeSpec, ServiceSpec};

    use super::*;

    #[test]
    fn keys_are_case_insensitive_except_user_defined() {
        let value = json!({
            "name": "web", "LABELS": {"Name": "x", "name": "y"}, "Mode": {"replicated": {"replicas": 2}},
            "tasktemplate": {"ContainerSpec": {"dnsconfig": {"options": ["a"]}, "tty": true, "user": null}},
            "Other": {"name": 1},
        });
        let expected = json!({
            "Name": "web", "Labels": {"Name": "x", "name": "y"}, "Mode": {"Replicated": {"Replicas": 2}},
            "TaskTemplate": {"ContainerSpec": {"DNSConfig": {"Options": ["a"]}, "TTY": true}, "ForceUpdate": 0},
        });
        let spec: ServiceSpec = read(value).unwrap();
        assert_eq!(serde_json::to_value(&spec).unwrap(), expected);
        let job: ServiceSpec = read(json!({
            "tasktemplate": {"containerspec": {}}, "mode": {"replicatedjob": {"totalcompletions": 5}},
        }))
        .unwrap();
        assert_eq!(
            serde_json::to_value(&job).unwrap()["Mode"],
            json!({"ReplicatedJob": {"MaxConcurrent": 1, "TotalCompletions": 5}})
        );
    }

    #[test]
    fn errors_include_cause_and_path() {
        let refusal = |value: Value| read::<ServiceSpec>(value).unwrap_err().to_string();
        let mounts = json!([{"Target": "/a"}, {"Type": "tmpfs", "TmpfsOptions": {"SizeBytes": "1g"}}]);
        assert_eq!(
            refusal(json!({"TaskTemplate": {"ContainerSpec": {"Mounts": mounts}}})),
            "invalid JSON: TaskTemplate.ContainerSpec.Mounts[1].TmpfsOptions.SizeBytes: invalid type: string \"1g\", expected i64"
        );
        assert_eq!(
            refusal(json!([])),
            "invalid JSON: invalid type: sequence, expected struct ServiceSpec"
        );
        let mode =
            json!({"EndpointSpec": {"Ports": [{"PublishMode": "x"}]}, "TaskTemplate": {"ContainerSpec": {}}});
        assert_eq!(refusal(mode), "invalid PublishMode: \"x\"");
        let node = read::<NodeSpec>(json!({"Availability": "active"}));
        assert_eq!(node.unwrap_err().to_string(), "invalid Role: \"\"");
    }
}
