//! Serves `/skep/floating-ips`, which lists, adds, updates, removes and moves floating IPs. Also serves
//! `/skep/ingress/allow` and `/skep/ingress/ipv6`, which control who may connect to published ports.
//! `control/orchestrator/src/apply/floating_ip.rs` and `control/orchestrator/src/check/floating_ip.rs` check
//! the changes. The agent's endpoint `/skep/node/floating-ips` shows which node holds each address.

use hyper::StatusCode;
use hyper::body::Incoming;
use ipnet::IpNet;
use skep_model::api::ingress::{
    AddFloatingIpRequest, AddressUse, AllowLists, FloatingIpAdded, FloatingIpMoved, FloatingIpUpdated,
    Ipv6Status, MoveFloatingIpRequest, ServiceAllowList, ServiceIpv6, SetAllowList, SetIpv6,
    UpdateFloatingIpRequest,
};
use skep_model::id::object_id;
use skep_model::{
    Address, Change, Command, CreateFloatingIp, FloatingIpId, FloatingIpSpec, MoveFloatingIp,
    RemoveFloatingIp, UpdateFloatingIp,
};
use skep_orchestrator::check::validate_change;
use skep_orchestrator::floating_ip::{format_ip, node_with_hook};
use skep_orchestrator::network::{allow_list, ingress_ipv6};
use skep_orchestrator::state::{ClusterState, node_name, uses_ingress};

use crate::Api;
use crate::core::dto::floating_ip::addresses;
use crate::core::name_lookup;
use crate::daemon::ApiError;
use crate::response::{
    ApiResult, api_error, bad_request, empty, json as json_response, lookup, ok, read_skep_json,
    require_manager,
};
use crate::swarm::set_label;

const SPLIT_BRAIN_WARNING: &str =
    "if the network between live nodes breaks, several may hold this address (split brain)";

pub fn list(api: &Api) -> ApiResult {
    let manager = require_manager(api.daemon.membership())?;
    let state = manager.state().borrow().clone();
    ok(&addresses(&state))
}

pub async fn create(api: &Api, body: Incoming) -> ApiResult {
    let AddFloatingIpRequest {
        address,
        interface,
        constraints,
        allow_minority,
        force,
    } = read_skep_json(body).await?;
    let manager = require_manager(api.daemon.membership())?;
    let id = FloatingIpId::from(object_id(rand::random()));
    let create = CreateFloatingIp {
        id: id.clone(),
        spec: FloatingIpSpec {
            address,
            interface,
            constraints,
            allow_minority,
        },
    };
    let state = manager.state().borrow().clone();
    let mut warnings = Vec::new();
    // A cloud's network answers for every address, so a probe shows nothing there.
    if !force
        && node_with_hook(&state, &create.spec).is_none()
        && let Some(address) = validated_address(&state, &create)
    {
        warnings.extend(refuse_if_used(api, address, &create.spec.interface).await?);
    }
    if allow_minority {
        warnings.push(SPLIT_BRAIN_WARNING.to_string());
    }
    let applied = manager.propose(Change::CreateFloatingIp(create)).await?;
    let address = applied.address.map(|address| address.to_string());
    json_response(
        StatusCode::CREATED,
        &FloatingIpAdded {
            id,
            address,
            warnings,
        },
    )
}

/// Returns `None` if the managers would refuse the address. Their reason is more precise than a probe's, for
/// example if the address belongs to a node.
fn validated_address(state: &ClusterState, create: &CreateFloatingIp) -> Option<Address> {
    let change = Change::CreateFloatingIp(create.clone());
    validate_change(&change).ok()?;
    let command = Command {
        change: Some(change),
        ..Command::default()
    };
    state.clone().apply(state.index + 1, &command).address
}

/// Fails if a host answers for the address. Returns a warning if this node cannot probe it.
async fn refuse_if_used(api: &Api, address: Address, interface: &str) -> Result<Option<String>, ApiError> {
    let ip = address.ip();
    match api.daemon.probe_address(address, interface).await? {
        AddressUse::Unused => Ok(None),
        AddressUse::UsedBy(user) => Err(api_error(
            StatusCode::CONFLICT,
            format!("{ip} is in use by {user}: choose another address, or add it with --force"),
        )),
        AddressUse::Unknown(reason) => Ok(Some(format!(
            "this node cannot check whether another host uses {ip}: {reason}"
        ))),
    }
}

