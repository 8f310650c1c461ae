//! The changes that the dashboard can make to a service. The page names a change, and the server edits the
//! spec. A link with write access therefore cannot add a mount or switch to another image, which would expose
//! the hosts or the service's secrets.

use serde::{Deserialize, Serialize};
use serde_json::Value;
use skep_model::image_name;

const IMAGE: &str = "/TaskTemplate/ContainerSpec/Image";
const REPLICAS: &str = "/Mode/Replicated/Replicas";
const FORCE_UPDATE: &str = "/TaskTemplate/ForceUpdate";
/// JSON pointers to the fields that deployments change as a side effect.
const DERIVED_FIELDS: [&str; 3] = [
    "/Labels/com.docker.stack.image",
    "/Labels/skep.stack.deployment",
    "/TaskTemplate/Placement/Platforms",
];

/// The body of `POST /api/services/ID/change`, such as `{"version": 7, "change": {"scale": 3}}`.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ChangeRequest {
    /// The version of the service that the user saw.
    version: u64,
    change: Change,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Change {
    Scale(u64),
    Image(String),
    /// Replaces all tasks.
    Replace,
    Rollback,
}

impl ChangeRequest {
    /// The query of the API's update request. The API refuses it if a user has changed the service since that
    /// version.
    pub fn query(&self) -> String {
        match self.change {
            Change::Rollback => format!("version={}&rollback=previous", self.version),
            Change::Image(_) => format!("version={}&skepKeepPinned=true", self.version),
            _ => format!("version={}", self.version),
        }
    }
}

/// What a rollback would restore.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub struct RollbackTarget {
    /// The current version of the service, for which this target holds.
    version: Option<u64>,
    image: String,
    replicas: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    #[error("the service was changed in the meantime: review it and repeat your change")]
    Outdated,
    #[error("only a replicated service can be scaled")]
    NotReplicated,
    #[error(
        "the dashboard changes only the tag or digest of an image: use 'docker service update --image' for another repository"
    )]
    Repository,
    #[error("the service has no previous version")]
    NoPreviousVersion,
    #[error(
        "the dashboard rolls back only changes of the number of tasks and of the image's tag: use 'docker service rollback'"
    )]
    Rollback,
}

/// Returns the spec for the API's update request. `service` is the API's response to an inspection.
///
/// # Errors
/// Fails if the dashboard may not make this change.
pub fn changed_spec(service: &Value, request: &ChangeRequest) -> Result<Value, ChangeError> {
    // The API checks the version. With a later version than that of `service`, it would accept a stale spec.
    if service["Version"]["Index"].as_u64() < Some(request.version) {
        return Err(ChangeError::Outdated);
    }
    let mut spec = service["Spec"].clone();
    match &request.change {
        Change::Scale(_) if spec["Mode"]["Replicated"].is_null() => return Err(ChangeError::NotReplicated),
        Change::Scale(replicas) => set_field(&mut spec, REPLICAS, (*replicas).into()),
        Change::Image(image) => set_field(&mut spec, IMAGE, image.as_str().into()),
        Change::Replace => {
            let count = spec.pointer(FORCE_UPDATE).and_then(Value::as_u64);
            set_field(&mut spec, FORCE_UPDATE, count.unwrap_or(0).wrapping_add(1).into());
        }
        Change::Rollback => drop(rollback_target(service)?),
    }
    match repository(&spec) == repository(&service["Spec"]) {
        true => Ok(spec),
        false => Err(ChangeError::Repository),
    }
}

/// Describes the service's previous spec.
///
/// # Errors
/// Fails if the rollback is not one of the dashboard's own changes. The previous spec may have a mount or a
/// secret that was removed on purpose.
pub fn rollback_target(service: &Value) -> Result<RollbackTarget, ChangeError> {
    if service["PreviousSpec"].is_null() {
        return Err(ChangeError::NoPreviousVersion);
    }
    let [current, previous] = ["Spec", "PreviousSpec"].map(|key| without(&service[key], &DERIVED_FIELDS));
    let rest = |spec| without(spec, &[IMAGE, REPLICAS, FORCE_UPDATE]);
    // Specs that look equal may differ in what the API does not show, such as the revision of a secret.
    if previous == current
        || rest(&previous) != rest(&current)
        || repository(&previous) != repository(&current)
    {
        return Err(ChangeError::Rollback);
    }
    let image = previous.pointer(IMAGE).and_then(Value::as_str);
    Ok(RollbackTarget {
        version: service["Version"]["Index"].as_u64(),
        image: image.unwrap_or_default().to_string(),
        replicas: previous.pointer(REPLICAS).and_then(Value::as_u64),
    })
}

