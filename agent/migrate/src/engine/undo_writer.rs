//! Writes Skep's state into a running Docker swarm through the Engine API. `core/undo.rs` decides on the
//! steps.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use serde_json::{Value, json};
use skep_client::json_accessors::text;
use skep_host::say;
use skep_model::{ClusterSpec, SecretOrConfigKind, ServiceSpec};
use tokio::time::{Instant, sleep, sleep_until};

use super::engine_api::{EngineApi, EngineApiError};
use crate::core::undo::{Difference, Step, network_body};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The max number of rounds of comparing and applying the remaining steps.
const MAX_ROUNDS: u32 = 3;
/// How long to retry creating a network. Docker rejects the request while it is still removing the containers
/// of the replaced network.
const NETWORK_RETRY_TIMEOUT: Duration = Duration::from_secs(30);
/// How long Docker is given to create and schedule tasks.
const SCHEDULING_DELAY: Duration = Duration::from_secs(1);
/// How long tasks may take to stop, in addition to their grace period.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);

/// Calls `compare`, and applies the resulting steps to the Docker manager at `socket`. After a failure, calls
/// `compare` again to find the remaining steps, because a busy swarm may execute a request even though it
/// reports a timeout.
///
/// # Errors
/// The Engine still does not respond, or still rejects steps.
pub async fn write_with_retry(
    socket: &Path,
    mut compare: impl FnMut() -> anyhow::Result<Difference>,
) -> anyhow::Result<()> {
    for _ in 1..MAX_ROUNDS {
        let Err(error) = write(socket, &compare()?).await else {
            return Ok(());
        };
        say!("trying again, because of this error: {error:#}");
        sleep(SCHEDULING_DELAY).await;
    }
    write(socket, &compare()?).await
}

/// Applies the steps once. If Docker rejects a step, the others are still applied.
async fn write(socket: &Path, difference: &Difference) -> anyhow::Result<()> {
    let api = EngineApi(socket.to_path_buf());
    let mut failures = Vec::new();
    for step in &difference.steps {
        say!("{step}");
        let Err(error) = apply_step(&api, step).await else {
            continue;
        };
        if !error.is::<EngineApiError>() {
            return Err(error.context(step.to_string()));
        }
        say!("  Docker refuses: {error}");
        // A failed removal is not an error, because a service that never moved to Skep may still use the
        // object.
        if !matches!(step, Step::RemoveSecretOrConfig(..) | Step::RemoveNetwork(_)) {
            failures.push(format!("{step}: {error}"));
        }
    }
    ensure!(
        failures.is_empty(),
        "Docker has refused these steps:\n  {}",
        failures.join("\n  ")
    );
    reset_rollback_specs(&api, difference).await
}

/// Sends a no-op update to each service that was stopped and then updated. Otherwise the service's previous
/// spec would be the stopped one, and `docker service rollback` would stop the service again. Skips services
/// with pending tasks, because Docker would never schedule those tasks after an update.
async fn reset_rollback_specs(api: &EngineApi, difference: &Difference) -> anyhow::Result<()> {
    let end = Instant::now() + SCHEDULING_DELAY;
    for step in &difference.steps {
        let Step::UpdateService {
            spec,
            was_stopped: true,
        } = step
        else {
            continue;
        };
        sleep_until(end).await;
        let is_pending = |task: &Value| {
            task["DesiredState"] == "running"
                && matches!(task["Status"]["State"].as_str(), Some("new" | "pending"))
        };
        if !tasks(api, &spec.name).await?.iter().any(is_pending) {
            let path = object_path(api, "/services", &spec.name).await?;
            api.update(&path, None, |_| {}).await?;
        }
    }
    Ok(())
}

async fn tasks(api: &EngineApi, service: &str) -> anyhow::Result<Vec<Value>> {
    let id = find_id(api, "/services", service).await?;
    let id = id.with_context(|| format!("{service} was removed meanwhile"))?;
    api.filtered("/tasks", "service", &id).await
}

async fn apply_step(api: &EngineApi, step: &Step) -> anyhow::Result<()> {
    match step {
        Step::RemoveService(name) => remove(api, "/services", name).await,
        Step::StopService(spec) => {
            update_service(api, spec, 1).await?;
            wait_until_stopped(api, spec).await
        }
        Step::RemoveSecretOrConfig(kind, name) => remove(api, collection_path(*kind), name).await,
        Step::RemoveNetwork(name) => retry_rejected(async || remove(api, "/networks", name).await).await,
        Step::CreateNetwork(spec) => {
            retry_rejected(async || api.post("/networks/create", &network_body(spec), None).await).await
        }
        Step::CreateSecretOrConfig(kind, spec) => {
            let path = format!("{}/create", collection_path(*kind));
            api.post(&path, &json!(spec), None).await
        }
        Step::LabelSecretOrConfig(kind, spec) => {
            let path = object_path(api, collection_path(*kind), &spec.name).await?;
            api.update(&path, None, |current| current["Labels"] = json!(spec.labels))
                .await
        }
        Step::UpdateSwarm(spec) => {
            api.update("/swarm", None, |current| set_settings(current, spec))
                .await
        }
        Step::UpdateService { spec, .. } => update_service(api, spec, 0).await,
        Step::CreateService(spec) => {
            let login = spec.task.container.registry_auth.as_deref();
            api.post("/services/create", &with_ids(api, spec).await?, login)
                .await
        }
        Step::UpdateNode { id, spec, .. } => {
            api.update(&format!("/nodes/{id}"), None, |current| *current = json!(spec))
                .await
        }
    }
}

