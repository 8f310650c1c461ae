//! `docker network prune`, with the filters `until` and `label`. On a manager, it also removes unused overlay
//! networks.

use std::collections::BTreeMap;

use hyper::StatusCode;
use serde_json::{Value, json};
use skep_common::chain;
use skep_model::{Change, GWBRIDGE, RemoveNetwork, Timestamp, duration};

use crate::Api;
use crate::core::filter::Filters;
use crate::core::local_networks::LocalNetworks;
use crate::core::query::{Query, encode};
use crate::core::time::parse_timestamp;
use crate::daemon::{ApiError, Membership};
use crate::events::now;
use crate::io::engine::read_json_response;
use crate::overlay_lookup::{known_networks, used_networks};
use crate::proxy::{ApiRequest, proxy_with_body, stream_response};
use crate::response::{ApiResult, bad_request, filters, ok};

/// Removes unused networks. Removes the Engine's networks one by one, so that the local networks that
/// represent overlays can be skipped. On a manager, also removes unused overlays.
pub async fn prune(api: &Api, call: ApiRequest, query: &Query) -> ApiResult {
    let filters = filters(query, &["label", "label!", "until"])?;
    let until = parse_until(&filters)?;
    let local_networks = known_networks(api.daemon.as_ref());
    let mut deleted: Vec<Value> = Vec::new();
    let is_member = matches!(
        api.daemon.membership(),
        Membership::Manager(..) | Membership::Worker(_)
    );
    if local_networks.is_empty() && !is_member {
        let response = proxy_with_body(api, call, Vec::new()).await?;
        if response.status() != StatusCode::OK {
            return Ok(stream_response(response));
        }
        let report: Value = read_json_response(response.into_body(), "/networks").await?;
        deleted.extend(
            report["NetworksDeleted"]
                .as_array()
                .into_iter()
                .flatten()
                .cloned(),
        );
    } else {
        deleted.extend(prune_engine(api, &local_networks, &filters, until).await?);
    }
    if let Membership::Manager(_, manager) = api.daemon.membership() {
        let used = used_networks(api);
        let unused = local_networks
            .overlays()
            .filter(|overlay| !overlay.ingress && overlay.created_at <= until && !used(&overlay.network_id));
        for overlay in unused.filter(|overlay| filters.should_prune(&overlay.labels)) {
            let id = overlay.network_id.clone();
            match manager.propose(Change::RemoveNetwork(RemoveNetwork { id })).await {
                Ok(_) => deleted.push(Value::String(overlay.name.clone())),
                Err(error) => tracing::debug!(error = %chain(&error), network = overlay.name, "not pruned"),
            }
        }
    }
    ok(&json!({"NetworksDeleted": deleted}))
}

/// Parses the `until` filter: a point in time, or a duration before now. Newer networks are kept (moby
/// daemon/prune.go getUntilFromPruneFilters).
fn parse_until(filters: &Filters) -> Result<Timestamp, ApiError> {
    let text = match filters.get("until") {
        [] => return Ok(Timestamp::MAX),
        [text] => text,
        _ => return Err(bad_request("more than one until filter specified")),
    };
    let ago = duration::parse_go(text).map(|age| now().saturating_sub(age));
    ago.or_else(|| parse_timestamp(text))
        .ok_or_else(|| bad_request(format!("failed to parse value as time or duration: {text:?}")))
}

async fn prune_engine(
    api: &Api,
    local_networks: &LocalNetworks,
    filters: &Filters,
    until: Timestamp,
) -> Result<Vec<Value>, ApiError> {
    let path = format!(
        "/networks?filters={}",
        encode(r#"{"dangling":["true"],"type":["custom"]}"#)
    );
    let (_, networks) = api.engine.get(&path).await?;
    let mut deleted = Vec::new();
    for network in networks.as_array().into_iter().flatten() {
        let id = network["Id"].as_str().unwrap_or("");
        let labels: BTreeMap<String, String> =
            serde_json::from_value(network["Labels"].clone()).unwrap_or_default();
        let created = network["Created"].as_str().and_then(parse_timestamp);
        let is_young = created.is_none_or(|created| created > until);
        // Keep docker_gwbridge although it looks unused: containers on overlays use it without having an
        // endpoint on it.
        let is_needed = local_networks.swarm_id(id).is_some() || network["Name"] == GWBRIDGE;
        if is_needed || is_young || !filters.should_prune(&labels) {
            continue;
        }
        let (status, _) = api
            .engine
            .request(hyper::Method::DELETE, &format!("/networks/{id}"), None)
            .await?;
        if status.is_success() {
            deleted.push(network["Name"].clone());
        }
    }
    Ok(deleted)
}
