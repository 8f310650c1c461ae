//! Serves `/skep/silences`, which lists, adds and removes silences.

use hyper::StatusCode;
use hyper::body::Incoming;
use skep_model::api::EmptyResponse;
use skep_model::api::silences::{AddSilence, RemoveSilence, SilenceInfo};
use skep_model::{Change, SECOND, Silence, UpdateSilence};
use skep_orchestrator::conditions::silences::{active, object_name};

use crate::Api;
use crate::core::dto::format_time;
use crate::core::silence_target::{describe, resolve};
use crate::response::{ApiResult, api_error, bad_request, json_array, ok, positive_duration, read_skep_json};

/// `GET /skep/silences`: returns the silences that have not expired, oldest first.
pub async fn list(api: &Api) -> ApiResult {
    let (manager, state) = api.fresh_state().await?;
    let silenced = api.daemon.status().await.silenced;
    let info = |silence: &Silence| {
        let object = object_name(&state, &silence.object);
        let found = (silenced.iter())
            .filter(|finding| finding.id.as_str() == silence.check && finding.object == object);
        SilenceInfo {
            check: silence.check.clone(),
            object: object.to_string(),
            expires_at: silence.expires_at.map(|at| format_time(at - at % SECOND)),
            findings: found.map(|finding| finding.text.clone()).collect(),
        }
    };
    json_array(active(&state, manager.now()).map(info))
}

/// `POST /skep/silences`: adds a silence, or replaces the one with the same check and object.
pub async fn add(api: &Api, body: Incoming) -> ApiResult {
    let request: AddSilence = read_skep_json(body).await?;
    let duration = request.duration.as_deref().map(positive_duration).transpose()?;
    let (manager, state) = api.fresh_state().await?;
    let object = resolve(&state, &api.daemon.status().await, &request).map_err(bad_request)?;
    let update = UpdateSilence {
        check: request.check,
        object,
        duration,
        remove: false,
    };
    manager.propose(Change::UpdateSilence(update)).await?;
    ok(&EmptyResponse {})
}

/// `POST /skep/silences/remove`
pub async fn remove(api: &Api, body: Incoming) -> ApiResult {
    let RemoveSilence { check, object } = read_skep_json(body).await?;
    let (manager, state) = api.fresh_state().await?;
    let is_meant = |silence: &&Silence| {
        silence.check == check && (silence.object == object || object_name(&state, &silence.object) == object)
    };
    let Some(silence) = active(&state, manager.now()).find(is_meant) else {
        let text = format!(
            "{} is not silenced: see skep silence ls",
            describe(&check, &object)
        );
        return Err(api_error(StatusCode::NOT_FOUND, text));
    };
    let update = UpdateSilence {
        object: silence.object.clone(),
        check,
        duration: None,
        remove: true,
    };
    manager.propose(Change::UpdateSilence(update)).await?;
    ok(&EmptyResponse {})
}
