//! Creates, finds and removes the secrets in which commands store confidential settings: the alert webhook,
//! certificates, and the credentials of DNS providers. A label marks the purpose of each secret.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::de::IgnoredAny;
use serde_json::{Value, json};
use skep_client::docker_api::SecretOrConfig;
use skep_model::SecretOrConfigId;

pub async fn create(name: &str, labels: &Value, data: &[u8]) -> anyhow::Result<()> {
    let spec = json!({"Name": name, "Labels": labels, "Data": STANDARD.encode(data)});
    skep_client::post::<IgnoredAny>("/secrets/create", &spec).await?;
    Ok(())
}

/// Finds the secrets in which one of `labels` has this value. Returns their ids by name.
pub async fn find(value: &str, labels: &[&str]) -> anyhow::Result<BTreeMap<String, SecretOrConfigId>> {
    let secrets: Vec<SecretOrConfig> = skep_client::get("/secrets").await?;
    let is_match = |secret: &SecretOrConfig| {
        let mut values = labels.iter().filter_map(|label| secret.spec.labels.get(*label));
        values.any(|found| found == value)
    };
    let found = secrets.into_iter().filter(is_match);
    Ok(found.map(|secret| (secret.spec.name, secret.id)).collect())
}

/// Removes the secrets. Stops at the first error.
pub async fn remove(ids: impl IntoIterator<Item = SecretOrConfigId>) -> anyhow::Result<()> {
    for id in ids {
        skep_client::delete::<IgnoredAny>(&format!("/secrets/{id}")).await?;
    }
    Ok(())
}
