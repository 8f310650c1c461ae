//! Redacts values that may be secret in API responses, before the browser gets them. Commands, arguments and
//! health checks are redacted completely. Environment variables, labels and driver options keep their names,
//! but lose their values. A container spec keeps only the fields listed here.

use serde_json::Value;

/// The placeholder for a redacted value.
pub const REDACTED: &str = "(hidden)";

/// The fields of a `ContainerSpec` that are not redacted. Labels and options inside them are still redacted,
/// as everywhere else.
const VISIBLE_CONTAINER_FIELDS: [&str; 16] = [
    "CapabilityAdd",
    "CapabilityDrop",
    "Configs",
    "DNSConfig",
    "Dir",
    "Env",
    "Groups",
    "Hostname",
    "Image",
    "Isolation",
    "Labels",
    "Mounts",
    "Secrets",
    "StopSignal",
    "Ulimits",
    "User",
];
/// The labels that `docker stack deploy` sets. Any other label may hold a password, whatever its name.
const STACK_LABELS: [&str; 2] = ["com.docker.stack.namespace", "com.docker.stack.image"];

/// Redacts an API response recursively.
pub fn redact(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(redact),
        Value::Object(members) => {
            for (name, member) in members.iter_mut() {
                match name.as_str() {
                    "Env" => redact_env(member),
                    "Options" | "DriverOpts" => redact_strings(member),
                    "Labels" => redact_except(&STACK_LABELS, member),
                    "ContainerSpec" => {
                        redact_except(&VISIBLE_CONTAINER_FIELDS, member);
                        redact(member);
                    }
                    _ => redact(member),
                }
            }
        }
        _ => {}
    }
}

fn redact_env(list: &mut Value) {
    for variable in list.as_array_mut().into_iter().flatten() {
        if let Some((name, _)) = variable.as_str().and_then(|text| text.split_once('=')) {
            *variable = format!("{name}={REDACTED}").into();
        }
    }
}

fn redact_except(visible: &[&str], object: &mut Value) {
    for (name, member) in object.as_object_mut().into_iter().flatten() {
        if !visible.contains(&name.as_str()) {
            redact_strings(member);
        }
    }
}

/// Redacts every string within the value.
fn redact_strings(value: &mut Value) {
    match value {
        Value::String(text) => *text = REDACTED.to_string(),
        Value::Array(items) => items.iter_mut().for_each(redact_strings),
        Value::Object(members) => members.values_mut().for_each(redact_strings),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn passwords_are_redacted() {
        let mut services = json!([{"Spec": {
            "Labels": {
                "traefik.http.middlewares.x.basicAuth.users": "me:hunter2",
                "backup.url": "postgres://me:hunter2@db",
                "com.docker.stack.namespace": "shop",
            },
            "TaskTemplate": {
                "ContainerSpec": {
                    "Image": "redis",
                    "Command": ["sh", "-c", "echo hunter2"],
                    "Args": ["--requirepass", "hunter2"],
                    "Healthcheck": {"Test": ["CMD", "redis-cli", "-a", "hunter2"], "Retries": 3},
                    "Labels": {"dsn": "hunter2"},
                    "OfALaterVersion": "hunter2",
                    "Env": ["A=hunter2", "B"],
                    "Mounts": [{"VolumeOptions": {"DriverConfig": {"Name": "local", "Options": {"o": "password=hunter2"}}}}],
                },
                "Networks": [{"DriverOpts": {"key": "hunter2"}}],
                "LogDriver": {"Name": "splunk", "Options": {"splunk-token": "hunter2"}},
            },
        }, "PreviousSpec": {"TaskTemplate": {"ContainerSpec": {"Env": ["A=hunter2"]}}}}]);
        redact(&mut services);
        let text = services.to_string();
        assert!(!text.contains("hunter2"), "{text}");
        let container = &services[0]["Spec"]["TaskTemplate"]["ContainerSpec"];
        assert_eq!(container["Env"], json!(["A=(hidden)", "B"]));
        assert_eq!(
            services[0]["Spec"]["Labels"]["com.docker.stack.namespace"],
            "shop"
        );
        assert_eq!(container["Image"], "redis");
    }
}
