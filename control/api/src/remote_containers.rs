//! Handles `docker exec`, `logs`, `cp`, `stop` and similar requests for task containers on other nodes. Finds
//! the container's node, and sends the request to that node's API through a reverse tunnel. Also queries the
//! status endpoints of other nodes.
//!
//! Skep never looks for a standalone container on other nodes, because scripts often stop or inspect the same
//! container name on every host. `core/remote_containers.rs` defines the allowed requests, and
//! `remote_containers/inbound.rs` checks them on the other node.

mod execs;
mod inbound;

use std::sync::Arc;

use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use hyper::client::conn::http1::SendRequest;
use hyper::header::HOST;
use hyper::http::request::Parts;
use hyper::{Method, Request, Response, StatusCode, Uri};
use serde::de::DeserializeOwned;
use serde_json::Value;
use skep_common::chain;
use skep_common::http::{open, send_request};
use skep_manager::{Manager, TunnelRequest};
use skep_model::{NodeId, Task};
use skep_orchestrator::state::{ClusterState, node_name, task_name};
use tokio::net::unix::UCred;

use crate::Api;
use crate::core::remote_containers::{self, Access};
use crate::daemon::{ApiError, Membership};
use crate::events::now;
use crate::io::engine::{MAX_NODE_RESPONSE, read_from_node};
use crate::proxy::{ApiRequest, downstream_response, proxy_request, upstream_request};
use crate::response::{
    ApiResult, Body, BoxError, api_error, bad_request, empty_body, full_body, parse_json, read_bytes,
    require_manager, unavailable,
};
use execs::RemoteContainer;

pub use execs::Execs;
pub use inbound::{InboundTunnel, check};

/// The peer of a connection. Stored in the extensions of each request.
#[derive(Clone)]
pub enum Caller {
    /// A direct client. `None` if the kernel did not provide its credentials.
    Client(Option<UCred>),
    /// A client with this uid, through `skep relay`.
    Relayed(u32),
    /// A manager that forwards its own client's request.
    Manager(Arc<TunnelRequest>),
}

pub enum Location {
    /// The container is on this node, or does not exist. The value is the container's name in the Engine, if
    /// the client used a different name.
    Local(Option<String>),
    Remote(Arc<RemoteContainer>),
}

/// Finds the node of the container that a client named.
pub async fn locate(api: &Api, reference: &str) -> Result<Location, ApiError> {
    let reference = reference.strip_prefix('/').unwrap_or(reference);
    let is_name = remote_containers::is_task_name(reference);
    if !is_name && !remote_containers::is_container_id(reference) {
        return Ok(Location::Local(None));
    }
    let found = match api.daemon.membership() {
        Membership::Manager(member, manager) => {
            if is_name && let Err(error) = manager.barrier().await {
                tracing::debug!(error = %chain(&error), reference, "looking up the task in this manager's last known state");
            }
            let state = manager.state().borrow().clone();
            match remote_containers::find_task(&state, reference) {
                None => None,
                Some(task) if task.node_id == member.node_id => Some(Location::Local(Some(task_name(task)))),
                Some(task) => Some(Location::Remote(Arc::new(remote_container(&state, task)?))),
            }
        }
        Membership::Worker(member) => {
            remote_containers::local_container_name(&api.daemon.assignments(), &member.node_id, reference)
                .map(|name| Location::Local(Some(name)))
        }
        _ => None,
    };
    match found {
        None => Ok(Location::Local(None)),
        // The Engine resolves the ids of local containers itself.
        Some(Location::Local(_)) if !is_name => Ok(Location::Local(None)),
        Some(Location::Local(Some(name))) if name == reference => Ok(Location::Local(None)),
        // A local container with exactly this name takes precedence over a task that the name matches.
        Some(_) if is_name && api.engine.inspect_container(reference).await?.0 == StatusCode::OK => {
            Ok(Location::Local(None))
        }
        Some(location) => Ok(location),
    }
}

fn remote_container(state: &ClusterState, task: &Task) -> Result<RemoteContainer, ApiError> {
    let name = task_name(task);
    let container_id = remote_containers::task_container_id(task).to_string();
    let Some(node) = state
        .nodes
        .get(&task.node_id)
        .filter(|_| !container_id.is_empty())
    else {
        // Respond with "not found", so that `docker inspect` falls back to showing the task.
        return Err(api_error(
            StatusCode::NOT_FOUND,
            format!("No such container: task {name} has none yet"),
        ));
    };
    Ok(RemoteContainer {
        node_id: task.node_id.clone(),
        node: node_name(node).to_string(),
        container_id,
        name,
    })
}

