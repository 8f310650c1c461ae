//! Checks the direction of the dependencies between crates. Each crate belongs to a layer, and may depend
//! only on crates of lower layers. ARCHITECTURE.md draws the layers.

use std::time::Duration;

use anyhow::{Context, Result, bail};
use serde_json::Value;
use skep_tests::command;

use crate::step;

/// The crates of the product, from the lowest layer to the highest.
const LAYERS: &[&[&str]] = &[
    &["skep-cipher", "skep-common", "skep-ebpf-common", "skep-model"],
    &[
        "skep-dns",
        "skep-ebpf-loader",
        "skep-ebpf-programs",
        "skep-failover",
        "skep-gateway",
        "skep-orchestrator",
        "skep-storage",
        "skep-wireguard",
    ],
    &["skep-host", "skep-manager"],
    &["skep-acme", "skep-api", "skep-client", "skep-docker"],
    &["skep-dashboard", "skep-network", "skep-volume"],
    &["skep-compose", "skep-doctor", "skep-migrate", "skep-monitoring"],
    &["skep-node"],
    &["skep"],
];

/// Crates for tests and tools. They may depend on any crate, and no crate of the product may depend on them.
const DEVELOPMENT: &[&str] = &[
    "skep-fake-swarm",
    "skep-fuzz",
    "skep-pingora-peer",
    "skep-scale",
    "skep-sim",
    "skep-sim-kernel",
    "skep-sim-macros",
    "skep-tests",
    "skep-testbox",
    "xtask",
];

pub fn run() -> Result<()> {
    let mut command = step::cargo(&["metadata", "--format-version", "1", "--no-deps", "--offline"]);
    let text = command::run(&mut command, Duration::from_secs(60))?.ok()?;
    let wrong = violations(&serde_json::from_str(&text)?)?;
    if !wrong.is_empty() {
        bail!(
            "a crate may depend only on crates of lower layers (see LAYERS in {}):\n  {}",
            file!(),
            wrong.join("\n  ")
        );
    }
    Ok(())
}

fn layer(name: &str) -> Option<usize> {
    LAYERS.iter().position(|layer| layer.contains(&name))
}

fn violations(metadata: &Value) -> Result<Vec<String>> {
    let mut wrong = Vec::new();
    for package in metadata["packages"]
        .as_array()
        .context("cargo metadata lists no packages")?
    {
        let name = package["name"].as_str().unwrap_or_default();
        if DEVELOPMENT.contains(&name) {
            continue;
        }
        let Some(own) = layer(name) else {
            wrong.push(format!("{name} is not in the table"));
            continue;
        };
        for dependency in package["dependencies"].as_array().into_iter().flatten() {
            let to = dependency["name"].as_str().unwrap_or_default();
            // Dev-dependencies may cross layers.
            let ours = to.starts_with("skep") && dependency["kind"] != "dev";
            if ours && layer(to).is_none_or(|other| other >= own) {
                wrong.push(format!("{name} -> {to}"));
            }
        }
    }
    Ok(wrong)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn only_a_dependency_on_a_lower_layer_passes() {
        let metadata = json!({"packages": [
            {"name": "skep-node", "dependencies": [{"name": "skep-dns", "kind": null}, {"name": "tokio", "kind": null}]},
            {"name": "skep-dns", "dependencies": [
                {"name": "skep-manager", "kind": null}, {"name": "skep-tests", "kind": "dev"}]},
            {"name": "skep-new", "dependencies": []},
        ]});
        let wrong = violations(&metadata).unwrap();
        assert_eq!(
            wrong,
            ["skep-dns -> skep-manager", "skep-new is not in the table"]
        );
    }
}
