//! Limits how the dashboard may change a service. The page may set the number of tasks, set the image's tag
//! or digest, and force an update. The page sends the full spec, but the server rejects changes to any other
//! field. A link with write access therefore cannot add a mount or switch to another image, which would
//! expose the hosts or the service's secrets.

use serde_json::Value;

use super::redact::redact;

const IMAGE: &str = "/TaskTemplate/ContainerSpec/Image";
/// JSON pointers to the fields of the spec that the dashboard may change.
const EDITABLE_FIELDS: [&str; 3] = ["/Mode/Replicated/Replicas", IMAGE, "/TaskTemplate/ForceUpdate"];
/// JSON pointers to the fields that the `docker` command changes together with the image.
const IMAGE_DEPENDENT_FIELDS: [&str; 2] = [
    "/Labels/com.docker.stack.image",
    "/TaskTemplate/Placement/Platforms",
];

/// A request to change a service, without its body.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UpdateRequest {
    pub service: String,
    /// The version of the service that the dashboard read.
    pub version: u64,
    /// Whether to roll back to the previous spec, regardless of the body.
    pub is_rollback: bool,
}

impl UpdateRequest {
    /// The path and query of the API request.
    pub fn target(&self) -> String {
        let rollback = if self.is_rollback {
            "&rollback=previous"
        } else {
            ""
        };
        format!(
            "/services/{}/update?version={}{rollback}",
            self.service, self.version
        )
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UpdateError {
    #[error("the service was changed in the meantime: review it and repeat your change")]
    Outdated,
    #[error(
        "the dashboard changes only the number of tasks and the image: use 'docker service update' for the rest"
    )]
    ForbiddenField,
    #[error(
        "the dashboard changes only the tag or digest of an image: use 'docker service update --image' for another repository"
    )]
    Repository,
    #[error(
        "the dashboard rolls back only the number of tasks and the image's tag, and the last change was more: use 'docker service rollback'"
    )]
    Rollback,
}

/// Returns the service's spec with the requested changes. `requested` contains redacted values, because the
/// browser only has the output of `redact.rs`.
///
/// # Errors
/// Fails if the version is outdated, or if the request would change anything that the dashboard may not
/// change.
pub fn apply_update(
    service: &Value,
    requested: &Value,
    request: &UpdateRequest,
) -> Result<Value, UpdateError> {
    if service["Version"]["Index"].as_u64() != Some(request.version) {
        return Err(UpdateError::Outdated);
    }
    let spec = &service["Spec"];
    let previous = &service["PreviousSpec"];
    // A rollback may change only the editable fields, because the previous spec may have a mount or a secret
    // that was removed on purpose. If there is no previous spec, the API rejects the rollback.
    if request.is_rollback && !previous.is_null() {
        let rest = |spec| without(&without(spec, &EDITABLE_FIELDS), &IMAGE_DEPENDENT_FIELDS);
        if rest(previous) != rest(spec) || repository(previous) != repository(spec) {
            return Err(UpdateError::Rollback);
        }
    }
    let mut redacted = spec.clone();
    redact(&mut redacted);
    if without(requested, &EDITABLE_FIELDS) != without(&redacted, &EDITABLE_FIELDS) {
        return Err(UpdateError::ForbiddenField);
    }
    if repository(requested) != repository(spec) {
        return Err(UpdateError::Repository);
    }
    let mut updated = spec.clone();
    for pointer in EDITABLE_FIELDS {
        set_field(
            &mut updated,
            pointer,
            requested.pointer(pointer).cloned().unwrap_or_default(),
        );
    }
    Ok(updated)
}

/// Returns the spec's image without its tag and digest, and without Docker Hub's default prefixes.
fn repository(spec: &Value) -> Option<&str> {
    let image = spec.pointer(IMAGE)?.as_str()?;
    // Return an image id unchanged, because it contains no repository name.
    if image.starts_with("sha256:") {
        return Some(image);
    }
    let name = image.split_once('@').map_or(image, |(name, _)| name);
    let name = match name.rsplit_once(':') {
        Some((name, tag)) if !tag.contains('/') => name,
        _ => name,
    };
    // Keep the prefix `docker.io/` if the rest looks like a registry's address. `docker.io/example.com/x` is
    // on Docker Hub, but `example.com/x` is on another registry.
    let is_registry = |first: &str| {
        first == "localhost" || first.contains(['.', ':']) || first.contains(char::is_uppercase)
    };
    let on_hub = name.strip_prefix("docker.io/");
    let on_hub = on_hub.filter(|rest| !rest.split_once('/').is_some_and(|(first, _)| is_registry(first)));
    let name = on_hub.unwrap_or(name);
    let official = name.strip_prefix("library/").filter(|rest| !rest.contains('/'));
    Some(official.unwrap_or(name))
}

fn without(spec: &Value, pointers: &[&str]) -> Value {
    let mut rest = spec.clone();
    for pointer in pointers {
        set_field(&mut rest, pointer, Value::Null);
    }
    rest
}

