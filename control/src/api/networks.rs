//! `docker network ls`, `create` and `rm`. Decides which networks are the swarm's and which the Docker Engine's, and refuses
//! wrong drivers and names ("network with name ... already exists"). Drivers of plugins: `networks/plugin.rs`. Subnets, gateways
//! and the error "in use by": `core/apply/network.rs`.
//!
//! The Engine's twins of the swarm's networks are hidden.

mod connect;
mod inspect;
mod plugin;
mod prune;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use hyper::StatusCode;
use hyper::body::Incoming;
use ipnet::IpNet;
use serde_json::{Value, json};
use skep_swarm::core::assign::network_item;
use skep_swarm::core::state::ClusterState;
use skep_swarm::model::id::object_id;
use skep_swarm::model::{
    Change, Code, CreateNetwork, NetworkItem, NetworkSpec, OVERLAY, RemoveNetwork, predefined_name,
};

use super::Api;
use super::answer::{
    Answer, bad_request, empty, fail, filters, json as json_answer, look_up, manager, not_built, ok,
    parse_json, read_bytes, rpc_error,
};
use super::core::container::is_predefined;
use super::core::filter::Filters;
use super::core::find;
use super::core::older;
use super::core::query::Query;
use super::core::shape::network::{driver_of, inspect as shown};
use super::core::twin::Twins;
use super::core::unbuilt;
use super::io::engine::read;
use super::pass::{Call, pass, pass_with, stream};
use crate::daemon::{ApiError, Membership, NodeDaemon};
use crate::manager::Manager;

const FILTERS: [&str; 7] = ["dangling", "driver", "id", "label", "name", "scope", "type"];
/// Docker's answer to the scope `swarm` on a node that is in no swarm.
const NO_SWARM: &str = "cannot create a swarm scoped network when swarm is not active";

/// The overlays this node knows and their twins: all of the swarm's on a manager, those it hosts on a worker.
pub fn twins(daemon: &dyn NodeDaemon) -> Twins {
    let overlays: BTreeMap<String, NetworkItem> = match daemon.membership() {
        Membership::Manager(_, manager) => {
            let state = manager.state().borrow().clone();
            let overlays = state
                .networks
                .values()
                .map(|network| network_item(&state, network));
            overlays
                .map(|overlay| (overlay.network_id.clone(), overlay))
                .collect()
        }
        _ => daemon.items().networks.clone(),
    };
    Twins::new(daemon.twins(), overlays)
}

pub async fn answer(api: &Api, method: &str, segments: &[&str], call: Call, query: &Query) -> Answer {
    match (method, segments) {
        ("GET", ["networks"]) => list(api, call, query).await,
        ("POST", ["networks", "create"]) => create(api, call).await,
        ("POST", ["networks", "prune"]) => prune::prune(api, call, query).await,
        ("GET", ["networks", id]) => inspect::inspect(api, id, call, query).await,
        ("DELETE", ["networks", id]) => remove(api, id, call).await,
        ("POST", ["networks", id, "connect"]) => connect::connect(api, id, call).await,
        ("POST", ["networks", id, "disconnect"]) => connect::disconnect(api, id, call).await,
        _ => pass(api, call).await,
    }
}

async fn list(api: &Api, call: Call, query: &Query) -> Answer {
    let filters = filters(query, &FILTERS)?;
    let response = pass_with(api, call, Vec::new()).await?;
    if response.status() != StatusCode::OK {
        return Ok(stream(response));
    }
    let mut networks: Vec<Value> = json_of(response.into_body()).await?;
    let twins = twins(api.daemon.as_ref());
    networks.retain(|network| {
        network["Id"]
            .as_str()
            .is_none_or(|id| twins.swarm_id(id).is_none())
    });
    let used = used_networks(api);
    let ours = twins
        .overlays()
        .filter(|overlay| chosen(overlay, &filters, &used));
    networks.extend(ours.map(|overlay| shown(overlay, None)));
    ok(&networks)
}

