//! Serves `GET /skep/forward/REFERENCE?port=80` for `skep forward`. Connects the client to a port of a task
//! on any node. `core/remote_containers.rs` finds the task, and `NodeDaemon::dial` connects to the port.

use std::sync::Arc;

use hyper::header::{CONNECTION, HeaderMap, HeaderValue, UPGRADE};
use hyper::{Response, StatusCode};
use skep_orchestrator::state::task_name;

use crate::Api;
use crate::core::query::Query;
use crate::core::remote_containers::{forward_target, task_container_id};
use crate::proxy::{ApiRequest, bridge};
use crate::remote_containers::{self, Caller};
use crate::response::{ApiResult, api_error, bad_request, empty_body};

/// The response header that names the task and its node, for display.
const TASK_HEADER: &str = "Skep-Task";

pub async fn open(api: &Arc<Api>, reference: &str, query: &Query, call: ApiRequest) -> ApiResult {
    let port = query.get("port").parse::<u16>();
    let port = port.ok().filter(|port| *port != 0);
    let port = port.ok_or_else(|| bad_request("port must be a number from 1 to 65535"))?;
    // A manager that forwards the request has already found the task on this node.
    if let Some(Caller::Manager(_)) = call.request.extensions().get() {
        return open_local(api, reference, port, call).await;
    }
    let (_, state) = api.fresh_state().await?;
    let local_node_id = api.manager_id();
    let task = forward_target(&state, reference, &local_node_id)
        .map_err(|error| api_error(StatusCode::NOT_FOUND, error.0))?;
    let node = state.name_of_node(&task.node_id);
    let description = format!("{} on node {node}", task_name(task));
    let mut response = if task.node_id == local_node_id {
        let response = open_local(api, task_container_id(task), port, call).await;
        response.map_err(|error| api_error(StatusCode::BAD_GATEWAY, format!("{description}: {error}")))?
    } else {
        remote_containers::forward(api, &state, task, port, call).await?
    };
    if let Ok(description) = HeaderValue::from_bytes(description.as_bytes()) {
        response.headers_mut().insert(TASK_HEADER, description);
    }
    Ok(response)
}

async fn open_local(api: &Api, container_id: &str, port: u16, mut call: ApiRequest) -> ApiResult {
    let client = hyper::upgrade::on(&mut call.request);
    if !call.request.headers().contains_key(UPGRADE) {
        return Err(bad_request("the client must request an upgrade to tcp"));
    }
    let task = api.daemon.dial(container_id, port).await?;
    bridge(api, client, async move { Ok(task) });
    let mut response = Response::new(empty_body());
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    set_upgrade_headers(response.headers_mut());
    Ok(response)
}

fn set_upgrade_headers(headers: &mut HeaderMap) {
    headers.insert(CONNECTION, HeaderValue::from_static("Upgrade"));
    headers.insert(UPGRADE, HeaderValue::from_static("tcp"));
}
