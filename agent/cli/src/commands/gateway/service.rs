//! Finds and updates the gateway's service, whose labels hold the gateway's settings. Also lists its tasks.

use serde::de::IgnoredAny;
use serde_json::{Value, json};
use skep_client::docker_api::Task;
use skep_client::get_filtered;
use skep_client::json_accessors::text;
use skep_model::gateway::{IMAGE, NAME};

/// The gateway's service, if there is one.
pub async fn find_service() -> anyhow::Result<Option<Value>> {
    let services: Vec<Value> = skep_client::get("/services").await?;
    let image = |service: &Value| text(&service["Spec"]["TaskTemplate"]["ContainerSpec"]["Image"]);
    Ok(services.into_iter().find(|service| image(service) == IMAGE))
}

/// The gateway's tasks that should be running.
pub async fn fetch_tasks() -> anyhow::Result<Vec<Task>> {
    get_filtered("/tasks", json!({"service": [NAME], "desired-state": ["running"]})).await
}

/// All tasks of the gateway, including those that have ended or wait for their restart.
pub async fn fetch_all_tasks() -> anyhow::Result<Vec<Task>> {
    get_filtered("/tasks", json!({"service": [NAME]})).await
}

/// Sets [`Task::is_up_to_date`] on the gateway's tasks.
pub async fn mark_up_to_date(tasks: &mut [Task]) -> anyhow::Result<()> {
    let filters = json!({"service": [NAME], "desired-state": ["running"], "_up-to-date": ["true"]});
    let current: Vec<Task> = get_filtered("/tasks", filters).await?;
    for task in tasks {
        task.is_up_to_date = current.iter().any(|other| other.id == task.id);
    }
    Ok(())
}

/// # Errors
/// The service was changed concurrently, or the manager rejects the update.
pub async fn update(service: &Value, spec: &Value) -> anyhow::Result<()> {
    let id = text(&service["ID"]);
    let version = &service["Version"]["Index"];
    let path = format!("/services/{id}/update?version={version}");
    skep_client::post::<IgnoredAny>(&path, spec).await.map(drop)
}
