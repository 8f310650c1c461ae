//! Handles `docker exec`, `logs`, `cp`, `stop` and similar requests for task containers on other nodes. Finds the container's node,
//! and sends the request to that node's API, as if the client had asked there. Also asks other nodes for their own status pages.
//!
//! Skep never looks for a standalone container on other nodes, because scripts often stop or inspect the same container name on every
//! host. `api/core/visit.rs` defines the allowed requests, and `visits/guest.rs` checks them on the other node.

mod execs;
mod guest;

use std::sync::Arc;

use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use hyper::client::conn::http1::SendRequest;
use hyper::header::HOST;
use hyper::http::request::Parts;
use hyper::{Method, Request, Response, StatusCode, Uri};
use serde_json::Value;
use skep_common::chain;
use skep_common::http::{open, speak};
use skep_manager::Manager;
use skep_manager::TunnelRequest;
use skep_model::Task;
use skep_orchestrator::state::{ClusterState, node_name, task_name};
use tokio::net::unix::UCred;

use crate::Api;
use crate::answer::{Answer, Body, BoxError, bad_request, empty_body, fail, full_body, manager, read_bytes};
use crate::core::visit::{self, Access};
use crate::daemon::{ApiError, Membership};
use crate::events::now;
use crate::io::engine::{MAX_NODE_RESPONSE, read_from_node};
use crate::pass::{Call, answer_to, pass, request_to};
use execs::Remote;

pub use execs::Execs;
pub use guest::{Visit, check};

/// Who sends the requests of a connection; in the extensions of each.
#[derive(Clone)]
pub enum Caller {
    /// `None`: the kernel does not say.
    Client(Option<UCred>),
    /// With this user id, through `skep relay`.
    Relayed(u32),
    /// A manager, for a client of its own.
    Manager(Arc<TunnelRequest>),
}

pub enum Place {
    /// On this node, if anywhere. The name is the Engine's, if the client wrote another.
    Here(Option<String>),
    There(Arc<Remote>),
}

/// Where the container is that a client named.
pub async fn place(api: &Api, reference: &str) -> Result<Place, ApiError> {
    let reference = reference.strip_prefix('/').unwrap_or(reference);
    let is_name = visit::is_task_name(reference);
    if !is_name && !visit::is_container_id(reference) {
        return Ok(Place::Here(None));
    }
    let found = match api.daemon.membership() {
        Membership::Manager(member, manager) => {
            if is_name && let Err(error) = manager.barrier().await {
                tracing::debug!(error = %chain(&error), reference, "looked for the task in what this manager knew last");
            }
            let state = manager.state().borrow().clone();
            match visit::task_of(&state, reference) {
                None => None,
                Some(task) if task.node_id == member.node_id => Some(Place::Here(Some(task_name(task)))),
                Some(task) => Some(Place::There(Arc::new(remote(&state, task)?))),
            }
        }
        Membership::Worker(member) => visit::own_name(&api.daemon.items(), &member.node_id, reference)
            .map(|name| Place::Here(Some(name))),
        _ => None,
    };
    match found {
        None => Ok(Place::Here(None)),
        // The Engine knows its own by id.
        Some(Place::Here(_)) if !is_name => Ok(Place::Here(None)),
        Some(Place::Here(Some(name))) if name == reference => Ok(Place::Here(None)),
        // A container of this node that has exactly this name comes first.
        Some(_) if is_name && api.engine.container(reference).await?.0 == StatusCode::OK => {
            Ok(Place::Here(None))
        }
        Some(place) => Ok(place),
    }
}

fn remote(state: &ClusterState, task: &Task) -> Result<Remote, ApiError> {
    let name = task_name(task);
    let container_id = visit::container_of(task).to_string();
    let Some(node) = state
        .nodes
        .get(&task.node_id)
        .filter(|_| !container_id.is_empty())
    else {
        // "Not found" has `docker inspect` go on and show the task.
        return Err(fail(
            StatusCode::NOT_FOUND,
            format!("No such container: task {name} has none yet"),
        ));
    };
    Ok(Remote {
        node_id: task.node_id.clone(),
        node: node_name(node).to_string(),
        container_id,
        name,
    })
}

