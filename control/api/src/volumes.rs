//! Handles `docker volume create`, `rm` and `prune` on this node. `create` refuses cluster volumes (CSI), and
//! `rm` tells the managers. `prune` keeps named volumes, even if an old Docker Engine would remove them. The
//! Engine serves all other requests.
//! `volumes/all_nodes.rs` handles the volumes of all nodes.

pub(crate) mod all_nodes;
pub(crate) mod moves;

use hyper::{Method, StatusCode};
use serde_json::{Value, json};
use skep_orchestrator::labels::Scope;

use crate::core::dto::Labels;
use crate::core::engine_compat::{self, is_anonymous};
use crate::core::filter::Filters;
use crate::core::query::{Query, encode};
use crate::daemon::ApiError;
use crate::proxy::{ApiRequest, proxy_request, proxy_with_body, stream_response};
use crate::response::{
    ApiResult, bad_request, filters, full_body, not_implemented, ok, parse_json, read_bytes,
    with_content_type,
};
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
        ("POST", ["volumes", "prune"]) => prune(api, call, query).await,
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
    let response = full_body(api.daemon.backups(request).await?);
    Ok(with_content_type(StatusCode::OK, "application/json", response))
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

/// Prunes volumes. Newer clients expect named volumes to be kept unless they send `all`, but an older Engine
/// always removes them, so Skep emulates the new behaviour.
async fn prune(api: &Api, mut call: ApiRequest, query: &Query) -> ApiResult {
    let engine = api.engine.version_range().await?.newest;
    if !engine_compat::needs_emulation(call.version, engine, engine_compat::PRUNE_KEEPS_NAMED_VOLUMES) {
        return proxy_request(api, call).await;
    }
    let mut filters = filters(query, &["all", "label", "label!"])?;
    let all = match filters.take("all").as_slice() {
        [] => false,
        [value] if matches!(value.as_str(), "0" | "false") => false,
        [value] if matches!(value.as_str(), "1" | "true") => true,
        other => return Err(bad_request(format!("invalid filter 'all={other:?}'"))),
    };
    if all {
        let mut query = query.clone();
        query.set("filters", filters.encode());
        call.query = query.encode();
        return proxy_request(api, call).await;
    }
    let deleted = prune_anonymous(api, &filters).await?;
    // Report the reclaimed space as 0. To get the real value, an older Engine would have to measure all of
    // its data.
    ok(&json!({"VolumesDeleted": deleted, "SpaceReclaimed": 0}))
}

async fn prune_anonymous(api: &Api, filters: &Filters) -> Result<Vec<String>, ApiError> {
    let path = format!("/volumes?filters={}", encode(r#"{"dangling":["true"]}"#));
    let (_, unused) = api.engine.get(&path).await?;
    let mut deleted = Vec::new();
    for volume in unused["Volumes"].as_array().into_iter().flatten() {
        let name = volume["Name"].as_str().unwrap_or("");
        let labels: Labels = serde_json::from_value(volume["Labels"].clone()).unwrap_or_default();
        if volume["Driver"] != "local" || !is_anonymous(name) || !filters.should_prune(&labels) {
            continue;
        }
        // If a container has started to use the volume since it was listed, the removal fails and the volume
        // is kept.
        let path = format!("/volumes/{name}");
        let (status, _) = api.engine.request(Method::DELETE, &path, None).await?;
        if status == StatusCode::NO_CONTENT {
            deleted.push(name.to_string());
        }
    }
    Ok(deleted)
}
