//! Handles `docker run`, `create`, `ps`, `inspect`, `restart` and `rm` of containers on this node. A
//! container on an overlay network gets its address from the swarm. If that fails, the error is "Could not
//! attach to network ...". `docker restart` only stops a task's container, because the swarm starts a new
//! one.
//!
//! The local Engine serves these requests. Requests for a task's container on another node go to that node's
//! Engine (`remote_containers.rs`). Responses show the swarm's networks instead of the local Docker networks
//! that represent them.

pub(crate) mod default_route;
mod response_rewriter;
mod task_filter;

use hyper::StatusCode;
use serde_json::{Value, json};
use skep_common::chain;
use skep_model::AttachmentId;
use skep_orchestrator::labels::Scope;
use skep_orchestrator::network::interface_names;

use crate::core::container_request::{self, EndpointRequest, NewAttachment};
use crate::core::engine_compat::{self, MULTIPLE_ENDPOINTS};
use crate::core::image_name::is_reference;
use crate::core::query::{Query, encode};
use crate::core::{name_lookup, task_copy};
use crate::daemon::{ApiError, Membership};
use crate::io::engine::read_json_response;
use crate::io::image_store::ImageStore;
use crate::overlay_lookup::{find_overlay, known_networks};
use crate::proxy::{ApiRequest, proxy_request, proxy_with_body, stream_response};
use crate::remote_containers::{self, Caller, Location};
use crate::response::{ApiResult, api_error, bad_request, json as json_response, lookup, read_bytes};
use crate::{Api, label_checks};
use response_rewriter::forward_and_rewrite;

pub async fn handle(
    api: &Api,
    method: &str,
    segments: &[&str],
    mut call: ApiRequest,
    query: &Query,
) -> ApiResult {
    let [_, reference, action @ ..] = segments else {
        return proxy_request(api, call).await;
    };
    // If a manager forwarded this request, that manager has already found the container on this node.
    let is_found = matches!(call.request.extensions().get(), Some(Caller::Manager(_)));
    let location = match is_found {
        true => Location::Local(None),
        false => remote_containers::locate(api, reference).await?,
    };
    match location {
        Location::Local(None) => handle_local(api, method, segments, call, query).await,
        Location::Local(Some(name)) => {
            let segments = [&["containers", name.as_str()], action].concat();
            call.path = format!("/{}", segments.join("/"));
            handle_local(api, method, &segments, call, query).await
        }
        Location::Remote(remote) => remote_containers::send(api, call, &remote, action).await,
    }
}

async fn handle_local(
    api: &Api,
    method: &str,
    segments: &[&str],
    call: ApiRequest,
    query: &Query,
) -> ApiResult {
    match (method, segments) {
        ("POST", ["containers", "create"]) => create(api, call, query).await,
        ("GET", ["containers", "json"]) => task_filter::list_filtered(api, call, query).await,
        ("GET", ["containers", _, "json"]) => forward_and_rewrite(api, call).await,
        ("DELETE", ["containers", id]) => remove(api, id, call).await,
        ("POST", ["containers", id, verb @ ("stop" | "restart")]) => {
            if !query.get("signal").is_empty()
                && let Some(reason) =
                    engine_compat::unsupported_signal(api.engine.version_range().await?.newest)
            {
                return Err(bad_request(reason));
            }
            match *verb {
                "restart" => restart(api, id, call).await,
                _ => proxy_request(api, call).await,
            }
        }
        _ => proxy_request(api, call).await,
    }
}

/// Handles `docker restart`. A task's container is only stopped: the task then ends, and the swarm starts
/// another. A real restart could reuse an address that has been reassigned in the meantime.
async fn restart(api: &Api, reference: &str, mut call: ApiRequest) -> ApiResult {
    let (status, container) = api.engine.inspect_container(reference).await?;
    if status == StatusCode::OK && task_copy::is_task(&container["Config"]["Labels"]) {
        call.path = format!("/containers/{}/stop", encode(reference));
    }
    proxy_request(api, call).await
}

