//! Helpers for the API's JSON format. They omit empty members, write enums as words such as `on-failure`, and encode data as base64.
//! Unknown words and invalid base64 are errors. `control/src/api/core/json.rs` parses the JSON of requests.

use std::collections::BTreeMap;
use std::marker::PhantomData;

use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serializer};

pub type Labels = BTreeMap<String, String>;

/// For `skip_serializing_if`: Go's `omitempty`.
pub fn is_empty<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// An enumeration whose values the API writes as words.
pub trait Word: Copy + Default + PartialEq + Into<i32> + TryFrom<i32> + 'static {
    /// What the error for an unknown word calls the enumeration.
    const NAME: &'static str;
    const WORDS: &'static [(Self, &'static str)];
    /// Whether an absent or empty word means the first value.
    const MAY_BE_EMPTY: bool = true;
    /// Whether `HOST` means `host`.
    const IN_ANY_CASE: bool = true;

    fn word(self) -> &'static str {
        let found = Self::WORDS.iter().find(|(value, _)| *value == self);
        found.map_or("", |(_, word)| word)
    }

    fn parse(text: &str) -> Option<Self> {
        let is_meant = |word: &str| match Self::IN_ANY_CASE {
            true => word.eq_ignore_ascii_case(text),
            false => word == text,
        };
        if text.is_empty() && Self::MAY_BE_EMPTY {
            return Some(Self::default());
        }
        let found = Self::WORDS.iter().find(|(_, word)| is_meant(word));
        found.map(|(value, _)| *value)
    }

    /// Swarm's text for an unknown word.
    fn refusal(text: &str) -> String {
        format!("invalid {}: {text:?}", Self::NAME)
    }
}

/// For `#[serde(with = "Words::<T>")]` on an enumeration, which prost stores as a number.
pub struct Words<W>(PhantomData<W>);

impl<W: Word> Words<W> {
    pub fn serialize<S: Serializer>(value: &i32, serializer: S) -> Result<S::Ok, S::Error> {
        let value = W::try_from(*value).unwrap_or_default();
        serializer.serialize_str(value.word())
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<i32, D::Error> {
        let text = String::deserialize(deserializer)?;
        let value = W::parse(&text).ok_or_else(|| D::Error::custom(W::refusal(&text)))?;
        Ok(value.into())
    }
}

/// For `#[serde(with = "base64")]`: bytes as Go writes them.
pub mod base64 {
    use base64::engine::general_purpose::STANDARD;
    use base64::{DecodeError, Engine};
    use bytes::Bytes;
    use serde::{Deserialize, Deserializer, Serializer};

    /// Line ends are skipped, as Go's decoder does.
    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Bytes, D::Error> {
        let text = String::deserialize(deserializer)?;
        let text: String = text.chars().filter(|c| !matches!(c, '\r' | '\n')).collect();
        let data = STANDARD.decode(&text).map_err(|error| {
            let at = match error {
                DecodeError::InvalidByte(at, _) | DecodeError::InvalidLastSymbol(at, _) => at,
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
