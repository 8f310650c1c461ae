//! Finds a volume's data on this node, and changes it for a move: installs a copy, retains old data, and
//! rolls back. A Docker volume's old data is retained in another Docker volume. A directory's old data is
//! retained in a sibling directory.
//!
//! A crash may interrupt any function at any point, so all are idempotent. The only data that is ever deleted
//! is a copy that was never installed.

use std::collections::HashMap;
use std::fs;
use std::path::{Path, PathBuf};

use bollard::models::Volume;
use skep_common::blocking::{blocking, in_place};
use skep_common::{FileContext, disk};
use skep_docker::engine::Engine;
use skep_docker::engine::volumes::{MountUser, is_local};
use skep_model::MoveAssignment;
use skep_orchestrator::volume_data::bind_mounts::{check_path, is_dir, is_within};

use super::path_safety::{find_writable_parent, has_symlink_component};
use super::paths::{
    RetainReason, VolumePaths, exists, failed_path_precondition, has_data, is_on_other_mount, rename,
};
use crate::context::NodeContext;
use crate::error::VolumeError;
use crate::local::marker;

/// A Docker volume with retained data has this label. The value is the name of the original volume.
pub const RETAINED_LABEL: &str = "skep.volume.retained";

#[derive(Clone)]
pub struct Store {
    pub engine: Engine,
    pub state_dir: PathBuf,
}

/// An existing Docker volume, or any directory.
pub struct VolumeLocation {
    pub live: PathBuf,
    pub labels: HashMap<String, String>,
    pub is_local: bool,
}

impl From<Volume> for VolumeLocation {
    fn from(volume: Volume) -> VolumeLocation {
        VolumeLocation {
            is_local: is_local(&volume),
            live: PathBuf::from(volume.mountpoint),
            labels: volume.labels,
        }
    }
}

/// The Docker Engine's responses that [`Store::failed_precondition`] needs. Both queries are slow, so a caller
/// with many volumes makes them once.
pub struct EngineSnapshot {
    pub data_root: PathBuf,
    /// The running containers that are not tasks.
    standalone: Vec<MountUser>,
}

impl Store {
    pub fn new(context: &NodeContext) -> Store {
        Store {
            engine: context.engine.clone(),
            state_dir: context.state_dir.clone(),
        }
    }

    /// The host's user id for root in a container.
    pub fn root_uid(&self) -> u32 {
        self.engine.remap().to_host_ids(0, 0).map_or(0, |(uid, _)| uid)
    }

    /// Fails unless the other node has the same [`Store::root_uid`].
    pub fn ensure_same_users(&self, root_uid: u32) -> Result<(), VolumeError> {
        let text =
            "Docker's userns-remap differs between the two nodes, so the files would have the wrong owners";
        if root_uid == self.root_uid() {
            Ok(())
        } else {
            Err(VolumeError::permanent(text))
        }
    }

    /// Whether the name is a directory, or may be a Docker volume of the `local` driver.
    pub async fn may_be_local(&self, volume: &str) -> Result<bool, VolumeError> {
        Ok(is_dir(volume) || self.engine.may_be_local(volume).await?)
    }

    /// Like [`Store::find`], but also finds a plugin's volume that no container uses. This is slow while any
    /// plugin does not respond.
    pub async fn find_in_any_driver(&self, volume: &str) -> Result<Option<VolumeLocation>, VolumeError> {
        match is_dir(volume) {
            true => self.find(volume).await,
            false => Ok(self
                .engine
                .volume_in_any_driver(volume)
                .await?
                .map(VolumeLocation::from)),
        }
    }

    /// Finds a directory, a local Docker volume, or a plugin's volume that a container uses.
    pub async fn find(&self, volume: &str) -> Result<Option<VolumeLocation>, VolumeError> {
        match is_dir(volume) {
            true => Ok(Some(VolumeLocation {
                live: PathBuf::from(volume),
                labels: HashMap::new(),
                is_local: true,
            })),
            false => Ok(self.engine.volume(volume).await?.map(VolumeLocation::from)),
        }
    }

    pub async fn engine_snapshot(&self, data_root: PathBuf) -> Result<EngineSnapshot, VolumeError> {
        let mut standalone = self.engine.mount_users().await?;
        standalone.retain(|user| !user.is_task);
        Ok(EngineSnapshot {
            data_root,
            standalone,
        })
    }

