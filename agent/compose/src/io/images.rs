//! Inspects and pulls images on the manager's Engine.

use std::collections::BTreeMap;

use anyhow::{Context, bail};
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::json;
use skep_client::{delete, escape, exists, get, get_prefix, post, with_registry_auth_bytes};
use skep_docker::core::slot_paths::is_placeholder;
use skep_model::{HealthConfig, Platform};
use tokio::sync::Mutex;

/// More than the tar archive of an empty directory has, with its extended attributes.
const MAX_EMPTY_ARCHIVE_BYTES: usize = 16 << 10;

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Image {
    config: Option<Config>,
}

#[derive(Clone, Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Config {
    volumes: Option<BTreeMap<String, IgnoredAny>>,
    healthcheck: Option<HealthConfig>,
}

/// The response to `POST /containers/create`.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Created {
    id: String,
}

/// One message in the response to `POST /images/create`.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Progress {
    error_detail: Option<ErrorDetail>,
}

#[derive(Deserialize)]
struct ErrorDetail {
    message: String,
}

/// Inspects each image only once, because that takes containerd's store tens of milliseconds. Call it only after
/// the build.
async fn config(image: &str) -> anyhow::Result<Config> {
    static INSPECTED: Mutex<BTreeMap<String, Config>> = Mutex::const_new(BTreeMap::new());
    let mut inspected = INSPECTED.lock().await;
    if !inspected.contains_key(image) {
        let found: Image = get(&format!("/images/{image}/json")).await?;
        inspected.insert(image.to_string(), found.config.unwrap_or_default());
    }
    Ok(inspected[image].clone())
}

/// Returns the paths of the image's `VOLUME` instructions, sorted. Fails if the Engine lacks the image.
pub async fn volumes(image: &str) -> anyhow::Result<Vec<String>> {
    Ok(config(image)
        .await?
        .volumes
        .unwrap_or_default()
        .into_keys()
        .collect())
}

/// Whether the image has a `HEALTHCHECK`. Fails if the Engine lacks the image.
pub async fn has_health_check(image: &str) -> anyhow::Result<bool> {
    let check = config(image).await?.healthcheck;
    Ok(check.is_some_and(|check| check.test.first().is_some_and(|kind| kind != "NONE")))
}

/// Whether the image has a file or a directory at `path`. Fails if the Engine lacks the image.
pub async fn has_path(image: &str, path: &str) -> anyhow::Result<bool> {
    let (id, archive) = create_probe(image, path).await?;
    let found = exists(&archive).await;
    remove_probe(&id).await?;
    found
}

/// Whether the image's `VOLUME` at `path` is an empty directory. Fails if the Engine lacks the image.
pub async fn is_empty_volume(image: &str, path: &str) -> anyhow::Result<bool> {
    let (id, archive) = create_probe(image, path).await?;
    let start = get_prefix(&archive, MAX_EMPTY_ARCHIVE_BYTES).await;
    remove_probe(&id).await?;
    let start = start?;
    let mut archive = tar::Archive::new(&start[..]);
    let mut entries = archive.entries()?;
    let is_dir = entries
        .next()
        .transpose()?
        .is_some_and(|first| first.header().entry_type().is_dir());
    let is_ignored = |entry: tar::Entry<_>| {
        let is_file = entry.header().entry_type().is_file();
        (entry.path()).is_ok_and(|path| is_placeholder(&path, is_file, entry.size()))
    };
    // An archive that was cut off has more than placeholders.
    Ok(is_dir && start.len() < MAX_EMPTY_ARCHIVE_BYTES && entries.all(|entry| entry.is_ok_and(is_ignored)))
}

/// Creates a container that never starts, because the Engine shows only the files of containers. Returns its id, and
/// the URL of `path` in it.
async fn create_probe(image: &str, path: &str) -> anyhow::Result<(String, String)> {
    let request = json!({"Image": image, "Cmd": ["true"], "HostConfig": {"NetworkMode": "none"}});
    let Created { id } = post("/containers/create", &request).await?;
    let archive = format!("/containers/{id}/archive?path={}", escape(path));
    Ok((id, archive))
}

async fn remove_probe(id: &str) -> anyhow::Result<()> {
    delete::<IgnoredAny>(&format!("/containers/{id}?v=1"))
        .await
        .map(drop)
}

/// Pulls the image for `platform`, or for the Engine's own. `login` is the header `X-Registry-Auth`.
pub async fn pull(image: &str, platform: Option<&Platform>, login: Option<&str>) -> anyhow::Result<()> {
    let platform = platform.map(|platform| format!("{}/{}", platform.os, platform.architecture));
    let platform = escape(&platform.unwrap_or_default());
    let path = format!("/images/create?fromImage={}&platform={platform}", escape(image));
    let response = with_registry_auth_bytes(&path, Some(&()), login).await?;
    // Once the pull has begun, the Engine reports an error in the stream, with the status 200.
    for progress in serde_json::Deserializer::from_slice(&response).into_iter::<Progress>() {
        if let Some(error) = progress.context("read the progress of the pull")?.error_detail {
            bail!(error.message);
        }
    }
    Ok(())
}
