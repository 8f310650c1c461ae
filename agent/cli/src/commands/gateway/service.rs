//! Finds and updates the gateway's service, whose labels hold the gateway's settings.

use serde::de::IgnoredAny;
use serde_json::Value;
use skep_client::json::text;
use skep_orchestrator::gateway::IMAGE;

/// The gateway's service, if there is one.
pub async fn find_service() -> anyhow::Result<Option<Value>> {
    let services: Vec<Value> = skep_client::get("/services").await?;
    let image = |service: &Value| text(&service["Spec"]["TaskTemplate"]["ContainerSpec"]["Image"]);
    Ok(services.into_iter().find(|service| image(service) == IMAGE))
}

/// # Errors
/// The service was changed concurrently, or the manager rejects the update.
pub async fn update(service: &Value, spec: &Value) -> anyhow::Result<()> {
    let id = text(&service["ID"]);
    let version = &service["Version"]["Index"];
    let path = format!("/services/{id}/update?version={version}");
    skep_client::post::<IgnoredAny>(&path, spec).await.map(drop)
}