    /// Returns the reason why a move can neither read nor replace the volume, as a phrase to append to the
    /// volume's name.
    pub async fn failed_precondition(
        &self,
        volume: &str,
        found: &VolumeLocation,
        snapshot: &EngineSnapshot,
    ) -> Result<Option<String>, VolumeError> {
        if !found.is_local {
            return Ok(Some(
                "has a driver or options that keep its data elsewhere".to_string(),
            ));
        }
        let docker = &snapshot.data_root;
        if is_dir(volume) {
            if let Some(reason) = self.failed_dir_precondition(volume, docker).await? {
                return Ok(Some(reason));
            }
        } else if in_place(|| is_on_other_mount(&found.live, &docker.join("volumes")))? {
            return Ok(Some(
                "is on another mount than Docker's other volumes".to_string(),
            ));
        }
        let standalone = snapshot.standalone.iter().find(|user| user.uses(&found.live));
        Ok(standalone.map(|standalone| {
            format!(
                "is used by the container {}, which is not a task: stop it",
                standalone.name
            )
        }))
    }

    async fn failed_dir_precondition(
        &self,
        volume: &str,
        docker: &Path,
    ) -> Result<Option<String>, VolumeError> {
        let dir = Path::new(volume);
        if check_path(volume).is_err() {
            return Ok(Some("is not a directory that may be moved".to_string()));
        }
        if let Some(reason) = in_place(|| failed_path_precondition(dir, &[docker, &self.state_dir]))? {
            return Ok(Some(reason));
        }
        if in_place(|| is_on_other_mount(dir, dir.parent().unwrap_or(dir)))? {
            return Ok(Some(
                "is a mount point: keep the data in a directory inside it".to_string(),
            ));
        }
        if let Some(parent) = in_place(|| find_writable_parent(dir))? {
            return Ok(Some(format!(
                "is inside {}, which non-root users can modify: give that directory to root, with mode 755",
                parent.display()
            )));
        }
        let writer = self.engine.find_parent_writer(dir).await?;
        Ok(writer.map(|name| format!("is inside a directory that the container {name} may change: stop it, or mount that directory read-only")))
    }

    /// Finds a volume that the move may read or replace.
    pub async fn find_movable(&self, volume: &str) -> Result<Option<VolumeLocation>, VolumeError> {
        let Some(found) = self.find(volume).await? else {
            return Ok(None);
        };
        let snapshot = self.engine_snapshot(self.engine.info().await?.data_root).await?;
        match self.failed_precondition(volume, &found, &snapshot).await? {
            Some(reason) => Err(VolumeError::permanent(format!("{volume} {reason}"))),
            None => Ok(Some(found)),
        }
    }

    /// Finds a volume that a backup may read and create files next to. Unlike a move, a backup need not stop
    /// containers or rename the data.
    pub async fn find_readable(&self, volume: &str) -> Result<Option<VolumeLocation>, VolumeError> {
        if is_dir(volume) {
            let docker = self.engine.info().await?.data_root;
            if let Some(reason) = self.failed_dir_precondition(volume, &docker).await? {
                return Err(VolumeError::permanent(format!("{volume} {reason}")));
            }
        }
        self.find_in_any_driver(volume).await
    }

    /// Returns the directory of a volume that may be replaced. Creates a missing Docker volume with these
    /// labels.
    pub async fn find_or_create(
        &self,
        volume: &str,
        labels: HashMap<String, String>,
    ) -> Result<PathBuf, VolumeError> {
        match self.find_movable(volume).await? {
            Some(found) => Ok(found.live),
            None => Ok(self.engine.create_volume(volume, labels).await?.mountpoint.into()),
        }
    }

    /// Fails if any running container has mounted the directory.
    pub async fn ensure_unused(&self, volume: &str, live: &Path) -> Result<(), VolumeError> {
        let users = self.engine.mount_users().await?;
        match users.iter().find(|user| user.uses(live)) {
            Some(mounter) => Err(VolumeError::permanent(format!(
                "the container {} uses {volume}",
                mounter.name
            ))),
            None => Ok(()),
        }
    }

