//! Decides whether a service gets a local image, which is an image that is in no registry. Also chooses
//! between this manager's build and the image that the service already has.

use serde_json::Value;
use skep_model::image_name;
use skep_model::{InvalidValue, LocalImage, NodeId, Service, ServiceSpec, Timestamp, invalid};
use skep_orchestrator::local_image::{LABEL, PREFIX, reference};
use skep_orchestrator::{labels, service_defaults};

use super::local_image_digest::ImageConfig;

/// Where a request's image comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Source {
    Registry,
    /// The service keeps its image, even if the tag now points to another image.
    Unchanged,
    /// Use this manager's image if it was built here and no registry has the tag. Otherwise use the registry.
    Detect,
    /// Always use this manager's image.
    Local,
}

/// How the client has produced a request's spec.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// The client has built the full spec, as `docker stack deploy` does.
    Built,
    /// `docker service update` has edited the stored spec.
    Update,
    /// Another client, such as `docker service scale`, has edited the stored spec.
    Edit,
}

/// Returns the service's local image, if `spec` names the same tag.
pub fn previous<'a>(spec: &ServiceSpec, old: Option<&'a Service>) -> Option<&'a LocalImage> {
    let container = &old?.spec.task.container;
    let image = container.local_image.as_deref();
    image.filter(|_| container.image == spec.task.container.image)
}

/// Whether the existing service `old` pulls its image from a registry, under the tag that `spec` names. The
/// digest in `old` is ignored, because the Docker CLI sends no digest while the registry is unavailable.
pub fn was_pulled(spec: &ServiceSpec, old: Option<&Service>) -> bool {
    old.is_some_and(|old| {
        let container = &old.spec.task.container;
        container.local_image.is_none()
            && image_name::without_digest(&container.image) == spec.task.container.image
    })
}

/// Decides where the image of `spec` comes from.
///
/// # Errors
/// Fails if the service's labels request a local image, but the image name is not a tag.
pub fn source(spec: &ServiceSpec, origin: Origin, old: Option<&Service>) -> Result<Source, InvalidValue> {
    let name = &spec.task.container.image;
    let label = labels::flag(&spec.labels, LABEL);
    let same = old.filter(|old| {
        old.spec.task.container.image == *name && labels::flag(&old.spec.labels, LABEL) == label
    });
    if same.is_some_and(|old| keeps_image(spec, origin, old)) {
        return Ok(Source::Unchanged);
    }
    let is_tag = !name.is_empty() && !image_name::is_pinned(name);
    match label {
        Some(true) if is_tag => Ok(Source::Local),
        Some(true) => Err(invalid!(
            "{LABEL}=true needs a tag, but the image is {name:?}: if Docker added the digest, use --no-resolve-image or --resolve-image never"
        )),
        None if is_tag && image_name::registry(name).is_none() && !name.starts_with("skep-builtin:") => {
            Ok(Source::Detect)
        }
        _ => Ok(Source::Registry),
    }
}

/// Whether the service keeps its current image, although the tag may point to a newer build.
///
/// A request does not show whether the user passed `--image` with the same tag. Two kinds of request are
/// therefore taken to ask for the newer build: an [`Origin::Update`] that changes nothing, and an update with
/// `--force`. Other edits must not deploy a new build as a side effect.
fn keeps_image(spec: &ServiceSpec, origin: Origin, old: &Service) -> bool {
    let [new, stored] = [spec, &old.spec].map(|spec| {
        let mut spec = spec.clone();
        service_defaults::insert(&mut spec);
        // Clear the fields that only a stored spec has, so that they do not count as differences.
        let container = &mut spec.task.container;
        container.registry_auth = None;
        container.local_image = None;
        for reference in container.secrets.iter_mut().chain(&mut container.configs) {
            reference.revision = 0;
        }
        spec
    });
    // After a migration from Docker Swarm, deploying the unchanged stack must not replace any task. An
    // imported service therefore keeps its image if its task spec is unchanged.
    let is_imported = old.import.is_some() && old.spec.task.container.local_image.is_none();
    let is_other_edit = origin == Origin::Edit || (origin == Origin::Update && new != stored);
    (is_other_edit && new.task.force_update == stored.task.force_update)
        || (is_imported && new.task == stored.task)
}

