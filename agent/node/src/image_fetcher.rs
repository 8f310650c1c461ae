//! Fetches images that are in no registry from other nodes, and removes them when they are no longer needed.
//! A manager relays each transfer, and refuses an image that is not assigned to this node.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use rand::seq::IteratorRandom;
use skep_api::ImageStore;
use skep_host::error_format::chain;
use skep_manager::{ClientError, NodeClient};
use skep_model::desired_state::DesiredState;
use skep_model::{LocalImage, PeerAssignment};
use skep_orchestrator::local_image::FETCH_FAILED;
use skep_volume::{FetchImage, VolumeError};
use tokio::sync::{Mutex, watch};

use crate::image_cleanup::ImageCleanup;

/// Max number of random nodes to try after the nodes that should have the image. Any node may still have a
/// copy from an earlier task.
const MAX_OTHER_SOURCES: usize = 8;
/// Max number of failed source nodes that an error message lists.
const MAX_REASONS: usize = 3;
/// Interval between scans for unneeded images, and the shorter one for a full disk.
const CLEANUP_INTERVAL: Duration = Duration::from_secs(3600);
const URGENT_INTERVAL: Duration = Duration::from_secs(300);

#[derive(Debug)]
pub struct FetchError {
    pub message: String,
    /// Whether a node that has the image is up, and only the connection to it has failed or timed out.
    pub is_transient: bool,
}

fn permanent(message: String) -> FetchError {
    FetchError {
        message,
        is_transient: false,
    }
}

pub struct ImageFetcher {
    store: ImageStore,
    client: Arc<NodeClient>,
    desired: watch::Receiver<DesiredState>,
    /// Held during a transfer, so that tasks that share an image fetch it only once.
    transfer: Mutex<()>,
}

impl ImageFetcher {
    pub fn new(
        engine_socket: &Path,
        client: Arc<NodeClient>,
        desired: watch::Receiver<DesiredState>,
    ) -> Self {
        ImageFetcher {
            store: ImageStore::new(engine_socket.to_path_buf()),
            client,
            desired,
            transfer: Mutex::new(()),
        }
    }

    /// The nodes to try, in order.
    fn sources(&self, image: &LocalImage) -> Vec<PeerAssignment> {
        let desired = self.desired.borrow().clone();
        let peers = &desired.assignments.peers;
        let mut sources = Vec::from_iter(image.nodes.iter().filter_map(|id| peers.get(id)));
        let others = peers
            .values()
            .filter(|peer| peer.ready && !image.nodes.contains(&peer.node_id));
        sources.extend(others.sample(&mut rand::rng(), MAX_OTHER_SOURCES));
        sources.retain(|peer| peer.node_id != desired.node_id);
        sources.into_iter().cloned().collect()
    }

    /// Makes sure that the Engine has the image.
    pub async fn try_fetch(&self, tag: &str, image: &LocalImage) -> Result<(), FetchError> {
        let _transfer = self.transfer.lock().await;
        let adopted = self.store.adopt(&image.reference, tag).await;
        if adopted.map_err(|error| permanent(format!("{FETCH_FAILED} {tag}: {error}")))? {
            return Ok(());
        }
        let mut reasons = Vec::new();
        let mut is_transient = false;
        for source in self.sources(image) {
            let Err(error) = self.fetch_from(&source, image).await else {
                return Ok(());
            };
            is_transient |= error.is_transient;
            reasons.push(format!("from {}: {}", source.hostname, error.message));
        }
        reasons.truncate(MAX_REASONS);
        if reasons.is_empty() {
            return Err(permanent(format!("{FETCH_FAILED} {tag}: no other node has it")));
        }
        let message = format!("{FETCH_FAILED} {tag} {}", reasons.join("; "));
        Err(FetchError {
            message,
            is_transient,
        })
    }

    async fn fetch_from(&self, source: &PeerAssignment, image: &LocalImage) -> Result<(), FetchError> {
        let reference = image.reference.as_str();
        if !source.ready {
            return Err(permanent("the node is down".to_string()));
        }
        let stream = match self.client.open_image_relay(reference, source).await {
            Ok(stream) => stream,
            Err(ClientError::Unreachable { last }) => {
                return Err(FetchError {
                    message: format!("no connection through manager {last}"),
                    is_transient: image.nodes.contains(&source.node_id),
                });
            }
            Err(error) => return Err(permanent(chain(&error))),
        };
        tracing::info!(reference, source = source.hostname, "fetching an image");
        let fetched = self.store.fetch(stream, image).await;
        fetched.map_err(|error| permanent(error.message))
    }

    /// Removes the images that the managers no longer assign to this node. Never returns.
    pub async fn remove_unneeded(self, cleanup: ImageCleanup) {
        let unneeded = || async {
            let stored = self.store.list().await?;
            if stored.is_empty() {
                return Ok(BTreeSet::new());
            }
            let needed = self.client.list_images().await?;
            let references = stored.into_iter().map(|(reference, _)| reference);
            Ok(references
                .filter(|reference| !needed.contains(reference))
                .collect())
        };
        let store = &self.store;
        let remove = |reference: String| async move {
            if let Err(error) = store.remove(&reference).await {
                tracing::info!(reference, error = error.message, "an unneeded image stays");
            }
        };
        clean_up(unneeded, remove, || cleanup.is_needed()).await;
    }
}

#[async_trait]
impl FetchImage for ImageFetcher {
    async fn fetch(&self, tag: &str, image: &LocalImage) -> Result<(), VolumeError> {
        let fetched = self.try_fetch(tag, image).await;
        fetched.map_err(|error| VolumeError::permanent(error.message))
    }
}

/// Removes an image once `unneeded` has returned it in two consecutive scans. One scan is not enough, because
/// a manager copies an image to the node before it stores the service that needs the image.
async fn clean_up<U, R, F>(
    unneeded: impl Fn() -> U,
    remove: impl Fn(String) -> R,
    is_disk_full: impl Fn() -> F,
) where
    F: Future<Output = bool>,
    U: Future<Output = anyhow::Result<BTreeSet<String>>>,
    R: Future<Output = ()>,
{
    let mut previous = BTreeSet::new();
    loop {
        for _ in 0..CLEANUP_INTERVAL.as_secs() / URGENT_INTERVAL.as_secs() {
            tokio::time::sleep(URGENT_INTERVAL).await;
            if is_disk_full().await {
                break;
            }
        }
        let current = unneeded().await.unwrap_or_else(|error| {
            tracing::warn!(error = format!("{error:#}"), "search for unneeded images");
            BTreeSet::new()
        });
        for reference in current.intersection(&previous) {
            remove(reference.clone()).await;
        }
        previous = current;
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::future::ready;

    use anyhow::Context;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn image_is_removed_after_two_scans_find_it_unused() {
        let searches = [Some("deployed old"), Some("old unsure"), None, Some("unsure")];
        let searches = RefCell::new(searches.into_iter());
        let unneeded = || {
            let found = searches.borrow_mut().next().flatten().context("no manager");
            ready(found.map(|names| names.split(' ').map(String::from).collect()))
        };
        let removed = RefCell::new(Vec::new());
        let remove = |reference| {
            removed.borrow_mut().push(reference);
            ready(())
        };
        let cleaning = clean_up(unneeded, remove, || ready(false));
        tokio::time::timeout(CLEANUP_INTERVAL * 10, cleaning)
            .await
            .unwrap_err();
        assert_eq!(removed.into_inner(), ["old"]);
    }
}
