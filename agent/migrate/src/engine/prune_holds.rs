//! Creates and removes the containers that protect this host's volumes and images from `docker system prune`
//! during a migration. `core/prune_protection.rs` decides what they hold. Each container's label describes
//! its hold, so there is no other state.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use anyhow::Context;
use futures_util::{StreamExt, TryStreamExt, stream};
use serde_json::{Value, json};
use skep_client::json_accessors::{list, text};
use skep_docker::engine::Engine;
use skep_host::docker_socket::engine_socket;
use skep_host::say;
use skep_orchestrator::state::ClusterState;

use super::engine_api::{EngineApi, EngineApiError};
use super::{empty_volumes, inventory};
use crate::core::inventory::Inventory;
use crate::core::prune_protection::{Hold, missing, retained};

pub const NOT_ALL_RUNNING: &str = "not all services run yet: `docker service ls` shows which. Volumes and images stay protected from pruning \
                            until you run `skep migrate release` on each host";
const LABEL: &str = "com.docker.skep.hold";
/// The image of the containers that hold volumes. It has no files.
const EMPTY_IMAGE: &str = "skep-builtin:hold";
const MAX_CONCURRENT: usize = 4;

/// The images that the services name.
pub fn service_images(state: &ClusterState) -> BTreeSet<String> {
    let images = state
        .services
        .values()
        .map(|service| service.spec.task.container.image.clone());
    images
        .filter(|image| !image.starts_with("skep-builtin:"))
        .collect()
}

/// Protects this host's volumes, the images of its tasks, and these `images`, until [`release`]. Records which
/// volumes are empty, and returns the host's inventory. Idempotent, even after an error.
pub async fn acquire(images: &BTreeSet<String>) -> anyhow::Result<Inventory> {
    let inventory = inventory::read().await?;
    empty_volumes::record().await?;
    let existing = parse_holds(&inventory::containers().await?)?;
    let new = missing(&inventory, &image_ids(images).await?, &existing);
    if !new.is_empty() {
        say!("protecting volumes and images from pruning");
    }
    ensure_empty_image(&new).await?;
    let all = existing
        .iter()
        .map(|hold| (hold, false))
        .chain(new.iter().map(|hold| (hold, true)));
    let acquired = stream::iter(all)
        .map(Ok)
        .try_for_each_concurrent(MAX_CONCURRENT, |(hold, is_new)| acquire_one(hold, is_new));
    acquired
        .await
        .context("protect volumes and images from pruning")?;
    Ok(inventory)
}

async fn acquire_one(hold: &Hold, is_new: bool) -> anyhow::Result<()> {
    let name = container_name(hold);
    if is_new {
        create(&name, &idle_container(hold)?).await?;
    }
    if !hold.needs_running_container() {
        return Ok(());
    }
    match (Engine::new(engine_socket(None)).start(&name).await, hold.image()) {
        (Err(error), Some(image)) if error.status().is_some() => {
            say!(
                "the image {image:.19} is safe from `docker image prune`, but not from `docker system prune`: {error}"
            );
            Ok(())
        }
        (started, _) => Ok(started?),
    }
}

/// Removes the containers that protect against pruning. A volume or image that a task used before the
/// migration may now be unused. Such objects are listed for the user, and a stopped container keeps
/// protecting them.
pub async fn release() -> anyhow::Result<()> {
    let containers = inventory::containers().await?;
    let holds = parse_holds(&containers)?;
    if holds.is_empty() {
        return Ok(());
    }
    let others = || {
        containers
            .iter()
            .filter(|container| container["Labels"][LABEL].is_null())
    };
    let volumes = others()
        .flat_map(|container| list(&container["Mounts"]))
        .map(|mount| &mount["Name"]);
    let in_use = volumes
        .chain(others().map(|container| &container["ImageID"]))
        .map(text);
    let remaining = retained(&holds, &in_use.collect());
    ensure_empty_image(&remaining).await?;
    for hold in &remaining {
        let name = format!("skep-prune-guard-{}", hold.id());
        create(&name, &container_body(hold)).await?;
        say!("No task uses these now. The stopped container {name} keeps them until you remove it:");
        hold.lines().iter().for_each(|line| say!("  {line}"));
    }
    let api = EngineApi::local();
    let engine = &Engine::new(api.0.clone());
    let remove = |hold| async move { engine.remove(&container_name(hold)).await };
    stream::iter(&holds)
        .map(Ok)
        .try_for_each_concurrent(MAX_CONCURRENT, remove)
        .await?;
    let containers = inventory::containers().await?;
    if containers
        .iter()
        .all(|container| container["Image"] != EMPTY_IMAGE)
    {
        api.delete(&format!("/images/{EMPTY_IMAGE}")).await?;
    }
    Ok(())
}

