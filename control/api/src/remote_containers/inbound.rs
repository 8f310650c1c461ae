//! Checks the requests that a manager sends to this node. If the connection was opened for a container,
//! requests may only concern that container and its execs. On any other connection, they may only concern the
//! node itself. Each request also appears in this node's `docker events`.

use hyper::StatusCode;
use skep_manager::{ByteStream, TunnelRequest};

use crate::Api;
use crate::core::query::encode;
use crate::core::remote_containers::{Access, is_allowed, is_node_request};
use crate::core::task_copy::is_task;
use crate::daemon::ApiError;
use crate::events::now;
use crate::response::api_error;

/// A reverse tunnel through which a manager sends requests to this node.
pub struct InboundTunnel {
    pub stream: ByteStream,
    pub request: TunnelRequest,
}

/// Rejects requests outside the scope for which the manager opened the connection.
pub async fn check(
    api: &Api,
    tunnel: &TunnelRequest,
    method: &str,
    segments: &[&str],
) -> Result<(), ApiError> {
    match segments {
        ["skep", "images", image] if method == "GET" && *image == tunnel.image => Ok(()),
        // A tunnel that was opened for an image allows only the download of that image. The manager may be
        // relaying for a worker, and workers are not trusted.
        _ if !tunnel.image.is_empty() => Err(forbidden()),
        path if tunnel.container_id.is_empty() => match is_node_request(method, path) {
            true => Ok(()),
            false => Err(forbidden()),
        },
        ["containers", id, action @ ..] if *id == tunnel.container_id && is_allowed(method, action) => {
            authorize_task(api, tunnel, action).await
        }
        ["skep", "forward", id] if *id == tunnel.container_id => {
            authorize_task(api, tunnel, &["forward"]).await
        }
        ["exec", id, _] => {
            let (status, command) = api.engine.get(&format!("/exec/{}/json", encode(id))).await?;
            if status == StatusCode::OK && command["ContainerID"] != tunnel.container_id.as_str() {
                return Err(forbidden());
            }
            Ok(())
        }
        _ => Err(forbidden()),
    }
}

async fn authorize_task(api: &Api, tunnel: &TunnelRequest, action: &[&str]) -> Result<(), ApiError> {
    let (status, container) = api.engine.inspect_container(&tunnel.container_id).await?;
    // Refuse a container that does not belong to a task. A missing container passes, so that the Engine
    // reports it.
    if status == StatusCode::OK && !is_task(&container["Config"]["Labels"]) {
        return Err(forbidden());
    }
    if *action != ["resize"] {
        let name = container["Name"].as_str().unwrap_or("").trim_start_matches('/');
        publish_access_event(api, tunnel, name, action);
    }
    Ok(())
}

fn forbidden() -> ApiError {
    api_error(StatusCode::FORBIDDEN, "the tunnel was opened for another request")
}

fn publish_access_event(api: &Api, tunnel: &TunnelRequest, name: &str, action: &[&str]) {
    let assignments = api.daemon.assignments();
    let from = assignments.peers.get(tunnel.manager_id.as_str());
    let node = assignments
        .swarm
        .as_ref()
        .and_then(|swarm| assignments.peers.get(&swarm.self_node_id));
    let access = Access {
        container_id: tunnel.container_id.clone(),
        name: name.to_string(),
        node: node.map_or_else(String::new, |node| node.hostname.clone()),
        from: from.map_or_else(|| tunnel.manager_id.clone(), |peer| peer.hostname.clone()),
        uid: tunnel.uid,
        request: action.join("/"),
        // Leave out the command of a `docker exec`, because the Engine's own event includes it.
        command: String::new(),
    };
    api.events.publish(access.event(now()));
}