/// Whether an inspected image may have been built on this node. Returns false for an image from
/// `docker load`, because users load such images on every node themselves. In Docker's containerd image
/// store, pulled and built images look the same, so both return true. The caller must ask the registry to
/// tell them apart.
pub fn may_be_built(image: &Value) -> bool {
    match image["Descriptor"].as_object() {
        Some(_) => image["Descriptor"]["annotations"]["io.containerd.image.name"].is_null(),
        None => image["RepoDigests"][0].is_null() && tagged_at(image).is_some(),
    }
}

fn tagged_at(image: &Value) -> Option<Timestamp> {
    let time = image["Metadata"]["LastTagTime"].as_str();
    let time = time.and_then(|time| time.parse::<jiff::Timestamp>().ok());
    time.and_then(|time| time.as_nanosecond().try_into().ok())
        .filter(|at| *at != 0)
}

/// Chooses between two images with the same tag: `inspected`, which is on the manager `node_id`, and the
/// service's `previous` image. An older build on one manager never replaces a newer build from another
/// manager.
pub fn choose(tag: &str, inspected: &Value, node_id: &NodeId, previous: Option<&LocalImage>) -> LocalImage {
    let found = LocalImage {
        reference: reference(tag, &ImageConfig::from_inspect(inspected).digest()),
        architecture: inspected["Architecture"].as_str().unwrap_or_default().to_string(),
        tagged_at: tagged_at(inspected),
        nodes: vec![node_id.clone()],
        size: inspected["Size"].as_u64().unwrap_or_default(),
    };
    let stays = |previous: &&LocalImage| {
        let is_stale = previous.nodes.first() != found.nodes.first() && found.tagged_at < previous.tagged_at;
        previous.reference == found.reference || is_stale
    };
    previous.filter(stays).cloned().unwrap_or(found)
}

/// A request that would remove an image, if the image did not also have a tag of Skep's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Removal {
    /// The Engine would refuse, because the image has several names.
    ById,
    /// The Engine would remove the user's last tag, even if a container uses the image.
    ByTag,
}

