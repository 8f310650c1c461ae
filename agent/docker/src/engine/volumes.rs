//! Finds, creates and removes Docker volumes for moves, and finds the running containers that use a
//! directory. Also finds out whether the volumes of a task are really local.

use std::collections::HashMap;
use std::path::{Path, PathBuf};

use bollard::models::{ContainerSummary, Volume, VolumeCreateRequest};
use bollard::query_parameters::{ListVolumesOptions, RemoveVolumeOptions};
use skep_common::blocking::blocking;
use skep_model::Mount;

use super::container_state::is_task;
use super::containers::container_name;
use super::create::{CreateParams, label};
use super::{Engine, EngineError, PLUGIN_TIMEOUT, WRITE_TIMEOUT, if_exists, ignore_not_found, with_timeout};

/// A running container, and the paths of the host that it has mounted.
pub struct MountUser {
    pub name: String,
    pub is_task: bool,
    sources: Vec<PathBuf>,
}

impl MountUser {
    /// Whether the container has mounted the directory, or something inside it.
    pub fn uses(&self, dir: &Path) -> bool {
        self.sources.iter().any(|source| source.starts_with(dir))
    }
}

impl Engine {
    pub async fn volumes(&self) -> Result<Vec<Volume>, EngineError> {
        let docker = self.client("list", "volumes")?;
        let listed = with_timeout(
            "list",
            "volumes",
            PLUGIN_TIMEOUT,
            docker.list_volumes(None::<ListVolumesOptions>),
        )
        .await?;
        Ok(listed.volumes.unwrap_or_default())
    }

    /// Finds a volume that is local, or that a container uses. Returns `None` for other volumes.
    ///
    /// The Engine looks for an unknown name in every plugin, and locks the name meanwhile (moby
    /// volume/service/store.go `getVolume`). So this function inspects only names that the Engine knows, and
    /// a dead plugin delays only the lookup of its own volumes.
    pub async fn volume(&self, name: &str) -> Result<Option<Volume>, EngineError> {
        if !self.may_be_local(name).await? && self.list(true, Some(("volume", name))).await?.is_empty() {
            return Ok(None);
        }
        self.volume_in_any_driver(name).await
    }

    /// Returns false if the `local` driver certainly has no volume of this name. Calls no plugin.
    pub async fn may_be_local(&self, name: &str) -> Result<bool, EngineError> {
        let cached = self.data_root.borrow().clone();
        if let Some(data_root) = cached
            && may_have_volume(&data_root, name).await
        {
            return Ok(true);
        }
        // The Engine may have restarted with another data root.
        Ok(may_have_volume(&self.info().await?.data_root, name).await)
    }

    /// Finds a volume of any driver. Returns `None` if it does not exist. That result takes 15 s for each
    /// plugin that does not respond.
    pub async fn volume_in_any_driver(&self, name: &str) -> Result<Option<Volume>, EngineError> {
        let docker = self.client("inspect volume", name)?;
        if_exists(
            with_timeout(
                "inspect volume",
                name,
                PLUGIN_TIMEOUT,
                docker.inspect_volume(name),
            )
            .await,
        )
    }

    /// Adds the label [`label::NON_LOCAL_DATA`] to `params` if the task's volumes only seem to be local. That
    /// is the case if every volume that `mounts` declares as local already exists on this node with another
    /// driver, or with driver options.
    pub async fn mark_data_elsewhere(
        &self,
        mounts: &[Mount],
        params: &mut CreateParams,
    ) -> Result<(), EngineError> {
        let local = mounts.iter().filter(|mount| mount.is_local_volume());
        let targets: Vec<&String> = local.map(|mount| &mount.target).collect();
        // Take the volume names from the create request, where their templates are expanded.
        let expanded = params
            .body
            .host_config
            .iter()
            .flat_map(|host| host.mounts.iter().flatten());
        let names: Vec<String> = expanded
            .filter(|mount| {
                mount
                    .target
                    .as_ref()
                    .is_some_and(|target| targets.contains(&target))
            })
            .filter_map(|mount| mount.source.clone())
            .collect();
        for name in &names {
            let volume = self.volume_in_any_driver(name).await?;
            if volume.is_none_or(|volume| is_local(&volume)) {
                return Ok(());
            }
        }
        if !names.is_empty() {
            let labels = params.body.labels.get_or_insert_default();
            labels.insert(label::NON_LOCAL_DATA.to_string(), "true".to_string());
        }
        Ok(())
    }

    /// Creates a local volume. If the volume exists, the Engine leaves it as it is.
    pub async fn create_volume(
        &self,
        name: &str,
        labels: HashMap<String, String>,
    ) -> Result<Volume, EngineError> {
        let docker = self.client("create volume", name)?;
        let request = VolumeCreateRequest {
            name: Some(name.to_string()),
            driver: Some("local".to_string()),
            labels: Some(labels),
            ..VolumeCreateRequest::default()
        };
        with_timeout(
            "create volume",
            name,
            WRITE_TIMEOUT,
            docker.create_volume(request),
        )
        .await
    }

    /// Removes a volume, unless a container refers to it. A stopped container counts, too.
    pub async fn remove_unused_volume(&self, name: &str) -> Result<(), EngineError> {
        let docker = self.client("remove volume", name)?;
        let call = docker.remove_volume(name, None::<RemoveVolumeOptions>);
        match with_timeout("remove volume", name, WRITE_TIMEOUT, call).await {
            Err(error) if error.status() == Some(409) => Ok(()),
            other => ignore_not_found(other),
        }
    }

    /// Lists the running containers with their mounts.
    pub async fn mount_users(&self) -> Result<Vec<MountUser>, EngineError> {
        let user = |container: ContainerSummary| MountUser {
            name: container_name(&container).unwrap_or_default(),
            is_task: is_task(&container),
            sources: container
                .mounts
                .into_iter()
                .flatten()
                .filter_map(|mount| mount.source.map(PathBuf::from))
                .collect(),
        };
        Ok(self.list(false, None).await?.into_iter().map(user).collect())
    }

    /// The name of a running container that may write to a parent of the directory. A container that may
    /// write to `/` does not count, because it controls the host anyway.
    pub async fn find_parent_writer(&self, dir: &Path) -> Result<Option<String>, EngineError> {
        let is_parent =
            |source: &str| source != "/" && dir.ancestors().skip(1).any(|parent| parent == Path::new(source));
        let is_writer = |container: &&ContainerSummary| {
            let mut mounts = container.mounts.iter().flatten();
            mounts.any(|mount| mount.rw != Some(false) && mount.source.as_deref().is_some_and(is_parent))
        };
        Ok(self
            .list(false, None)
            .await?
            .iter()
            .find(is_writer)
            .map(|container| container_name(container).unwrap_or_default()))
    }
}

/// Whether the directory of the local volume `name` exists, or cannot be checked.
async fn may_have_volume(data_root: &Path, name: &str) -> bool {
    let volumes = data_root.join("volumes");
    let dir = volumes.join(name);
    blocking(move || !volumes.is_dir() || dir.try_exists().unwrap_or(true)).await
}

/// Whether the volume's data exists only on this node.
pub fn is_local(volume: &Volume) -> bool {
    volume.driver == "local" && volume.options.is_empty()
}
