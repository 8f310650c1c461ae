//! Handles `docker network connect` and `disconnect` for overlay networks. `connect` gets an address for the container from the swarm.
//! If the container is running and is already on the network, `connect` fails with "is already attached to network".

use hyper::body::Incoming;
use hyper::{Method, StatusCode};
use serde_json::{Value, json};

use super::overlays::{surely, twins};
use crate::Api;
use crate::answer::{Answer, bad_request, fail, json as json_answer, parse_json};
use crate::containers::{self, default_route};
use crate::core::container::{self, NewAttachment};
use crate::daemon::ApiError;
use crate::pass::{Call, pass_with, stream, take_body};

/// Connects a container to an overlay as an attachment of the swarm.
pub async fn connect(api: &Api, reference: &str, call: Call) -> Answer {
    let (mut call, bytes) = take_body(call).await?;
    let mut body: Value = parse_json(&bytes)?;
    container::spell_connect(&mut body);
    let target = containers::overlay_of(api, reference).await?;
    // Let the Engine report a malformed body.
    let Some(target) = target.filter(|_| container::is_connect_body(&body)) else {
        return Ok(stream(pass_with(api, call, bytes.to_vec()).await?));
    };
    let name = body["Container"].as_str().unwrap_or("");
    if name.is_empty() {
        return Err(bad_request("invalid name or ID supplied: \"\""));
    }
    let (status, container) = api.engine.container(name).await?;
    if status != StatusCode::OK {
        return json_answer(status, &container);
    }
    let container_id = container["Id"].as_str().unwrap_or("").to_string();
    let mut wish = container::wish(&target, &body["EndpointConfig"]);
    wish.addresses.sources = container::sources(&container["Config"]);
    let own = container["Name"]
        .as_str()
        .unwrap_or("")
        .trim_start_matches('/')
        .to_string();
    wish.aliases.retain(|alias| *alias != own);
    let is_attached = containers::is_attached(api, &container_id, &target);
    if is_attached && container["State"]["Running"] == true {
        let known = twins(api.daemon.as_ref());
        let network = known.exact(&target).map_or(&target, |overlay| &overlay.name);
        let message = format!("{own} is already attached to network {network}");
        return Err(fail(StatusCode::CONFLICT, message));
    }
    if default_route::is_local(api, None, &container["NetworkSettings"]["Networks"]).await? {
        default_route::omit_gateway(&mut body["EndpointConfig"]);
    }
    // Create the new attachment first. Without any, the node would remove the local network that the container's `NetworkMode` names.
    let names = container::names(&own, &container["Config"]);
    let mut granted = containers::attach(api, wish.clone(), &names).await;
    if is_attached {
        leave(api, &target, &container_id).await?;
        if granted.is_err() {
            // The old attachment may have had the requested address, or the last free one.
            granted = containers::attach(api, wish, &names).await;
        }
    }
    let Some(attachment) = granted? else {
        return Ok(stream(pass_with(api, call, bytes.to_vec()).await?));
    };
    container::set_addresses(&mut body["EndpointConfig"], &attachment.addresses);
    call.path = format!("/networks/{}/connect", attachment.engine_id);
    let response = pass_with(api, call, body.to_string().into_bytes()).await;
    finish(api, response, &attachment, &container_id).await
}

/// Detaches a stopped container from an overlay before it is reconnected. Docker does that itself for Swarm networks. For a local network, the Engine would keep the first endpoint settings.
async fn leave(api: &Api, network_id: &str, container_id: &str) -> Result<(), ApiError> {
    if let Some(engine_id) = twins(api.daemon.as_ref()).engine_id(network_id) {
        let path = format!("/networks/{engine_id}/disconnect");
        let body = json!({"Container": container_id});
        let (status, answer) = api.engine.ask(Method::POST, &path, Some(&body)).await?;
        if !status.is_success() {
            // The Engine has no such connection, so nothing can conflict.
            let answer = String::from_utf8_lossy(&answer);
            tracing::debug!(%status, %answer, "disconnecting a container before it is connected again");
        }
    }
    containers::detach(api, container_id, Some(network_id)).await;
    Ok(())
}

async fn finish(
    api: &Api,
    response: Result<hyper::Response<Incoming>, ApiError>,
    attachment: &NewAttachment,
    container_id: &str,
) -> Answer {
    match response {
        Ok(response) if response.status().is_success() => {
            api.daemon.attached(&attachment.id, container_id).await?;
            Ok(stream(response))
        }
        other => {
            containers::give_back(api, std::slice::from_ref(attachment)).await;
            other.map(stream)
        }
    }
}

pub async fn disconnect(api: &Api, reference: &str, call: Call) -> Answer {
    let (mut call, bytes) = take_body(call).await?;
    let known = twins(api.daemon.as_ref());
    let Some((overlay, engine_id)) = surely(&known, reference)
        .or_else(|| known.by_prefix(reference).next())
        .and_then(|overlay| Some((overlay, known.engine_id(&overlay.network_id)?)))
    else {
        return Ok(stream(pass_with(api, call, bytes.to_vec()).await?));
    };
    let mut body: Value = parse_json(&bytes)?;
    container::spell_connect(&mut body);
    let name = body["Container"].as_str().unwrap_or("");
    let id = containers::full_id(api, name).await?;
    call.path = format!("/networks/{engine_id}/disconnect");
    let response = pass_with(api, call, bytes.to_vec()).await?;
    if response.status().is_success()
        && let Some(id) = id
    {
        containers::detach(api, &id, Some(&overlay.network_id)).await;
    }
    Ok(stream(response))
}
