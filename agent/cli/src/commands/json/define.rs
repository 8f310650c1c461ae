//! The macros that define output types, and the conversions that those types share.

use serde::Serialize;
use skep_common::time_format::format_time;

/// Defines structs that a command fills in itself.
macro_rules! documents {
    ($($(#[$meta:meta])* struct $name:ident { $($(#[$doc:meta])* $field:ident: $type:ty,)* })*) => {$(
        $(#[$meta])*
        #[derive(serde::Serialize)]
        #[cfg_attr(test, derive(schemars::JsonSchema))]
        pub struct $name { $($(#[$doc])* pub $field: $type,)* }

        impl skep_client::output::Document for $name {}
    )*};
}

/// Defines structs with a conversion from a response. A field without `= VALUE` is a copy of the response's
/// field of the same name.
macro_rules! views {
    (@value $source:ident $field:ident) => { $source.$field.clone() };
    (@value $source:ident $field:ident $value:expr) => { $value };
    ($($(#[$meta:meta])* struct $name:ident($source:ident: $response:ty) {
        $($(#[$doc:meta])* $field:ident: $type:ty $(= $value:expr)?,)*
    })*) => {$(
        $crate::commands::json::define::documents! {
            $(#[$meta])* struct $name { $($(#[$doc])* $field: $type,)* }
        }

        impl From<&$response> for $name {
            fn from($source: &$response) -> Self {
                Self { $($field: views!(@value $source $field $($value)?),)* }
            }
        }
    )*};
}

/// Defines enums with a conversion from an internal enum that has the same variants.
macro_rules! enums {
    ($(enum $name:ident($internal:ty) { $($variant:ident),* })*) => {$(
        #[derive(serde::Serialize)]
        #[cfg_attr(test, derive(schemars::JsonSchema))]
        #[serde(rename_all = "kebab-case")]
        pub enum $name { $($variant),* }

        impl From<$internal> for $name {
            fn from(value: $internal) -> Self {
                type Internal = $internal;
                match value { $(Internal::$variant => Self::$variant),* }
            }
        }
    )*};
}

pub(super) use {documents, enums, views};

/// A time in RFC 3339, such as `2026-12-30T20:46:04Z`.
#[derive(Debug, PartialEq, Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Time(String);

impl Time {
    pub fn from_rfc3339(text: impl Into<String>) -> Time {
        Time(text.into())
    }

    pub fn from_seconds(unix_s: i64) -> Time {
        Time(format_time(unix_s))
    }

    pub fn from_nanos(unix_ns: i64) -> Time {
        let time = jiff::Timestamp::from_nanosecond(unix_ns.into());
        Time(time.map_or_else(|_| unix_ns.to_string(), |time| time.to_string()))
    }

    /// Converts a time in a schedule's zone, such as `2026-12-31 03:00:00 +01:00`. Keeps RFC 3339 as it is.
    pub fn from_local(text: &str) -> Time {
        Time(text.replacen(' ', "T", 1).replace(' ', ""))
    }
}

pub fn list<'a, S: 'a, T: From<&'a S>>(responses: impl IntoIterator<Item = &'a S>) -> Vec<T> {
    responses.into_iter().map(T::from).collect()
}

pub fn non_empty(text: &str) -> Option<String> {
    (!text.is_empty()).then(|| text.to_string())
}
