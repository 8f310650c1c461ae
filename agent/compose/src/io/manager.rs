//! The requests to the manager. They are sent one at a time, so that they share one SSH connection.

use std::collections::BTreeSet;

use anyhow::Context;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::json;
use skep_client::docker_api::{SecretOrConfig, Service, Task, demultiplex_log};
use skep_client::{delete, escape, get, get_bytes, get_filtered, post, with_registry_auth};
use skep_model::api::images::ImageStatus;
use skep_model::api::secrets::{ContentRequest, ContentResponse};
use skep_model::api::stack::{StackCheck, UnrecordedVolumes};
use skep_model::image_digest::Distribution;
use skep_model::{
    STACK_LABEL, SecretOrConfigId, SecretOrConfigKind, SecretOrConfigSpec, ServiceId, ServiceSpec, TaskId,
};

use super::nodes;
use crate::core::desired_stack::{NetworkRequest, PROJECT_LABEL, Stack};
use crate::core::project::{Port, Project};
use crate::core::swarm_state::Swarm;

const LOG_LINES: usize = 10;

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Info {
    name: String,
}

#[derive(Deserialize)]
struct Created {
    #[serde(rename = "ID")]
    id: SecretOrConfigId,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Accepted {
    warnings: Option<Vec<String>>,
}

/// Reads the swarm. If the project has volumes, queries every node for its volumes.
pub async fn read_swarm(project: &Project) -> anyhow::Result<Swarm> {
    let mut swarm = Swarm {
        services: services(&project.name).await?,
        node: get::<Info>("/info").await?.name,
        nodes: nodes::read().await?,
        tasks: tasks(&project.name).await?,
        records: get("/skep/stack/records").await?,
        networks: get("/networks").await?,
        secrets: get("/secrets").await?,
        configs: get("/configs").await?,
        volumes: match project.volumes.is_empty() {
            true => UnrecordedVolumes::default(),
            false => unrecorded_volumes().await?,
        },
        ..Swarm::default()
    };
    let has_range = |port: &Port| port.published.contains('-');
    if project
        .services
        .values()
        .any(|service| service.ports.iter().any(has_range))
    {
        let services: Vec<Service> = get("/services").await?;
        swarm.publishers = services.into_iter().map(|service| service.spec).collect();
    }
    swarm.replace_ids();
    Ok(swarm)
}

pub async fn unrecorded_volumes() -> anyhow::Result<UnrecordedVolumes> {
    skep_client::get_from_nodes("/skep/stack/volumes").await
}

fn stack_label(stack: &str) -> [String; 1] {
    [format!("{STACK_LABEL}={stack}")]
}

pub async fn services(stack: &str) -> anyhow::Result<Vec<Service>> {
    let filters = json!({"label": stack_label(stack)});
    get(&format!(
        "/services?status=true&filters={}",
        escape(&filters.to_string())
    ))
    .await
}

pub async fn task(id: &TaskId) -> anyhow::Result<Task> {
    get(&format!("/tasks/{id}")).await
}

pub async fn tasks(stack: &str) -> anyhow::Result<Vec<Task>> {
    let mut tasks: Vec<Task> = get_filtered("/tasks", json!({"label": stack_label(stack)})).await?;
    let filters = json!({"label": stack_label(stack), "_up-to-date": ["true"]});
    let current: Vec<Task> = get_filtered("/tasks", filters).await?;
    let current: BTreeSet<TaskId> = current.into_iter().map(|task| task.id).collect();
    for task in &mut tasks {
        task.is_up_to_date = current.contains(&task.id);
    }
    Ok(tasks)
}

/// Returns the errors that the swarm would give for the stack. Changes nothing.
pub async fn check(stack: &Stack, removed: &[&Service]) -> anyhow::Result<Vec<String>> {
    let request = StackCheck {
        removed: removed.iter().map(|service| service.id.clone()).collect(),
        networks: stack.new_networks.iter().collect(),
        services: stack
            .services
            .iter()
            .map(|service| service.spec.clone())
            .collect(),
    };
    post("/skep/stack/check", &request).await
}

/// Queries the image's registry for its digest, through the manager's Engine.
pub async fn distribution(image: &str, login: Option<&str>) -> anyhow::Result<Distribution> {
    with_registry_auth(&format!("/distribution/{image}/json"), None::<&()>, login).await
}

/// Fails unless the manager's Engine has the image.
pub async fn require_image(image: &str) -> anyhow::Result<()> {
    let found = get::<IgnoredAny>(&format!("/images/{image}/json")).await;
    found.map(drop).context("nothing was deployed")
}

/// Whether the service's tag now points to a different image on the manager.
pub async fn is_rebuilt(service: &Service) -> anyhow::Result<bool> {
    let status: ImageStatus = get(&format!("/skep/services/{}/image", service.id)).await?;
    Ok(status.changed)
}

pub async fn create_network(network: &NetworkRequest) -> anyhow::Result<()> {
    let created = post::<IgnoredAny>("/networks/create", network).await;
    created
        .map(drop)
        .with_context(|| format!("create network {}", network.name))
}

pub async fn make_attachable(network: &str) -> anyhow::Result<()> {
    let changed = post::<IgnoredAny>(&format!("/skep/networks/{network}/attachable"), &json!({})).await;
    changed
        .map(drop)
        .with_context(|| format!("make network {network} attachable"))
}

/// Compares new content with that of an existing secret or config. Unless `dry_run` is set, stores the
/// content as a new version, which each service adopts in its next update.
pub async fn put_content(
    kind: SecretOrConfigKind,
    spec: &SecretOrConfigSpec,
    dry_run: bool,
) -> anyhow::Result<ContentResponse> {
    let request = ContentRequest {
        data: spec.data.clone(),
        dry_run,
        ..ContentRequest::default()
    };
    let response = post(&format!("/skep/{}s/{}", kind.as_str(), spec.name), &request).await;
    response.with_context(|| format!("update {} {}", kind.as_str(), spec.name))
}

/// Creates or updates a secret or config, and returns its id.
pub async fn put_secret_or_config(
    kind: SecretOrConfigKind,
    spec: &SecretOrConfigSpec,
    existing: Option<&SecretOrConfig>,
) -> anyhow::Result<SecretOrConfigId> {
    let path = format!("/{}s", kind.as_str());
    let context = || format!("store {} {}", kind.as_str(), spec.name);
    let Some(existing) = existing else {
        let created: Created = post(&format!("{path}/create"), spec)
            .await
            .with_context(context)?;
        return Ok(created.id);
    };
    if existing.spec.labels != spec.labels {
        let path = format!("{path}/{}/update?version={}", existing.id, existing.version.index);
        let mut labelled = spec.clone();
        labelled.data.clear();
        post::<IgnoredAny>(&path, &labelled).await.with_context(context)?;
    }
    put_content(kind, spec, false).await?;
    Ok(existing.id.clone())
}

/// Creates the service, or updates the service with this id and version. Returns the manager's warnings.
pub async fn put_service(
    spec: &ServiceSpec,
    existing: Option<(&ServiceId, u64)>,
    login: Option<&str>,
) -> anyhow::Result<Vec<String>> {
    let path = match existing {
        Some((id, version)) => format!("/services/{id}/update?version={version}"),
        None => "/services/create".to_string(),
    };
    let accepted: Accepted = with_registry_auth(&path, Some(spec), login).await?;
    Ok(accepted.warnings.unwrap_or_default())
}

/// Creates a service from a spec that refers to secrets and configs by name. Returns the manager's warnings.
pub async fn recreate_service(spec: &ServiceSpec) -> anyhow::Result<Vec<String>> {
    let context = || format!("create service {}", spec.name);
    let mut resolved = spec.clone();
    let container = &mut resolved.task.container;
    for (path, references) in [
        ("/secrets", &mut container.secrets),
        ("/configs", &mut container.configs),
    ] {
        let objects: Vec<SecretOrConfig> = get(path).await.with_context(context)?;
        for reference in references {
            let object = objects.iter().find(|object| object.spec.name == reference.name);
            let object = object.with_context(|| format!("{}: {} is missing", context(), reference.name))?;
            reference.id.clone_from(&object.id);
        }
    }
    put_service(&resolved, None, None).await.with_context(context)
}

/// Restores the service's previous spec. Fails if somebody has changed the service since it was read.
/// Returns the manager's warnings.
pub async fn roll_back_service(service: &Service) -> anyhow::Result<Vec<String>> {
    let path = format!(
        "/services/{}/update?version={}&rollback=previous",
        service.id, service.version.index
    );
    let accepted = post::<Accepted>(&path, &service.spec).await;
    let accepted = accepted.with_context(|| format!("roll back service {}", service.spec.name))?;
    Ok(accepted.warnings.unwrap_or_default())
}

pub async fn configs(stack: &str) -> anyhow::Result<Vec<SecretOrConfig>> {
    get_filtered("/configs", json!({"label": stack_label(stack)})).await
}

/// Counts the containers that `docker compose up` runs for the project on the manager. The project's label
/// alone does not identify them, because tasks inherit it from images that Compose has built.
pub async fn count_compose_containers(project: &str) -> anyhow::Result<usize> {
    let filters = json!({"label": [format!("{PROJECT_LABEL}={project}"), "com.docker.compose.oneoff=False"]});
    let containers: Vec<IgnoredAny> = get_filtered("/containers/json", filters).await?;
    Ok(containers.len())
}

pub async fn remove_service(service: &Service) -> anyhow::Result<()> {
    let removed = delete::<IgnoredAny>(&format!("/services/{}", service.id)).await;
    removed
        .map(drop)
        .with_context(|| format!("remove service {}", service.spec.name))
}

/// Returns the last lines of a task's log. With `has_tty`, the API sends the log as plain text, without
/// Docker's stream headers.
pub async fn log_tail(task: &Task, has_tty: bool) -> anyhow::Result<String> {
    let log = get_bytes(&format!(
        "/tasks/{}/logs?stdout=1&stderr=1&tail={LOG_LINES}",
        task.id
    ))
    .await?;
    let text = if has_tty {
        log.to_vec()
    } else {
        demultiplex_log(&log)
    };
    Ok(String::from_utf8_lossy(&text).into_owned())
}
