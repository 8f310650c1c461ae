//! Generates `docs/reference/metrics.md` from the golden files. `UPDATE_GOLDEN=1` rewrites the page.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

const INTRODUCTION: &str = "# Metrics

<!-- Generated from agent/monitoring/src/metrics/golden. To update: UPDATE_GOLDEN=1 cargo test -p skep-monitoring reference -->

[Monitoring](../guides/monitoring.md) explains how to turn the metrics on and how to scrape them.
";

/// Each golden file, with its path on a node and a description.
const ENDPOINTS: [(&str, &str, &str); 3] = [
    (
        "node.txt",
        "/metrics",
        "Every node reports on itself and its tasks.",
    ),
    (
        "swarm.txt",
        "/metrics/swarm",
        "Every manager reports the same values for the whole swarm.",
    ),
    (
        "cadvisor.txt",
        "/metrics/cadvisor",
        "Every node reports these for existing cAdvisor and node exporter dashboards. Of a container's labels, only those that begin with `com.docker.` are exported.",
    ),
];

/// Formats one metric. `family` is its text after `# HELP `.
fn row(family: &str) -> String {
    let mut lines = family.lines();
    let (name, help) = lines.next().unwrap().split_once(' ').unwrap();
    let kind = lines.next().unwrap().rsplit(' ').next().unwrap();
    let mut labels = BTreeSet::new();
    for sample in lines {
        let pairs = sample.split_once('{').map_or("", |(_, pairs)| pairs);
        let names = pairs.split("\",").filter_map(|pair| pair.split_once("=\""));
        labels.extend(names.map(|(name, _)| format!("`{name}`")));
    }
    let labels = Vec::from_iter(labels).join(", ");
    format!("| `{name}` | {kind} | {labels} | {help} |\n")
}

#[test]
fn the_reference_is_up_to_date() {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut page = INTRODUCTION.to_string();
    for (file, path, description) in ENDPOINTS {
        page.push_str(&format!(
            "\n## `{path}`\n\n{description}\n\n| metric | type | labels | meaning |\n|---|---|---|---|\n"
        ));
        let golden = fs::read_to_string(dir.join("src/metrics/golden").join(file)).unwrap();
        page.extend(golden.split("# HELP ").skip(1).map(row));
    }
    let path = dir.join("../../docs/reference/metrics.md");
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        fs::write(&path, &page).unwrap();
    }
    assert!(
        fs::read_to_string(path).unwrap() == page,
        "metrics.md is stale; UPDATE_GOLDEN=1 rewrites it"
    );
}
