//! The requests and responses of Skep's own endpoints (`/skep/...`). The server and the CLI share them.
//!
//! Requests reject unknown fields, so that no setting is silently ignored. Responses may have unknown or
//! missing fields, because the agent and the CLI can differ in version during an upgrade.

pub mod advice;
pub mod agent_report;
pub mod alerts;
pub mod backup;
pub mod certificates;
pub mod cleanup;
pub mod condition;
pub mod containers;
pub mod cron;
pub mod dns;
pub mod finding;
pub mod gateway;
pub mod images;
pub mod ingress;
pub mod metrics;
pub mod moves;
pub mod net;
pub mod policy;
pub mod progress;
pub mod secrets;
pub mod setting;
pub mod silences;
pub mod stack;
pub mod status;
pub mod tokens;
pub mod ui;
pub mod upgrade;
pub mod volumes;

use serde::{Deserialize, Serialize};

/// The response `{}`, for a request that has no result.
#[derive(Debug, Serialize, Deserialize)]
pub struct EmptyResponse {}

/// A response that reports a failure in its body, with HTTP status 200.
#[derive(Debug, Serialize, Deserialize)]
#[serde(untagged)]
pub enum Fallible<T> {
    // This variant must come first. serde tries the variants in order, and a `T` with defaults would match
    // any object.
    Err(Failure),
    Ok(T),
}

#[derive(Debug, Serialize, Deserialize, thiserror::Error)]
#[serde(deny_unknown_fields)]
#[error("{error}")]
pub struct Failure {
    error: String,
}

impl<T> Fallible<T> {
    pub fn error(message: impl Into<String>) -> Self {
        Self::Err(Failure {
            error: message.into(),
        })
    }

    /// Converts the response to a `Result`.
    ///
    /// # Errors
    /// Fails if the response reports a failure.
    pub fn into_result(self) -> Result<T, Failure> {
        match self {
            Self::Ok(response) => Ok(response),
            Self::Err(failure) => Err(failure),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn assert_round_trip<T: Serialize + serde::de::DeserializeOwned>(wire: Value) {
        let decoded: T = serde_json::from_str(&wire.to_string()).unwrap();
        assert_eq!(json!(decoded), wire);
    }

    #[test]
    fn null_and_missing_fields_stay_distinct() {
        assert_round_trip::<net::Tunnel>(json!({"up": false, "keys": [], "peers": []}));
        assert_round_trip::<net::Tunnel>(json!({"up": true, "error": null, "keys": [], "peers": []}));
        assert_round_trip::<net::Drops>(json!({"drops": []}));
        assert_round_trip::<progress::Progress>(json!({"node_id": "n1"}));
        assert_round_trip::<progress::Progress>(json!({"node_id": "n1", "index": 7, "applied": {}}));
        assert_round_trip::<status::EngineStatus>(json!({"error": "no response"}));
        assert_round_trip::<status::SwarmStatus>(json!({"state": "locked", "node_id": "n1"}));
        assert_round_trip::<volumes::ReplicationInfo>(json!({"problem": "no other node"}));
        assert_round_trip::<volumes::ReplicationInfo>(
            json!({"node": "n2", "at": null, "interval": 60, "actual_interval": 0, "problem": null}),
        );
        assert_round_trip::<volumes::InventoryResponse>(
            json!({"inventory": {"volumes": {}, "disks": {}, "free": {"7": 1}}}),
        );
    }

    #[test]
    fn requests_reject_unknown_fields() {
        fn assert_strict<T: serde::de::DeserializeOwned>(mut wire: Value) {
            assert!(serde_json::from_value::<T>(wire.clone()).is_ok(), "{wire}");
            wire["unknown"] = json!(true);
            assert!(serde_json::from_value::<T>(wire).is_err());
        }
        assert_strict::<moves::MoveRequest>(json!({"volume": "data"}));
        assert_strict::<net::SetEncryption>(json!({"always": true}));
        assert_strict::<stack::StackCheck<Value>>(json!({"networks": [], "removed": [], "services": []}));
        assert_strict::<crate::recovery_requests::AddressOptions>(json!({}));
        assert_strict::<crate::recovery_requests::ReconnectRequest>(
            json!({"manager": "one", "addresses": {}}),
        );
        assert_strict::<crate::recovery_requests::RestoreRequest>(json!({"key": "key", "addresses": {}}));
    }

    #[test]
    fn only_a_lone_error_field_is_a_failure() {
        let decode = |wire| {
            serde_json::from_value::<Fallible<net::Drops>>(wire)
                .unwrap()
                .into_result()
        };
        assert_eq!(
            decode(json!({"error": "not up"})).unwrap_err().to_string(),
            "not up"
        );
        assert!(decode(json!({"drops": [], "error": "not up"})).is_ok());
    }
}