async fn create(api: &Api, mut call: ApiRequest, query: &Query) -> ApiResult {
    let bytes = read_bytes(call.request.body_mut()).await?;
    let mut body = serde_json::from_slice::<Value>(&bytes).ok();
    body.iter_mut().for_each(container_request::normalize_create_keys);
    let Some(mut body) = body.filter(container_request::is_create_body) else {
        // Let the Engine report what is wrong with the body.
        return Ok(stream_response(proxy_with_body(api, call, bytes.to_vec()).await?));
    };
    separate_from_task(api, &mut body).await;
    label_checks::check_json(api, Scope::PlainContainer, &body)?;
    if container_request::redirect_socket(&mut body, &api.daemon.sockets()) {
        tracing::info!(
            container = query.get("name"),
            "the container gets a different socket than it requested; set the label skep.docker-socket=engine to mount the Engine's"
        );
    }
    let names = container_request::names(query.get("name"), &body);
    let mut attachments = Vec::new();
    for endpoint in container_request::endpoint_requests(&body) {
        let Some(network) = resolve_overlay(api, &endpoint.network).await? else {
            continue;
        };
        match attach(
            api,
            EndpointRequest {
                network,
                ..endpoint.clone()
            },
            &names,
        )
        .await
        {
            Ok(Some(attachment)) => attachments.push(NewAttachment {
                request: endpoint,
                ..attachment
            }),
            Ok(None) => {}
            Err(error) => {
                release_attachments(api, &attachments).await;
                return Err(error);
            }
        }
    }
    let created = create_attached(api, call, body, &attachments).await;
    if !created
        .as_ref()
        .is_ok_and(|response| response.status() == StatusCode::CREATED)
    {
        release_attachments(api, &attachments).await;
    }
    created
}

/// Removes what a new container would inherit from a task's container.
async fn separate_from_task(api: &Api, body: &mut Value) {
    task_copy::remove_additions(body);
    let Some(name) = body["Image"].as_str().filter(|name| is_reference(name)) else {
        return;
    };
    match ImageStore::from(&api.engine).inspect(name).await {
        Ok(image) => task_copy::override_image_label(body, &image.unwrap_or_default()),
        // If the image is unusable, the Engine says so in its response to the request.
        Err(error) => tracing::warn!(
            image = name,
            error = error.message,
            "cannot read an image's labels"
        ),
    }
}

async fn create_attached(
    api: &Api,
    call: ApiRequest,
    mut body: Value,
    attachments: &[NewAttachment],
) -> ApiResult {
    let mode = body
        .pointer("/HostConfig/NetworkMode")
        .and_then(Value::as_str)
        .unwrap_or("")
        .to_string();
    let mode_attachments = attachments
        .iter()
        .filter(|attachment| attachment.request.network == mode);
    let engine = api.engine.version_range().await?.newest;
    if let Some(reason) = engine_compat::unsupported_option(&body, engine) {
        return Err(bad_request(reason));
    }
    let is_old = engine < MULTIPLE_ENDPOINTS;
    // An Engine below API 1.44 expects the MAC address on the container, not on its endpoint. Do not move the
    // MAC address if the primary network is an overlay, because an overlay derives it from the IP address.
    if is_old && mode_attachments.clone().next().is_none() {
        engine_compat::move_mac_address(&mut body);
    }
    if !attachments.is_empty() {
        container_request::write_attachments(&mut body, attachments);
        // From API 1.44 on, put the network's name in `NetworkMode` instead of its id. These Engines resolve
        // `NetworkMode` at every connect, and the id becomes stale when the node recreates the network. Older
        // Engines need the id, because they allow two networks with the same name.
        if !is_old && let Some(attachment) = mode_attachments.clone().next() {
            body["HostConfig"]["NetworkMode"] = Value::String(attachment.name.clone());
        }
        let other_mode = Some(mode.as_str())
            .filter(|mode| !matches!(*mode, "" | "default") && mode_attachments.clone().next().is_none());
        let endpoints = &mut body["NetworkingConfig"]["EndpointsConfig"];
        if default_route::has_local_gateway(api, other_mode, endpoints).await? {
            for attachment in attachments {
                default_route::omit_gateway(&mut endpoints[&attachment.name]);
            }
        }
    }
    let warnings = interface_name_warnings(&body, attachments);
    let mut deferred = Vec::new();
    if is_old {
        let mut mode_names: Vec<&str> = vec![&mode];
        mode_names.extend(mode_attachments.map(|attachment| attachment.name.as_str()));
        deferred = container_request::split_endpoints(&mut body, &mode_names);
    }
    let response = proxy_with_body(api, call, body.to_string().into_bytes()).await?;
    if (attachments.is_empty() && deferred.is_empty()) || response.status() != StatusCode::CREATED {
        return Ok(stream_response(response));
    }
    let mut created: Value = read_json_response(response.into_body(), "/containers/create").await?;
    let id = created["Id"].as_str().unwrap_or("");
    if let Err(error) = finish_attachments(api, id, attachments, deferred).await {
        if let Err(error) = api
            .engine
            .request(hyper::Method::DELETE, &format!("/containers/{id}?v=1"), None)
            .await
        {
            tracing::warn!(error = %chain(&error), container = id, "removing a container that could not be attached");
        }
        return Err(error);
    }
    if let Some(listed) = created.get_mut("Warnings").and_then(Value::as_array_mut) {
        listed.extend(warnings);
    }
    json_response(StatusCode::CREATED, &created)
}