/// Whether the API has refused an update for its version. As in Docker, only the text tells.
pub fn is_version_conflict(response: &Value) -> bool {
    let message = response["message"].as_str();
    message.is_some_and(|message| message.ends_with("update out of sequence"))
}

/// Returns the spec's image without its tag and digest, and without Docker Hub's default prefixes.
fn repository(spec: &Value) -> Option<&str> {
    let image = spec.pointer(IMAGE)?.as_str()?;
    // Return an image id unchanged, because it contains no repository name.
    if image.starts_with("sha256:") {
        return Some(image);
    }
    Some(image_name::repository(image))
}

fn without(spec: &Value, pointers: &[&str]) -> Value {
    let mut rest = spec.clone();
    for pointer in pointers {
        set_field(&mut rest, pointer, Value::Null);
    }
    rest
}

/// Sets a field, or removes it if `value` is null. Does nothing if the parent object is missing.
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
            "Labels": {"skep.stack.deployment": "2.5"},
            "Mode": {"Replicated": {"Replicas": 2}},
            "UpdateConfig": {"MaxFailureRatio": 0.0},
            "TaskTemplate": {"ContainerSpec": {"Image": "a", "Env": ["A=secret"]}},
        }})
    }

    fn apply(service: &Value, change: &Value) -> Result<Value, ChangeError> {
        let request = serde_json::from_value(json!({"version": 7, "change": change}));
        changed_spec(service, &request.unwrap())
    }

    #[test]
    fn a_change_edits_only_its_field() {
        for (change, pointer, value) in [
            (json!({"scale": 0}), REPLICAS, json!(0)),
            (json!({"image": "a:2"}), IMAGE, json!("a:2")),
            (json!("replace"), FORCE_UPDATE, json!(1)),
        ] {
            let spec = apply(&service(), &change).unwrap();
            assert_eq!(spec.pointer(pointer), Some(&value));
            assert_eq!(
                without(&spec, &[pointer]),
                without(&service()["Spec"], &[pointer])
            );
        }
    }

    #[test]
    fn malformed_requests_are_rejected() {
        for request in [
            json!({"change": "replace"}),
            json!({"version": 7, "change": {"scale": null}}),
            json!({"version": 7, "change": {"scale": -1}}),
            json!({"version": 7, "change": {"scale": 1.5}}),
            json!({"version": 7, "change": {"scale": 1, "image": "a:2"}}),
            json!({"version": 7, "change": {"mount": "/"}}),
            json!({"version": 7, "change": "replace", "Spec": {}}),
        ] {
            assert!(ChangeRequest::deserialize(&request).is_err(), "{request}");
        }
    }

    #[test]
    fn impossible_changes_are_refused() {
        let mut service = service();
        assert_eq!(
            apply(&service, &json!("rollback")),
            Err(ChangeError::NoPreviousVersion)
        );
        service["Spec"]["Mode"] = json!({"Global": {}});
        assert_eq!(
            apply(&service, &json!({"scale": 1})),
            Err(ChangeError::NotReplicated)
        );
        service["Version"]["Index"] = 6.into();
        assert_eq!(apply(&service, &json!("replace")), Err(ChangeError::Outdated));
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
            set_field(&mut service["Spec"], IMAGE, old.into());
            let refusal = apply(&service, &json!({"image": new})).err();
            assert_eq!(
                refusal,
                (!is_allowed).then_some(ChangeError::Repository),
                "{old} to {new}"
            );
        }
    }

    #[test]
    fn rollback_is_limited_to_editable_fields() {
        for (pointer, before, is_allowed) in [
            (IMAGE, json!("a:old"), true),
            ("/Mode/Replicated/Replicas", json!(9), true),
            (IMAGE, json!("evil"), false),
            (IMAGE, json!("a"), false),
            ("/TaskTemplate/ContainerSpec/Env", json!(["A=leaked"]), false),
            (
                "/TaskTemplate/ContainerSpec/Mounts",
                json!([{"Source": "/"}]),
                false,
            ),
        ] {
            let mut service = service();
            service["PreviousSpec"] = service["Spec"].clone();
            service["PreviousSpec"]["Labels"]["skep.stack.deployment"] = "1.0".into();
            set_field(&mut service["PreviousSpec"], pointer, before);
            let refusal = apply(&service, &json!("rollback")).err();
            assert_eq!(
                refusal,
                (!is_allowed).then_some(ChangeError::Rollback),
                "{pointer}"
            );
        }
    }
}
