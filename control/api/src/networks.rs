//! Handles `docker network ls`, `create` and `rm`. Decides whether a network belongs to the swarm or to the
//! Docker Engine, and hides the local Docker networks that represent swarm networks. Refuses wrong drivers
//! and names ("network with name ... already exists"). `networks/plugin.rs` handles plugin drivers.
//! `control/orchestrator/src/apply/network.rs` handles subnets, gateways and the error "in use by".

mod connect;
mod inspect;
mod plugin;
mod prune;

use bytes::Bytes;
use hyper::StatusCode;
use ipnet::IpNet;
use serde_json::{Value, json};
use skep_common::chain;
use skep_manager::Manager;
use skep_model::id::object_id;
use skep_model::{
    Change, Code, CreateNetwork, MakeAttachable, NetworkAssignment, NetworkId, NetworkSpec, OVERLAY,
    RemoveNetwork, predefined_name,
};
use skep_orchestrator::labels::{self, Scope};
use skep_orchestrator::network::policy;

use crate::core::container_request::is_predefined;
use crate::core::dto::addresses::trim_gateways;
use crate::core::dto::network::{driver_name, inspect as network_dto};
use crate::core::filter::Filters;
use crate::core::query::Query;
use crate::core::{engine_compat, name_lookup, unsupported};
use crate::daemon::ApiError;
use crate::io::engine::read_json_response;
use crate::overlay_lookup::{
    find_overlay, find_overlay_by_prefix, known_networks, manager_for_scope, used_networks,
};
use crate::proxy::{ApiRequest, proxy_request, proxy_with_body, stream_response};
use crate::response::{
    ApiResult, api_error, bad_request, empty, filters, json as json_response, not_implemented, ok,
    parse_json, read_bytes, require_manager, rpc_error,
};
use crate::{Api, label_checks};

/// The Engine's default driver.
const DEFAULT_DRIVER: &str = "bridge";
const FILTERS: [&str; 7] = ["dangling", "driver", "id", "label", "name", "scope", "type"];

pub async fn handle(
    api: &Api,
    method: &str,
    segments: &[&str],
    call: ApiRequest,
    query: &Query,
) -> ApiResult {
    match (method, segments) {
        ("GET", ["networks"]) => list(api, call, query).await,
        ("POST", ["networks", "create"]) => create(api, call).await,
        ("POST", ["networks", "prune"]) => prune::prune(api, call, query).await,
        ("GET", ["networks", id]) => inspect::inspect(api, id, call, query).await,
        ("DELETE", ["networks", id]) => remove(api, id, call).await,
        ("POST", ["networks", id, "connect"]) => connect::connect(api, id, call).await,
        ("POST", ["networks", id, "disconnect"]) => connect::disconnect(api, id, call).await,
        _ => proxy_request(api, call).await,
    }
}

async fn list(api: &Api, call: ApiRequest, query: &Query) -> ApiResult {
    let filters = filters(query, &FILTERS)?;
    let response = proxy_with_body(api, call, Vec::new()).await?;
    if response.status() != StatusCode::OK {
        return Ok(stream_response(response));
    }
    let mut networks: Vec<Value> = read_json_response(response.into_body(), "/networks").await?;
    let local_networks = known_networks(api.daemon.as_ref());
    networks.retain(|network| {
        network["Id"]
            .as_str()
            .is_none_or(|id| local_networks.swarm_id(id).is_none())
    });
    for network in &mut networks {
        trim_gateways(network);
    }
    let used = used_networks(api);
    let overlays = local_networks
        .overlays()
        .filter(|overlay| matches_filters(overlay, &filters, &used));
    networks.extend(overlays.map(|overlay| network_dto(overlay, None)));
    ok(&networks)
}

fn matches_filters(overlay: &NetworkAssignment, filters: &Filters, used: &dyn Fn(&str) -> bool) -> bool {
    filters.matches_exact("driver", driver_name(overlay))
        && filters.matches_exact("scope", "swarm")
        && filters.matches_exact("type", "custom")
        && filters.matches_any("id", |substring| overlay.network_id.contains(substring))
        && filters.matches_any("name", |substring| overlay.name.contains(substring))
        && filters.matches_labels("label", &overlay.labels)
        && filters.matches_any("dangling", |value| {
            matches!(value, "true" | "1") != used(&overlay.network_id)
        })
}