/// Forwards a request for a container on another node. `action` is the path after the container.
pub async fn send(api: &Api, call: ApiRequest, remote: &Arc<RemoteContainer>, action: &[&str]) -> ApiResult {
    let method = call.request.method().clone();
    if !remote_containers::is_allowed(method.as_str(), action) {
        let reason = remote_containers::rejection_message(method.as_str(), &remote.name, &remote.node);
        return Err(api_error(StatusCode::CONFLICT, reason));
    }
    let path = format!("/containers/{}/{}", remote.container_id, action.join("/"));
    let target = target_uri(&call, &path)?;
    let uid = caller_uid(&call);
    let (parts, mut body) = call.request.into_parts();
    let is_exec = action == ["exec"];
    let mut command = String::new();
    let body = if is_exec {
        let bytes = read_bytes(&mut body).await?;
        command = exec_command(&bytes);
        full_body(bytes)
    } else {
        body.map_err(Into::into).boxed_unsync()
    };
    if action != ["resize"] {
        let manager = require_manager(api.daemon.membership())?;
        publish_access_event(api, &manager, remote, uid, action.join("/"), command);
    }
    let response = exchange(api, remote, uid, parts, body, target).await?;
    match is_exec && response.status() == StatusCode::CREATED {
        true => record_exec(api, remote, response).await,
        false => Ok(response),
    }
}

/// Forwards `/exec/ID/...` to the node where the exec was created.
pub async fn exec(api: &Api, id: &str, call: ApiRequest) -> ApiResult {
    let Some(remote) = api.execs.get(id) else {
        return proxy_request(api, call).await;
    };
    let target = target_uri(&call, &call.path)?;
    let uid = caller_uid(&call);
    let (parts, body) = call.request.into_parts();
    let body = body.map_err(Into::into).boxed_unsync();
    exchange(api, &remote, uid, parts, body, target).await
}

async fn exchange(
    api: &Api,
    remote: &RemoteContainer,
    uid: Option<u32>,
    parts: Parts,
    body: Body,
    target: Uri,
) -> ApiResult {
    let (request, client) = upstream_request(target, parts, body);
    let response = send_to_node(api, remote, uid, request).await?;
    Ok(downstream_response(api, client, response))
}

/// Sends a request about a container to its node.
async fn send_to_node(
    api: &Api,
    remote: &RemoteContainer,
    uid: Option<u32>,
    request: Request<Body>,
) -> Result<hyper::Response<Incoming>, ApiError> {
    let manager = require_manager(api.daemon.membership())?;
    let stream = manager
        .open_tunnel(&remote.node_id, &remote.container_id, uid)
        .await?;
    let stream = stream.ok_or_else(|| remote.bad_gateway("the node is not available"))?;
    let response = send_request(stream, request).await;
    response.map_err(|error| remote.bad_gateway(&error.to_string()))
}

/// Bridges a client's connection to a port of a task on another node.
pub async fn forward(api: &Api, state: &ClusterState, task: &Task, port: u16, call: ApiRequest) -> ApiResult {
    let manager = require_manager(api.daemon.membership())?;
    let remote = remote_container(state, task)?;
    let uid = caller_uid(&call);
    publish_access_event(
        api,
        &manager,
        &remote,
        uid,
        format!("forward/{port}"),
        String::new(),
    );
    let path = format!("/skep/forward/{}?port={port}", remote.container_id);
    let target = path.parse::<Uri>();
    let target = target.map_err(|error| bad_request(format!("{path}: {error}")))?;
    let (parts, _) = call.request.into_parts();
    let (request, client) = upstream_request(target, parts, empty_body());
    let response = send_to_node(api, &remote, uid, request).await?;
    match response.status() {
        StatusCode::SWITCHING_PROTOCOLS => Ok(downstream_response(api, client, response)),
        _ => Err(remote.bad_gateway(&read_error_message(response).await)),
    }
}

/// Records an access to a container on another node in `docker events`.
fn publish_access_event(
    api: &Api,
    manager: &Manager,
    remote: &RemoteContainer,
    uid: Option<u32>,
    request: String,
    command: String,
) {
    let access = Access {
        container_id: remote.container_id.clone(),
        name: remote.name.clone(),
        node: remote.node.clone(),
        from: local_node_name(api, manager),
        uid,
        request,
        command,
    };
    api.events.publish(access.event(now()));
}

/// Sends a GET request to another node. `path` must be one that [`remote_containers::is_node_request`]
/// allows. The body may be an endless stream.
pub async fn get(api: &Api, node_id: &NodeId, path: &str) -> Result<hyper::Response<Incoming>, ApiError> {
    let manager = require_manager(api.daemon.membership())?;
    get_on_connection(&mut connect(manager.as_ref(), node_id).await?, node_id, path).await
}

