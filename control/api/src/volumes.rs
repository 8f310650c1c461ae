//! Handles `docker volume create` and `rm` on this node. `create` refuses cluster volumes (CSI), and `rm` tells
//! the managers. `volumes/prune.rs` handles `docker volume prune`, and `volumes/all_nodes.rs` the volumes of all
//! nodes. The Engine serves all other requests.

pub(crate) mod all_nodes;
pub(crate) mod moves;
mod prune;

use serde_json::Value;
use skep_orchestrator::labels::Scope;

use crate::core::query::Query;
use crate::proxy::{ApiRequest, proxy_request, proxy_with_body, stream_response};
use crate::response::{ApiResult, not_implemented, ok_encoded, parse_json, read_bytes};
use crate::{Api, label_checks};

pub async fn handle(
    api: &Api,
    method: &str,
    segments: &[&str],
    call: ApiRequest,
    query: &Query,
) -> ApiResult {
    match (method, segments) {
        ("POST", ["volumes", "create"]) => create(api, call).await,
        ("POST", ["volumes", "prune"]) => prune::prune(api, call, query).await,
        ("DELETE", ["volumes", name]) => remove(api, call, name).await,
        _ => proxy_request(api, call).await,
    }
}

/// Removes a volume. The managers learn of it before the client does, so that a deployment that follows at
/// once starts with a new volume.
async fn remove(api: &Api, call: ApiRequest, name: &str) -> ApiResult {
    let marker = api.daemon.volume_marker(name).await;
    let response = proxy_request(api, call).await?;
    if let Some(marker) = marker.filter(|_| response.status().is_success()) {
        api.daemon.report_removed_volume(marker).await?;
    }
    Ok(response)
}

/// `POST /skep/volume-backups`. The agent handles it, because only the agent can read the repository.
pub async fn backups(api: &Api, mut call: ApiRequest) -> ApiResult {
    let request = read_bytes(call.request.body_mut()).await?;
    api.fresh_state().await?;
    ok_encoded(api.daemon.backups(request).await?)
}

/// Creates a volume, but rejects cluster volumes. An older Engine would silently create a local volume
/// instead.
async fn create(api: &Api, mut call: ApiRequest) -> ApiResult {
    let bytes = read_bytes(call.request.body_mut()).await?;
    if let Ok(body) = parse_json::<Value>(&bytes) {
        label_checks::check_json(api, Scope::Volume, &body)?;
        if body["ClusterVolumeSpec"].is_object() {
            return Err(not_implemented("a cluster volume (CSI)"));
        }
    }
    Ok(stream_response(proxy_with_body(api, call, bytes.to_vec()).await?))
}
