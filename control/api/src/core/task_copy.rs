//! Keeps a plain container from being taken for a task's. The agent knows a task's container by a label, and
//! removes it when the task is gone. A plain container inherits that label if a tool duplicates a task's
//! container, or if its image was made from one with `docker commit`.

use std::path::Path;

use serde_json::Value;

use super::container_request::TASK_LABEL;

/// The labels in which the agent keeps a task's state.
const STATE_LABELS: [&str; 3] = [TASK_LABEL, "skep.volume.non-local", "com.docker.skep.ports"];
/// The node's name server, which only containers on overlay networks reach.
const RESOLVER: &str = "169.254.1.53";

/// Whether these are the labels of a task's container.
pub fn is_task(labels: &Value) -> bool {
    labels[TASK_LABEL].as_str().is_some_and(|id| !id.is_empty())
}

/// If a create body is a copy of a task's container, removes what Skep has added for that task: its labels, its
/// name server, and the mounts of its files, which end with the task.
pub fn remove_additions(body: &mut Value) {
    let Some(task_id) = body["Labels"][TASK_LABEL]
        .as_str()
        .filter(|id| !id.is_empty())
        .map(String::from)
    else {
        return;
    };
    if let Some(Value::Object(labels)) = body.get_mut("Labels") {
        labels.retain(|key, _| !STATE_LABELS.contains(&key.as_str()));
    }
    if let Some(Value::Array(servers)) = body.pointer_mut("/HostConfig/Dns") {
        servers.retain(|server| server != RESOLVER);
    }
    if let Some(Value::Array(mounts)) = body.pointer_mut("/HostConfig/Mounts") {
        mounts.retain(|mount| {
            let source = Path::new(mount["Source"].as_str().unwrap_or_default());
            mount["Type"] != "bind" || !source.iter().any(|name| name == task_id.as_str())
        });
    }
}

/// Overrides the task label of the inspected `image` in a create body. Docker cannot remove an image's label,
/// so the label becomes empty.
pub fn override_image_label(body: &mut Value, image: &Value) {
    if is_task(&image["Config"]["Labels"]) && (body["Labels"].is_object() || body["Labels"].is_null()) {
        body["Labels"][TASK_LABEL] = "".into();
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_copy_keeps_only_the_users_settings() {
        let bind = |source: &str| json!({"Type": "bind", "Source": source});
        let mut body = json!({
            "Labels": {TASK_LABEL: "t1", "skep.volume.non-local": "", "a": "b"},
            "HostConfig": {"Dns": [RESOLVER], "Mounts": [bind("/srv/t12"), bind("/var/lib/skep/tasks/t1/hosts")]},
        });
        remove_additions(&mut body);
        let expected = json!({"Labels": {"a": "b"}, "HostConfig": {"Dns": [], "Mounts": [bind("/srv/t12")]}});
        assert_eq!(body, expected);
    }
}