/// Sets a field, or removes it if `value` is null. Does nothing if the parent object is missing: for example,
/// a global service has no replica count.
fn set_field(spec: &mut Value, pointer: &str, value: Value) {
    let Some((parent, name)) = pointer.rsplit_once('/') else {
        return;
    };
    let parent = spec.pointer_mut(parent).and_then(Value::as_object_mut);
    match parent {
        Some(parent) if value.is_null() => {
            parent.remove(name);
        }
        Some(parent) => {
            parent.insert(name.to_string(), value);
        }
        None => {}
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn service() -> Value {
        json!({"Version": {"Index": 7}, "Spec": {
            "Name": "web",
            "Mode": {"Replicated": {"Replicas": 2}},
            "TaskTemplate": {"ContainerSpec": {"Image": "a", "Env": ["A=secret"]}},
        }})
    }

    fn update_request(version: u64) -> UpdateRequest {
        UpdateRequest {
            service: "web".to_string(),
            version,
            is_rollback: false,
        }
    }

    fn redacted_spec() -> Value {
        let mut spec = service()["Spec"].clone();
        redact(&mut spec);
        spec
    }

    #[test]
    fn update_preserves_redacted_fields() {
        let mut requested = redacted_spec();
        requested["Mode"]["Replicated"]["Replicas"] = 5.into();
        requested["TaskTemplate"]["ForceUpdate"] = 1.into();
        let updated = apply_update(&service(), &requested, &update_request(7)).unwrap();
        assert_eq!(updated["Mode"]["Replicated"]["Replicas"], 5);
        assert_eq!(updated["TaskTemplate"]["ForceUpdate"], 1);
        assert_eq!(
            updated["TaskTemplate"]["ContainerSpec"]["Env"],
            json!(["A=secret"])
        );
        assert_eq!(
            apply_update(&service(), &redacted_spec(), &update_request(7)).unwrap(),
            service()["Spec"]
        );
    }

    #[test]
    fn rejects_changes_to_other_fields() {
        let changes: [fn(&mut Value); 4] = [
            |spec| spec["Name"] = "db".into(),
            |spec| spec["TaskTemplate"]["ContainerSpec"]["Env"] = json!([]),
            |spec| spec["TaskTemplate"]["ContainerSpec"]["Mounts"] = json!([{"Source": "/"}]),
            |spec| spec["Mode"] = json!({"Global": {}}),
        ];
        for change in changes {
            let mut requested = redacted_spec();
            change(&mut requested);
            assert_eq!(
                apply_update(&service(), &requested, &update_request(7)),
                Err(UpdateError::ForbiddenField),
                "{requested}"
            );
        }
        assert_eq!(
            apply_update(&service(), &redacted_spec(), &update_request(6)),
            Err(UpdateError::Outdated)
        );
        assert_eq!(
            apply_update(&service(), &Value::Null, &update_request(7)),
            Err(UpdateError::ForbiddenField)
        );
    }

    #[test]
    fn image_repository_cannot_change() {
        for (old, new, is_allowed) in [
            ("redis:7@sha256:ab", "redis:8", true),
            ("redis", "docker.io/library/redis@sha256:cd", true),
            ("docker.io/me/app:1", "me/app:2", true),
            ("registry:5000/app", "registry:5000/app:2", true),
            ("redis:7", "evil/redis:7", false),
            ("redis:7", "redis:5000/evil", false),
            ("redis:7", "redis-evil:7", false),
            ("redis:7", "", false),
            ("registry:5000/app:1", "registry:5001/app:1", false),
            ("registry:5000/app:1", "registry:5000/app/evil:1", false),
            ("example.com/app", "docker.io/example.com/app", false),
            ("me/app", "library/me/app", false),
            ("sha256:ab", "sha256:cd", false),
        ] {
            let mut service = service();
            let mut requested = redacted_spec();
            set_field(&mut service["Spec"], IMAGE, old.into());
            set_field(&mut requested, IMAGE, new.into());
            let refusal = apply_update(&service, &requested, &update_request(7)).err();
            assert_eq!(
                refusal,
                (!is_allowed).then_some(UpdateError::Repository),
                "{old} to {new}"
            );
        }
    }

    #[test]
    fn rollback_is_limited_to_editable_fields() {
        let rollback = UpdateRequest {
            is_rollback: true,
            ..update_request(7)
        };
        for (pointer, before, is_allowed) in [
            (IMAGE, json!("a:old"), true),
            ("/Mode/Replicated/Replicas", json!(9), true),
            (IMAGE, json!("evil"), false),
            ("/TaskTemplate/ContainerSpec/Env", json!(["A=leaked"]), false),
            (
                "/TaskTemplate/ContainerSpec/Mounts",
                json!([{"Source": "/"}]),
                false,
            ),
        ] {
            let mut service = service();
            service["PreviousSpec"] = service["Spec"].clone();
            set_field(&mut service["PreviousSpec"], pointer, before);
            let refusal = apply_update(&service, &redacted_spec(), &rollback).err();
            assert_eq!(
                refusal,
                (!is_allowed).then_some(UpdateError::Rollback),
                "{pointer}"
            );
        }
    }
}