/// Answers a request about a container elsewhere. `action`: what stands behind the container in the path.
pub async fn send(api: &Api, call: Call, remote: &Arc<Remote>, action: &[&str]) -> Answer {
    let method = call.request.method().clone();
    if !visit::is_allowed(method.as_str(), action) {
        let reason = visit::refusal(method.as_str(), &remote.name, &remote.node);
        return Err(fail(StatusCode::CONFLICT, reason));
    }
    let path = format!("/containers/{}/{}", remote.container_id, action.join("/"));
    let (target, uid) = (target(&call, &path)?, uid_of(&call));
    let (parts, mut body) = call.request.into_parts();
    let is_exec = action == ["exec"];
    let mut command = String::new();
    let body = if is_exec {
        let bytes = read_bytes(&mut body).await?;
        command = command_of(&bytes);
        full_body(bytes)
    } else {
        body.map_err(Into::into).boxed_unsync()
    };
    if action != ["resize"] {
        let manager = manager(api.daemon.membership())?;
        tell(api, &manager, remote, uid, action.join("/"), command);
    }
    let answer = exchange(api, remote, uid, parts, body, target).await?;
    match is_exec && answer.status() == StatusCode::CREATED {
        true => remembered(api, remote, answer).await,
        false => Ok(answer),
    }
}

/// `/exec/ID/...`: goes to the node where the command was made.
pub async fn exec(api: &Api, id: &str, call: Call) -> Answer {
    let Some(remote) = api.execs.get(id) else {
        return pass(api, call).await;
    };
    let (target, uid) = (target(&call, &call.path)?, uid_of(&call));
    let (parts, body) = call.request.into_parts();
    let body = body.map_err(Into::into).boxed_unsync();
    exchange(api, &remote, uid, parts, body, target).await
}

async fn exchange(
    api: &Api,
    remote: &Remote,
    uid: Option<u32>,
    parts: Parts,
    body: Body,
    target: Uri,
) -> Answer {
    let (request, client) = request_to(target, parts, body);
    let response = reach(api, remote, uid, request).await?;
    Ok(answer_to(api, client, response))
}

/// Sends a request about a container to its node.
async fn reach(
    api: &Api,
    remote: &Remote,
    uid: Option<u32>,
    request: Request<Body>,
) -> Result<hyper::Response<Incoming>, ApiError> {
    let manager = manager(api.daemon.membership())?;
    let line = manager.visit(&remote.node_id, &remote.container_id, uid).await?;
    let line = line.ok_or_else(|| remote.broken("the node is not available"))?;
    let response = speak(line, request).await;
    response.map_err(|error| remote.broken(&error.to_string()))
}