/// Updates a Docker service to `spec`. `force` is added to the service's `ForceUpdate` counter.
async fn update_service(api: &EngineApi, spec: &ServiceSpec, force: u64) -> anyhow::Result<()> {
    let path = object_path(api, "/services", &spec.name).await?;
    let new = with_ids(api, spec).await?;
    let change = |current: &mut Value| {
        let count = current["TaskTemplate"]["ForceUpdate"]
            .as_u64()
            .unwrap_or_default();
        current.clone_from(&new);
        current["TaskTemplate"]["ForceUpdate"] = json!(count + force);
    };
    api.update(&path, spec.task.container.registry_auth.as_deref(), change)
        .await
}

/// Replaces the swarm's spec, but keeps its certificate authority settings, which Skep does not have.
fn set_settings(current: &mut Value, spec: &ClusterSpec) {
    let authority = current["CAConfig"].take();
    *current = json!(spec);
    current["CAConfig"] = authority;
    current["CAConfig"]["NodeCertExpiry"] = json!(spec.ca.node_cert_expiry);
}

/// Returns the spec as JSON, with Docker's ids for its secrets and configs. Networks need no ids, because
/// Docker finds them by name.
async fn with_ids(api: &EngineApi, spec: &ServiceSpec) -> anyhow::Result<Value> {
    let mut spec = spec.clone();
    let container = &mut spec.task.container;
    let all = [
        (SecretOrConfigKind::Secret, &mut container.secrets),
        (SecretOrConfigKind::Config, &mut container.configs),
    ];
    for (kind, references) in all {
        for reference in references {
            // A missing object gets an empty id, so Docker refuses the service.
            reference.id = find_id(api, collection_path(kind), &reference.name)
                .await?
                .unwrap_or_default()
                .into();
        }
    }
    Ok(json!(spec))
}

/// Waits until the service's tasks have stopped. The wait has a timeout, because a node that is down never
/// reports that its tasks have ended.
async fn wait_until_stopped(api: &EngineApi, spec: &ServiceSpec) -> anyhow::Result<()> {
    let grace = spec.task.container.stop_grace_period.unwrap_or_default();
    let end = Instant::now() + STOP_TIMEOUT + Duration::from_nanos(grace.unsigned_abs());
    let is_active = |task: &Value| {
        matches!(task["DesiredState"].as_str(), Some("ready" | "running"))
            || task["Status"]["State"] == "running"
    };
    while tasks(api, &spec.name).await?.iter().any(is_active) {
        if Instant::now() >= end {
            say!("  some of its tasks have not stopped yet");
            break;
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

async fn retry_rejected(call: impl AsyncFn() -> anyhow::Result<()>) -> anyhow::Result<()> {
    let end = Instant::now() + NETWORK_RETRY_TIMEOUT;
    loop {
        match call().await {
            Err(error) if error.is::<EngineApiError>() && Instant::now() < end => sleep(POLL_INTERVAL).await,
            result => return result,
        }
    }
}

fn collection_path(kind: SecretOrConfigKind) -> &'static str {
    match kind {
        SecretOrConfigKind::Secret => "/secrets",
        SecretOrConfigKind::Config => "/configs",
    }
}

async fn remove(api: &EngineApi, collection: &str, name: &str) -> anyhow::Result<()> {
    match find_id(api, collection, name).await? {
        Some(id) => api.delete(&format!("{collection}/{id}")).await,
        None => Ok(()),
    }
}

async fn object_path(api: &EngineApi, collection: &str, name: &str) -> anyhow::Result<String> {
    let id = find_id(api, collection, name).await?;
    let id = id.with_context(|| format!("{name} was removed meanwhile"))?;
    Ok(format!("{collection}/{id}"))
}

/// Looks up an object's id by its exact name. In a URL path, Docker would treat a name such as `db` as a
/// prefix of another object's id.
async fn find_id(api: &EngineApi, collection: &str, name: &str) -> anyhow::Result<Option<String>> {
    let id = |object: &Value| match collection {
        "/networks" => (object["Name"] == name && object["Scope"] == "swarm").then(|| text(&object["Id"])),
        _ => (object["Spec"]["Name"] == name).then(|| text(&object["ID"])),
    };
    Ok(api.filtered(collection, "name", name).await?.iter().find_map(id))
}

#[cfg(test)]
mod tests;
