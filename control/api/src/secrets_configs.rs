//! Handles `docker secret` and `docker config`: `create`, `ls`, `inspect`, `rm` and updates.
//! `control/orchestrator/src/secret_config.rs` limits names and sizes, and
//! `control/orchestrator/src/apply/secret_config.rs` returns the error "in use by".

use hyper::StatusCode;
use hyper::body::Incoming;
use serde_json::json;
use skep_model::id::object_id;
use skep_model::{
    Change, CreateSecretOrConfig, RemoveSecretOrConfig, SecretOrConfigId, SecretOrConfigKind,
    SecretOrConfigSpec, UpdateSecretOrConfig,
};
use skep_orchestrator::labels::Scope;

use crate::core::dto::secret_config::{SecretOrConfigDto, secret_or_config_dto};
use crate::core::query::Query;
use crate::core::version::ApiVersion;
use crate::core::{name_lookup, unsupported};
use crate::daemon::page_not_found;
use crate::proxy::ApiRequest;
use crate::response::{
    ApiResult, bad_request, decode, empty, filters, json as json_response, lookup, not_implemented, ok,
    parse_value, read_bytes, read_json, require_manager,
};
use crate::{Api, label_checks};

/// The first API version that supports templates.
const TEMPLATING_SINCE: ApiVersion = ApiVersion::v1(37);

/// Handles a request about secrets or configs. `rest` is the path after `/secrets` or `/configs`.
pub async fn handle(
    api: &Api,
    kind: SecretOrConfigKind,
    method: &str,
    rest: &[&str],
    call: ApiRequest,
    query: &Query,
) -> ApiResult {
    match (method, rest) {
        ("GET", []) => list(api, kind, query),
        ("POST", ["create"]) => create(api, kind, call.version, call.request.into_body()).await,
        ("GET", [id]) => inspect(api, kind, id).await,
        ("POST", [id, "update"]) => update(api, kind, id, call.request.into_body(), query).await,
        ("DELETE", [id]) => remove(api, kind, id).await,
        _ => Err(page_not_found()),
    }
}

/// Lists secrets or configs. An object is listed if any id or name filter matches (swarmkit
/// manager/controlapi/secret.go `ListSecrets`).
fn list(api: &Api, kind: SecretOrConfigKind, query: &Query) -> ApiResult {
    let manager = require_manager(api.daemon.membership())?;
    let allowed_keys: &[&str] = match kind {
        SecretOrConfigKind::Secret => &["id", "name", "names", "label"],
        SecretOrConfigKind::Config => &["id", "name", "label"],
    };
    let filters = filters(query, allowed_keys)?;
    let has_prefix =
        |key: &str, actual: &str| filters.get(key).iter().any(|prefix| actual.starts_with(prefix));
    let is_unfiltered = ["id", "name", "names"]
        .iter()
        .all(|key| filters.get(key).is_empty());
    let state = manager.state().borrow().clone();
    let chosen = state.secrets_or_configs(kind).values().filter(|object| {
        let name = &object.spec.name;
        let is_match = is_unfiltered
            || has_prefix("id", &object.id)
            || has_prefix("name", name)
            || filters.get("names").contains(name);
        is_match && filters.matches_labels("label", &object.spec.labels)
    });
    let dtos: Vec<SecretOrConfigDto> = chosen.map(|object| secret_or_config_dto(kind, object)).collect();
    ok(&dtos)
}

async fn inspect(api: &Api, kind: SecretOrConfigKind, reference: &str) -> ApiResult {
    let manager = require_manager(api.daemon.membership())?;
    let (_, object) = lookup(&manager, |state| {
        name_lookup::secret_or_config(state, kind, reference)
    })
    .await?;
    ok(&secret_or_config_dto(kind, &object))
}

fn scope(kind: SecretOrConfigKind) -> Scope {
    match kind {
        SecretOrConfigKind::Secret => Scope::Secret,
        SecretOrConfigKind::Config => Scope::Config,
    }
}

async fn create(
    api: &Api,
    kind: SecretOrConfigKind,
    version: Option<ApiVersion>,
    mut body: Incoming,
) -> ApiResult {
    let value = parse_value(&read_bytes(&mut body).await?)?;
    let has_driver = unsupported::has_secret_driver(&value);
    let spec: SecretOrConfigSpec = decode(value)?;
    if let Some(version) = version.filter(|version| spec.templating.is_some() && *version < TEMPLATING_SINCE)
    {
        let kind = kind.as_str();
        return Err(bad_request(format!(
            "{kind} templating is not supported on the specified API version: {version}"
        )));
    }
    let manager = require_manager(api.daemon.membership())?;
    if has_driver && kind == SecretOrConfigKind::Secret {
        return Err(not_implemented("a secret driver"));
    }
    label_checks::check(api, scope(kind), &spec.labels, None)?;
    let id = SecretOrConfigId::from(object_id(rand::random()));
    let change = CreateSecretOrConfig {
        kind: kind.into(),
        id: id.clone(),
        spec,
    };
    manager.propose(Change::CreateSecretOrConfig(change)).await?;
    json_response(StatusCode::CREATED, &json!({"ID": id}))
}

async fn update(
    api: &Api,
    kind: SecretOrConfigKind,
    reference: &str,
    body: Incoming,
    query: &Query,
) -> ApiResult {
    let spec: SecretOrConfigSpec = read_json(body).await?;
    let version = query.get("version").parse();
    let version = version.map_err(|_| bad_request(format!("invalid {} version", kind.as_str())))?;
    let manager = require_manager(api.daemon.membership())?;
    let (_, object) = lookup(&manager, |state| {
        name_lookup::secret_or_config(state, kind, reference)
    })
    .await?;
    label_checks::check(api, scope(kind), &spec.labels, Some(&object.spec.labels))?;
    let change = UpdateSecretOrConfig {
        kind: kind.into(),
        id: object.id.clone(),
        version,
        spec,
    };
    manager.propose(Change::UpdateSecretOrConfig(change)).await?;
    empty(StatusCode::OK)
}

async fn remove(api: &Api, kind: SecretOrConfigKind, reference: &str) -> ApiResult {
    let manager = require_manager(api.daemon.membership())?;
    let (_, object) = lookup(&manager, |state| {
        name_lookup::secret_or_config(state, kind, reference)
    })
    .await?;
    let change = RemoveSecretOrConfig {
        kind: kind.into(),
        id: object.id.clone(),
    };
    manager.propose(Change::RemoveSecretOrConfig(change)).await?;
    empty(StatusCode::NO_CONTENT)
}