async fn create(api: &Api, mut call: ApiRequest) -> ApiResult {
    let bytes = read_bytes(call.request.body_mut()).await?;
    let mut request: NetworkSpec = parse_json(&bytes)?;
    label_checks::check_network(api, &request)?;
    let taken = || {
        api_error(
            StatusCode::CONFLICT,
            format!("network with name {} already exists", request.name),
        )
    };
    // The swarm creates all overlays. It creates other networks only if the client requests the scope
    // `swarm`.
    if request.driver != OVERLAY && request.scope != "swarm" {
        if known_networks(api.daemon.as_ref())
            .overlays()
            .any(|overlay| overlay.name == request.name)
        {
            return Err(taken());
        }
        if request.driver.is_empty() {
            request.driver = DEFAULT_DRIVER.to_string();
        }
        policy::check_network(&request).map_err(|refused| bad_request(refused.message))?;
        return create_local(api, call, &bytes, &request).await;
    }
    if plugin::uses_plugin_driver(&request) {
        return plugin::create(api, call, bytes.to_vec(), &request).await;
    }
    let manager = match request.driver.as_str() {
        OVERLAY => require_manager(api.daemon.membership())?,
        _ => manager_for_scope(api)?,
    };
    check_drivers(&request)?;
    if let Some(feature) = unsupported::network_feature(&request, &parse_json(&bytes)?) {
        return Err(not_implemented(feature));
    }
    if !request.name.is_empty() && is_predefined(&request.name) {
        return Err(api_error(
            StatusCode::FORBIDDEN,
            format!(
                "operation is not permitted on predefined {} network",
                request.name
            ),
        ));
    }
    if exists_in_swarm(&manager, &request.name).await? || exists_in_engine(api, &request.name).await {
        return Err(taken());
    }
    if request.driver.is_empty() {
        request.driver = DEFAULT_DRIVER.to_string();
    }
    let id = object_id(rand::random());
    let warning = labels::warnings(labels::entries(Scope::Network, &request.labels)).join("; ");
    manager
        .propose(Change::CreateNetwork(CreateNetwork {
            id: id.clone().into(),
            spec: request,
        }))
        .await?;
    json_response(StatusCode::CREATED, &json!({"Id": id, "Warning": warning}))
}

/// Creates a network on this node's Engine.
async fn create_local(api: &Api, call: ApiRequest, bytes: &Bytes, request: &NetworkSpec) -> ApiResult {
    let engine = api.engine.version_range().await?.newest;
    let checked = engine_compat::needs_emulation(call.version, engine, engine_compat::UNIQUE_NETWORK_NAMES)
        .then(|| engine_compat::with_check_duplicate(bytes))
        .flatten();
    let body = checked.unwrap_or_else(|| bytes.to_vec());
    if plugin::uses_plugin_driver(request) {
        return plugin::create(api, call, body, request).await;
    }
    Ok(stream_response(proxy_with_body(api, call, body).await?))
}

/// Validates the scope and the IPAM settings. The messages are those of moby (daemon/network.go,
/// daemon/libnetwork/controller.go and daemon/libnetwork/cnmallocator/provider.go).
fn check_drivers(request: &NetworkSpec) -> Result<(), ApiError> {
    if request.scope == "local" {
        let message = "cannot downgrade network scope for overlay networks";
        return Err(api_error(StatusCode::FORBIDDEN, message));
    }
    let Some(ipam) = &request.ipam else { return Ok(()) };
    if !matches!(ipam.driver.as_str(), "" | "default") {
        let message = format!("error during lookup of plugin {}", ipam.driver);
        return Err(rpc_error(Code::InvalidArgument, &message));
    }
    let mut subnets = ipam.configs.iter().map(|config| config.subnet.as_str());
    if let Some(wrong) = subnets.find(|s| !s.is_empty() && s.parse::<IpNet>().is_err()) {
        return Err(bad_request(format!(
            "Invalid subnet {wrong} : invalid CIDR address: {wrong}"
        )));
    }
    Ok(())
}

/// Whether the swarm has a network of that name. Catches up with the leader first, because another manager
/// may have just created or removed the network.
async fn exists_in_swarm(manager: &Manager, name: &str) -> Result<bool, ApiError> {
    manager.barrier().await?;
    let state = manager.state().borrow().clone();
    Ok(state
        .network_named(name)
        .is_some_and(|network| network.spec.name == name))
}

/// Whether the Engine has a network of that name that does not represent a swarm network. False while the
/// Engine is down.
async fn exists_in_engine(api: &Api, name: &str) -> bool {
    let local_networks = api.daemon.local_network_ids();
    match api.engine.get("/networks").await {
        Ok((StatusCode::OK, Value::Array(networks))) => networks.iter().any(|network| {
            network["Name"] == name
                && network["Id"]
                    .as_str()
                    .is_some_and(|id| !local_networks.contains_key(id))
        }),
        Ok(_) => false,
        Err(error) => {
            tracing::debug!(error = %chain(&error), "looking for networks of the same name");
            false
        }
    }
}

async fn remove(api: &Api, reference: &str, call: ApiRequest) -> ApiResult {
    if let Some(name) = predefined_name(&reference.into()) {
        let message =
            format!("network {reference} ({name}) is a swarm predefined network and cannot be removed");
        return Err(rpc_error(Code::FailedPrecondition, &message));
    }
    let local_networks = known_networks(api.daemon.as_ref());
    if let Some(overlay) = find_overlay(&local_networks, reference) {
        return remove_overlay(api, &overlay.network_id).await;
    }
    let response = proxy_request(api, call).await;
    if response
        .as_ref()
        .is_ok_and(|response| response.status() == StatusCode::NOT_FOUND)
        && let Some(overlay) = find_overlay_by_prefix(api, reference).await?
    {
        return remove_overlay(api, &overlay.network_id).await;
    }
    response
}

async fn remove_overlay(api: &Api, id: &NetworkId) -> ApiResult {
    require_manager(api.daemon.membership())?
        .propose(Change::RemoveNetwork(RemoveNetwork { id: id.clone() }))
        .await?;
    empty(StatusCode::NO_CONTENT)
}

/// `POST /skep/networks/NAME/attachable`.
pub async fn make_attachable(api: &Api, reference: &str) -> ApiResult {
    let (manager, state) = api.fresh_state().await?;
    let id = name_lookup::network(&state, reference)?.id.clone();
    manager
        .propose(Change::MakeAttachable(MakeAttachable { id }))
        .await?;
    ok(&json!({}))
}
