//! Keeps an image's `VOLUME` below a named volume, if the image ships that directory empty. The data is inside the
//! named volume ([`nested_volumes`]), so moves, backups and replication carry it without a record of its own.

mod adoption;
mod dir;
mod empty_starts;
mod images;
mod renames;

use std::path::Path;
use std::time::Duration;

use skep_common::blocking::in_place;
use skep_docker::core::slot_paths;
use skep_docker::engine::Engine;
use skep_docker::engine::create::CreateParams;
use skep_docker::engine::nested_volumes;
use skep_model::{Assignments, TaskAssignment};
use tokio::sync::Mutex;

use self::adoption::{Adoptions, Unadopted};
use self::dir::Dir;
use self::images::Images;
use crate::error::VolumeError;

const RETRY_DELAY: Duration = Duration::from_secs(5);

/// The nested volumes of this node's tasks.
pub struct NestedVolumes {
    images: Images,
    adoptions: Mutex<Adoptions>,
}

impl NestedVolumes {
    pub fn new(engine: Engine) -> NestedVolumes {
        NestedVolumes {
            images: Images::new(engine),
            adoptions: Mutex::default(),
        }
    }

    /// Adds a mount for each nested volume that is kept. `mounts_dir` is the task's directory for mount points. The slot's
    /// directory need not exist before the start, so the Engine can still fill an empty named volume from the image.
    ///
    /// # Errors
    /// A transient error means that the task must wait. The message is meant for users.
    pub async fn add_mounts(
        &self,
        assignments: &Assignments,
        params: &mut CreateParams,
        mounts_dir: &Path,
    ) -> Result<(), VolumeError> {
        let body = &mut params.body;
        let slot = body.labels.as_ref().and_then(nested_volumes::slot_of);
        let (Some(slot), Some(image), Some(host)) = (slot, &body.image, &mut body.host_config) else {
            return Ok(());
        };
        let (image_id, paths) = self.images.engine.image_volumes(image).await?;
        for (index, nested) in nested_volumes::find(host, &paths).into_iter().enumerate() {
            let Some(root) = self.images.root_if_kept(&image_id, &nested).await? else {
                continue;
            };
            let unadopted = self.adopt_all().await?;
            let chosen = in_place(|| renames::choose(assignments, &nested, &root, &slot, &unadopted))?;
            let mount = if self.images.engine.api_minor() >= nested_volumes::SUBPATH_SINCE {
                nested.subpath_mount(&chosen)
            } else {
                let path = slot_paths::mount_point(mounts_dir, index, &chosen);
                in_place(|| dir::create_mount_point(mounts_dir, &path, self.images.root_access()))?;
                nested.bind_mount(&path)
            };
            host.mounts.get_or_insert_default().push(mount);
        }
        Ok(())
    }

    /// Creates the directories that a container is about to mount. An empty one gets the owner and the mode that the
    /// image has, as an empty volume does in Docker. Also checks that no database would start empty.
    ///
    /// # Errors
    /// A transient error means that the task must wait. The message is meant for users.
    pub async fn prepare(
        &self,
        assignments: &Assignments,
        task: &TaskAssignment,
        container_id: &str,
        mounts_dir: &Path,
    ) -> Result<(), VolumeError> {
        let container = match self.images.engine.inspect(container_id).await {
            Err(error) if error.status() == Some(404) => return Ok(()),
            inspected => inspected?,
        };
        let slot = renames::slot_name(task);
        let mut mounts = nested_volumes::of_container(&container);
        let unadopted = match mounts.is_empty() {
            true => Vec::new(),
            false => self.adopt_all().await?,
        };
        if let Some(old) = unadopted.iter().find(|old| old.slot == slot) {
            return Err(old.error());
        }
        mounts.retain(|mount| mount.anonymous.is_none());
        for mount in &mounts {
            // The service that had the data may have stopped since the container was created.
            let chosen =
                in_place(|| renames::choose(assignments, &mount.nested, &mount.root, &slot, &unadopted))?;
            if chosen != mount.slot {
                return Err(VolumeError::permanent(format!(
                    "the next task continues with the data of {chosen}, which needs other mounts"
                )));
            }
        }
        if !task.is_volume_shared {
            empty_starts::check(&self.images, assignments, &container, &mounts, &slot).await?;
        }
        let image_id = container.image.unwrap_or_default();
        for mount in mounts {
            let shipped = self.images.empty_dir(&image_id, &mount.nested.target).await?;
            in_place(|| {
                let path = mount.nested.slots_dir.join(&mount.slot);
                let dir = Dir::open(&mount.root)?.create(&path, self.images.root_access())?;
                if let Some(access) = shipped
                    && dir.is_empty()?
                {
                    dir.set_access(access)?;
                }
                dir.mount_if_expected(&slot_paths::mount_point(mounts_dir, mount.index, &mount.slot))
            })?;
        }
        Ok(())
    }

    /// Adopts the volumes of all tasks, so that the next backup or move has their data. Retries until the Engine has
    /// listed the containers.
    pub async fn adopt_at_start(&self) {
        while let Err(error) = self.adopt_all().await {
            tracing::debug!(error = error.text, "cannot look for anonymous volumes");
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Call this before a container is removed with its anonymous volumes.
    ///
    /// # Errors
    /// Fails if one of them has data that must be kept.
    pub async fn adopt_before_removal(&self, container_id: &str) -> Result<(), VolumeError> {
        if self.adoptions.lock().await.is_complete {
            return Ok(());
        }
        let unadopted = self.adopt_all().await?;
        let own = unadopted.iter().find(|old| old.container_id == container_id);
        own.map_or(Ok(()), |old| Err(old.error()))
    }

    async fn adopt_all(&self) -> Result<Vec<Unadopted>, VolumeError> {
        self.adoptions.lock().await.run(&self.images).await
    }
}
