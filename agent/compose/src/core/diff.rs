//! Describes how two specs of a service differ. The output ends up in CI logs, so it omits values that may
//! contain a password, such as variables, labels and commands.

use std::collections::BTreeSet;

use serde_json::{Map, Value, json};
use skep_model::{Mount, MountKind, ServiceSpec};
use skep_orchestrator::{deployment_label, service_defaults};

use super::desired_stack::IMAGE_LABEL;

/// The fields whose values are shown.
const SHOWN: [&str; 4] = ["Image", "Replicas", "Ports", "Constraints"];

/// Returns one text for each changed field, such as `Replicas: 2 -> 3`. Setting a field to its default value
/// does not count as a change.
pub fn describe(old: &ServiceSpec, new: &ServiceSpec) -> Vec<String> {
    let replaced = replaced_volumes(old, new);
    let old = fields(old);
    let new = fields(new);
    let changed = changed_keys(&old, &new).into_iter().map(|key| {
        let old = old.get(key).unwrap_or(&Value::Null);
        let new = new.get(key).unwrap_or(&Value::Null);
        match (old, new) {
            _ if SHOWN.contains(&key) => format!("{key}: {} -> {}", show(old), show(new)),
            (Value::Object(old), Value::Object(new)) => {
                format!("{key}: {}", changed_keys(old, new).join(", "))
            }
            _ => key.to_string(),
        }
    });
    changed.chain(replaced).collect()
}

/// Names the volumes that the new spec no longer mounts. The service then starts without their data.
fn replaced_volumes(old: &ServiceSpec, new: &ServiceSpec) -> Vec<String> {
    let mounts = || new.task.container.mounts.iter();
    let named = old.task.container.mounts.iter();
    let named = named.filter(|old| old.kind() == MountKind::Volume && !old.source.is_empty());
    let dropped = named.filter(|old| mounts().all(|new| new.source != old.source));
    let describe = |old: &Mount| {
        let new = mounts().find(|new| new.target == old.target && !new.source.is_empty());
        format!(
            "volume at {}: {} -> {}. The service starts without the data in {1}",
            old.target,
            old.source,
            new.map_or("none", |new| &new.source)
        )
    };
    dropped.map(describe).collect()
}

fn changed_keys<'a>(old: &'a Map<String, Value>, new: &'a Map<String, Value>) -> Vec<&'a str> {
    let keys: BTreeSet<&str> = old.keys().chain(new.keys()).map(String::as_str).collect();
    keys.into_iter()
        .filter(|key| old.get(*key) != new.get(*key))
        .collect()
}

/// Flattens the fields of the spec, its task template and its container spec into one map.
fn fields(spec: &ServiceSpec) -> Map<String, Value> {
    let mut spec = spec.clone();
    service_defaults::insert(&mut spec);
    spec.labels.remove(IMAGE_LABEL);
    spec.labels.remove(deployment_label::LABEL);
    let endpoint = spec.endpoint.take().unwrap_or_default();
    let ports = endpoint.ports.iter().map(|port| {
        let port = json!(port);
        let [published, target, protocol, mode] =
            ["PublishedPort", "TargetPort", "Protocol", "PublishMode"].map(|key| show(&port[key]));
        format!("{published}:{target}/{protocol} ({mode})")
    });
    let constraints = std::mem::take(&mut spec.task.placement.get_or_insert_default().constraints);
    let container = &mut spec.task.container;
    container.isolation.clear();
    let env = std::mem::take(&mut container.env);
    let env = env.iter().map(|entry| {
        (
            entry.split('=').next().unwrap_or_default().to_string(),
            json!(entry),
        )
    });
    let moved = json!({
        "Env": env.collect::<Map<_, _>>(),
        "ContainerLabels": std::mem::take(&mut container.labels),
        "Ports": ports.collect::<Vec<_>>(),
        "EndpointMode": endpoint.mode,
        "Constraints": constraints,
    });
    let mut service = json!(spec);
    let mut task = service["TaskTemplate"].take();
    let container = task["ContainerSpec"].take();
    let replicas = service["Mode"].get_mut("Replicated").map(Value::take);
    let parts = [service, task, container, replicas.unwrap_or_default(), moved];
    parts
        .iter()
        .filter_map(Value::as_object)
        .flat_map(Map::clone)
        .collect()
}

fn show(value: &Value) -> String {
    match value {
        Value::Null => "none".to_string(),
        Value::String(text) => text.clone(),
        Value::Array(items) => format!("[{}]", items.iter().map(show).collect::<Vec<_>>().join(", ")),
        other => other.to_string(),
    }
}
