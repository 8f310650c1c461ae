//! Helpers for the API's JSON format. They omit empty fields, write enums as strings such as `on-failure`,
//! and encode data as base64. In a request, unknown enum strings and invalid base64 are errors.
//! `control/api/src/core/json.rs` parses the JSON of requests.

use std::collections::BTreeMap;

pub type Labels = BTreeMap<String, String>;

/// Implements Go's `omitempty`, for use with `skip_serializing_if`.
pub fn is_empty<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// An enum whose values the API writes as strings.
pub trait StringEnum: Copy + Default + PartialEq + Into<i32> + TryFrom<i32> + 'static {
    /// The enum's name in the error message for an unknown string.
    const NAME: &'static str;
    const VARIANTS: &'static [(Self, &'static str)];
    /// Whether an absent or empty string means the first variant.
    const ALLOW_EMPTY: bool = true;
    /// Whether parsing is case-insensitive.
    const IGNORE_CASE: bool = true;

    fn as_str(self) -> &'static str {
        let found = Self::VARIANTS.iter().find(|(value, _)| *value == self);
        found.map_or("", |(_, name)| name)
    }

    fn parse(text: &str) -> Option<Self> {
        let is_match = |name: &str| match Self::IGNORE_CASE {
            true => name.eq_ignore_ascii_case(text),
            false => name == text,
        };
        if text.is_empty() && Self::ALLOW_EMPTY {
            return Some(Self::default());
        }
        let found = Self::VARIANTS.iter().find(|(_, name)| is_match(name));
        found.map(|(value, _)| *value)
    }

    /// Returns Swarm's error message for an unknown string.
    fn error_message(text: &str) -> String {
        format!("invalid {}: {text:?}", Self::NAME)
    }
}

/// Serializes an enum in a response by its name. Use it with `#[serde(with = "by_name")]`. An unknown name is
/// read as the default variant, because the agent may be newer than the program that reads its response.
pub mod by_name {
    use serde::{Deserialize, Deserializer, Serializer};

    use super::StringEnum;

    pub fn deserialize<'de, E: StringEnum, D: Deserializer<'de>>(deserializer: D) -> Result<E, D::Error> {
        Ok(E::parse(&String::deserialize(deserializer)?).unwrap_or_default())
    }

    pub fn serialize<E: StringEnum, S: Serializer>(variant: &E, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(variant.as_str())
    }
}

/// Serializes bytes as base64, as Go does. Use it with `#[serde(with = "base64")]`.
pub mod base64 {
    use base64::engine::general_purpose::STANDARD;
    use base64::{DecodeError, Engine};
    use bytes::Bytes;
    use serde::{Deserialize, Deserializer, Serializer};

    /// Decodes base64. Skips line breaks, as Go's decoder does.
    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Bytes, D::Error> {
        let text = String::deserialize(deserializer)?;
        let text: String = text.chars().filter(|c| !matches!(c, '\r' | '\n')).collect();
        let data = STANDARD.decode(&text).map_err(|error| {
            let at = match error {
                DecodeError::InvalidByte(at, _) | DecodeError::InvalidLastSymbol { offset: at, .. } => at,
                DecodeError::InvalidLength(_) | DecodeError::InvalidPadding => text.len(),
            };
            serde::de::Error::custom(format!("illegal base64 data at input byte {at}"))
        })?;
        Ok(Bytes::from(data))
    }

    pub fn serialize<S: Serializer>(data: &Bytes, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&STANDARD.encode(data))
    }
}