/// Like [`get`], for a JSON response of at most `limit` bytes.
pub async fn get_json<T: DeserializeOwned>(
    api: &Api,
    node_id: &NodeId,
    path: &str,
    limit: usize,
) -> Result<T, ApiError> {
    let response = get(api, node_id, path).await?;
    let body = Limited::new(response.into_body(), limit).collect().await;
    parse_json(&body.map_err(|error| unavailable(error.to_string()))?.to_bytes())
}

fn bad_gateway(node_id: &NodeId, reason: impl std::fmt::Display) -> ApiError {
    api_error(StatusCode::BAD_GATEWAY, format!("node {node_id}: {reason}"))
}

/// Opens a connection for [`send_node_request`]. It can be reused for sequential requests.
pub async fn connect(manager: &Manager, node_id: &NodeId) -> Result<SendRequest<Body>, ApiError> {
    let stream = manager.open_tunnel(node_id, "", None).await?;
    let stream = stream.ok_or_else(|| bad_gateway(node_id, "it is not available"))?;
    open(stream).await.map_err(|error| bad_gateway(node_id, error))
}

/// Like [`get`], on an existing connection.
pub async fn get_on_connection(
    connection: &mut SendRequest<Body>,
    node_id: &NodeId,
    path: &str,
) -> Result<hyper::Response<Incoming>, ApiError> {
    let response = send_node_request(connection, node_id, Method::GET, path).await?;
    match response.status() {
        StatusCode::OK => Ok(response),
        status => Err(bad_gateway(node_id, format!("it returned {status}"))),
    }
}

/// Sends another node a request that is not about a container.
pub async fn send_node_request(
    connection: &mut SendRequest<Body>,
    node_id: &NodeId,
    method: Method,
    path: &str,
) -> Result<hyper::Response<Incoming>, ApiError> {
    let request = Request::builder().method(method).uri(path);
    let request = request.header(HOST, "docker").body(empty_body());
    let request = request.map_err(|error| bad_gateway(node_id, error))?;
    let response = connection.send_request(request).await;
    response.map_err(|error| bad_gateway(node_id, error))
}

/// Records on which node an exec was created, so that the client's later requests go there.
async fn record_exec(api: &Api, remote: &Arc<RemoteContainer>, response: hyper::Response<Body>) -> ApiResult {
    let (parts, body) = response.into_parts();
    let body = Body::new(Limited::new(body, MAX_NODE_RESPONSE));
    let read = body.collect().await.map_err(|error: BoxError| {
        let text = format!("{} on node {}: {error}", remote.name, remote.node);
        api_error(StatusCode::BAD_GATEWAY, text)
    })?;
    let bytes = read.to_bytes();
    let created: Value = serde_json::from_slice(&bytes).unwrap_or_default();
    if let Some(id) = created["Id"].as_str() {
        api.execs.add(id, remote);
    }
    Ok(hyper::Response::from_parts(parts, full_body(bytes)))
}

fn target_uri(call: &ApiRequest, path: &str) -> Result<Uri, ApiError> {
    let version = call
        .version
        .map(|version| format!("/v{version}"))
        .unwrap_or_default();
    let text = match call.query.as_str() {
        "" => format!("{version}{path}"),
        query => format!("{version}{path}?{query}"),
    };
    text.parse()
        .map_err(|error| bad_request(format!("{text}: {error}")))
}

/// The uid of the requesting user, if known.
pub fn caller_uid(call: &ApiRequest) -> Option<u32> {
    match call.request.extensions().get()? {
        Caller::Client(client) => client.as_ref().map(UCred::uid),
        Caller::Relayed(uid) => Some(*uid),
        Caller::Manager(tunnel) => tunnel.uid,
    }
}

pub(super) fn local_node_name(api: &Api, manager: &Manager) -> String {
    let Membership::Manager(member, _) = api.daemon.membership() else {
        return String::new();
    };
    let state = manager.state().borrow().clone();
    state.name_of_node(&member.node_id).to_string()
}

/// The command line of an exec request. Validation is left to the other node.
fn exec_command(body: &[u8]) -> String {
    let body: Value = serde_json::from_slice(body).unwrap_or_default();
    let args = body["Cmd"].as_array().into_iter().flatten();
    args.filter_map(Value::as_str).collect::<Vec<_>>().join(" ")
}

/// Reads the error message from another node's response to a forward request.
async fn read_error_message(response: Response<Incoming>) -> String {
    let status = response.status();
    let body = read_from_node(response.into_body(), "/skep/forward").await;
    let body: Value = body
        .ok()
        .and_then(|body| serde_json::from_slice(&body).ok())
        .unwrap_or_default();
    match body["message"].as_str() {
        Some(message) => message.to_string(),
        None => format!("it returned {status}"),
    }
}
