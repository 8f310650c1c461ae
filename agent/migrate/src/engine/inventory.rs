//! Reads this host's task containers, volumes and images from its Docker Engine.

use std::path::Path;

use serde_json::Value;
use skep_client::json_accessors::{list, text};
use skep_docker::engine::create::label;
use skep_host::say;

use super::engine_api::EngineApi;
use crate::core::inventory::{Inventory, TaskContainer, anonymous_volumes};

/// The volumes whose data exists only on this host.
pub async fn local_volumes() -> anyhow::Result<Vec<Value>> {
    let volumes = EngineApi::local().get("/volumes").await?;
    let is_local = |volume: &&Value| {
        volume["Driver"] == "local"
            && volume["Options"]
                .as_object()
                .is_none_or(|options| options.is_empty())
    };
    Ok(list(&volumes["Volumes"])
        .iter()
        .filter(is_local)
        .cloned()
        .collect())
}

pub async fn read() -> anyhow::Result<Inventory> {
    let api = EngineApi::local();
    let volumes = local_volumes().await?;
    let images = api.get("/images/json").await?;
    let images = list(&images);
    let names = images
        .iter()
        .flat_map(|image| list(&image["RepoTags"]).iter().chain([&image["Id"]]));
    let local_images = images.iter().filter(|image| !is_pulled(image));
    let mut tasks = Vec::new();
    for container in containers().await? {
        let Some(mut task) = task(&container) else {
            continue;
        };
        if task.is_running {
            task.missing_image = missing_image(&api, &container).await?;
            let paths = task.mounts.values().filter(|source| source.starts_with('/'));
            let is_missing = |path: &&String| Path::new(path).try_exists().is_ok_and(|exists| !exists);
            task.missing_paths = paths.filter(is_missing).cloned().collect();
        }
        tasks.push(task);
    }
    Ok(Inventory {
        tasks,
        local_volumes: volumes.iter().map(|volume| text(&volume["Name"])).collect(),
        images: names.map(text).collect(),
        local_images: local_images.map(|image| text(&image["Id"])).collect(),
    })
}

/// Returns the name of the container's image if this host no longer has an image of that name.
async fn missing_image(api: &EngineApi, container: &Value) -> anyhow::Result<Option<String>> {
    // The Engine lists the image's id instead of its name if the name no longer refers to that image (moby
    // daemon/list.go, `refreshImage`).
    if container["Image"] != container["ImageID"] {
        return Ok(None);
    }
    let path = format!("/containers/{}/json", text(&container["Id"]));
    let Some(details) = api.find(&path).await? else {
        return Ok(None);
    };
    let name = text(&details["Config"]["Image"]);
    let image = api.find(&format!("/images/{name}/json")).await?;
    Ok(image.is_none().then_some(name))
}

/// Whether the image is known to come from a registry. Always false with the containerd image store, which
/// lists every image's id as its digest.
fn is_pulled(image: &Value) -> bool {
    let id = text(&image["Id"]);
    list(&image["RepoDigests"])
        .iter()
        .any(|digest| !text(digest).ends_with(&id))
}

/// Prints the anonymous volumes of running tasks. `hosts` yields each host's name and inventory.
pub fn show_anonymous_volumes<'a>(hosts: impl IntoIterator<Item = (&'a str, &'a Inventory)>) {
    if let Some(text) = anonymous_volumes(hosts) {
        say!("{text}\n");
    }
}

/// All containers of this host, including stopped ones.
pub async fn containers() -> anyhow::Result<Vec<Value>> {
    let containers = EngineApi::local().get("/containers/json?all=true").await?;
    Ok(list(&containers).to_vec())
}

/// Parses a task's container. Returns `None` if the container belongs to no service, or to one of Skep's
/// internal services. The agent creates the images and files of internal services itself.
pub fn task(container: &Value) -> Option<TaskContainer> {
    if text(&container["Image"]).starts_with("skep-builtin:") {
        return None;
    }
    let labels = &container["Labels"];
    let mount = |mount: &Value| {
        let source = match mount["Type"].as_str()? {
            "volume" => &mount["Name"],
            "bind" => &mount["Source"],
            _ => return None,
        };
        Some((text(&mount["Destination"]), text(source)))
    };
    Some(TaskContainer {
        task_id: labels[label::TASK_ID].as_str()?.into(),
        service_id: labels[label::SERVICE_ID].as_str()?.into(),
        service_name: text(&labels[label::SERVICE_NAME]),
        is_running: matches!(container["State"].as_str(), Some("running" | "paused")),
        image_id: text(&container["ImageID"]),
        mounts: list(&container["Mounts"]).iter().filter_map(mount).collect(),
        ..TaskContainer::default()
    })
}
