//! Handles `docker network inspect`. Decides whether a name refers to a swarm network or a local network
//! (`--scope`), and adds this node's containers. `core/dto/network.rs` and `network_members.rs` define the
//! fields.

use hyper::StatusCode;
use serde_json::Value;
use skep_common::chain;
use skep_model::{NetworkAssignment, predefined};

use crate::Api;
use crate::core::dto::addresses::trim_gateways;
use crate::core::dto::network::inspect as describe;
use crate::core::dto::network_members;
use crate::core::local_networks::LocalNetworks;
use crate::core::query::Query;
use crate::core::version::ApiVersion;
use crate::daemon::Membership;
use crate::io::engine::read;
use crate::overlay_lookup::{find_overlay, find_overlay_by_prefix, known_networks};
use crate::proxy::{ApiRequest, proxy_with_body, stream_response};
use crate::response::{ApiResult, api_error, bool_value, ok, ok_encoded};

pub async fn inspect(api: &Api, reference: &str, call: ApiRequest, query: &Query) -> ApiResult {
    let options = InspectOptions {
        verbose: bool_value(query, "verbose")?,
        status: call.version.is_none_or(|version| version >= STATUS_SINCE),
    };
    // The name of a predefined network, such as `host`, means the Engine's network, unless the client asks
    // for the swarm scope.
    if let Some(network) = predefined(reference)
        && (query.get("scope") == "swarm" || network.id == reference)
    {
        return ok(&describe(&NetworkAssignment::new(&network, false), None));
    }
    let local_networks = known_networks(api.daemon.as_ref());
    let allows_swarm_scope = matches!(query.get("scope"), "" | "swarm");
    match find_overlay(&local_networks, reference) {
        Some(overlay) if allows_swarm_scope => {
            return ok(&inspect_overlay(api, &local_networks, overlay, options).await);
        }
        // The reference names an overlay, but the client asked for a scope other than `swarm`. Do not ask the
        // Engine, because it would reveal the local network that represents the overlay.
        Some(_) => {
            let message = format!("network {reference} not found");
            return Err(api_error(StatusCode::NOT_FOUND, message));
        }
        None => {}
    }
    let response = inspect_local(api, call).await;
    let unknown = response
        .as_ref()
        .is_ok_and(|response| response.status() == StatusCode::NOT_FOUND);
    if allows_swarm_scope
        && (unknown || response.is_err())
        && let Some(overlay) = find_overlay_by_prefix(api, reference).await?
    {
        return ok(&inspect_overlay(api, &local_networks, &overlay, options).await);
    }
    response
}

/// Inspects one of the Engine's own networks.
async fn inspect_local(api: &Api, call: ApiRequest) -> ApiResult {
    let path = call.path.clone();
    let response = proxy_with_body(api, call, Vec::new()).await?;
    if response.status() != StatusCode::OK {
        return Ok(stream_response(response));
    }
    let bytes = read(response.into_body(), &path).await?;
    if let Ok(mut network) = serde_json::from_slice(&bytes)
        && trim_gateways(&mut network)
    {
        return ok(&network);
    }
    // Keep the Engine's bytes, because the CLI prints the fields in their order.
    ok_encoded(bytes)
}

/// The first API version whose inspect response has `Status`.
const STATUS_SINCE: ApiVersion = ApiVersion::v1(52);

/// The optional parts of an inspect response.
#[derive(Clone, Copy)]
struct InspectOptions {
    verbose: bool,
    status: bool,
}

async fn inspect_overlay(
    api: &Api,
    local_networks: &LocalNetworks,
    overlay: &NetworkAssignment,
    options: InspectOptions,
) -> Value {
    let mut response = with_containers(api, local_networks, overlay).await;
    if let Membership::Manager(_, manager) = api.daemon.membership() {
        let state = manager.state().borrow().clone();
        if let Some(network) = state.networks.get(&overlay.network_id) {
            network_members::add(&state, network, options.verbose, &mut response);
            if options.status {
                response["Status"] = network_members::status(&state, network);
            }
        }
    }
    response
}

/// Builds an overlay's JSON, including this node's containers on it. The Engine lists them under the
/// overlay's local network. They are omitted while the Engine is down.
async fn with_containers(api: &Api, local_networks: &LocalNetworks, overlay: &NetworkAssignment) -> Value {
    let Some(engine_id) = local_networks.engine_id(&overlay.network_id) else {
        return describe(overlay, None);
    };
    match api.engine.get(&format!("/networks/{engine_id}")).await {
        Ok((StatusCode::OK, network)) => describe(overlay, Some(&network["Containers"])),
        Ok(_) => describe(overlay, None),
        Err(error) => {
            tracing::debug!(error = %chain(&error), "inspecting a local network");
            describe(overlay, None)
        }
    }
}
