//! Tests that a spec keeps all its fields when it is converted to the API's JSON or stored on disk.

use prost::Message;
use serde_json::{Value, json};

use super::ServiceSpec;

/// Every member that a service's spec can have.
fn service() -> Value {
    serde_json::from_str(include_str!("tests/service.json")).unwrap()
}

fn stored(spec: &ServiceSpec) -> ServiceSpec {
    ServiceSpec::decode(spec.encode_to_vec().as_slice()).unwrap()
}

/// Clients read a spec, change a part and send it back. Nothing else may change in that round trip.
#[test]
fn spec_round_trips_through_storage() {
    let spec: ServiceSpec = serde_json::from_value(service()).unwrap();
    assert_eq!(serde_json::to_value(&spec).unwrap(), service());
    assert_eq!(stored(&spec), spec);
}

#[test]
fn empty_objects_are_preserved() {
    let hollow = json!({
        "Labels": {}, "Mode": {"Replicated": {"Replicas": 1}},
        "TaskTemplate": {
            "ContainerSpec": {"Image": "busybox", "DNSConfig": {}, "Healthcheck": {}},
            "Resources": {"Limits": {}, "Reservations": {}}, "Placement": {}, "LogDriver": {}, "ForceUpdate": 0,
        },
    });
    let spec: ServiceSpec = serde_json::from_value(hollow.clone()).unwrap();
    assert_eq!(serde_json::to_value(stored(&spec)).unwrap(), hollow);
}

#[test]
fn credentials_for_the_registry_are_stored_and_never_shown() {
    let mut spec: ServiceSpec = serde_json::from_value(service()).unwrap();
    spec.task.container.registry_auth = Some("secret".to_string());
    assert_eq!(stored(&spec), spec);
    assert_eq!(serde_json::to_value(&spec).unwrap(), service());
}
