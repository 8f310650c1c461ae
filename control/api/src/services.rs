//! Handles `docker service create`, `update`, `ls`, `inspect` and `rm`, including filters, `--rollback`,
//! registry credentials and networks. `control/orchestrator/src/check/service.rs` checks the other options,
//! and `control/orchestrator/src/apply/service.rs` allocates ports and VIPs.

use std::sync::Arc;

use hyper::body::Incoming;
use hyper::{HeaderMap, Request, StatusCode};
use serde_json::json;
use skep_manager::Manager;
use skep_model::id::object_id;
use skep_model::image_name::is_pinned;
use skep_model::{
    Change, Code, CreateService, NetworkId, RemoveService, ServiceSpec, UpdateService, kept_labels,
};
use skep_orchestrator::network::{dns_zones, interface_names, unmatched_peers};
use skep_orchestrator::secret_config::revisions;
use skep_orchestrator::state::{ClusterState, mode_of};
use skep_orchestrator::swarm_summary::ServiceStatus;
use skep_orchestrator::volume::deploy_warnings;
use skep_orchestrator::{check, gateway, service_defaults};

use crate::core::container_request::is_predefined;
use crate::core::dto::service::ServiceDto;
use crate::core::local_image::Origin;
use crate::core::query::Query;
use crate::core::version::ApiVersion;
use crate::core::{image_name, name_generator, name_lookup, unsupported, versioned_options};
use crate::daemon::ApiError;
use crate::events::now;
use crate::io::registry;
use crate::response::{
    ApiResult, api_error, bad_request, bool_value, decode, empty, filters, json as json_response, json_array,
    lookup, not_implemented, ok, parse_value, read_bytes, require_manager, rpc_error, version_index,
};
use crate::{Api, label_checks, local_images};

/// The first API version that supports `?status`.
const STATUS_SINCE: ApiVersion = ApiVersion::v1(41);

pub fn list(api: &Api, version: Option<ApiVersion>, query: &Query) -> ApiResult {
    // API versions before 1.41 do not have the query parameter `status`.
    let with_status = version.is_none_or(|version| version >= STATUS_SINCE) && bool_value(query, "status")?;
    let manager = require_manager(api.daemon.membership())?;
    let filters = filters(query, &["id", "name", "label", "mode", "runtime"])?;
    let state = manager.state().borrow().clone();
    let services = state.services.values().filter(|service| {
        filters.matches_prefix("id", &service.id)
            && filters.matches_prefix("name", &service.spec.name)
            && filters.matches_labels("label", &service.spec.labels)
            && filters.matches_exact("mode", mode_of(&service.spec))
            && filters.matches_exact("runtime", "container")
    });
    let dtos = services.map(|service| {
        let mut dto = ServiceDto::from(service.as_ref());
        dto.service_status = with_status.then(|| ServiceStatus::new(&state, service));
        dto
    });
    json_array(dtos)
}

pub async fn inspect(api: &Api, reference: &str, query: &Query) -> ApiResult {
    let with_defaults = bool_value(query, "insertDefaults")?;
    let manager = require_manager(api.daemon.membership())?;
    let (_, service) = lookup(&manager, |state| name_lookup::service(state, reference)).await?;
    let mut dto = ServiceDto::from(service.as_ref());
    if with_defaults {
        service_defaults::insert(dto.spec.to_mut());
    }
    ok(&dto)
}

/// Parses a spec according to the client's API version. Also returns whether the spec is an edited copy of a
/// stored spec. Such a copy is recognized by its isolation and runtime fields, which [`normalize_container`]
/// filled in when the spec was stored.
async fn read_spec(mut body: Incoming, version: Option<ApiVersion>) -> Result<(ServiceSpec, bool), ApiError> {
    let value = parse_value(&read_bytes(&mut body).await?)?;
    if let Some(feature) = unsupported::service_feature(&value) {
        return Err(not_implemented(feature));
    }
    if unsupported::has_unknown_runtime(&value) {
        return Err(bad_request("unsupported runtime"));
    }
    let mut spec = decode(value)?;
    versioned_options::adjust(version, &mut spec);
    let is_read_back = spec.task.container.isolation == "default" && spec.task.runtime == "container";
    normalize_container(&mut spec)?;
    Ok((spec, is_read_back))
}