/// Joins a client's connection with a port of a task on another node.
pub async fn forward(api: &Api, state: &ClusterState, task: &Task, port: u16, call: Call) -> Answer {
    let manager = manager(api.daemon.membership())?;
    let (remote, uid) = (remote(state, task)?, uid_of(&call));
    tell(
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
    let (request, client) = request_to(target, parts, empty_body());
    let response = reach(api, &remote, uid, request).await?;
    match response.status() {
        StatusCode::SWITCHING_PROTOCOLS => Ok(answer_to(api, client, response)),
        _ => Err(remote.broken(&refusal(response).await)),
    }
}

/// Shows in `docker events` that somebody reaches a container on another node.
fn tell(api: &Api, manager: &Manager, remote: &Remote, uid: Option<u32>, request: String, command: String) {
    let access = Access {
        container_id: remote.container_id.clone(),
        name: remote.name.clone(),
        node: remote.node.clone(),
        from: own_name(api, manager),
        uid,
        request,
        command,
    };
    api.events.tell(access.event(now()));
}

/// Asks another node for what it says of itself: `path` is one that [`visit::is_of_node`] allows. The body may be a stream without end.
pub async fn page(api: &Api, node_id: &str, path: &str) -> Result<hyper::Response<Incoming>, ApiError> {
    page_of(manager(api.daemon.membership())?.as_ref(), node_id, path).await
}

/// The same for whoever has no API.
pub async fn page_of(
    manager: &Manager,
    node_id: &str,
    path: &str,
) -> Result<hyper::Response<Incoming>, ApiError> {
    page_by(&mut connect(manager, node_id).await?, node_id, path).await
}

fn broken(node_id: &str, reason: impl std::fmt::Display) -> ApiError {
    fail(StatusCode::BAD_GATEWAY, format!("node {node_id}: {reason}"))
}

/// A connection for [`ask`], for as many questions as you like, one after the other.
pub async fn connect(manager: &Manager, node_id: &str) -> Result<SendRequest<Body>, ApiError> {
    let line = manager.visit(node_id, "", None).await?;
    let line = line.ok_or_else(|| broken(node_id, "it is not available"))?;
    open(line).await.map_err(|error| broken(node_id, error))
}

/// As [`page`], on a connection that is there.
pub async fn page_by(
    connection: &mut SendRequest<Body>,
    node_id: &str,
    path: &str,
) -> Result<hyper::Response<Incoming>, ApiError> {
    let response = ask(connection, node_id, Method::GET, path).await?;
    match response.status() {
        StatusCode::OK => Ok(response),
        status => Err(broken(node_id, format!("it answered {status}"))),
    }
}

/// Sends another node a request that is about no container.
pub async fn ask(
    connection: &mut SendRequest<Body>,
    node_id: &str,
    method: Method,
    path: &str,
) -> Result<hyper::Response<Incoming>, ApiError> {
    let request = Request::builder().method(method).uri(path);
    let request = request.header(HOST, "docker").body(empty_body());
    let request = request.map_err(|error| broken(node_id, error))?;
    let response = connection.send_request(request).await;
    response.map_err(|error| broken(node_id, error))
}

/// Keeps in mind where a command was made that the client will start.
async fn remembered(api: &Api, remote: &Arc<Remote>, answer: hyper::Response<Body>) -> Answer {
    let (parts, body) = answer.into_parts();
    let body = Body::new(Limited::new(body, MAX_NODE_RESPONSE));
    let read = body.collect().await.map_err(|error: BoxError| {
        let text = format!("{} on node {}: {error}", remote.name, remote.node);
        fail(StatusCode::BAD_GATEWAY, text)
    })?;
    let bytes = read.to_bytes();
    let made: Value = serde_json::from_slice(&bytes).unwrap_or_default();
    if let Some(id) = made["Id"].as_str() {
        api.execs.add(id, remote);
    }
    Ok(hyper::Response::from_parts(parts, full_body(bytes)))
}

fn target(call: &Call, path: &str) -> Result<Uri, ApiError> {
    let version = call
        .version
        .map(|version| format!("/v{version}"))
        .unwrap_or_default();
    let text = match call.query.as_str() {
        "" => format!("{version}{path}"),
        query => format!("{version}{path}?{query}"),
    };
    text.parse()
        .map_err(|error| fail(StatusCode::BAD_REQUEST, format!("{text}: {error}")))
}

/// The user who asks, if known.
pub fn uid_of(call: &Call) -> Option<u32> {
    match call.request.extensions().get()? {
        Caller::Client(client) => client.as_ref().map(UCred::uid),
        Caller::Relayed(uid) => Some(*uid),
        Caller::Manager(order) => order.uid,
    }
}

/// Name of this node.
pub(super) fn own_name(api: &Api, manager: &Manager) -> String {
    let Membership::Manager(member, _) = api.daemon.membership() else {
        return String::new();
    };
    let state = manager.state().borrow().clone();
    let own = state.nodes.get(&member.node_id);
    own.map_or(member.node_id, |node| node_name(node).to_string())
}

/// What a request for `docker exec` runs; the other node says if it makes no sense.
fn command_of(body: &[u8]) -> String {
    let body: Value = serde_json::from_slice(body).unwrap_or_default();
    let words = body["Cmd"].as_array().into_iter().flatten();
    words.filter_map(Value::as_str).collect::<Vec<_>>().join(" ")
}

/// Why another node did not join the connections.
async fn refusal(response: Response<Incoming>) -> String {
    let status = response.status();
    let body = read_from_node(response.into_body(), "/skep/forward").await;
    let body: Value = body
        .ok()
        .and_then(|body| serde_json::from_slice(&body).ok())
        .unwrap_or_default();
    match body["message"].as_str() {
        Some(message) => message.to_string(),
        None => format!("it answered {status}"),
    }
}
