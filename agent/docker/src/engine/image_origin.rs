//! Tells whether an image on this node came from the registry that its name refers to.

use bollard::models::ImageInspect;
use skep_model::image_name::repository;

/// containerd's image store gives this annotation to the images from `docker load`.
const LOADED_ANNOTATION: &str = "io.containerd.image.name";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// The image was pulled from its repository, or pushed to it.
    Registry,
    /// The image was built, loaded or renamed on this node.
    Node,
}

/// Returns the origin of the image that has this name.
///
/// The classic store lists a repository in `RepoDigests` only after a pull or a push. containerd's store lists
/// the repository of every tag. A built image looks like a pulled one there, unless the Engine reports `Identity`.
pub(super) fn origin(name: &str, image: &ImageInspect) -> Origin {
    let mut digests = image.repo_digests.iter().flatten();
    let is_listed = digests.any(|digest| repository(digest) == repository(name));
    let annotations = image
        .descriptor
        .as_ref()
        .and_then(|descriptor| descriptor.annotations.as_ref());
    let is_loaded = annotations.is_some_and(|all| all.contains_key(LOADED_ANNOTATION));
    let identity = image.identity.as_ref();
    let is_pulled = identity.is_some_and(|identity| identity.pull.iter().flatten().next().is_some());
    let is_built = identity.is_some_and(|identity| identity.build.iter().flatten().next().is_some());
    match is_listed && (is_pulled || !is_loaded && !is_built) {
        true => Origin::Registry,
        false => Origin::Node,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_an_image_of_the_named_repository_is_from_a_registry() {
        let web = json!(["web@sha256:00"]);
        let loaded = json!({"annotations": {LOADED_ANNOTATION: "docker.io/library/web:1"}});
        for (name, image, expected) in [
            ("web", json!({"RepoDigests": web}), Origin::Registry),
            (
                "docker.io/library/web:1",
                json!({"RepoDigests": web}),
                Origin::Registry,
            ),
            (
                "reg:5000/web",
                json!({"RepoDigests": ["reg:5000/web@sha256:00"]}),
                Origin::Registry,
            ),
            (
                "web",
                json!({"RepoDigests": web, "Descriptor": {}}),
                Origin::Registry,
            ),
            ("web", json!({"RepoDigests": []}), Origin::Node),
            ("renamed", json!({"RepoDigests": web}), Origin::Node),
            (
                "web",
                json!({"RepoDigests": web, "Descriptor": loaded}),
                Origin::Node,
            ),
            (
                "web",
                json!({"RepoDigests": web, "Identity": {"Build": [{}]}}),
                Origin::Node,
            ),
            (
                "web",
                json!({"RepoDigests": web, "Identity": {"Build": [{}], "Pull": [{}]}}),
                Origin::Registry,
            ),
        ] {
            let inspected = serde_json::from_value(image.clone()).unwrap();
            assert_eq!(origin(name, &inspected), expected, "{name}: {image}");
        }
    }
}
