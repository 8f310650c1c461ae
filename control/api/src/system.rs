//! Handles `docker version`, `docker info` and `/_ping`. Adds Skep's version and the swarm's state to the
//! Engine's response. `swarm.rs` builds the `Swarm` section of `docker info`, and `core/version.rs` defines
//! the API versions.

use std::time::Duration;

use hyper::header::{CACHE_CONTROL, CONTENT_LENGTH, HeaderValue, PRAGMA};
use hyper::{Method, StatusCode};
use serde_json::{Value, json};
use skep_common::chain;
use skep_orchestrator::constraint::normalize_arch;
use tokio::time::timeout;

use crate::Api;
use crate::core::version::{self, ApiVersion, MAX_VERSION, MIN_VERSION, advertised};
use crate::daemon::{ApiError, Membership};
use crate::response::{ApiResult, bad_request, full_body, json as json_response, ok, with_content_type};

/// How long `/_ping` waits for the Engine's first response. Swarm commands must work without the Engine.
const ENGINE_TIMEOUT: Duration = Duration::from_secs(2);

/// The version reported by `/_ping`, `/version` and the `Api-Version` header. Does not wait for the Engine.
pub fn advertised_version(api: &Api) -> ApiVersion {
    advertised(api.engine.cached_version_range().map(|range| range.newest))
}

/// Refreshes the Engine's version range if it is stale. While the Engine is down or hangs, the cached range
/// is used.
async fn refresh(api: &Api) {
    match timeout(ENGINE_TIMEOUT, api.engine.version_range()).await {
        Ok(Ok(_)) => {}
        Ok(Err(error)) => tracing::debug!(error = %chain(&error), "querying the Engine for its version"),
        Err(_) => tracing::debug!("the Engine has not reported its version yet"),
    }
}

/// Refuses a version that is too old or too new. The Engine's own requests may be as new as the Engine.
pub async fn check_version(api: &Api, version: ApiVersion, is_swarm_request: bool) -> Result<(), ApiError> {
    let mut engine = None;
    if version > MAX_VERSION && !is_swarm_request {
        refresh(api).await;
        engine = api.engine.cached_version_range().map(|range| range.newest);
    }
    version::check(version, engine).map_err(|error| bad_request(error.to_string()))
}

/// Serves `/_ping`, even while the Engine is down. Clients ping to negotiate the API version, and swarm
/// requests work without the Engine. The Engine's headers are passed on: clients choose their builder by
/// `Builder-Version`.
pub async fn ping(api: &Api, method: &Method) -> ApiResult {
    let ((), engine_headers) = tokio::join!(refresh(api), api.engine.ping_headers(ENGINE_TIMEOUT));
    let body = if method == Method::HEAD { "" } else { "OK" };
    let mut response = with_content_type(StatusCode::OK, "text/plain; charset=utf-8", full_body(body));
    let headers = response.headers_mut();
    match engine_headers {
        Some(engine_headers) => headers.extend(engine_headers),
        None => drop(headers.insert("Builder-Version", HeaderValue::from_static("1"))),
    }
    headers.insert(
        CACHE_CONTROL,
        HeaderValue::from_static("no-cache, no-store, must-revalidate"),
    );
    headers.insert(PRAGMA, HeaderValue::from_static("no-cache"));
    headers.insert(
        "Swarm",
        HeaderValue::from_static(swarm_header(&api.daemon.membership())),
    );
    if method == Method::HEAD {
        headers.insert(CONTENT_LENGTH, HeaderValue::from_static("0"));
    }
    Ok(response)
}

fn swarm_header(membership: &Membership) -> &'static str {
    match membership {
        Membership::Inactive => "inactive",
        Membership::Broken { .. } => "error",
        Membership::Pending { .. } => "pending",
        Membership::Locked { .. } => "locked",
        Membership::Worker(_) => "active/worker",
        Membership::Manager(..) => "active/manager",
    }
}

pub async fn version(api: &Api) -> ApiResult {
    refresh(api).await;
    let api_version = advertised_version(api).to_string();
    let own = skep_common::version::get();
    let skep = json!({"Name": "Skep", "Version": own, "Details": {"ApiVersion": api_version}});
    let mut version = match api.engine.get("/version").await {
        Ok((_, version)) => version,
        Err(error) => {
            tracing::debug!(error = %chain(&error), "/version without the Engine's part");
            json!({
                "Platform": {"Name": "Skep"},
                "Version": own,
                "Os": "linux",
                "Arch": normalize_arch(std::env::consts::ARCH),
                "Components": [],
            })
        }
    };
    version["ApiVersion"] = Value::String(api_version.clone());
    version["MinAPIVersion"] = Value::String(MIN_VERSION.to_string());
    if let Some(components) = version["Components"].as_array_mut() {
        for component in components.iter_mut().filter(|c| c["Name"] == "Engine") {
            component["Details"]["ApiVersion"] = Value::String(api_version.clone());
            component["Details"]["MinAPIVersion"] = Value::String(MIN_VERSION.to_string());
        }
        components.push(skep);
    }
    ok(&version)
}

/// Serves `/info`: the Engine's response, with Skep's `Swarm` section.
pub async fn info(api: &Api) -> ApiResult {
    let (status, mut info) = api.engine.get("/info").await?;
    if status != StatusCode::OK {
        return json_response(status, &info);
    }
    info["Swarm"] = crate::swarm::info(api);
    // Copy the swarm's warnings to the top-level `Warnings`, because the CLI shows only those (moby
    // daemon/server/router/system).
    if let Some(swarm_warnings) = info["Swarm"]["Warnings"].as_array().cloned() {
        match info["Warnings"].as_array_mut() {
            Some(warnings) => warnings.extend(swarm_warnings),
            None => info["Warnings"] = Value::Array(swarm_warnings),
        }
    }
    ok(&info)
}
