//! Decides whether a new gateway is strict. It must not publish a router that Traefik hides with
//! `exposedByDefault=false`.

use skep_client::docker_api::Service;
use skep_model::ContainerSpec;
use skep_model::image_name;
use skep_orchestrator::gateway::is_enabled;

/// A running Traefik decides, if its arguments or variables have its settings. Otherwise `traefik.enable=true` on
/// any service suggests that the others are hidden.
pub fn is_strict_by_default(services: &[Service]) -> bool {
    let running = services.iter().filter(|one| one.service_status.running_tasks > 0);
    let traefiks = running.filter_map(|one| exposes_by_default(&one.spec.task.container));
    match traefiks.min() {
        Some(exposes) => !exposes,
        None => services
            .iter()
            .any(|one| is_enabled(&one.spec.labels) == Some(true)),
    }
}

/// Returns `None` if the container is no Traefik that reads labels, or if a file may have its settings. Traefik
/// prefers such a file to its arguments.
fn exposes_by_default(container: &ContainerSpec) -> Option<bool> {
    if image_name::base_name(&container.image) != "traefik" {
        return None;
    }
    let words = container
        .command
        .iter()
        .chain(&container.args)
        .chain(&container.env);
    let settings = Vec::from_iter(words.map(|word| {
        let word = word.to_lowercase().replace('_', ".");
        let word = word.trim_start_matches("--").trim_start_matches("traefik.");
        word.trim_start_matches("providers.").to_string()
    }));
    let providers = || {
        settings
            .iter()
            .filter(|one| one.starts_with("docker") || one.starts_with("swarm"))
    };
    providers().next()?;
    if providers().any(|one| {
        matches!(
            one.split_once(".exposedbydefault="),
            Some((_, "false" | "f" | "0"))
        )
    }) {
        return Some(false);
    }
    let files = container
        .references()
        .filter_map(|(_, one)| Some(&one.file.as_ref()?.name));
    let mut targets = container.mounts.iter().map(|mount| &mount.target).chain(files);
    let has_file = targets.any(|target| {
        let name = target
            .trim_end_matches('/')
            .rsplit('/')
            .next()
            .unwrap_or_default();
        ["traefik", "traefik.toml", "traefik.yaml", "traefik.yml"].contains(&name)
    });
    (!has_file && !settings.iter().any(|one| one.starts_with("configfile"))).then_some(true)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::commands::from_json;

    fn is_strict(enable: &str, running: u64, container: &Value) -> bool {
        let services: Vec<Service> = from_json(json!([
            {"Spec": {"Labels": {"traefik.enable": enable}, "TaskTemplate": {"ContainerSpec": {"Image": "web"}}}},
            {"Spec": {"TaskTemplate": {"ContainerSpec": container}}, "ServiceStatus": {"RunningTasks": running}},
        ]));
        is_strict_by_default(&services)
    }

    #[test]
    fn a_running_traefik_decides() {
        for (mut container, expected) in [
            (json!({"Args": ["--providers.swarm"]}), false),
            (
                json!({"Args": ["--docker", "--docker.exposedByDefault=true"]}),
                false,
            ),
            (json!({"Env": ["TRAEFIK_PROVIDERS_DOCKER_SWARMMODE=true"]}), false),
            (
                json!({"Args": ["--providers.swarm.exposedByDefault=false"]}),
                true,
            ),
            (
                json!({"Env": ["TRAEFIK_PROVIDERS_SWARM_EXPOSEDBYDEFAULT=False"]}),
                true,
            ),
        ] {
            container["Image"] = json!("docker.io/library/traefik:v3@sha256:00");
            for enable in ["true", "false"] {
                assert_eq!(is_strict(enable, 1, &container), expected, "{container}");
                assert_eq!(is_strict(enable, 0, &container), enable == "true", "{container}");
            }
        }
    }

    #[test]
    fn the_labels_decide_if_the_settings_are_unknown() {
        let args = ["--providers.swarm"];
        for container in [
            json!({"Image": "traefik/whoami", "Args": args}),
            json!({"Image": "traefik"}),
            json!({"Image": "traefik", "Args": ["--providers.swarm", "--configFile=/a.yml"]}),
            json!({"Image": "traefik", "Args": args, "Mounts": [{"Target": "/etc/traefik/"}]}),
            json!({"Image": "traefik", "Args": args, "Configs": [{"File": {"Name": "/traefik.yml"}}]}),
        ] {
            assert!(
                is_strict("true", 1, &container) && !is_strict("false", 1, &container),
                "{container}"
            );
        }
    }
}
