//! The Engine calls that keep the ledger of pulled images current, and that remove its images.

use std::collections::{BTreeSet, HashMap};

use bollard::models::ImageInspect;
use bollard::query_parameters::{ListImagesOptionsBuilder, RemoveImageOptionsBuilder};
use futures_util::StreamExt;
use skep_host::io::system::now;

use super::{Engine, EngineError, WRITE_TIMEOUT, ignore_not_found, with_timeout};
use crate::core::image_ledger::{Listing, Tags};
use crate::pulled_images::PulledImages;

/// Some Engines list digests or a placeholder among the tags.
pub fn tags<'a>(listed: impl IntoIterator<Item = &'a String>) -> Tags {
    let listed = listed.into_iter();
    listed.filter(|tag| !tag.contains(['@', '<'])).cloned().collect()
}

impl Engine {
    /// Lists the images, and drops those from the ledger that are gone or have a user's tag.
    pub async fn sync_ledger(&self, pulled: &PulledImages) -> Result<Listing, EngineError> {
        let docker = self.client("list", "images")?;
        let start = now();
        let options = ListImagesOptionsBuilder::default().all(true).build();
        let images = self
            .read("list", "images", docker.list_images(Some(options)))
            .await?;
        let listing = Listing::from_iter(
            images
                .iter()
                .map(|image| (image.id.clone(), tags(&image.repo_tags))),
        );
        pulled.with(|ledger| ledger.sync(&listing, start));
        Ok(listing)
    }

    /// Drops each image from the ledger that a user pulls, loads or tags, and signals removals. Returns
    /// when the Engine stops.
    pub async fn follow_image_events(&self, pulled: &PulledImages) -> Result<(), EngineError> {
        let filters = HashMap::from([
            ("type", vec!["image"]),
            ("event", vec!["pull", "load", "tag", "untag", "delete"]),
        ]);
        // The Engine still has its last events from the time when the agent was away.
        let mut events = self.follow(&filters, Some("1"))?;
        while let Some(event) = events.next().await {
            let event = event?;
            if matches!(event.action.as_deref(), Some("untag" | "delete")) {
                pulled.removed.notify_one();
                continue;
            }
            let name = event.actor.and_then(|actor| actor.id).unwrap_or_default();
            if let Some(id) = self.inspect_image(&name).await?.and_then(|image| image.id) {
                pulled.with(|ledger| ledger.on_event(&id, event.time_nano.unwrap_or(i64::MAX)));
                pulled.store().await;
            }
        }
        Ok(())
    }

    /// The ids of the images of all containers, also of stopped ones.
    pub async fn images_of_containers(&self) -> Result<BTreeSet<String>, EngineError> {
        let containers = self.list(true, None).await?;
        Ok(containers
            .into_iter()
            .filter_map(|container| container.image_id)
            .collect())
    }

    /// Removes an image with all its names. Nothing is forced, so the Engine refuses if a container uses it.
    pub async fn remove_image(&self, image: ImageInspect) -> Result<(), EngineError> {
        let names = [image.repo_tags, image.repo_digests]
            .into_iter()
            .flatten()
            .flatten();
        for name in names.chain(image.id) {
            let docker = self.client("remove image", &name)?;
            let options = RemoveImageOptionsBuilder::default().noprune(true).build();
            let call = docker.remove_image(&name, Some(options), None);
            ignore_not_found(
                with_timeout("remove image", &name, WRITE_TIMEOUT, call)
                    .await
                    .map(drop),
            )?;
        }
        Ok(())
    }
}