fn interface_name_warnings(body: &Value, attachments: &[NewAttachment]) -> Vec<Value> {
    let endpoints = &body["NetworkingConfig"]["EndpointsConfig"];
    let networks = attachments.iter().map(|attachment| attachment.name.as_str());
    networks
        .filter(|network| endpoints[*network]["DriverOpts"][interface_names::OPTION].is_string())
        .map(|network| interface_names::warning(network).into())
        .collect()
}

/// Finishes attaching a newly created container. First connects it to the `deferred` networks, which an old
/// Engine could not accept in the create request. Then reports the container's id to the swarm for each
/// attachment.
async fn finish_attachments(
    api: &Api,
    id: &str,
    attachments: &[NewAttachment],
    deferred: Vec<(String, Value)>,
) -> Result<(), ApiError> {
    for (name, endpoint) in deferred {
        let network = attachments
            .iter()
            .find(|attachment| attachment.name == name)
            .map_or(name.as_str(), |p| &p.engine_id);
        let path = format!("/networks/{}/connect", encode(network));
        let body = json!({"Container": id, "EndpointConfig": endpoint});
        let (status, bytes) = api
            .engine
            .request(hyper::Method::POST, &path, Some(&body))
            .await?;
        if !status.is_success() {
            let error_body: Value = serde_json::from_slice(&bytes).unwrap_or(Value::Null);
            return Err(api_error(
                status,
                error_body["message"]
                    .as_str()
                    .unwrap_or("connecting the container failed"),
            ));
        }
    }
    for attachment in attachments {
        api.daemon.confirm_attachment(&attachment.id, id).await?;
    }
    Ok(())
}

/// Resolves a network name or id to an overlay's id, for use with `attach`. Returns `None` if the network is
/// not an overlay. A worker does not know all overlays. If neither the worker nor its Engine knows
/// `reference`, this function returns `reference` unchanged, for the managers to resolve.
pub async fn resolve_overlay(api: &Api, reference: &str) -> Result<Option<String>, ApiError> {
    if container_request::is_predefined(reference) {
        return Ok(None);
    }
    if let Some(overlay) = find_overlay(&known_networks(api.daemon.as_ref()), reference) {
        return Ok(Some(overlay.network_id.to_string()));
    }
    let membership = api.daemon.membership();
    if !matches!(membership, Membership::Manager(..) | Membership::Worker(_)) {
        return Ok(None);
    }
    let (status, _) = api.engine.inspect_network(reference).await?;
    if status == StatusCode::OK {
        return Ok(None);
    }
    match membership {
        Membership::Manager(_, manager) => {
            let found = lookup(&manager, |state| name_lookup::network(state, reference)).await;
            Ok(found.ok().map(|(_, network)| network.id.to_string()))
        }
        _ => Ok(Some(reference.to_string())),
    }
}

