//! Emulates or refuses features that a client expects but the node's older Docker Engine lacks. The features
//! are annotations, health checks, stop signals, MAC addresses, network names and `docker volume prune`.
//! Returns the error "... needs version ... of the Docker Engine's API".
//!
//! Clients of Skep use at least version 1.44 ([`super::version`]), but the Engine may know only 1.41.

use serde_json::{Map, Value, json};

use super::json::with_member;
use super::version::ApiVersion;

/// The first API version in which network names are unique, and a MAC address belongs to an endpoint.
pub const UNIQUE_NETWORK_NAMES: ApiVersion = ApiVersion::v1(44);
/// The first API version in which the Engine accepts several endpoints in one create request.
pub const MULTIPLE_ENDPOINTS: ApiVersion = UNIQUE_NETWORK_NAMES;
/// The first API version in which `docker volume prune` keeps named volumes.
pub const PRUNE_KEEPS_NAMED_VOLUMES: ApiVersion = ApiVersion::v1(42);

/// Container options that an older Engine silently ignores. Each entry has the option's JSON path in a create
/// body, the first minor API version that supports it, and a description. Clients normally reject these
/// options themselves, but they do not see the Engine's real version.
const VERSIONED_OPTIONS: [(&str, u32, &str); 2] = [
    ("/HostConfig/Annotations", 43, "an annotation"),
    (
        "/Healthcheck/StartInterval",
        44,
        "the start interval of a health check",
    ),
];

/// Returns an error message if the create body uses an option that the Engine does not support.
pub fn unsupported_option(body: &Value, engine: ApiVersion) -> Option<String> {
    let is_given = |path: &str| match body.pointer(path) {
        Some(Value::Object(members)) => !members.is_empty(),
        Some(Value::Number(number)) => number.as_f64() != Some(0.0),
        _ => false,
    };
    let mut given = VERSIONED_OPTIONS.iter().filter(|(path, ..)| is_given(path));
    given.find_map(|(_, minor, what)| too_old(what, ApiVersion::v1(*minor), engine))
}

/// Returns an error message if the Engine cannot stop a container with a custom signal.
pub fn unsupported_signal(engine: ApiVersion) -> Option<String> {
    let since = ApiVersion::v1(42);
    too_old("stopping a container by a signal of one's choice", since, engine)
}

fn too_old(what: &str, since: ApiVersion, engine: ApiVersion) -> Option<String> {
    let text = || format!("{what} needs version {since} of the Docker Engine's API, this node has {engine}");
    (engine < since).then(text)
}

/// Whether Skep must emulate a behavior that was added in API version `since`. That is the case if the client
/// expects the behavior, but the Engine's version is below `since`.
pub fn needs_emulation(client: Option<ApiVersion>, engine: ApiVersion, since: ApiVersion) -> bool {
    client.is_none_or(|client| client >= since) && engine < since
}

/// Changes a `/networks/create` body so that the Engine rejects a duplicate name.
pub fn with_check_duplicate(body: &[u8]) -> Option<Vec<u8>> {
    with_member(body, "CheckDuplicate", Value::Bool(true))
}

/// In a create body, copies the MAC address from the endpoint of `NetworkMode` to the container's own field
/// `MacAddress`. Older Engines expect the address there.
///
/// An endpoint with an id was copied from `docker inspect`. Its MAC address is left alone, because the Engine
/// derived it from an IP address that another container may get.
pub fn move_mac_address(body: &mut Value) {
    let none = Map::new();
    let mode = body.pointer("/HostConfig/NetworkMode").and_then(Value::as_str);
    let endpoints = body.pointer("/NetworkingConfig/EndpointsConfig");
    let endpoints = endpoints.and_then(Value::as_object).unwrap_or(&none);
    let first = endpoints.get(mode.unwrap_or("default"));
    let first = first.filter(|endpoint| endpoint["EndpointID"].as_str().is_none_or(str::is_empty));
    let address = first.and_then(|endpoint| endpoint["MacAddress"].as_str());
    let address = address.filter(|address| !address.is_empty()).map(str::to_string);
    let has_address = body["MacAddress"]
        .as_str()
        .is_some_and(|current| !current.is_empty());
    if let (Some(address), false) = (address, has_address) {
        body["MacAddress"] = json!(address);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn emulates_only_features_the_engine_lacks() {
        let version = |text: &str| ApiVersion::parse(text).unwrap();
        let is_emulated = |client: Option<&str>, engine| {
            needs_emulation(client.map(version), version(engine), UNIQUE_NETWORK_NAMES)
        };
        assert!(is_emulated(Some("1.44"), "1.41"));
        assert!(is_emulated(None, "1.43"));
        assert!(!is_emulated(Some("1.43"), "1.41"));
        assert!(!is_emulated(Some("1.47"), "1.44"));
    }

    #[test]
    fn check_duplicate_is_forced_on() {
        let body = with_check_duplicate(br#"{"Name": "d", "checkDuplicate": false}"#).unwrap();
        let body: Value = serde_json::from_slice(&body).unwrap();
        assert_eq!(body, json!({"Name": "d", "CheckDuplicate": true}));
        assert_eq!(with_check_duplicate(b"[]"), None);
    }

    #[test]
    fn a_mac_address_moves_to_the_container() {
        let body = |mode: &str, own: Value| {
            json!({
                "MacAddress": own,
                "HostConfig": {"NetworkMode": mode},
                "NetworkingConfig": {"EndpointsConfig": {"lan": {"MacAddress": "02:00:00:00:00:01"}, "other": {}}},
            })
        };
        let moved = |mode: &str, own: Value| {
            let mut body = body(mode, own);
            move_mac_address(&mut body);
            body["MacAddress"].clone()
        };
        assert_eq!(moved("lan", Value::Null), "02:00:00:00:00:01");
        assert_eq!(moved("lan", json!("02:00:00:00:00:02")), "02:00:00:00:00:02");
        assert_eq!(moved("other", Value::Null), Value::Null);
    }

    #[test]
    fn reports_options_unsupported_by_old_engine() {
        let old = ApiVersion::parse("1.41").unwrap();
        let new = UNIQUE_NETWORK_NAMES;
        let body = json!({"HostConfig": {"Annotations": {}}, "Healthcheck": {"StartInterval": 0}});
        assert_eq!(unsupported_option(&body, old), None);
        let body = json!({"Healthcheck": {"StartInterval": 5}});
        assert_eq!(unsupported_option(&body, new), None);
        assert_eq!(
            unsupported_option(&body, old).unwrap(),
            "the start interval of a health check needs version 1.44 of the Docker Engine's API, this node has 1.41"
        );
        assert!(unsupported_signal(old).is_some() && unsupported_signal(new).is_none());
    }
}
