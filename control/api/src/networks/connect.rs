//! Handles `docker network connect` and `disconnect` for overlay networks. `connect` gets an address for the
//! container from the swarm. If the container is running and is already on the network, `connect` fails with
//! "is already attached to network".

use hyper::body::Incoming;
use hyper::{Method, StatusCode};
use serde_json::{Value, json};

use crate::Api;
use crate::containers::{self, default_route};
use crate::core::container_request::{self, NewAttachment};
use crate::daemon::ApiError;
use crate::overlay_lookup::{find_overlay, known_networks};
use crate::proxy::{ApiRequest, proxy_with_body, stream_response};
use crate::response::{ApiResult, api_error, bad_request, json as json_response, parse_json, read_bytes};

/// Connects a container to an overlay as an attachment of the swarm.
pub async fn connect(api: &Api, reference: &str, mut call: ApiRequest) -> ApiResult {
    let bytes = read_bytes(call.request.body_mut()).await?;
    let mut body: Value = parse_json(&bytes)?;
    container_request::normalize_connect_keys(&mut body);
    let target = containers::resolve_overlay(api, reference).await?;
    // Let the Engine report a malformed body.
    let Some(target) = target.filter(|_| container_request::is_connect_body(&body)) else {
        return Ok(stream_response(proxy_with_body(api, call, bytes.to_vec()).await?));
    };
    let name = body["Container"].as_str().unwrap_or("");
    if name.is_empty() {
        return Err(bad_request("invalid name or ID supplied: \"\""));
    }
    let (status, container) = api.engine.inspect_container(name).await?;
    if status != StatusCode::OK {
        return json_response(status, &container);
    }
    let container_id = container["Id"].as_str().unwrap_or("").to_string();
    let mut request = container_request::parse_endpoint_request(&target, &body["EndpointConfig"]);
    request.addresses.sources = container_request::sources(&container["Config"]);
    request.addresses.name_servers = container_request::name_servers(&container);
    let container_name = container["Name"]
        .as_str()
        .unwrap_or("")
        .trim_start_matches('/')
        .to_string();
    let is_attached = containers::is_attached(api, &container_id, &target);
    if is_attached && container["State"]["Running"] == true {
        let local_networks = known_networks(api.daemon.as_ref());
        let network = local_networks
            .find_exact(&target)
            .map_or(&target, |overlay| &overlay.name);
        let message = format!("{container_name} is already attached to network {network}");
        return Err(api_error(StatusCode::CONFLICT, message));
    }
    let endpoints = &container["NetworkSettings"]["Networks"];
    let has_local_gateway = default_route::has_local_gateway(api, None, endpoints).await?;
    // If the stopped container is already attached, create the new attachment before removing the old one.
    // With no attachment at all, the node would remove the overlay's local network, which the container's
    // `NetworkMode` still refers to.
    let names = container_request::names(&container_name, &container["Config"]);
    let mut granted = containers::attach(api, request.clone(), &names).await;
    if is_attached {
        detach_stopped(api, &target, &container_id).await?;
        if granted.is_err() {
            // Try again, now that the old attachment is released. It may have held the requested address, or
            // the network's last available address.
            granted = containers::attach(api, request, &names).await;
        }
    }
    let Some(attachment) = granted? else {
        return Ok(stream_response(proxy_with_body(api, call, bytes.to_vec()).await?));
    };
    if has_local_gateway {
        default_route::omit_gateway(&mut body["EndpointConfig"]);
    } else {
        default_route::keep_route(&container, &attachment.name, &mut body["EndpointConfig"]);
    }
    container_request::write_endpoint(&mut body["EndpointConfig"], &attachment.addresses);
    call.path = format!("/networks/{}/connect", attachment.engine_id);
    let response = proxy_with_body(api, call, body.to_string().into_bytes()).await;
    finish_connect(api, response, &attachment, &container_id).await
}

/// Detaches a stopped container from an overlay before it is connected again. Otherwise the Engine would keep
/// the endpoint's old settings: a second connect replaces them only on Swarm networks, and to the Engine,
/// Skep's overlays are local networks.
async fn detach_stopped(api: &Api, network_id: &str, container_id: &str) -> Result<(), ApiError> {
    if let Some(engine_id) = known_networks(api.daemon.as_ref()).engine_id(network_id) {
        let path = format!("/networks/{engine_id}/disconnect");
        let body = json!({"Container": container_id});
        let (status, response) = api.engine.request(Method::POST, &path, Some(&body)).await?;
        if !status.is_success() {
            // The container is not connected according to the Engine, so there are no old settings to remove.
            let response = String::from_utf8_lossy(&response);
            tracing::debug!(%status, %response, "disconnecting a container before it is connected again");
        }
    }
    containers::detach(api, container_id, Some(network_id)).await;
    Ok(())
}

async fn finish_connect(
    api: &Api,
    response: Result<hyper::Response<Incoming>, ApiError>,
    attachment: &NewAttachment,
    container_id: &str,
) -> ApiResult {
    match response {
        Ok(response) if response.status().is_success() => {
            api.daemon
                .confirm_attachment(&attachment.id, container_id)
                .await?;
            Ok(stream_response(response))
        }
        other => {
            containers::release_attachments(api, std::slice::from_ref(attachment)).await;
            other.map(stream_response)
        }
    }
}

pub async fn disconnect(api: &Api, reference: &str, mut call: ApiRequest) -> ApiResult {
    let bytes = read_bytes(call.request.body_mut()).await?;
    let local_networks = known_networks(api.daemon.as_ref());
    let Some((overlay, engine_id)) = find_overlay(&local_networks, reference)
        .or_else(|| local_networks.by_prefix(reference).next())
        .and_then(|overlay| Some((overlay, local_networks.engine_id(&overlay.network_id)?)))
    else {
        return Ok(stream_response(proxy_with_body(api, call, bytes.to_vec()).await?));
    };
    let mut body: Value = parse_json(&bytes)?;
    container_request::normalize_connect_keys(&mut body);
    let name = body["Container"].as_str().unwrap_or("");
    let id = containers::full_id(api, name).await?;
    call.path = format!("/networks/{engine_id}/disconnect");
    let response = proxy_with_body(api, call, bytes.to_vec()).await?;
    if response.status().is_success()
        && let Some(id) = id
    {
        containers::detach(api, &id, Some(&overlay.network_id)).await;
    }
    Ok(stream_response(response))
}