/// Requests an attachment to an overlay from the swarm. Returns `None` if the swarm has no such network; the
/// Engine then reports the error.
pub async fn attach(
    api: &Api,
    endpoint: EndpointRequest,
    names: &[String],
) -> Result<Option<NewAttachment>, ApiError> {
    let display_name = {
        let local_networks = known_networks(api.daemon.as_ref());
        let overlay = local_networks.find_exact(&endpoint.network);
        let name = overlay.map_or(endpoint.network.clone(), |overlay| overlay.name.clone());
        if let Some(overlay) = overlay.filter(|overlay| !overlay.attachable) {
            let refusal = skep_orchestrator::errors::not_attachable(&name, &overlay.labels);
            return Err(api_error(
                StatusCode::FORBIDDEN,
                format!(
                    "Could not attach to network {name}: rpc error: code = PermissionDenied desc = {refusal}"
                ),
            ));
        }
        name
    };
    let all_names = [names, &endpoint.aliases[..]].concat();
    match api
        .daemon
        .attach(
            &endpoint.network,
            all_names,
            endpoint.links.clone(),
            &endpoint.addresses,
        )
        .await
    {
        Ok(grant) => Ok(Some(NewAttachment {
            request: endpoint,
            id: grant.attachment_id,
            addresses: grant.addresses,
            engine_id: grant.engine_network_id,
            name: grant.network.name,
        })),
        Err(error) if error.status == StatusCode::NOT_FOUND.as_u16() => Ok(None),
        Err(error) => Err(ApiError {
            status: error.status,
            message: format!("Could not attach to network {display_name}: {}", error.message),
        }),
    }
}

/// Releases the attachments of a container that was not created. If that fails, the agent does it later.
pub async fn release_attachments(api: &Api, attachments: &[NewAttachment]) {
    for attachment in attachments {
        release_attachment(api, &attachment.id).await;
    }
}

async fn release_attachment(api: &Api, attachment: &AttachmentId) {
    if let Err(error) = api.daemon.detach(attachment).await {
        tracing::warn!(error = %chain(&error), %attachment, "cannot release a network attachment");
    }
}

/// Whether a container is attached to an overlay already.
pub fn is_attached(api: &Api, container_id: &str, network_id: &str) -> bool {
    let assignments = api.daemon.assignments();
    let mut attachments = assignments.attachments.values();
    attachments.any(|attachment| {
        attachment.container_id == container_id && attachment.network.network_id == network_id
    })
}

/// Releases a container's attachments to one network, or to all.
pub async fn detach(api: &Api, container_id: &str, network_id: Option<&str>) {
    for attachment in api.daemon.assignments().attachments.values() {
        let network = &attachment.network.network_id;
        if attachment.container_id != container_id || network_id.is_some_and(|id| id != network.as_str()) {
            continue;
        }
        release_attachment(api, &attachment.id).await;
    }
}

/// Returns the full id of a container, or `None` if the Engine has no such container.
pub async fn full_id(api: &Api, reference: &str) -> Result<Option<String>, ApiError> {
    let (status, container) = api.engine.inspect_container(reference).await?;
    Ok((status == StatusCode::OK)
        .then(|| container["Id"].as_str().map(str::to_string))
        .flatten())
}

async fn remove(api: &Api, reference: &str, call: ApiRequest) -> ApiResult {
    if api.daemon.assignments().attachments.is_empty() {
        return proxy_request(api, call).await;
    }
    let id = full_id(api, reference).await?;
    let response = proxy_request(api, call).await?;
    if response.status().is_success()
        && let Some(id) = id
    {
        detach(api, &id, None).await;
    }
    Ok(response)
}