fn chosen(overlay: &NetworkItem, filters: &Filters, used: &dyn Fn(&str) -> bool) -> bool {
    filters.exact("driver", driver_of(overlay))
        && filters.exact("scope", "swarm")
        && filters.exact("type", "custom")
        && filters.any("id", |part| overlay.network_id.contains(part))
        && filters.any("name", |part| overlay.name.contains(part))
        && filters.labels("label", &overlay.labels)
        && filters.any("dangling", |wanted| {
            matches!(wanted, "true" | "1") != used(&overlay.network_id)
        })
}

/// Whether a service, task or container of the swarm uses a network. A worker knows only networks in use.
fn used_networks(api: &Api) -> Box<dyn Fn(&str) -> bool + Send + Sync> {
    let Membership::Manager(_, manager) = api.daemon.membership() else {
        return Box::new(|_| true);
    };
    let state = manager.state().borrow().clone();
    Box::new(move |id| is_used(&state, id))
}

fn is_used(state: &ClusterState, id: &str) -> bool {
    let asked = |service: &skep_swarm::model::ServiceSpec| {
        let mut all = service.task.networks.iter().chain(&service.networks);
        all.any(|network| network.target == id)
    };
    state.services.values().any(|service| asked(&service.spec))
        || state
            .tasks
            .values()
            .any(|task| task.networks.iter().any(|n| n.network_id == id))
        || state
            .attachments
            .values()
            .any(|attachment| attachment.network.network_id == id)
}

async fn json_of<T: serde::de::DeserializeOwned>(body: Incoming) -> Result<T, ApiError> {
    let bytes = read(body, "/networks").await?;
    serde_json::from_slice(&bytes).map_err(|error| {
        fail(
            StatusCode::BAD_GATEWAY,
            format!("the Docker Engine's answer is not JSON: {error}"),
        )
    })
}

/// The overlay that a reference means for sure: by full id, name, or a part of its twin's id.
fn surely<'a>(twins: &'a Twins, reference: &str) -> Option<&'a NetworkItem> {
    twins
        .exact(reference)
        .or_else(|| twins.by_engine_prefix(reference))
}

/// The overlay whose id begins so, once the Engine has said that it knows no such network.
async fn by_prefix(api: &Api, reference: &str) -> Result<Option<NetworkItem>, ApiError> {
    let found: Vec<NetworkItem> = twins(api.daemon.as_ref()).by_prefix(reference).cloned().collect();
    match found.as_slice() {
        [] => {}
        [one] => return Ok(Some(one.clone())),
        many => {
            return Err(bad_request(format!(
                "network {reference} is ambiguous ({} matches found)",
                many.len()
            )));
        }
    }
    let Membership::Manager(_, manager) = api.daemon.membership() else {
        return Ok(None);
    };
    let found = look_up(&manager, |state| find::network(state, reference)).await;
    Ok(found.ok().map(|(state, network)| network_item(&state, &network)))
}

async fn create(api: &Api, call: Call) -> Answer {
    let (call, bytes) = take_body(call).await?;
    let mut request: NetworkSpec = parse_json(&bytes)?;
    let taken = || {
        fail(
            StatusCode::CONFLICT,
            format!("network with name {} already exists", request.name),
        )
    };
    let overlays = twins(api.daemon.as_ref());
    // The swarm creates all overlays. It creates other networks only if the client asks for the scope `swarm`.
    if request.driver != OVERLAY && request.scope != "swarm" {
        if overlays.overlays().any(|overlay| overlay.name == request.name) {
            return Err(taken());
        }
        return create_local(api, call, &bytes, &request).await;
    }
    if plugin::is_asked_for(&request) {
        return plugin::create(api, call, bytes.to_vec(), &request).await;
    }
    let manager = match request.driver.as_str() {
        OVERLAY => manager(api.daemon.membership())?,
        _ => manager_for_scope(api)?,
    };
    check_drivers(&request)?;
    if let Some(feature) = unbuilt::of_network(&request) {
        return Err(not_built(feature));
    }
    if !request.name.is_empty() && is_predefined(&request.name) {
        return Err(fail(
            StatusCode::FORBIDDEN,
            format!(
                "operation is not permitted on predefined {} network",
                request.name
            ),
        ));
    }
    if swarm_has(&manager, &request.name).await? || engine_has(api, &overlays, &request.name).await {
        return Err(taken());
    }
    if request.driver.is_empty() {
        // The Engine's default.
        request.driver = "bridge".to_string();
    }
    let id = object_id(rand::random());
    manager
        .propose(Change::CreateNetwork(CreateNetwork {
            id: id.clone(),
            spec: request,
        }))
        .await?;
    json_answer(StatusCode::CREATED, &json!({"Id": id, "Warning": ""}))
}

