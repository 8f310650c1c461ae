//! Redacts possibly secret values in API responses before the dashboard gets them. Commands, arguments and health checks are redacted completely. Environment variables, labels and driver options keep their names, but lose their values. A container spec keeps only the fields listed here.

use serde_json::Value;

/// The placeholder for a redacted value.
pub const HIDDEN: &str = "(hidden)";

/// The fields of a `ContainerSpec` that are not redacted. Labels and options inside them are still redacted, as everywhere else.
const OF_A_CONTAINER: [&str; 16] = [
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
pub fn hide(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(hide),
        Value::Object(members) => {
            for (name, member) in members.iter_mut() {
                match name.as_str() {
                    "Env" => variables(member),
                    "Options" | "DriverOpts" => texts(member),
                    "Labels" | "labels" | "settings" => all_but(&STACK_LABELS, member),
                    "ContainerSpec" => {
                        all_but(&OF_A_CONTAINER, member);
                        hide(member);
                    }
                    _ => hide(member),
                }
            }
        }
        _ => {}
    }
}

fn variables(list: &mut Value) {
    for variable in list.as_array_mut().into_iter().flatten() {
        if let Some((name, _)) = variable.as_str().and_then(|text| text.split_once('=')) {
            *variable = format!("{name}={HIDDEN}").into();
        }
    }
}

fn all_but(shown: &[&str], object: &mut Value) {
    for (name, member) in object.as_object_mut().into_iter().flatten() {
        if !shown.contains(&name.as_str()) {
            texts(member);
        }
    }
}

/// Redacts every string within the value.
fn texts(value: &mut Value) {
    match value {
        Value::String(text) => *text = HIDDEN.to_string(),
        Value::Array(items) => items.iter_mut().for_each(texts),
        Value::Object(members) => members.values_mut().for_each(texts),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn passwords_stay_where_they_are() {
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
        hide(&mut services);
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
