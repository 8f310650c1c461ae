//! Reads an image's `VOLUME` paths, and finds out which of these directories the image ships empty.

use std::collections::{BTreeMap, HashMap};
use std::path::PathBuf;

use bollard::models::{ContainerCreateBody, ContainerSummary, HostConfig};

use super::create::{CreateParams, label};
use super::{Engine, EngineError};

/// The name of the container that shows an image's volumes. With one name, each probe removes the container that an
/// interrupted probe has left.
const PROBE: &str = "skep-image-probe";

impl Engine {
    /// Returns the image's id and its `VOLUME` paths.
    pub async fn image_volumes(&self, image: &str) -> Result<(String, Vec<String>), EngineError> {
        let found = self.inspect_present_image(image).await?;
        let volumes = found.config.and_then(|config| config.volumes);
        Ok((found.id.unwrap_or_default(), volumes.unwrap_or_default()))
    }

    /// Lets the Engine fill new volumes from the image, and calls `read` with their directories, by `VOLUME` path. The
    /// Engine does that only for a container, so this creates one, and removes it without starting it. Calls must not
    /// overlap.
    pub async fn probe_image_volumes<T>(
        &self,
        image: &str,
        read: impl FnOnce(BTreeMap<PathBuf, PathBuf>) -> T,
    ) -> Result<T, EngineError> {
        self.remove(PROBE).await?;
        let body = ContainerCreateBody {
            image: Some(image.to_string()),
            cmd: Some(vec!["true".to_string()]),
            // An image that was made from a task's container has the task's labels.
            labels: Some(HashMap::from([(label::TASK_ID.to_string(), String::new())])),
            host_config: Some(HostConfig {
                network_mode: Some("none".to_string()),
                ..HostConfig::default()
            }),
            ..ContainerCreateBody::default()
        };
        let params = CreateParams {
            name: PROBE.to_string(),
            body,
            connect: Vec::new(),
        };
        let id = self.create(params).await?;
        let result = self.inspect(&id).await.map(|probe| {
            let mounts = probe.mounts.into_iter().flatten();
            let dirs = mounts.filter_map(|mount| Some((mount.destination?.into(), mount.source?.into())));
            read(dirs.collect())
        });
        self.remove(&id).await?;
        result
    }

    /// Returns the list entries of the tasks' containers, including stopped ones.
    pub async fn task_summaries(&self) -> Result<Vec<ContainerSummary>, EngineError> {
        self.list(true, Some(("label", label::TASK_ID))).await
    }
}