    /// Returns the paths of the move's volumes that exist on this node.
    pub async fn all_paths<'a>(
        &self,
        assignment: &'a MoveAssignment,
    ) -> Result<Vec<(&'a str, VolumePaths)>, VolumeError> {
        let mut all_paths = Vec::new();
        for (number, volume) in assignment.volumes.iter().enumerate() {
            if let Some(found) = self.find(volume).await? {
                all_paths.push((
                    volume.as_str(),
                    VolumePaths::new(found.live, &assignment.id, number),
                ));
            }
        }
        Ok(all_paths)
    }

    /// Creates and returns the directory that receives a volume on the target. `labels` apply if the Docker
    /// volume has to be created. Tasks may read the volume until [`Store::install`].
    pub async fn create_incoming(
        &self,
        assignment: &MoveAssignment,
        volume: &str,
        labels: HashMap<String, String>,
    ) -> Result<PathBuf, VolumeError> {
        let (live, is_new) = match self.find_movable(volume).await? {
            Some(found) => (found.live, false),
            None => (
                self.engine.create_volume(volume, labels).await?.mountpoint.into(),
                true,
            ),
        };
        let number = assignment
            .volumes
            .iter()
            .position(|name| name == volume)
            .unwrap_or_default();
        let paths = VolumePaths::new(live, &assignment.id, number);
        in_place(|| {
            paths.create_incoming_dir()?;
            if is_new {
                disk::replace(&paths.created_marker(), b"").on_file("write", paths.created_marker())?;
            }
            Ok(paths.incoming_dir())
        })
    }

    /// Whether the target has received all volumes.
    pub async fn has_all(&self, assignment: &MoveAssignment) -> Result<bool, VolumeError> {
        let mut marked = 0;
        for (_, paths) in self.all_paths(assignment).await? {
            marked += usize::from(in_place(|| exists(&paths.complete_marker()))?);
        }
        Ok(marked == assignment.volumes.len())
    }

    /// Renames the received copies into place. Before the first rename, writes a marker file for each copy to
    /// record that it is complete. [`Store::has_all`] is therefore true before any copy is in place.
    pub async fn install(&self, assignment: &MoveAssignment) -> Result<(), VolumeError> {
        let all_paths = self.all_paths(assignment).await?;
        if all_paths.len() < assignment.volumes.len() {
            return Err(VolumeError::permanent("a volume was removed during the move"));
        }
        for (volume, paths) in &all_paths {
            in_place(|| ensure_no_symlink_mounts(assignment, volume, paths))?;
        }
        for (_, paths) in &all_paths {
            in_place(|| disk::replace(&paths.complete_marker(), b""))
                .on_file("write", paths.complete_marker())?;
        }
        for (volume, paths) in &all_paths {
            if !in_place(|| paths.is_installed())? {
                self.ensure_unused(volume, &paths.live).await?;
                self.retain_as(
                    volume,
                    &paths.live,
                    &RetainReason::Replaced.name(volume, assignment),
                )
                .await?;
                in_place(|| rename(&paths.incoming_dir(), &paths.live))?;
            }
        }
        Ok(())
    }

    /// Removes the target's work directories. After a failed move, first restores the target's previous data.
    pub async fn clean_up(
        &self,
        assignment: &MoveAssignment,
        is_moved: bool,
    ) -> Result<Vec<String>, VolumeError> {
        for (volume, paths) in self.all_paths(assignment).await? {
            if !in_place(|| exists(&paths.work))? {
                continue;
            }
            if !is_moved {
                self.roll_back(assignment, volume, &paths).await?;
            }
            let should_remove = !is_moved && in_place(|| exists(&paths.created_marker()))?;
            let work = paths.work.clone();
            blocking(move || disk::remove_dir_all(&work).on_file("remove", &work)).await?;
            if should_remove {
                self.remove_if_empty(volume).await?;
            }
        }
        self.retained_names(assignment, &[RetainReason::Replaced, RetainReason::Unused])
            .await
    }

    async fn roll_back(
        &self,
        assignment: &MoveAssignment,
        volume: &str,
        paths: &VolumePaths,
    ) -> Result<(), VolumeError> {
        // An installed copy is retained, not deleted. If the managers were restored from an old backup, a
        // task may already have written to it.
        if in_place(|| paths.is_installed())? {
            self.ensure_unused(volume, &paths.live).await?;
            self.retain_as(
                volume,
                &paths.live,
                &RetainReason::Unused.name(volume, assignment),
            )
            .await?;
        }
        in_place(|| disk::remove(&paths.complete_marker())).on_file("remove", paths.complete_marker())?;
        let replaced = RetainReason::Replaced.name(volume, assignment);
        if let Some(dir) = self.non_empty_dir(&replaced).await? {
            in_place(|| rename(&dir, &paths.live))?;
        }
        self.remove_if_empty(&replaced).await?;
        recreate_volume_dir(volume, &paths.live)
    }

    /// Renames the source's data, so that tasks can no longer use it.
    pub async fn retain_data(&self, assignment: &MoveAssignment) -> Result<Vec<String>, VolumeError> {
        let reason = if assignment.replication_id.is_some() {
            RetainReason::Newer
        } else {
            RetainReason::Moved
        };
        for (volume, paths) in self.all_paths(assignment).await? {
            let name = reason.name(volume, assignment);
            if self.non_empty_dir(&name).await?.is_none() {
                self.ensure_unused(volume, &paths.live).await?;
                self.retain_as(volume, &paths.live, &name).await?;
            }
            self.remove_if_empty(volume).await?;
        }
        self.retained_names(assignment, &[reason]).await
    }

    /// Renames the data in `live`, if there is any, into the volume or directory `name`. Removes the marker
    /// first, so that later contents of `live` are not mistaken for this data.
    pub async fn retain_as(&self, volume: &str, live: &Path, name: &str) -> Result<(), VolumeError> {
        in_place(|| marker::remove(volume, live))?;
        if !in_place(|| has_data(live))? {
            return Ok(());
        }
        let labels = HashMap::from([(RETAINED_LABEL.to_string(), volume.to_string())]);
        let dir = match is_dir(volume) {
            true => name.to_string(),
            false => self.engine.create_volume(name, labels).await?.mountpoint,
        };
        Ok(in_place(|| rename(live, Path::new(&dir)))?)
    }

    /// Returns the volume's directory, unless it is missing or empty.
    pub async fn non_empty_dir(&self, volume: &str) -> Result<Option<PathBuf>, VolumeError> {
        match self.find(volume).await? {
            Some(found) if in_place(|| has_data(&found.live))? => Ok(Some(found.live)),
            _ => Ok(None),
        }
    }

    /// Removes a Docker volume if it is empty and unused. Containers of old tasks may still refer to the
    /// volume. Those containers are never removed to free the volume, because they hold the logs.
    async fn remove_if_empty(&self, volume: &str) -> Result<(), VolumeError> {
        let Some(found) = self.find(volume).await?.filter(|_| !is_dir(volume)) else {
            return Ok(());
        };
        recreate_volume_dir(volume, &found.live)?;
        if !in_place(|| has_data(&found.live))? {
            self.engine.remove_unused_volume(volume).await?;
        }
        Ok(())
    }

    async fn retained_names(
        &self,
        assignment: &MoveAssignment,
        reasons: &[RetainReason],
    ) -> Result<Vec<String>, VolumeError> {
        let mut names = Vec::new();
        for volume in &assignment.volumes {
            for reason in reasons {
                let name = reason.name(volume, assignment);
                names.extend(self.non_empty_dir(&name).await?.map(|_| name));
            }
        }
        Ok(names)
    }
}

/// Fails if a task's bind mount passes through a symbolic link in the received data. Docker follows such
/// links, so they could give a task any directory of this host.
fn ensure_no_symlink_mounts(
    assignment: &MoveAssignment,
    volume: &str,
    paths: &VolumePaths,
) -> Result<(), VolumeError> {
    if !exists(&paths.incoming_dir())? {
        return Ok(());
    }
    for path in assignment
        .needed_paths
        .iter()
        .filter(|path| is_within(path, volume))
    {
        if has_symlink_component(&paths.incoming_dir(), &path[volume.len()..])? {
            return Err(VolumeError::permanent(format!(
                "a task mounts {path}, which leads through a symbolic link"
            )));
        }
    }
    Ok(())
}

/// Recreates the data directory of a Docker volume, because Docker expects it to exist. A host directory is
/// not recreated, so that a task cannot start on it.
fn recreate_volume_dir(volume: &str, live: &Path) -> Result<(), VolumeError> {
    if !is_dir(volume) {
        in_place(|| fs::create_dir_all(live)).on_file("create", live)?;
    }
    Ok(())
}
