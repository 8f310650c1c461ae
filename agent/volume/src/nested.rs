//! Keeps an image's `VOLUME` below a named volume, if the image ships that directory empty. The data is inside the
//! named volume ([`nested_volumes`]), so moves, backups and replication carry it without a record of its own.

mod adoption;
mod dir;
mod images;
mod renames;

use std::time::Duration;

use skep_common::blocking::in_place;
use skep_docker::engine::Engine;
use skep_docker::engine::create::CreateParams;
use skep_docker::engine::nested_volumes;
use skep_model::Assignments;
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

    /// Adds a mount for each nested volume that is kept.
    ///
    /// # Errors
    /// A transient error means that the task must wait. The message is meant for users.
    pub async fn add_mounts(
        &self,
        assignments: &Assignments,
        params: &mut CreateParams,
    ) -> Result<(), VolumeError> {
        let body = &mut params.body;
        let slot = body.labels.as_ref().and_then(nested_volumes::slot_of);
        let (Some(slot), Some(image), Some(host)) = (slot, &body.image, &mut body.host_config) else {
            return Ok(());
        };
        let (image_id, paths) = self.images.engine.image_volumes(image).await?;
        for nested in nested_volumes::find(host, &paths) {
            let Some(root) = self.images.root_if_kept(&image_id, &nested).await? else {
                continue;
            };
            let unadopted = self.adopt_all().await?;
            let chosen = in_place(|| renames::choose(assignments, &nested, &root, &slot, &unadopted))?;
            nested.mount(host, &root, &chosen, self.images.engine.api_minor());
        }
        Ok(())
    }

    /// Creates the directories that a container is about to mount. An empty one gets the owner and the mode that the
    /// image has, as an empty volume does in Docker.
    ///
    /// # Errors
    /// A transient error means that the task must wait. The message is meant for users.
    pub async fn prepare(&self, container_id: &str) -> Result<(), VolumeError> {
        let container = match self.images.engine.inspect(container_id).await {
            Err(error) if error.status() == Some(404) => return Ok(()),
            inspected => inspected?,
        };
        let mut mounts = nested_volumes::of_container(&container);
        if mounts.is_empty() {
            return Ok(());
        }
        let unadopted = self.adopt_all().await?;
        let slot = container
            .config
            .and_then(|config| nested_volumes::slot_of(&config.labels?));
        if let Some(old) = unadopted.iter().find(|old| Some(&old.slot) == slot.as_ref()) {
            return Err(old.error());
        }
        let image_id = container.image.unwrap_or_default();
        mounts.retain(|mount| mount.anonymous.is_none());
        for mount in mounts {
            let shipped = self.images.empty_dir(&image_id, &mount.nested.target).await?;
            in_place(|| {
                let path = mount.nested.slots_dir.join(&mount.slot);
                let dir = Dir::open(&mount.root)?.create(&path, self.images.root_access())?;
                match shipped {
                    Some(access) if dir.is_empty()? => dir.set_access(access),
                    _ => Ok(()),
                }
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