fn container_name(hold: &Hold) -> String {
    format!("skep-hold-{}", hold.id())
}

fn parse_holds(containers: &[Value]) -> anyhow::Result<Vec<Hold>> {
    let labels = containers
        .iter()
        .filter_map(|container| container["Labels"][LABEL].as_str());
    labels
        .map(|label| {
            serde_json::from_str(label).with_context(|| format!("read the label {LABEL} of a container"))
        })
        .collect()
}

/// Resolves image names to ids. Skips the images that this host does not have.
async fn image_ids(images: &BTreeSet<String>) -> anyhow::Result<BTreeSet<String>> {
    let api = EngineApi::local();
    let mut ids = BTreeSet::new();
    for image in images {
        match api.find(&format!("/images/{image}/json")).await {
            // Skip a name that the Engine rejects as an invalid image reference.
            Err(error) if error.is::<EngineApiError>() => {}
            found => ids.extend(found?.map(|image| text(&image["Id"]))),
        }
    }
    Ok(ids)
}

async fn ensure_empty_image(holds: &[Hold]) -> anyhow::Result<()> {
    let engine = Engine::new(engine_socket(None));
    if holds.iter().any(|hold| hold.image().is_none()) && !engine.has_image(EMPTY_IMAGE).await? {
        engine.create_builtin_image(EMPTY_IMAGE).await?;
    }
    Ok(())
}

async fn create(name: &str, body: &Value) -> anyhow::Result<()> {
    let path = format!("/containers/create?name={name}");
    let created = EngineApi::local().post(&path, body, None).await;
    created.with_context(|| format!("create the container {name}"))
}

/// Builds the create request for a container that protects the volumes or the image of `hold` from pruning.
/// The container cannot run, because its entry point does not exist.
fn container_body(hold: &Hold) -> Value {
    let mount = |volume: &String| {
        let target = format!("/volumes/{volume}");
        json!({"Type": "volume", "Source": volume, "Target": target, "ReadOnly": true, "VolumeOptions": {"NoCopy": true}})
    };
    json!({
        "Image": hold.image().map_or(EMPTY_IMAGE, String::as_str),
        "Entrypoint": ["/skep-hold/none"],
        "HostConfig": {"NetworkMode": "none", "Mounts": Vec::from_iter(hold.volumes().into_iter().map(mount))},
    })
}

/// Builds the create request for a container that runs the host's `sleep` with the host's libraries, so that
/// no program from the image runs. Docker starts this container before it serves its API or starts any task.
fn idle_container(hold: &Hold) -> anyhow::Result<Value> {
    let mut body = container_body(hold);
    body["Labels"] = json!({LABEL: serde_json::to_string(hold)?});
    if !hold.needs_running_container() {
        return Ok(body);
    }
    let maps = std::fs::read_to_string("/proc/self/maps").context("read /proc/self/maps")?;
    let (loader, libraries) = c_library(&maps).context("find the host's C library")?;
    body["Entrypoint"] = json!([
        "/skep-hold/ld.so",
        "--library-path",
        "/skep-hold/lib",
        "/skep-hold/sleep",
        "infinity"
    ]);
    body["Env"] = json!(["LD_PRELOAD=", "LD_AUDIT="]);
    body["User"] = json!("65534:65534");
    body["WorkingDir"] = json!("/");
    body["StopSignal"] = json!("SIGKILL");
    body["Healthcheck"] = json!({"Test": ["NONE"]});
    let host = &mut body["HostConfig"];
    host["Binds"] = json!([
        format!("{}:/skep-hold/ld.so:ro", loader.display()),
        format!("{}:/skep-hold/lib:ro", libraries.display()),
        "/bin/sleep:/skep-hold/sleep:ro",
    ]);
    host["RestartPolicy"] = json!({"Name": "always"});
    host["CapDrop"] = json!(["ALL"]);
    host["SecurityOpt"] = json!(["no-new-privileges", "label=disable"]);
    host["LogConfig"] = json!({"Type": "none"});
    Ok(body)
}

/// Finds the dynamic loader and the C library's directory in the contents of `/proc/PID/maps`.
fn c_library(maps: &str) -> Option<(PathBuf, PathBuf)> {
    let find = |prefixes: &[&str]| {
        let mut paths = maps.lines().filter_map(|line| line.split_whitespace().nth(5));
        paths
            .find(|path| prefixes.iter().any(|prefix| path.contains(prefix)))
            .map(Path::new)
    };
    let dir = find(&["/libc.so", "/libc-2."])?.parent()?;
    Some((find(&["/ld-linux", "/ld-2."])?.to_path_buf(), dir.to_path_buf()))
}
