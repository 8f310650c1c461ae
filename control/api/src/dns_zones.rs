//! Serves `/skep/dns/zones` for `skep dns zone`. Lists, adds and removes the DNS zones that all nodes serve.
//! The first zone is added only if port 53 is free on every node.
//! `control/orchestrator/src/network/dns_zones.rs` validates zone names.

use std::time::Duration;

use futures_util::future::join_all;
use hyper::StatusCode;
use hyper::body::Incoming;
use skep_model::api::dns::{AddZone, ZoneAdded, ZoneList, ZoneRemoved, ZoneServer, ZoneServerStatus};
use skep_model::{Node, NodeId};
use skep_orchestrator::network::dns_zones::{
    LABEL, add_zone, parse, port_conflict_for_zone, remove_zone, zones,
};
use skep_orchestrator::state::{ClusterState, node_name};
use tokio::time::timeout;

use crate::daemon::{ApiError, page_not_found};
use crate::io::engine::read_from_node;
use crate::response::{ApiResult, api_error, bad_request, internal, ok, read_skep_json, unavailable};
use crate::swarm::update_labels;
use crate::{Api, remote_containers};

/// The endpoint where a node reports the state of its DNS ports.
const STATUS_ENDPOINT: &str = "dns/status";
const NODE_TIMEOUT: Duration = Duration::from_secs(3);

pub async fn handle(api: &Api, method: &str, rest: &[&str], body: Incoming) -> ApiResult {
    match (method, rest) {
        ("GET", []) => list(api).await,
        ("POST", []) => add(api, body).await,
        ("DELETE", [name]) => remove(api, name).await,
        _ => Err(page_not_found()),
    }
}

/// `GET /skep/dns/zones`: the zones, and for each node the addresses where it serves them, or why it does
/// not.
async fn list(api: &Api) -> ApiResult {
    let (_, state) = api.fresh_state().await?;
    let zones = zones(&state);
    let nodes = match zones.is_empty() {
        true => Vec::new(),
        false => query_all_nodes(api, &state).await.into_iter().map(row).collect(),
    };
    ok(&ZoneList { zones, nodes })
}

fn row((node, status): (&Node, Result<ZoneServerStatus, ApiError>)) -> ZoneServer {
    let (addresses, problems) = match status {
        Ok(status) => (status.addresses, status.errors),
        Err(error) => (Vec::new(), vec![error.message]),
    };
    ZoneServer {
        node: node_name(node).to_string(),
        addresses,
        problems,
    }
}

/// `POST /skep/dns/zones`
async fn add(api: &Api, body: Incoming) -> ApiResult {
    let AddZone { name } = read_skep_json(body).await?;
    let (_, state) = api.fresh_state().await?;
    add_zone(&zones(&state), &name).map_err(bad_request)?;
    if let Some(text) = port_conflict_for_zone(&state) {
        return Err(api_error(StatusCode::CONFLICT, text));
    }
    let mut taken = Vec::new();
    let mut unreachable = Vec::new();
    for (node, status) in query_all_nodes(api, &state).await {
        let name = node_name(node);
        match status {
            Ok(status) => taken.extend(status.errors.iter().map(|text| format!("{name}: {text}"))),
            Err(error) => unreachable.push(format!("{name}: {error}")),
        }
    }
    if !taken.is_empty() {
        let text = format!(
            "nothing was changed, because not every node can serve DNS:\n{}",
            taken.join("\n")
        );
        return Err(api_error(StatusCode::CONFLICT, text));
    }
    // The zones may have changed while the nodes were queried.
    let (manager, state) = api.fresh_state().await?;
    let label = add_zone(&zones(&state), &name).map_err(bad_request)?;
    update_labels(&manager, &state, vec![(LABEL, Some(label))]).await?;
    ok(&ZoneAdded {
        zone: parse(&name).unwrap_or_default(),
        unchecked_nodes: unreachable,
    })
}

/// `DELETE /skep/dns/zones/NAME`
async fn remove(api: &Api, name: &str) -> ApiResult {
    let (manager, state) = api.fresh_state().await?;
    let label =
        remove_zone(&zones(&state), name).map_err(|error| api_error(StatusCode::NOT_FOUND, error.0))?;
    update_labels(&manager, &state, vec![(LABEL, label)]).await?;
    ok(&ZoneRemoved {
        zone: parse(name).unwrap_or_default(),
    })
}

/// Queries all nodes that are not down. The results are sorted by node name, and the errors are shown to
/// users.
async fn query_all_nodes<'a>(
    api: &Api,
    state: &'a ClusterState,
) -> Vec<(&'a Node, Result<ZoneServerStatus, ApiError>)> {
    let nodes = state.ready_nodes();
    let queries = nodes.map(|node| async move {
        let result = timeout(NODE_TIMEOUT, query_node(api, &node.id)).await;
        let result = result.unwrap_or_else(|_| Err(unavailable("it does not respond")));
        (&**node, result)
    });
    let mut results = join_all(queries).await;
    results.sort_by(|(a, _), (b, _)| node_name(a).cmp(node_name(b)));
    results
}

async fn query_node(api: &Api, node_id: &NodeId) -> Result<ZoneServerStatus, ApiError> {
    if api.manager_id() == node_id {
        let status = api.daemon.dns_status().await;
        return status.ok_or_else(|| unavailable("its network is not up"));
    }
    let path = format!("/skep/{STATUS_ENDPOINT}");
    let response = remote_containers::get(api, node_id, &path).await?;
    let body = read_from_node(response.into_body(), &path).await?;
    serde_json::from_slice(&body).map_err(|error| internal(format!("its response cannot be read: {error}")))
}
