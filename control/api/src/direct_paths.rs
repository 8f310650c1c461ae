//! Turns direct paths on and off, and collects the state of the nodes' paths: `/skep/swarm/direct` for the
//! swarm, and `GET /skep/node/paths` for this node. A node that contributes nothing gets a warning.

use std::time::Duration;

use futures_util::{StreamExt, stream};
use hyper::body::Incoming;
use skep_model::api::EmptyResponse;
use skep_model::api::net::{DirectPaths, PathInfo, SetDirectPaths};
use skep_model::{NodeId, NodeState};
use skep_orchestrator::network::direct_paths::{LABEL, is_on};
use tokio::time::timeout;

use crate::core::query::Query;
use crate::daemon::ApiError;
use crate::response::{ApiResult, ok, read_skep_json, require_manager, unavailable};
use crate::{Api, remote_containers, swarm};

const NODE_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_CONCURRENT_REQUESTS: usize = 32;
/// The max size of a node's response, in bytes.
const MAX_NODE_RESPONSE: usize = 1 << 20;
/// The max number of paths of all nodes. Each node gets an equal share.
const MAX_PATHS: usize = 65_536;

/// `POST /skep/swarm/direct`.
pub async fn set(api: &Api, body: Incoming) -> ApiResult {
    let SetDirectPaths { on } = read_skep_json(body).await?;
    swarm::set_label(api, LABEL, on.then(|| "true".to_string())).await?;
    ok(&EmptyResponse {})
}

/// `GET /skep/node/paths`. With `test=1`, all paths are tested first.
pub async fn show_local(api: &Api, query: &Query) -> ApiResult {
    ok(&api.daemon.paths(query.flag("test")).await?)
}

/// `GET /skep/swarm/direct`, and `POST /skep/swarm/direct/test` if `with_test` is set. The parameter `node`
/// limits the response to the paths from the node with that id. Test packets have foreign source
/// addresses, so while direct paths are off, a test needs the parameter `force`.
pub async fn show_all(api: &Api, query: &Query, with_test: bool) -> ApiResult {
    let manager = require_manager(api.daemon.membership())?;
    let state = manager.state().borrow().clone();
    let mut all = DirectPaths {
        on: is_on(&state),
        ..DirectPaths::default()
    };
    let is_forced = with_test && query.flag("force");
    if !all.on && !is_forced {
        return ok(&all);
    }
    let only = query.get("node");
    let mut requests = Vec::new();
    for node in state.nodes.values() {
        if node.state() != NodeState::Ready || !(only.is_empty() || only == node.id.as_str()) {
            continue;
        }
        let about = node.description.as_ref();
        let name = about
            .map_or(node.id.as_str(), |about| about.hostname.as_str())
            .to_string();
        let node_id = node.id.clone();
        requests.push(async move {
            let paths = timeout(NODE_TIMEOUT, fetch(api, &node_id, with_test)).await;
            (
                name,
                paths.unwrap_or_else(|_| Err(unavailable("it does not respond"))),
            )
        });
    }
    let share = MAX_PATHS / requests.len().max(1);
    let mut responses = stream::iter(requests).buffer_unordered(MAX_CONCURRENT_REQUESTS);
    while let Some((name, paths)) = responses.next().await {
        add(&mut all, &name, paths, share);
    }
    all.paths.sort_by(|a, b| (&a.from, &a.to).cmp(&(&b.from, &b.to)));
    all.warnings.sort();
    ok(&all)
}

async fn fetch(api: &Api, node_id: &NodeId, with_test: bool) -> Result<Vec<PathInfo>, ApiError> {
    if api.manager_id() == node_id {
        return api.daemon.paths(with_test).await;
    }
    let path = format!("/skep/node/paths?test={with_test}");
    remote_containers::get_json(api, node_id, &path, MAX_NODE_RESPONSE).await
}

/// Adds up to `share` paths of a node, and marks them with its name. A worker therefore cannot displace or
/// imitate another node.
fn add(all: &mut DirectPaths, name: &str, paths: Result<Vec<PathInfo>, ApiError>, share: usize) {
    match paths {
        Ok(paths) => {
            if paths.len() > share {
                all.warnings
                    .push(format!("node {name}: only {share} of its paths are included"));
            }
            all.paths
                .extend(paths.into_iter().take(share).map(|path| PathInfo {
                    from: name.to_string(),
                    ..path
                }));
        }
        Err(error) => all
            .warnings
            .push(format!("node {name}: its paths are missing: {}", error.message)),
    }
}
