//! Moves the anonymous nested volumes of existing containers into their named volumes.
//!
//! One rename does that, so a crash leaves the data in either place. A running container is not disturbed, because its
//! mount follows the directory. The anonymous volume then has no `_data`, so the Engine refuses to restart that
//! container. A link must not take its place: the Engine would delete the link's target with the volume.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use bollard::models::{ContainerStateStatusEnum, ContainerSummary, ContainerSummaryStateEnum as State};
use skep_common::blocking::in_place;
use skep_common::{FileContext, disk};
use skep_docker::engine::nested_volumes::{self, NestedMount};
use skep_host::error_format::chain;
use skep_host::io::system::now;
use tokio::process::Command;

use super::dir::Dir;
use super::images::Images;
use crate::error::VolumeError;
use crate::local::paths::{RetainReason, has_data};

/// A container whose nested volumes could not be adopted yet.
#[derive(Clone, Debug)]
pub struct Unadopted {
    pub container_id: String,
    pub slot: String,
    /// The names of all its volumes.
    pub volumes: Vec<String>,
    reason: String,
}

impl Unadopted {
    pub fn error(&self) -> VolumeError {
        VolumeError::transient(format!(
            "cannot keep the anonymous volume of {} yet: {}",
            self.slot, self.reason
        ))
    }
}

#[derive(Default)]
pub struct Adoptions {
    /// The containers that need nothing more.
    done: BTreeSet<String>,
    /// Whether the last pass has left nothing to do.
    pub is_complete: bool,
}

impl Adoptions {
    /// Adopts the volumes of each slot's current container, and returns the containers for which that failed.
    pub async fn run(&mut self, images: &Images) -> Result<Vec<Unadopted>, VolumeError> {
        let rows = images.engine.task_summaries().await?;
        self.done
            .retain(|id| rows.iter().any(|row| row.id.as_ref() == Some(id)));
        let mut unadopted = Vec::new();
        for (slot, row) in candidates(&rows) {
            let id = row.id.clone().unwrap_or_default();
            let mounts = row.mounts.as_deref().unwrap_or_default();
            if self.done.contains(&id) || !nested_volumes::may_have_anonymous(mounts) {
                continue;
            }
            match adopt_container(images, &id).await {
                Ok(is_done) => self.done.extend(is_done.then_some(id)),
                Err(error) => {
                    tracing::warn!(slot, error = error.text, "cannot keep an anonymous volume yet");
                    unadopted.push(Unadopted {
                        container_id: id,
                        slot,
                        volumes: mounts.iter().filter_map(|mount| mount.name.clone()).collect(),
                        reason: error.text,
                    });
                }
            }
        }
        self.is_complete = unadopted.is_empty();
        Ok(unadopted)
    }
}

/// Returns `false` if the container is worth another look later.
async fn adopt_container(images: &Images, id: &str) -> Result<bool, VolumeError> {
    let container = match images.engine.inspect(id).await {
        // A damaged container must not block its slot for ever.
        Err(error) if error.status().is_some() => {
            tracing::warn!(container = id, error = %chain(&error), "cannot look for anonymous volumes");
            return Ok(false);
        }
        inspected => inspected?,
    };
    let state = container.state.clone().unwrap_or_default();
    let is_running = state.running == Some(true);
    let mut image_id = container.image.clone().unwrap_or_default();
    if !images.engine.has_image(&image_id).await? {
        // The image was removed by force. The one that has its name now is the best guess.
        let name = container
            .config
            .as_ref()
            .and_then(|config| config.image.as_deref());
        match images.engine.image_volumes(name.unwrap_or_default()).await {
            Err(error) if error.status() == Some(404) => return Ok(false),
            found => image_id = found?.0,
        }
    }
    // This query also updates the Engine's user mapping.
    images.engine.info().await?;
    let mut is_done = true;
    for mount in nested_volumes::of_container(&container) {
        let Some(from) = mount.anonymous.as_ref().filter(|_| !in_place(|| mount.is_kept())) else {
            continue;
        };
        if images.root_if_kept(&image_id, &mount.nested).await?.is_none() {
            continue;
        }
        if state.status == Some(ContainerStateStatusEnum::CREATED) {
            // The container would start on an empty volume. The reconciler replaces it.
            images.engine.remove(id).await?;
            return Ok(true);
        }
        // The volume has at least a mount point, unless it was moved away or its disk is not mounted.
        match in_place(|| has_data(&mount.root))? {
            true => adopt(images, &mount, from, is_running).await?,
            false => is_done = false,
        }
    }
    Ok(is_done)
}