/// Refuses a swap setting without a memory limit. Also sets the runtime and the isolation, and clears the
/// credential spec, as Swarm does (moby daemon/cluster/convert/service.go).
fn normalize_container(spec: &mut ServiceSpec) -> Result<(), ApiError> {
    let task = &mut spec.task;
    let resources = task.resources.as_ref();
    let memory = resources.and_then(|resources| Some(resources.limits.as_ref()?.memory));
    if resources.is_some_and(|resources| resources.swap.is_some()) && memory.unwrap_or(0) == 0 {
        return Err(bad_request("memory swap provided, but no memory-limit was set"));
    }
    task.runtime = "container".to_string();
    task.container.isolation = "default".to_string();
    if let Some(privileges) = &mut task.container.privileges {
        privileges.credential_spec = None;
    }
    Ok(())
}

pub async fn create(api: &Api, version: Option<ApiVersion>, request: Request<Incoming>) -> ApiResult {
    let (parts, body) = request.into_parts();
    let (spec, _) = read_spec(body, version).await?;
    let manager = require_manager(api.daemon.membership())?;
    let mut spec = resolve_spec(api, &manager, spec).await?;
    label_checks::check_service(api, &spec, None)?;
    spec.task.container.registry_auth = registry_auth(&parts.headers);
    if spec.name.is_empty() {
        let state = manager.state().borrow().clone();
        spec.name = name_generator::generate(rand::random(), |name| state.service_named(name).is_some());
    }
    local_images::resolve(api, &manager, &mut spec, Origin::Built, None).await?;
    let id = object_id(rand::random());
    let mut response = json!({"ID": id});
    let mut warnings = check::service::warnings(&spec);
    let state = manager.state().borrow().clone();
    add_swarm_warnings(&mut warnings, &state, &spec);
    if !warnings.is_empty() {
        response["Warnings"] = json!(warnings);
    }
    manager
        .propose(Change::CreateService(CreateService { id: id.into(), spec }))
        .await?;
    json_response(StatusCode::CREATED, &response)
}

pub async fn update(
    api: &Api,
    reference: &str,
    api_version: Option<ApiVersion>,
    request: Request<Incoming>,
    query: &Query,
) -> ApiResult {
    let (parts, body) = request.into_parts();
    let (spec, is_read_back) = read_spec(body, api_version).await?;
    let version = version_index(query, "service")?;
    let rollback = match query.get("rollback") {
        "" | "none" => false,
        "previous" => true,
        other => return Err(bad_request(format!("unrecognized rollback option {other}"))),
    };
    let manager = require_manager(api.daemon.membership())?;
    let (_, service) = lookup(&manager, |state| name_lookup::service(state, reference)).await?;
    let mut spec = resolve_spec(api, &manager, spec).await?;
    if !rollback {
        label_checks::check_service(api, &spec, Some(&service.spec))?;
    }
    kept_labels::carry_over(&service.spec.labels, &mut spec.labels);
    spec.task.container.registry_auth = match registry_auth(&parts.headers) {
        Some(given) => Some(given),
        None => stored_auth(&service, query.get("registryAuthFrom"))?,
    };
    // Distinguish `docker service update` from `scale`: `update` always sends credentials or
    // `registryAuthFrom`, and `scale` sends neither (docker/cli cli/command/service/update.go, scale.go).
    let names_auth = query.has("registryAuthFrom") || registry_auth(&parts.headers).is_some();
    let origin = match (is_read_back, names_auth) {
        (false, _) => Origin::Built,
        (true, true) => Origin::Update,
        (true, false) => Origin::Edit,
    };
    // The dashboard cannot ask the registry itself, because it never sees the service's login.
    let loses_digest =
        is_pinned(&service.spec.task.container.image) && !is_pinned(&spec.task.container.image);
    let digest_warning = match query.flag("skepKeepPinned") && loses_digest {
        true => registry::pin(&api.engine, &mut spec).await,
        false => None,
    };
    let image_warning = match rollback {
        true => None,
        false => local_images::resolve(api, &manager, &mut spec, origin, Some(&service)).await?,
    };
    let state = manager.state().borrow().clone();
    let restored = service.previous_spec.as_ref().filter(|_| rollback);
    let mut warnings = check::service::warnings(restored.unwrap_or(&spec));
    if let Some(restored) = restored {
        warnings.extend(revisions::rollback_warnings(&state, restored));
    }
    add_swarm_warnings(&mut warnings, &state, restored.unwrap_or(&spec));
    warnings.extend(image_warning.into_iter().chain(digest_warning));
    let warnings = Some(warnings).filter(|warnings| !warnings.is_empty());
    manager
        .propose(Change::UpdateService(UpdateService {
            id: service.id.clone(),
            version,
            spec,
            rollback,
        }))
        .await?;
    ok(&json!({"Warnings": warnings}))
}

