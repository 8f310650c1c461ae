//! Serves `GET /skep/forward/REFERENCE?port=80` for `skep forward`. Connects the client to a port of a task on any node.
//! `api/core/visit.rs` finds the task, and `NodeDaemon::dial` connects to the port.

use std::sync::Arc;

use hyper::header::{CONNECTION, HeaderMap, HeaderValue, UPGRADE};
use hyper::{Response, StatusCode};
use skep_orchestrator::state::{node_name, task_name};

use crate::Api;
use crate::answer::{Answer, bad_request, empty_body, fail};
use crate::core::query::Query;
use crate::core::visit::{container_of, forwarded};
use crate::pass::{Call, bridge};
use crate::visits::{self, Caller};

/// The response header that names the task and its node, for display.
const TASK: &str = "Skep-Task";

pub async fn open(api: &Arc<Api>, reference: &str, query: &Query, call: Call) -> Answer {
    let port = query.get("port").parse::<u16>();
    let port = port.ok().filter(|port| *port != 0);
    let port = port.ok_or_else(|| bad_request("port must be a number from 1 to 65535"))?;
    // A manager has already resolved the task.
    if let Some(Caller::Manager(_)) = call.request.extensions().get() {
        return here(api, reference, port, call).await;
    }
    let (_, state) = api.fresh_state().await?;
    let own_id = api.manager_id();
    let task = forwarded(&state, reference, &own_id).map_err(|text| fail(StatusCode::NOT_FOUND, text))?;
    let node = state.nodes.get(&task.node_id);
    let node = node.map_or(task.node_id.as_str(), |node| node_name(node));
    let place = format!("{} on node {node}", task_name(task));
    let mut answer = if task.node_id == own_id {
        let answer = here(api, container_of(task), port, call).await;
        answer.map_err(|error| fail(StatusCode::BAD_GATEWAY, format!("{place}: {error}")))?
    } else {
        visits::forward(api, &state, task, port, call).await?
    };
    if let Ok(place) = HeaderValue::from_str(&place) {
        answer.headers_mut().insert(TASK, place);
    }
    Ok(answer)
}

async fn here(api: &Api, container_id: &str, port: u16, mut call: Call) -> Answer {
    let client = hyper::upgrade::on(&mut call.request);
    if !call.request.headers().contains_key(UPGRADE) {
        return Err(bad_request("the client must ask for an upgrade to tcp"));
    }
    let task = api.daemon.dial(container_id, port).await?;
    bridge(api, client, async move { Ok(task) });
    let mut response = Response::new(empty_body());
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    upgrade(response.headers_mut());
    Ok(response)
}

fn upgrade(headers: &mut HeaderMap) {
    headers.insert(CONNECTION, HeaderValue::from_static("Upgrade"));
    headers.insert(UPGRADE, HeaderValue::from_static("tcp"));
}
