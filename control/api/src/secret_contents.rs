//! Serves `/skep/secrets/NAME` and `/skep/configs/NAME`, which list, replace and revoke contents.
//! `control/orchestrator/src/secret_config/revisions.rs` decides which content a service gets.
//!
//! Responses never include a hash of the content, because a hash would allow offline password guessing.

use hyper::body::Incoming;
use skep_model::api::secrets::{ContentRequest, ContentResponse, ContentVersion};
use skep_model::{
    Change, Rejection, SECOND, SecretOrConfig, SecretOrConfigKind, Service, ServiceSpec, UpdateContent,
};
use skep_orchestrator::secret_config::revisions::revision_in;
use skep_orchestrator::secret_config::{check_replaceable, check_size};
use skep_orchestrator::state::ClusterState;

use crate::Api;
use crate::core::name_lookup;
use crate::daemon::page_not_found;
use crate::events::now;
use crate::response::{ApiResult, bad_request, lookup, ok, read_skep_json, require_manager};

pub async fn handle(
    api: &Api,
    kind: SecretOrConfigKind,
    method: &str,
    reference: &str,
    body: Incoming,
) -> ApiResult {
    let manager = require_manager(api.daemon.membership())?;
    let request: Option<ContentRequest> = match method {
        "GET" => None,
        "POST" => Some(read_skep_json(body).await?),
        _ => return Err(page_not_found()),
    };
    manager.barrier().await?;
    let (state, object) = lookup(&manager, |state| {
        name_lookup::secret_or_config(state, kind, reference)
    })
    .await?;
    let Some(request) = request else {
        return ok(&versions(&state, kind, &object));
    };
    let keeps_content = request.revoke && request.data.is_empty();
    let data = (!keeps_content).then_some(request.data);
    let response = compare(
        &state,
        kind,
        &object,
        data.as_deref().unwrap_or(&object.spec.data),
    )
    .map_err(|rejection| bad_request(rejection.message))?;
    if !request.dry_run {
        let change = UpdateContent {
            kind: kind.into(),
            id: object.id.clone(),
            data,
            roll_out: request.roll_out,
            revoke: request.revoke,
        };
        manager.propose(Change::UpdateContent(change)).await?;
    }
    ok(&response)
}

/// Validates `data` as the new content of `object`. Returns whether `data` differs from the stored content,
/// and which services use a revision whose content differs from `data`.
fn compare(
    state: &ClusterState,
    kind: SecretOrConfigKind,
    object: &SecretOrConfig,
    data: &[u8],
) -> Result<ContentResponse, Rejection> {
    let changed = object.spec.data != data;
    if changed {
        check_size(kind, data)?;
        check_replaceable(kind, &object.spec)?;
    }
    let services = service_names(state, |service| {
        let revision = revision_in(&service.spec.task, kind, &object.id);
        revision.is_some_and(|revision| object.content(revision).is_none_or(|used| used != data))
    });
    Ok(ContentResponse { changed, services })
}

fn versions(state: &ClusterState, kind: SecretOrConfigKind, object: &SecretOrConfig) -> Vec<ContentVersion> {
    let now = now();
    let old = object.old_contents.iter().rev();
    let old = old.map(|old| (old.revision, Some((now - old.replaced_at) / SECOND)));
    let all = [(object.revision, None)].into_iter().chain(old);
    let versions = all.map(|(revision, replaced_seconds_ago)| {
        let uses = |spec: &ServiceSpec| revision_in(&spec.task, kind, &object.id) == Some(revision);
        ContentVersion {
            replaced_seconds_ago,
            services: service_names(state, |service| uses(&service.spec)),
            rollbacks: service_names(state, |service| {
                !uses(&service.spec) && service.previous_spec.as_ref().is_some_and(uses)
            }),
        }
    });
    versions.collect()
}

fn service_names(state: &ClusterState, is_match: impl Fn(&Service) -> bool) -> Vec<String> {
    let services = state.services.values().filter(|service| is_match(service));
    let mut names: Vec<String> = services.map(|service| service.spec.name.clone()).collect();
    names.sort_unstable();
    names
}