/// Adds the warnings about a spec that depend on the rest of the swarm.
fn add_swarm_warnings(warnings: &mut Vec<String>, state: &ClusterState, spec: &ServiceSpec) {
    warnings.extend(deploy_warnings::warnings(state, spec, now()));
    warnings.extend(unmatched_peers::warning(state, spec));
    warnings.extend(interface_names::warnings(state, spec));
}

pub async fn remove(api: &Api, reference: &str) -> ApiResult {
    let manager = require_manager(api.daemon.membership())?;
    let (_, service) = lookup(&manager, |state| name_lookup::service(state, reference)).await?;
    manager
        .propose(Change::RemoveService(RemoveService {
            id: service.id.clone(),
        }))
        .await?;
    empty(StatusCode::OK)
}

/// Checks the image's name, and replaces the names of networks by their ids. `apply` checks the rest.
async fn resolve_spec(api: &Api, manager: &Manager, mut spec: ServiceSpec) -> Result<ServiceSpec, ApiError> {
    let reference = &spec.task.container.image;
    if !reference.is_empty() && !image_name::is_reference(reference) {
        return Err(rpc_error(
            Code::InvalidArgument,
            &format!("ContainerSpec: {reference:?} is not a valid repository/tag"),
        ));
    }
    if let Some(secret) = gateway::forbidden_secret(&manager.state().borrow(), &spec.task.container) {
        let text = format!("secret {secret} is for ordering certificates: no service can use it");
        return Err(rpc_error(Code::InvalidArgument, &text));
    }
    if let Some(text) = dns_zones::port_conflict_for_service(&manager.state().borrow(), &spec) {
        return Err(rpc_error(Code::FailedPrecondition, &text));
    }
    for target in spec.task.networks.iter_mut().chain(spec.networks.iter_mut()) {
        if let Some(network) = skep_model::predefined(&target.target) {
            target.target = network.id;
            continue;
        }
        let network = match lookup(manager, |state| name_lookup::network(state, &target.target)).await {
            Ok((_, network)) => network,
            Err(error) => {
                target.target = resolve_predefined_network(api, &target.target, error).await?;
                continue;
            }
        };
        if network.spec.ingress {
            return Err(rpc_error(
                Code::InvalidArgument,
                &format!(
                    "Service cannot be explicitly attached to the ingress network {:?}",
                    network.spec.name
                ),
            ));
        }
        target.target.clone_from(&network.id);
    }
    Ok(spec)
}

/// Returns the swarm id of a predefined network such as `host`, given its name or id in this node's Engine.
/// Services cannot use the Engine's other networks, because only the predefined ones exist on every node
/// (moby daemon/cluster/networks.go populateNetworkID). Returns the error `unknown` if the Engine has no such
/// network.
async fn resolve_predefined_network(
    api: &Api,
    reference: &str,
    unknown: ApiError,
) -> Result<NetworkId, ApiError> {
    let Ok((StatusCode::OK, network)) = api.engine.inspect_network(reference).await else {
        return Err(unknown);
    };
    let name = network["Name"].as_str().unwrap_or(reference);
    if let Some(predefined) = skep_model::predefined(name) {
        return Ok(predefined.id);
    }
    if is_predefined(name) {
        let message =
            format!("could not find the corresponding predefined swarm network: network {name} not found");
        return Err(api_error(StatusCode::NOT_FOUND, message));
    }
    let message = format!(
        "The network {name} cannot be used with services. Only networks scoped to the swarm can be used, such as those created with the overlay driver."
    );
    Err(api_error(StatusCode::FORBIDDEN, message))
}

fn registry_auth(headers: &HeaderMap) -> Option<String> {
    let text = headers.get("X-Registry-Auth")?.to_str().ok()?;
    (!text.is_empty()).then(|| text.to_string())
}

/// Returns the service's stored registry credentials, for an update that supplies none (moby
/// daemon/cluster/services.go UpdateService).
fn stored_auth(service: &Arc<skep_model::Service>, from: &str) -> Result<Option<String>, ApiError> {
    let spec = match from {
        "" | "spec" => &service.spec,
        "previous-spec" => service
            .previous_spec
            .as_ref()
            .ok_or_else(|| bad_request("service does not have a previous spec"))?,
        _ => return Err(bad_request("unsupported registryAuthFrom value")),
    };
    Ok(spec.task.container.registry_auth.clone())
}
