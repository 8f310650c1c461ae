//! `docker volume prune`, which spares the volumes that a service names. It also keeps all other named volumes
//! unless the client asks for them, even if an old Engine would remove them.

use hyper::{Method, StatusCode};
use serde_json::json;
use skep_model::api::volumes::InventoryResponse;
use skep_orchestrator::volume::named_by_services;

use crate::Api;
use crate::core::query::{Query, encode};
use crate::core::version::MAX_VERSION;
use crate::core::volume_prune::{Selection, Volume};
use crate::daemon::{ApiError, Membership};
use crate::proxy::{ApiRequest, proxy_request};
use crate::response::{ApiResult, api_error, bad_request, filters, internal, ok, unavailable};

const LOCAL: &str = r#"{"driver":["local"]}"#;
const LOCAL_AND_UNUSED: &str = r#"{"driver":["local"],"dangling":["true"]}"#;

/// Lets the Engine prune if it would remove the right volumes. Otherwise removes them one by one.
pub async fn prune(api: &Api, mut call: ApiRequest, query: &Query) -> ApiResult {
    let engine = api.engine.version_range().await?;
    let version = call.version.unwrap_or(MAX_VERSION).max(engine.oldest);
    let filters = filters(query, &["all", "label", "label!"])?;
    let selection = Selection::new(filters, version, engine.newest).map_err(bad_request)?;
    // Volumes in use count too, because their containers may be gone by the time that the Engine prunes.
    let selected = list(api, LOCAL, &selection).await?;
    let spared = match used_by_services(api, &selected).await {
        Ok(named) => named,
        Err(error) if selection.all => {
            return Err(unavailable(format!(
                "no volume was pruned, because this node cannot tell which volumes services use: {error}. \
                 'docker volume rm' still removes a volume"
            )));
        }
        // Services rarely name an anonymous volume, and a full disk may be why no manager responds.
        Err(error) => {
            tracing::warn!(
                error = error.message,
                "sparing only the volumes that this node's tasks have used"
            );
            let assignments = api.daemon.assignments();
            let recorded = selected
                .iter()
                .filter(|name| assignments.volumes.contains_key(*name));
            recorded.cloned().collect()
        }
    };
    if spared.is_empty() && (selection.all || !selection.is_engine_old) {
        if selection.is_engine_old {
            let mut query = query.clone();
            query.set("filters", selection.filters.encode());
            call.query = query.encode();
        }
        return proxy_request(api, call).await;
    }
    let mut unused = list(api, LOCAL_AND_UNUSED, &selection).await?;
    unused.retain(|name| selected.binary_search(name).is_ok() && !spared.contains(name));
    remove(api, unused).await
}

/// Returns the sorted names of the selected volumes that pass the Engine's `filters`.
async fn list(api: &Api, filters: &str, selection: &Selection) -> Result<Vec<String>, ApiError> {
    let (status, mut body) = api
        .engine
        .get(&format!("/volumes?filters={}", encode(filters)))
        .await?;
    if !status.is_success() {
        return Err(api_error(
            status,
            body["message"].as_str().unwrap_or("cannot list the volumes"),
        ));
    }
    let volumes: Option<Vec<Volume>> = serde_json::from_value(body["Volumes"].take())
        .map_err(|error| internal(format!("read the Engine's list of volumes: {error}")))?;
    let selected = volumes
        .into_iter()
        .flatten()
        .filter(|volume| selection.contains(volume));
    let mut names = Vec::from_iter(selected.map(|volume| volume.name));
    names.sort();
    Ok(names)
}

async fn used_by_services(api: &Api, names: &[String]) -> Result<Vec<String>, ApiError> {
    match api.daemon.membership() {
        _ if names.is_empty() => Ok(Vec::new()),
        Membership::Inactive => Ok(Vec::new()),
        Membership::Manager(member, _) => {
            let (_, state) = api.fresh_state().await?;
            Ok(named_by_services::filter(&state, &member.node_id, names.to_vec()))
        }
        _ => api.daemon.filter_service_volumes(names).await,
    }
}

/// Removes the volumes, and responds as the Engine does. The reclaimed space omits the volumes that take too long
/// to measure.
async fn remove(api: &Api, names: Vec<String>) -> ApiResult {
    let inventory = match names.is_empty() {
        true => None,
        false => api.daemon.inventory(&names.join(",")).await,
    };
    let size = |name: &String| match &inventory {
        Some(InventoryResponse::Inventory(inventory)) => inventory.volumes.get(name)?.bytes,
        _ => None,
    };
    let mut deleted = Vec::new();
    for name in names {
        let path = format!("/volumes/{}", encode(&name));
        match api.engine.request(Method::DELETE, &path, None).await?.0 {
            StatusCode::NO_CONTENT => deleted.push(name),
            // The volume was removed, or has got a container, since it was listed.
            StatusCode::NOT_FOUND | StatusCode::CONFLICT => {}
            status => tracing::warn!(volume = name, %status, "cannot prune a volume"),
        }
    }
    let bytes: u64 = deleted.iter().filter_map(size).sum();
    ok(&json!({"VolumesDeleted": deleted, "SpaceReclaimed": bytes}))
}
