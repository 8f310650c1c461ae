//! Refuses the Swarm features that Skep does not have yet ("... is not supported by Skep yet"). Examples are
//! plugin services, cluster volumes, credential specs, secret drivers, external certificate authorities and
//! `--ca-cert`. Ignoring such a feature would give users something other than what they requested.

use serde::Deserialize;
use serde_json::Value;
use skep_model::{NetworkSpec, OVERLAY};

use super::json::read;

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Service {
    task_template: Task,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Task {
    runtime: String,
    plugin_spec: Option<Value>,
    container_spec: Option<Container>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Container {
    isolation: String,
    configs: Vec<Config>,
    privileges: Privileges,
    mounts: Vec<Mount>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Config {
    file: Option<Value>,
    runtime: Option<Value>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Privileges {
    credential_spec: Value,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Mount {
    r#type: String,
}

/// Returns the first unsupported feature in a service's spec.
pub fn service_feature(body: &Value) -> Option<&'static str> {
    // An invalid body is rejected later, when the spec is parsed.
    let task = read::<Service>(body.clone()).ok()?.task_template;
    if task.plugin_spec.is_some() || task.runtime == "plugin" {
        return Some("a plugin service");
    }
    let container = task.container_spec.unwrap_or_default();
    let isolation = container.isolation.to_ascii_lowercase();
    if matches!(isolation.as_str(), "hyperv" | "process") {
        Some("an isolation of Windows containers")
    } else if container
        .configs
        .iter()
        .any(|config| config.runtime.is_some() && config.file.is_none())
    {
        Some("a config for the runtime (a credential spec)")
    } else if is_non_zero(&container.privileges.credential_spec) {
        Some("a credential spec (for Windows containers)")
    } else {
        container
            .mounts
            .iter()
            .find_map(|mount| match mount.r#type.to_ascii_lowercase().as_str() {
                "cluster" => Some("a cluster volume (CSI)"),
                "npipe" => Some("a named pipe mount"),
                "image" => Some("an image mount"),
                _ => None,
            })
    }
}

/// Whether the runtime is neither `container` nor `plugin`.
pub fn has_unknown_runtime(body: &Value) -> bool {
    let runtime = read::<Service>(body.clone()).map(|service| service.task_template.runtime);
    runtime.is_ok_and(|runtime| !matches!(runtime.as_str(), "" | "container" | "plugin"))
}

/// Whether a JSON value contains anything other than Go's zero values, such as `""`, `0` and `false`.
fn is_non_zero(value: &Value) -> bool {
    match value {
        Value::Null => false,
        Value::Bool(on) => *on,
        Value::Number(number) => number.as_f64() != Some(0.0),
        Value::String(text) => !text.is_empty(),
        Value::Array(elements) => elements.iter().any(is_non_zero),
        Value::Object(members) => members.values().any(is_non_zero),
    }
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Swarm {
    #[serde(rename = "CAConfig")]
    ca: Ca,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Ca {
    #[serde(rename = "ExternalCAs")]
    external: Vec<Value>,
    #[serde(rename = "SigningCACert")]
    cert: String,
    #[serde(rename = "SigningCAKey")]
    key: String,
}

/// Returns the first unsupported feature in the swarm's spec.
pub fn swarm_feature(spec: &Value) -> Option<&'static str> {
    let ca = read::<Swarm>(spec.clone()).ok()?.ca;
    if !ca.external.is_empty() {
        Some("an external certificate authority")
    } else if !ca.cert.is_empty() || !ca.key.is_empty() {
        Some("a root certificate of one's own (--ca-cert, --ca-key)")
    } else {
        None
    }
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub struct NetworkFamilies {
    #[serde(rename = "EnableIPv4")]
    ipv4: Option<bool>,
}

/// Returns the first unsupported feature in a request to create a network of the swarm.
pub fn network_feature(spec: &NetworkSpec, families: &NetworkFamilies) -> Option<&'static str> {
    if spec.config_only {
        Some("a configuration network in the swarm")
    } else if !spec.config_from.network.is_empty() && spec.driver == OVERLAY {
        Some("an overlay network with the settings of a configuration network")
    } else if families.ipv4 == Some(false) && spec.config_from.network.is_empty() {
        Some("a network of the swarm without IPv4 (--ipv4=false)")
    } else {
        None
    }
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Secret {
    driver: Option<Value>,
}

/// Whether the secret is to be stored by an external driver.
pub fn has_secret_driver(body: &Value) -> bool {
    read::<Secret>(body.clone()).is_ok_and(|secret| secret.driver.is_some())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn empty_options_are_accepted() {
        let container = json!({
            "Privileges": {"CredentialSpec": null, "SELinuxContext": null, "NoNewPrivileges": false},
            "Secrets": [], "Configs": [], "Isolation": "default",
        });
        let body = json!({"TaskTemplate": {"ContainerSpec": container, "Runtime": "container"}});
        assert_eq!(service_feature(&body), None);
        let body = json!({"tasktemplate": {"containerspec": {"mounts": [{}, {"type": "CLUSTER"}]}}});
        assert_eq!(service_feature(&body), Some("a cluster volume (CSI)"));
    }
}
