//! Removes images that Skep has pulled, when their disk fills up. `agent/docker/src/core/image_ledger.rs` says
//! which images are Skep's, and the managers say which of those a service needs.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use nix::sys::statvfs::statvfs;
use skep_common::blocking::blocking;
use skep_docker::engine::Engine;
use skep_docker::engine::image_removal::tags;
use skep_docker::pulled_images::PulledImages;
use skep_host::error_format::chain;
use skep_host::io::system::now;
use skep_manager::NodeClient;
use skep_model::desired_state::DesiredState;
use skep_model::{Assignments, SECOND};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

/// The usage in percent above which images are removed, and the one below which that ends.
const HIGH_PERCENT: u64 = 85;
const LOW_PERCENT: u64 = 80;
/// The disk is also measured after each pull.
const INTERVAL: Duration = Duration::from_secs(30);
/// The resolution of the time of an image's last use. It limits the writes of the ledger.
const USE_STEP: i64 = 3600 * SECOND;

#[derive(Clone)]
pub struct ImageCleanup {
    pub engine: Engine,
    pub client: Arc<NodeClient>,
    pub desired: watch::Receiver<DesiredState>,
}

fn task_images(assignments: &Assignments) -> BTreeSet<&str> {
    let tasks = assignments.tasks.values();
    tasks.map(|task| task.spec.container.image.as_str()).collect()
}

impl ImageCleanup {
    /// Runs while the node is in a swarm.
    pub async fn run(self) {
        let Some(pulled) = self.engine.pulled_images() else {
            return;
        };
        let follow_events = async {
            loop {
                if let Err(error) = self.engine.follow_image_events(pulled).await {
                    tracing::debug!(error = %chain(&error), "follow the events of images");
                }
                sleep(INTERVAL).await;
            }
        };
        let watch_disk = async {
            loop {
                // The timeout only sets the interval.
                timeout(INTERVAL, pulled.pulled.notified()).await.ok();
                let assignments = self.desired.borrow().assignments.clone();
                pulled
                    .with(|ledger| ledger.mark_used(&task_images(&assignments), now() / USE_STEP * USE_STEP));
                if self.is_needed().await {
                    self.make_room(LOW_PERCENT).await;
                }
                pulled.store().await;
            }
        };
        tokio::join!(follow_events, watch_disk);
    }

    /// Whether the cleanup is on, and a disk is too full.
    pub async fn is_needed(&self) -> bool {
        self.is_on() && self.used_percent().await >= HIGH_PERCENT
    }

    fn is_on(&self) -> bool {
        let desired = self.desired.borrow();
        desired.complete
            && desired
                .assignments
                .swarm
                .as_ref()
                .is_some_and(|swarm| swarm.cleans_images)
    }

    /// The usage of the fullest disk with images, as `df` computes it, rounded down.
    async fn used_percent(&self) -> u64 {
        let engine = self.engine.clone();
        let measure = move || {
            let disks = engine.image_directories().into_iter();
            let percents = disks.filter_map(|dir| {
                let disk = statvfs(&dir).ok()?;
                let used = disk.blocks().saturating_sub(disk.blocks_free());
                (used * 100).checked_div(used + disk.blocks_available())
            });
            percents.max().unwrap_or(0)
        };
        blocking(measure).await
    }

    /// Removes images until the usage is below `percent`. Returns whether it is.
    pub async fn make_room(&self, percent: u64) -> bool {
        if let Some(pulled) = self.engine.pulled_images()
            && self.is_on()
            && self.used_percent().await >= percent
            && let Err(error) = self.remove_until(pulled, percent).await
        {
            tracing::warn!(error = format!("{error:#}"), "remove old images");
        }
        self.used_percent().await < percent
    }

    async fn remove_until(&self, pulled: &PulledImages, percent: u64) -> anyhow::Result<()> {
        let start = now();
        let repositories = pulled.with(|ledger| ledger.repositories());
        if repositories.is_empty() {
            return Ok(());
        }
        self.engine.sync_ledger(pulled).await?;
        let mut candidates = pulled.with(|ledger| ledger.removal_order(start));
        let in_use = self.engine.images_of_containers().await?;
        candidates.retain(|id| !in_use.contains(id));
        if candidates.is_empty() {
            return Ok(());
        }
        for name in self
            .client
            .list_needed_images(Vec::from_iter(repositories))
            .await?
        {
            let needed = self.engine.inspect_image(&name).await?.and_then(|image| image.id);
            candidates.retain(|id| Some(id) != needed.as_ref());
        }
        for id in candidates {
            if self.used_percent().await < percent {
                break;
            }
            let Some(image) = self.engine.inspect_image(&id).await? else {
                continue;
            };
            // A task may have been assigned since the managers responded.
            let assignments = self.desired.borrow().assignments.clone();
            let tags = tags(image.repo_tags.iter().flatten());
            if pulled.with(|ledger| ledger.may_remove(&id, &tags, &task_images(&assignments))) {
                tracing::info!(id, names = ?image.repo_digests, "removing an old image");
                if let Err(error) = self.engine.remove_image(image).await {
                    tracing::info!(id, error = %chain(&error), "an old image stays");
                }
            }
        }
        Ok(())
    }
}
