//! Builds the JSON that `ls` and `inspect` show. Each kind of object has its own submodule. This file has
//! only the shared parts: times, `Version`, `CreatedAt` and `UpdatedAt`.
//!
//! The types follow moby (api/types/swarm, api/types/network), and contain the specs from [`skep_model`].
//! Empty fields are omitted where the Go structs omit them, because tools compare what they get with what
//! they sent.

pub mod addresses;
pub mod cluster;
pub mod floating_ip;
pub mod network;
pub mod network_members;
pub mod node;
pub mod secret_config;
pub mod service;
pub mod task;

use serde::Serialize;

pub use skep_model::json::{Labels, is_empty};
use skep_model::{Meta, Timestamp};

/// Formats a time as Go does: RFC 3339 with nanoseconds, without trailing zeros.
pub fn format_time(at: Timestamp) -> String {
    match jiff::Timestamp::from_nanosecond(i128::from(at)) {
        Ok(time) if at != 0 => time.to_string(),
        _ => "0001-01-01T00:00:00Z".to_string(),
    }
}

#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct VersionDto {
    #[serde(skip_serializing_if = "is_empty")]
    pub index: u64,
}

/// `Version`, `CreatedAt` and `UpdatedAt` of every object.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct MetaDto {
    pub version: VersionDto,
    pub created_at: String,
    pub updated_at: String,
}

impl From<&Meta> for MetaDto {
    fn from(meta: &Meta) -> MetaDto {
        MetaDto {
            version: VersionDto { index: meta.version },
            created_at: format_time(meta.created_at),
            updated_at: format_time(meta.updated_at),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_times_like_go() {
        assert_eq!(
            format_time(1_700_000_000_123_450_000),
            "2023-11-14T22:13:20.12345Z"
        );
        assert_eq!(format_time(1_700_000_000_000_000_000), "2023-11-14T22:13:20Z");
        assert_eq!(format_time(0), "0001-01-01T00:00:00Z");
    }
}
