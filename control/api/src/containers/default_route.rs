//! Keeps an overlay from taking a standalone container's default route and published ports, as in Swarm. They
//! stay on a node-local network, and stay where they are while the container runs.
//!
//! Docker puts the default route and the ports on the container's first network, by name, that has a gateway.
//! This module therefore sets a driver option that gives an overlay endpoint no gateway. Docker stores the
//! option with the container, and passes it to Skep's driver at every start.

use hyper::StatusCode;
use serde_json::{Map, Value};
use skep_model::NO_GATEWAY_OPTION;

use crate::Api;
use crate::daemon::ApiError;
use crate::overlay_lookup::known_networks;

/// Whether the container has a non-overlay network with a gateway. `endpoints` is keyed by network name or
/// id.
pub async fn has_local_gateway(api: &Api, mode: Option<&str>, endpoints: &Value) -> Result<bool, ApiError> {
    let local_networks = known_networks(api.daemon.as_ref());
    let names = endpoints.as_object().into_iter().flat_map(Map::keys);
    let names: Vec<&str> = names.map(String::as_str).chain(mode).collect();
    for name in names {
        if matches!(name, "default" | "bridge") {
            return Ok(true);
        }
        if local_networks
            .find_exact(name)
            .is_some_and(|network| !network.is_node_local())
        {
            continue;
        }
        let (status, network) = api.engine.inspect_network(name).await?;
        let has_gateway = network["Internal"] == false
            && !matches!(network["Driver"].as_str(), Some("skep" | "null" | "host"));
        if status == StatusCode::OK && has_gateway {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Sets the driver option that gives the endpoint no gateway. If the endpoint's options have the wrong JSON
/// type, they stay unchanged, and the Engine rejects them.
pub fn omit_gateway(endpoint: &mut Value) {
    set_option(endpoint, "true".into());
}

/// If the overlay `network` would take the default route of the inspected, running `container`, gives its
/// endpoint no gateway until the container stops.
pub fn keep_route(container: &Value, network: &str, endpoint: &mut Value) {
    let settings = &container["NetworkSettings"];
    let has_gateway = |other: &Value| {
        other["Gateway"]
            .as_str()
            .is_some_and(|gateway| !gateway.is_empty())
    };
    let others = settings["Networks"].as_object().into_iter().flatten();
    let current = others
        .filter(|(_, other)| has_gateway(other))
        .map(|(name, _)| name)
        .min();
    if current.is_some_and(|current| network < current.as_str()) {
        set_option(endpoint, settings["SandboxKey"].clone());
    }
}

fn set_option(endpoint: &mut Value, value: Value) {
    let options = &mut endpoint["DriverOpts"];
    if options.is_null() || options.is_object() {
        options[NO_GATEWAY_OPTION] = value;
    }
}

/// Removes the no-gateway driver option from a response, so that tools do not copy it to new containers.
pub fn hide_option(container: &mut Value) {
    let endpoints = container
        .pointer_mut("/NetworkSettings/Networks")
        .and_then(Value::as_object_mut);
    for endpoint in endpoints.into_iter().flat_map(Map::values_mut) {
        if let Some(Value::Object(options)) = endpoint.get_mut("DriverOpts") {
            options.remove(NO_GATEWAY_OPTION);
        }
    }
}
