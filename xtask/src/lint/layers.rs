//! Checks the direction of the dependencies between crates. Each crate belongs to a layer, and may depend
//! only on crates of lower layers. ARCHITECTURE.md draws the layers. Some dependencies are forbidden
//! although the layers allow them: those in [`FORBIDDEN`], and those from `ingress/` to `agent/`.

use std::collections::{BTreeMap, BTreeSet};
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
        "skep-http-client",
        "skep-process",
        "skep-routing",
        "skep-storage",
        "skep-template",
        "skep-wireguard",
    ],
    &[
        "skep-gateway",
        "skep-host",
        "skep-orchestrator",
        "skep-volume-worker",
    ],
    &["skep-client", "skep-docker", "skep-manager"],
    &["skep-acme", "skep-api", "skep-network", "skep-volume"],
    &[
        "skep-compose",
        "skep-dashboard",
        "skep-doctor",
        "skep-migrate-common",
        "skep-monitoring",
    ],
    &["skep-migrate", "skep-node"],
    &["skep"],
];

/// Crates of the product, each with the crates that it must not depend on, not even indirectly. A name that
/// ends with `*` is a prefix.
const FORBIDDEN: &[(&str, &[&str])] = &[
    // The agent runs as root on every node, all the time.
    ("skep", &["pingora*", "rustic_*", "rusty-s3", "skep-migrate"]),
    // The network compiles beside the control plane, not after it.
    (
        "skep-network",
        &[
            "instant-acme",
            "pingora*",
            "skep-acme",
            "skep-manager",
            "skep-orchestrator",
        ],
    ),
];

/// Crates for tests and tools. They may depend on any crate, and no crate of the product may depend on them.
const DEVELOPMENT: &[&str] = &[
    "skep-fake-swarm",
    "skep-fuzz",
    "skep-pingora-peer",
    "skep-saved-files",
    "skep-scale",
    "skep-sim",
    "skep-sim-kernel",
    "skep-sim-macros",
    "skep-tests",
    "skep-testbox",
    "skep-tracer",
    "xtask",
];

pub fn run() -> Result<()> {
    let mut command = step::cargo(&["metadata", "--format-version", "1", "--no-deps", "--offline"]);
    let text = command::run(&mut command, Duration::from_secs(60))?.ok()?;
    let metadata = serde_json::from_str(&text)?;
    let wrong = violations(&metadata)?;
    if !wrong.is_empty() {
        bail!(
            "a crate may depend only on crates of lower layers (see LAYERS in {}):\n  {}",
            file!(),
            wrong.join("\n  ")
        );
    }
    let wrong = forbidden_paths(&metadata)?;
    if !wrong.is_empty() {
        bail!(
            "forbidden dependencies (see {}):\n  {}",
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

/// A crate of the workspace.
struct Crate<'a> {
    /// The path of its manifest, from the root of the workspace.
    manifest: &'a str,
    /// Its direct dependencies, without those of tests.
    dependencies: Vec<&'a str>,
}

fn crates(metadata: &Value) -> Option<BTreeMap<&str, Crate<'_>>> {
    let root = metadata["workspace_root"].as_str()?;
    let packages = metadata["packages"].as_array()?.iter();
    let crates = packages.map(|package| {
        let dependencies = package["dependencies"].as_array()?.iter();
        let dependencies = dependencies.filter(|dependency| dependency["kind"] != "dev");
        let one = Crate {
            manifest: package["manifest_path"]
                .as_str()?
                .strip_prefix(root)?
                .trim_start_matches('/'),
            dependencies: dependencies
                .filter_map(|dependency| dependency["name"].as_str())
                .collect(),
        };
        Some((package["name"].as_str()?, one))
    });
    crates.collect()
}

/// Returns a path to each forbidden dependency, such as `skep -> skep-node -> pingora-core`.
fn forbidden_paths(metadata: &Value) -> Result<Vec<String>> {
    let crates = crates(metadata).context("the output of cargo metadata is incomplete")?;
    let is_in = |name: &str, dir: &str| crates.get(name).is_some_and(|one| one.manifest.starts_with(dir));
    let mut wrong = Vec::new();
    for &from in crates.keys() {
        let mut seen = BTreeSet::new();
        let mut pending = vec![(from, from.to_string())];
        while let Some((name, path)) = pending.pop() {
            if is_forbidden(from, name) || (is_in(from, "ingress/") && is_in(name, "agent/")) {
                wrong.push(path);
                continue;
            }
            let dependencies = crates.get(name).into_iter().flat_map(|one| &one.dependencies);
            let unseen = dependencies.copied().filter(|&to| seen.insert(to));
            pending.extend(unseen.map(|to| (to, format!("{path} -> {to}"))));
        }
    }
    Ok(wrong)
}

fn is_forbidden(from: &str, to: &str) -> bool {
    let rules = FORBIDDEN.iter().filter(|(name, _)| *name == from);
    let mut patterns = rules.flat_map(|(_, patterns)| patterns.iter());
    patterns.any(|pattern| match pattern.strip_suffix('*') {
        Some(prefix) => to.starts_with(prefix),
        None => to == *pattern,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn an_indirect_forbidden_dependency_is_shown_with_its_path() {
        let package = |name: &str, dir: &str, to: &str, kind: Option<&str>| {
            let dependencies = json!([{"name": to, "kind": kind}]);
            json!({"name": name, "manifest_path": format!("/src/{dir}/Cargo.toml"), "dependencies": dependencies})
        };
        let metadata = json!({"workspace_root": "/src", "packages": [
            package("skep", "agent/cli", "skep-gateway", None),
            package("skep-gateway", "ingress/gateway", "pingora-core", None),
            package("skep-network", "agent/network", "skep-host", None),
            package("skep-host", "agent/host", "instant-acme", None),
            package("skep-acme", "ingress/acme", "skep-host", None),
            package("skep-failover", "ingress/failover", "skep-host", Some("dev")),
        ]});
        assert_eq!(
            forbidden_paths(&metadata).unwrap(),
            [
                "skep -> skep-gateway -> pingora-core",
                "skep-acme -> skep-host",
                "skep-network -> skep-host -> instant-acme",
            ]
        );
    }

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
