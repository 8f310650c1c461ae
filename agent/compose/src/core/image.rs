//! Image names, and the rules for when a tag is pinned to its digest in the registry.

use std::collections::BTreeMap;

use skep_model::{ServiceSpec, image_digest, image_name};

use super::desired_stack::IMAGE_LABEL;

/// When to query the registry, as in `docker stack deploy --resolve-image`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum ResolveImage {
    Always,
    Changed,
    Never,
}

/// Returns the name that the docker CLI sends: with a tag, and without the name of Docker Hub.
pub fn normalize(image: &str) -> String {
    image_name::with_tag(image_name::short(image))
}

/// Returns whether the Compose file names the same image as the existing service. If so, copies that
/// service's digest and platforms into `spec`.
pub fn keep(spec: &mut ServiceSpec, existing: &ServiceSpec) -> bool {
    let is_same = spec.labels.get(IMAGE_LABEL) == existing.labels.get(IMAGE_LABEL);
    let image = &existing.task.container.image;
    // Compare the image too, because `docker service update --image` changes the image but not the label.
    let digest = image.strip_prefix(&spec.task.container.image);
    if !is_same || !digest.is_some_and(|digest| digest.is_empty() || digest.starts_with('@')) {
        return false;
    }
    if image.contains('@') {
        let platforms = existing
            .task
            .placement
            .iter()
            .flat_map(|old| old.platforms.clone());
        image_digest::set(spec, image.clone(), platforms.collect());
    }
    true
}

/// The images for which a request has failed, each with its error.
#[derive(Default)]
pub struct Failures(pub BTreeMap<String, String>);

impl Failures {
    /// Names all images, but only the first error, because the cause is usually the same. `None` if there is none.
    pub fn describe(&self) -> Option<String> {
        let (first, error) = self.0.first_key_value()?;
        let names = Vec::from_iter(self.0.keys().map(String::as_str)).join(", ");
        Some(match self.0.len() {
            1 => format!("{names}: {error}"),
            _ => format!("{names}. For {first}: {error}"),
        })
    }
}