async fn adopt(
    images: &Images,
    mount: &NestedMount,
    from: &Path,
    is_running: bool,
) -> Result<(), VolumeError> {
    let slots = in_place(|| Dir::open(&mount.root)?.create(&mount.nested.slots_dir, images.root_access()))?;
    let slot = &mount.slot;
    if in_place(|| slots.has(slot))? {
        // A stopped container may be older than the directory. A running one has the current data.
        if !is_running {
            return Ok(());
        }
        let retained = RetainReason::Replaced.name_at(slot, now());
        tracing::warn!(
            volume = mount.nested.volume,
            retained,
            "a running task has other data than its volume"
        );
        in_place(|| disk::rename(&slots.entry(slot), &slots.entry(&retained)))
            .on_file("rename", mount.dir())?;
    }
    match in_place(|| disk::rename(from, &slots.entry(slot))) {
        Err(error) if error.kind() == ErrorKind::CrossesDevices && is_running => {
            return Err(VolumeError::transient(format!(
                "volume {} is on another disk, so the data is copied once the old container has stopped. \
                 If the update waits for that, run 'docker stop' on it",
                mount.nested.volume
            )));
        }
        Err(error) if error.kind() == ErrorKind::CrossesDevices => copy(from, &slots, slot).await?,
        renamed => renamed.on_file("move the data to", mount.dir())?,
    }
    tracing::info!(slot, to = %mount.dir().display(), "adopted an anonymous volume");
    Ok(())
}

/// Copies a volume to another file system. The copy gets the slot's name only when it is complete and on disk.
async fn copy(from: &Path, slots: &Dir, slot: &str) -> Result<(), VolumeError> {
    let name = format!("{slot}.partial");
    let (partial, shown) = (slots.entry(&name), slots.shown.join(&name));
    let clear = || in_place(|| disk::remove_dir_all(&partial)).on_file("remove", &shown);
    clear()?;
    let mut cp = Command::new("cp");
    cp.arg("-aT").arg(from).arg(&partial).kill_on_drop(true);
    let output = cp.output().await.on_file("copy", from)?;
    if !output.status.success() {
        clear()?;
        let errors = String::from_utf8_lossy(&output.stderr);
        let first = errors.lines().next().unwrap_or_default();
        return Err(VolumeError::permanent(format!(
            "copy to {}: {first}",
            shown.display()
        )));
    }
    in_place(|| {
        slots.sync_all_files()?;
        disk::rename(&partial, &slots.entry(slot)).on_file("rename", &shown)?;
        // The original no longer counts as data to adopt. The Engine deletes it with the container.
        Ok(fs::rename(from, from.with_file_name("copied")).on_file("rename", from)?)
    })
}

/// Returns the containers that have not started, and the current container of each slot: the newest one that runs, or
/// else the newest one that has run.
fn candidates(rows: &[ContainerSummary]) -> Vec<(String, &ContainerSummary)> {
    let with_slot = rows
        .iter()
        .filter_map(|row| Some((nested_volumes::slot_of(row.labels.as_ref()?)?, row)));
    let (mut created, mut started): (Vec<_>, Vec<_>) =
        with_slot.partition(|(_, row)| row.state == Some(State::CREATED));
    started.sort_by_key(|(_, row)| {
        (
            matches!(row.state, Some(State::RUNNING | State::PAUSED)),
            row.created,
        )
    });
    // Of several entries with one key, the map keeps the last.
    let mut current = BTreeMap::new();
    current.extend(started);
    created.extend(current);
    created
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use skep_docker::engine::create::label;

    use super::*;

    #[test]
    fn older_containers_of_a_slot_are_never_adopted() {
        let rows = [
            ("a.1.failed", "exited", 3),
            ("a.1.runs", "running", 2),
            ("a.1.ready", "created", 4),
            ("b.node.newer", "exited", 2),
            ("b.node.older", "exited", 1),
        ];
        let rows = rows.map(|(name, state, created)| {
            let labels = json!({label::TASK_ID: "t", label::TASK_NAME: name});
            serde_json::from_value(json!({"Id": name, "State": state, "Created": created, "Labels": labels}))
                .unwrap()
        });
        let found = candidates(&rows).into_iter();
        let found = Vec::from_iter(found.map(|(slot, row)| format!("{slot} {}", row.id.as_ref().unwrap())));
        assert_eq!(found, ["a.1 a.1.ready", "a.1 a.1.runs", "b.0 b.node.newer"]);
    }
}
