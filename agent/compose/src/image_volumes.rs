//! Finds the volumes that a service's image declares, so that `core/kept_volumes.rs` can keep them. Only an
//! Engine that has the image knows them, so a missing image is pulled on the manager. Also warns about new
//! volumes that may not get an image's files.

use std::collections::BTreeSet;

use skep_host::say_error;
use skep_model::{Platform, ServiceMode, ServiceSpec};

use crate::core::desired_stack::Report;
use crate::core::image::Failures;
use crate::core::plan::Step;
use crate::core::swarm_state::Swarm;
use crate::core::{image_files, kept_volumes, platforms};
use crate::io::images;

/// The images whose volumes are unknown, because the manager lacks them.
#[derive(Default)]
pub struct MissingImages {
    /// The images that were not pulled, as in a dry run.
    skipped: BTreeSet<String>,
    failed: Failures,
}

impl MissingImages {
    /// Adds one warning for each kind of missing image.
    pub fn warn(self, swarm: &Swarm, report: &mut Report) {
        let node = &swarm.node;
        if !self.skipped.is_empty() {
            report.warn(format!(
                "the plan may miss volumes that these images declare, because {node} lacks them: {}",
                Vec::from_iter(self.skipped).join(", ")
            ));
        }
        if let Some(failures) = self.failed.describe() {
            report.warn_of_danger(format!(
                "{node} cannot pull {failures}. If an image declares a VOLUME, its services may lose that data at each \
                 restart. Check the image's name, pass --with-registry-auth, or list the paths under volumes"
            ));
        }
    }
}

/// Adds a mount for each volume of the service's image. A dry run pulls nothing.
///
/// If the manager lacks the image, this function adds it to `missing`, and keeps the volumes of the deployed
/// service. The service may still run, because other nodes may have the image.
pub async fn keep(spec: &mut ServiceSpec, swarm: &Swarm, is_dry_run: bool, missing: &mut MissingImages) {
    if !kept_volumes::is_enabled(spec) {
        return;
    }
    let image = &spec.task.container.image;
    let has_tasks = !matches!(&spec.mode, Some(ServiceMode::Replicated(mode)) if mode.replicas == Some(0));
    let found = match images::volumes(image).await {
        Ok(paths) => Some(paths),
        Err(_) if is_dry_run || !has_tasks => {
            missing.skipped.insert(image.clone());
            None
        }
        Err(_) if missing.failed.0.contains_key(image) => None,
        Err(_) => {
            let record = |error| missing.failed.0.insert(image.clone(), format!("{error:#}"));
            pull(spec, swarm).await.map_err(record).ok()
        }
    };
    let paths = found.unwrap_or_else(|| {
        let existing = swarm.service(&spec.name).into_iter();
        let kept = existing.flat_map(|service| kept_volumes::mounts(&service.spec));
        kept.map(|mount| mount.target.clone()).collect()
    });
    let mut kept = Vec::new();
    for path in &paths {
        if !is_left_to_node(spec, swarm, path).await {
            kept.push(path.as_str());
        }
    }
    kept_volumes::add(spec, kept);
}

/// Whether the task's node keeps the image's volume at `path` inside the named volume above it. That data, unlike a kept
/// volume, outlasts the service. A deployed service goes on with what it has.
async fn is_left_to_node(spec: &ServiceSpec, swarm: &Swarm, path: &str) -> bool {
    match swarm.service(&spec.name) {
        Some(deployed) if kept_volumes::is_nested(&deployed.spec, path) => true,
        Some(deployed) if kept_volumes::is_mounted(&deployed.spec, path) => false,
        _ if !kept_volumes::may_nest(spec, swarm, path) => false,
        _ => images::is_empty_volume(&spec.task.container.image, path)
            .await
            .unwrap_or_else(|error| {
                say_error!(
                    "Cannot read {path} in {}, so it gets a volume of its own: {error:#}",
                    spec.task.container.image
                );
                false
            }),
    }
}

/// Warns about each [late mount](image_files::LateMount), unless its image has nothing at the mount's target.
pub async fn warn_about_late_mounts(steps: &[Step], swarm: &Swarm, report: &mut Report) {
    let services = Vec::from_iter(steps.iter().map(|step| &step.service));
    for mount in image_files::late_mounts(&services, swarm) {
        match images::has_path(mount.image, mount.target).await {
            Ok(false) => {}
            Ok(true) => report.warn_of_danger(mount.warning()),
            Err(error) => report.warn(format!(
                "{}. The image may have no such path, but it cannot be checked: {error:#}",
                mount.warning()
            )),
        }
    }
}

/// Pulls the service's image, and returns its volumes.
async fn pull(spec: &ServiceSpec, swarm: &Swarm) -> anyhow::Result<Vec<String>> {
    let container = &spec.task.container;
    say_error!("Pulling {} on {}", container.image, swarm.node);
    let listed: &[Platform] = spec
        .task
        .placement
        .as_ref()
        .map_or(&[], |placement| &placement.platforms);
    let is_foreign = swarm
        .platform()
        .is_some_and(|own| !platforms::covers(listed, own));
    let platform = listed.first().filter(|_| is_foreign);
    images::pull(&container.image, platform, container.registry_auth.as_deref()).await?;
    images::volumes(&container.image).await
}