/// Classifies the removal of the inspected `image`, which the user calls `name`. Returns `None` if Skep's tags
/// make no difference.
pub fn removal(name: &str, image: &Value) -> Option<Removal> {
    let tags = image["RepoTags"].as_array()?.iter().filter_map(Value::as_str);
    let (own, users): (Vec<&str>, Vec<&str>) = tags.partition(|tag| tag.starts_with(PREFIX));
    if own.is_empty() || users.len() > 1 || name.starts_with(PREFIX) || name.contains('@') {
        return None;
    }
    let id = image["Id"].as_str()?.trim_start_matches("sha256:");
    Some(if id.starts_with(name.trim_start_matches("sha256:")) {
        Removal::ById
    } else {
        Removal::ByTag
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn spec(image: &str, label: Option<&str>) -> ServiceSpec {
        let mut spec = ServiceSpec::default();
        spec.task.container.image = image.to_string();
        spec.labels
            .extend(label.map(|value| (LABEL.to_string(), value.to_string())));
        spec
    }

    #[test]
    fn name_and_label_select_image_source() {
        let of = |image, label| source(&spec(image, label), Origin::Built, None);
        assert_eq!(of("shop/web:1", None), Ok(Source::Detect));
        assert_eq!(of("web", Some("false")), Ok(Source::Registry));
        for image in [
            "web@sha256:1",
            "r.example/web",
            "r:5000/web",
            "localhost/web",
            "skep-builtin:gateway",
        ] {
            assert_eq!(of(image, None), Ok(Source::Registry), "{image}");
        }
        assert_eq!(of("r.example/web", Some("true")), Ok(Source::Local));
        assert!(of("web@sha256:1", Some("true")).is_err());
    }

    #[test]
    fn unrelated_edit_keeps_image() {
        let mut old = Service {
            spec: spec("web", None),
            ..Service::default()
        };
        let mut new = old.spec.clone();
        assert_eq!(source(&new, Origin::Update, Some(&old)), Ok(Source::Detect));
        assert_eq!(source(&new, Origin::Edit, Some(&old)), Ok(Source::Unchanged));
        old.import = Some(Default::default());
        assert_eq!(source(&new, Origin::Built, Some(&old)), Ok(Source::Unchanged));
        new.task.container.env.push("A=1".into());
        assert_eq!(source(&new, Origin::Update, Some(&old)), Ok(Source::Unchanged));
        assert_eq!(source(&new, Origin::Built, Some(&old)), Ok(Source::Detect));
        new.task.force_update += 1;
        assert_eq!(source(&new, Origin::Update, Some(&old)), Ok(Source::Detect));
        assert_eq!(source(&new, Origin::Edit, Some(&old)), Ok(Source::Detect));
    }

    #[test]
    fn tag_without_local_image_counts_as_pulled() {
        let mut old = Service {
            spec: spec("web:1@sha256:1", None),
            ..Service::default()
        };
        let new = spec("web:1", None);
        assert!(was_pulled(&new, Some(&old)));
        assert!(!was_pulled(&new, None));
        assert!(!was_pulled(&spec("web:2", None), Some(&old)));
        old.spec.task.container.local_image = Some(Box::default());
        assert!(!was_pulled(&new, Some(&old)));
    }

    #[test]
    fn pulled_and_loaded_images_are_not_built() {
        let classic =
            |digests: Value, time| json!({"RepoDigests": digests, "Metadata": {"LastTagTime": time}});
        assert!(may_be_built(&classic(json!([]), "2026-01-01T00:00:00Z")));
        assert!(!may_be_built(&classic(json!([]), "0001-01-01T00:00:00Z")));
        assert!(!may_be_built(&classic(
            json!(["web@sha256:1"]),
            "2026-01-01T00:00:00Z"
        )));
        assert!(may_be_built(&json!({"Descriptor": {"size": 1}})));
        assert!(!may_be_built(
            &json!({"Descriptor": {"annotations": {"io.containerd.image.name": "web"}}})
        ));
    }

    #[test]
    fn an_old_build_of_another_manager_is_ignored() {
        let built = |year: u32| json!({"Config": {"Cmd": [year]}, "Metadata": {"LastTagTime": format!("{year}-01-01T00:00:00Z")}});
        let current = choose("web", &built(2025), &"one".into(), None);
        assert_eq!(
            choose("web", &built(2024), &"two".into(), Some(&current)),
            current
        );
        assert_eq!(
            choose("web", &built(2025), &"two".into(), Some(&current)),
            current
        );
        assert_ne!(
            choose("web", &built(2026), &"two".into(), Some(&current)),
            current
        );
        assert_ne!(
            choose("web", &built(2024), &"one".into(), Some(&current)),
            current
        );
    }

    #[test]
    fn skeps_tag_does_not_count_in_a_removal() {
        let own = "skep.local/shop:12";
        for (name, tags, expected) in [
            ("sha256:abcdef", vec!["shop:1", own], Some(Removal::ById)),
            ("abc", vec!["shop:1", own], Some(Removal::ById)),
            ("shop:1", vec!["shop:1", own], Some(Removal::ByTag)),
            ("abc", vec!["shop:1", "blog:1", own], None),
            ("shop:1", vec!["shop:1"], None),
            (own, vec!["shop:1", own], None),
        ] {
            let image = serde_json::json!({"Id": "sha256:abcdef", "RepoTags": tags});
            assert_eq!(removal(name, &image), expected, "{name} {tags:?}");
        }
    }
}
