//! Serves `/skep/stats`, the resource usage of all nodes and their tasks. A manager queries each node,
//! with a timeout. It caches the responses briefly, so that additional clients cause no additional requests.

pub(crate) mod cache;

use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use hyper::client::conn::http1::SendRequest;
use skep_model::{NodeId, NodeUsageStats};
use tokio::time::{Instant, timeout};

use crate::Api;
use crate::daemon::ApiError;
use crate::io::engine::read_from_node;
use crate::remote_containers::{connect, get_on_connection};
use crate::response::{ApiResult, Body, ok, parse_json, require_manager};
use cache::UsageByNode;

const CACHE_TTL: Duration = Duration::from_secs(1);
/// A node that does not respond within this time is left out of the result.
const NODE_TIMEOUT: Duration = Duration::from_secs(3);
const MAX_CONCURRENT_REQUESTS: usize = 64;
const ENDPOINT: &str = "/skep/node/stats";

/// `GET /skep/stats`
pub async fn show(api: &Api) -> ApiResult {
    ok(&*fetch_all(api).await?)
}

/// Returns the usage of all nodes that respond. Concurrent callers share one result.
pub async fn fetch_all(api: &Api) -> Result<UsageByNode, ApiError> {
    let manager = require_manager(api.daemon.membership())?;
    let mut last = api.usage_cache.last.lock().await;
    if let Some((at, all)) = &*last
        && at.elapsed() < CACHE_TTL
    {
        return Ok(Arc::clone(all));
    }
    let state = manager.state().borrow().clone();
    let ready = state.ready_nodes();
    let requests = ready.map(|node| async {
        let usage = timeout(NODE_TIMEOUT, fetch_node(api, &node.id))
            .await
            .ok()
            .flatten()?;
        Some((node.id.clone(), usage))
    });
    let pending: Vec<_> = requests.collect();
    let found = stream::iter(pending).buffer_unordered(MAX_CONCURRENT_REQUESTS);
    let all: UsageByNode = Arc::new(found.filter_map(|entry| async { entry }).collect().await);
    *last = Some((Instant::now(), Arc::clone(&all)));
    Ok(all)
}

async fn fetch_node(api: &Api, node_id: &NodeId) -> Option<NodeUsageStats> {
    if api.manager_id() == node_id {
        return api.daemon.measure().await;
    }
    let idle = api.usage_cache.take_connection(node_id);
    let is_reused = idle.is_some();
    match fetch_remote(api, node_id, idle).await {
        // The cached connection failed. Retry on a new connection, because the node may have restarted since
        // the cached connection was last used.
        Err(_) if is_reused => fetch_remote(api, node_id, None).await,
        reply => reply,
    }
    .inspect_err(|error| log_failure(node_id, error))
    .ok()
}

fn log_failure(node_id: &NodeId, error: &ApiError) {
    let error = &error.message;
    tracing::debug!(
        error,
        node_id = node_id.as_str(),
        "a node did not report its resource usage"
    );
}

async fn fetch_remote(
    api: &Api,
    node_id: &NodeId,
    idle: Option<SendRequest<Body>>,
) -> Result<NodeUsageStats, ApiError> {
    let mut connection = match idle {
        Some(connection) => connection,
        None => connect(require_manager(api.daemon.membership())?.as_ref(), node_id).await?,
    };
    let response = get_on_connection(&mut connection, node_id, ENDPOINT).await?;
    let usage = parse_json(&read_from_node(response.into_body(), ENDPOINT).await?)?;
    api.usage_cache.return_connection(node_id, connection);
    Ok(usage)
}
