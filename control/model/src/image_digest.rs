//! Pins a service's image to its digest in the registry, as the docker CLI does.

use serde::Deserialize;

use crate::{Platform, ServiceSpec};

/// The response to `GET /distribution/IMAGE/json`.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Distribution {
    descriptor: Descriptor,
    platforms: Option<Vec<ImagePlatform>>,
}

#[derive(Deserialize)]
struct Descriptor {
    digest: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct ImagePlatform {
    architecture: String,
    os: String,
}

/// Pins `image` to its digest, and restricts the service to the image's platforms.
pub fn pin(spec: &mut ServiceSpec, distribution: &Distribution) {
    let mut platforms = Vec::new();
    for ImagePlatform { architecture, os } in distribution.platforms.iter().flatten() {
        let platform = Platform {
            // Leave the architecture empty for `arm`. Nodes report it with a variant, such as `armv7l`, so
            // plain `arm` would match no node (moby/swarmkit#2294).
            architecture: if architecture == "arm" { "" } else { architecture }.to_string(),
            os: os.clone(),
        };
        // Attestations have an unknown platform.
        if os != "unknown" && !platforms.contains(&platform) {
            platforms.push(platform);
        }
    }
    let image = match &spec.task.container.image {
        image if image.contains('@') => image.clone(),
        image => format!("{image}@{}", distribution.descriptor.digest),
    };
    set(spec, image, platforms);
}

pub fn set(spec: &mut ServiceSpec, image: String, platforms: Vec<Platform>) {
    spec.task.container.image = image;
    let placement = spec.task.placement.get_or_insert_default();
    // The Compose key `platform` takes precedence over the image's platforms.
    if placement.platforms.is_empty() {
        placement.platforms = platforms;
    }
}