/// A network of this node's Engine.
async fn create_local(api: &Api, call: Call, bytes: &Bytes, request: &NetworkSpec) -> Answer {
    let engine = api.engine.range().await?.newest;
    let checked = older::is_left_to_us(call.version, engine, older::ONE_NAME)
        .then(|| older::with_one_name(bytes))
        .flatten();
    let body = checked.unwrap_or_else(|| bytes.to_vec());
    if plugin::is_asked_for(request) {
        return plugin::create(api, call, body, request).await;
    }
    Ok(stream(pass_with(api, call, body).await?))
}

/// The manager that creates a network of the scope `swarm`, or Docker's error on other nodes (moby daemon/libnetwork/controller.go).
fn manager_for_scope(api: &Api) -> Result<Arc<Manager>, ApiError> {
    let message = match api.daemon.membership() {
        Membership::Inactive => NO_SWARM,
        Membership::Worker(_) => {
            "Cannot create a multi-host network from a worker node. Please create the network from a manager node."
        }
        other => return manager(other),
    };
    Err(fail(StatusCode::FORBIDDEN, message))
}

/// Texts of moby daemon/network.go and, in daemon/libnetwork, of controller.go and cnmallocator/provider.go.
fn check_drivers(request: &NetworkSpec) -> Result<(), ApiError> {
    if request.scope == "local" {
        let message = "cannot downgrade network scope for overlay networks";
        return Err(fail(StatusCode::FORBIDDEN, message));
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

/// Whether the swarm has a network of that name. Another manager may have removed the network a moment ago, or created it.
async fn swarm_has(manager: &Manager, name: &str) -> Result<bool, ApiError> {
    manager.barrier().await?;
    let state = manager.state().borrow().clone();
    Ok(state.networks.values().any(|network| network.spec.name == name))
}

/// Whether the Engine has a network of that name that is no twin. While it is down nothing is known to clash.
async fn engine_has(api: &Api, twins: &Twins, name: &str) -> bool {
    match api.engine.get("/networks").await {
        Ok((StatusCode::OK, Value::Array(networks))) => networks.iter().any(|network| {
            network["Name"] == name
                && network["Id"]
                    .as_str()
                    .is_some_and(|id| twins.swarm_id(id).is_none())
        }),
        Ok(_) => false,
        Err(error) => {
            tracing::debug!(%error, "looking for networks of the same name");
            false
        }
    }
}

async fn remove(api: &Api, reference: &str, call: Call) -> Answer {
    if let Some(name) = predefined_name(reference) {
        let message =
            format!("network {reference} ({name}) is a swarm predefined network and cannot be removed");
        return Err(rpc_error(Code::FailedPrecondition, &message));
    }
    let known = twins(api.daemon.as_ref());
    if let Some(overlay) = surely(&known, reference) {
        return remove_overlay(api, &overlay.network_id).await;
    }
    let response = pass(api, call).await;
    if response
        .as_ref()
        .is_ok_and(|response| response.status() == StatusCode::NOT_FOUND)
        && let Some(overlay) = by_prefix(api, reference).await?
    {
        return remove_overlay(api, &overlay.network_id).await;
    }
    response
}

async fn remove_overlay(api: &Api, id: &str) -> Answer {
    manager(api.daemon.membership())?
        .propose(Change::RemoveNetwork(RemoveNetwork { id: id.to_string() }))
        .await?;
    empty(StatusCode::NO_CONTENT)
}

async fn take_body(mut call: Call) -> Result<(Call, Bytes), ApiError> {
    let bytes = read_bytes(call.request.body_mut()).await?;
    Ok((call, bytes))
}