pub async fn remove(api: &Api, reference: &str) -> ApiResult {
    let manager = require_manager(api.daemon.membership())?;
    let (_, address) = lookup(&manager, |state| name_lookup::floating_ip(state, reference)).await?;
    let id = address.id.clone();
    let remove = Change::RemoveFloatingIp(RemoveFloatingIp { id });
    manager.propose(remove).await?;
    empty(StatusCode::OK)
}

pub async fn update(api: &Api, reference: &str, body: Incoming) -> ApiResult {
    let request: UpdateFloatingIpRequest = read_skep_json(body).await?;
    if request == UpdateFloatingIpRequest::default() {
        return Err(bad_request("name an option to change"));
    }
    let manager = require_manager(api.daemon.membership())?;
    let (_, address) = lookup(&manager, |state| name_lookup::floating_ip(state, reference)).await?;
    let change = UpdateFloatingIp {
        id: address.id.clone(),
        allow_minority: request.allow_minority,
        end_recovery: request.end_recovery,
    };
    manager.propose(Change::UpdateFloatingIp(change)).await?;
    let warning = (request.allow_minority == Some(true)).then(|| SPLIT_BRAIN_WARNING.to_string());
    ok(&FloatingIpUpdated {
        address: format_ip(&address),
        warnings: Vec::from_iter(warning),
    })
}

pub async fn move_to(api: &Api, reference: &str, body: Incoming) -> ApiResult {
    let target: MoveFloatingIpRequest = read_skep_json(body).await?;
    let manager = require_manager(api.daemon.membership())?;
    let (_, address) = lookup(&manager, |state| name_lookup::floating_ip(state, reference)).await?;
    let (_, node) = lookup(&manager, |state| name_lookup::node(state, &target.node)).await?;
    let change = MoveFloatingIp {
        id: address.id.clone(),
        node_id: node.id.clone(),
    };
    manager.propose(Change::MoveFloatingIp(change)).await?;
    ok(&FloatingIpMoved {
        address: format_ip(&address),
        node: node_name(&node).to_string(),
    })
}

/// `GET /skep/ingress/allow`: returns the swarm's default list of allowed clients, and the services that
/// override it with a label.
pub async fn allowed(api: &Api) -> ApiResult {
    let (_, state) = api.fresh_state().await?;
    let default = allow_list::default_networks(&state);
    let services = allow_list::service_overrides(&state)
        .into_iter()
        .map(|entry| ServiceAllowList {
            service: entry.service.to_string(),
            allow: format_networks(&entry.networks),
        });
    ok(&AllowLists {
        allow: format_networks(&default),
        services: services.collect(),
    })
}

fn format_networks(networks: &[IpNet]) -> Vec<String> {
    match networks {
        [] => vec![skep_model::allow_list::ALL.to_string()],
        _ => networks.iter().map(ToString::to_string).collect(),
    }
}

/// `POST /skep/ingress/allow`: sets the default list of allowed clients. It is stored as a swarm label, which
/// the docker CLI cannot set. Responds like `GET`.
pub async fn allow(api: &Api, body: Incoming) -> ApiResult {
    let body: SetAllowList = read_skep_json(body).await?;
    let networks = skep_model::allow_list::parse(&body.allow).map_err(bad_request)?;
    let value = (!networks.is_empty()).then(|| format_networks(&networks).join(","));
    set_label(api, skep_model::allow_list::LABEL, value).await?;
    allowed(api).await
}

/// `GET /skep/ingress/ipv6`: returns whether published ports accept IPv6 clients, by default and for each
/// service in the routing mesh.
pub async fn ipv6(api: &Api) -> ApiResult {
    let (_, state) = api.fresh_state().await?;
    let mut services: Vec<_> = state
        .services
        .values()
        .filter(|service| uses_ingress(&service.ports))
        .collect();
    services.sort_by_key(|service| &service.spec.name);
    let services = services.into_iter().map(|service| ServiceIpv6 {
        service: service.spec.name.clone(),
        enabled: ingress_ipv6::is_enabled(&state, service),
    });
    ok(&Ipv6Status {
        enabled: ingress_ipv6::is_enabled_by_default(&state),
        services: services.collect(),
    })
}

/// `POST /skep/ingress/ipv6`: sets whether published ports accept IPv6 clients by default. Responds like
/// `GET`.
pub async fn set_ipv6(api: &Api, body: Incoming) -> ApiResult {
    let body: SetIpv6 = read_skep_json(body).await?;
    set_label(
        api,
        skep_model::ingress_ipv6::LABEL,
        Some(body.enabled.to_string()),
    )
    .await?;
    ipv6(api).await
}
