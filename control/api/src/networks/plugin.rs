//! Handles `docker network create` with a plugin's driver. If the network has local scope, the Docker Engine
//! creates it. If it has swarm scope, Skep refuses it. Where Swarm would refuse the network too, Skep returns
//! Swarm's error ("legacy plugin ... is not supported in swarm mode").
//!
//! Only the Engine knows whether a plugin exists and which scope its driver has. Its API has no query for
//! either fact, so Skep infers both from the Engine's errors.

use hyper::StatusCode;
use serde_json::{Value, json};
use skep_model::{Code, NetworkSpec, OVERLAY};

use crate::Api;
use crate::core::json::with_member;
use crate::core::query::encode;
use crate::daemon::Membership;
use crate::io::engine::read_json_response;
use crate::overlay_lookup::{NO_SWARM_MESSAGE, manager_for_scope};
use crate::proxy::{ApiRequest, proxy_with_body, stream_response};
use crate::response::{ApiResult, json as json_response, not_implemented, rpc_error};

/// The Engine's error message when a request combines the scope `local` with a global-scope driver. The
/// Engine returns this error before it calls the driver.
const GLOBAL_DRIVER_MESSAGE: &str = "cannot downgrade network scope";

/// Whether the network uses a driver that is not built into the Engine. False for a config-only network,
/// which has no driver.
pub fn uses_plugin_driver(request: &NetworkSpec) -> bool {
    let built_in = ["bridge", "host", "ipvlan", "macvlan", OVERLAY, ""];
    !request.config_only && !built_in.contains(&request.driver.as_str())
}

/// Creates a network with a plugin driver by forwarding the request to the Engine. Refuses a network that
/// would span all nodes. The error is "not supported by Skep yet" for an installed plugin, and Swarm's
/// "legacy plugin ..." for any other plugin.
pub async fn create(api: &Api, call: ApiRequest, body: Vec<u8>, request: &NetworkSpec) -> ApiResult {
    let membership = api.daemon.membership();
    let is_member = matches!(membership, Membership::Manager(..) | Membership::Worker(_));
    let (body, swarm_scope_error) = match request.scope.as_str() {
        "swarm" => (body, NO_SWARM_MESSAGE),
        // The client gave no scope. Request the scope `local`, so that the Engine rejects a driver whose
        // scope is global. Without a scope, recent Engines would accept that driver, and create the network
        // on this node alone.
        "" if is_member => (
            with_member(&body, "Scope", json!("local")).unwrap_or(body),
            GLOBAL_DRIVER_MESSAGE,
        ),
        _ => return Ok(stream_response(proxy_with_body(api, call, body).await?)),
    };
    let response = proxy_with_body(api, call, body).await?;
    if response.status() != StatusCode::FORBIDDEN {
        return Ok(stream_response(response));
    }
    let error_body: Value = read_json_response(response.into_body(), "/networks").await?;
    if !error_body["message"]
        .as_str()
        .is_some_and(|text| text.starts_with(swarm_scope_error))
    {
        return json_response(StatusCode::FORBIDDEN, &error_body);
    }
    manager_for_scope(api)?;
    let driver = &request.driver;
    // The Engine lists only the plugins that `docker plugin install` has installed.
    let (installed, _) = api
        .engine
        .get(&format!("/plugins/{}/json", encode(driver)))
        .await?;
    if installed == StatusCode::OK {
        return Err(not_implemented(
            "a network of the swarm with the driver of a plugin",
        ));
    }
    let message = format!("legacy plugin {driver} of type NetworkDriver is not supported in swarm mode");
    Err(rpc_error(Code::InvalidArgument, &message))
}
