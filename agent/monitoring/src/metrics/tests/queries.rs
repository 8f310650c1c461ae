//! Tests that the dashboards and alert rules in `packaging/` query only metrics and labels from the golden
//! files.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use serde_json::Value;
use skep_orchestrator::conditions::{
    CERT_LIFETIME_DIVISOR, CERT_WARN_SECS, DISK_FREE_DIVISOR, DISK_MIN_FREE_BYTES,
};

/// Prometheus adds these labels to everything it scrapes. `of` comes from `/targets`.
const TARGET_LABELS: [&str; 3] = ["instance", "job", "of"];
const GROUPING_KEYWORDS: [&str; 6] = ["by", "without", "on", "ignoring", "group_left", "group_right"];

/// Labels by metric.
type MetricLabels = BTreeMap<String, BTreeSet<String>>;

fn metric_labels() -> MetricLabels {
    let mut known = MetricLabels::new();
    for name in ["node.txt", "swarm.txt"] {
        let text = std::fs::read_to_string(super::golden_dir().join(name)).unwrap();
        for line in text.lines().filter(|line| !line.starts_with('#')) {
            let (name, labels) = selector(line);
            known.entry(name.to_string()).or_default().extend(labels);
        }
    }
    known
}

/// Parses the metric name at the start of `text`, and the labels in the braces after it.
fn selector(text: &str) -> (&str, Vec<String>) {
    let end = text
        .find(|c: char| !c.is_ascii_alphanumeric() && c != '_')
        .unwrap_or(text.len());
    let (name, rest) = text.split_at(end);
    let Some(inside) = rest.strip_prefix('{') else {
        return (name, Vec::new());
    };
    let mut labels = Vec::new();
    // Every second segment is a value, or the text after the last value.
    for segment in inside.split('"').step_by(2) {
        let segment = segment.trim_start_matches([',', ' ']);
        if segment.starts_with('}') {
            break;
        }
        let label = segment.trim_end_matches(|c: char| !c.is_ascii_alphanumeric());
        labels.push(label.to_string());
    }
    (name, labels)
}

/// Empties the string literals of a query, and keeps their quotes.
fn without_strings(query: &str) -> String {
    let segments = query.split('"').enumerate();
    let kept = segments.map(|(number, segment)| if number % 2 == 0 { segment } else { "" });
    kept.collect::<Vec<_>>().join("\"")
}

/// Returns the errors in a query. `shown` lists the labels that its legends and annotations use.
fn query_errors(known: &MetricLabels, query: &str, shown: &[&str]) -> Vec<String> {
    // `label_replace(..., "NAME", "$1", ...)` adds a label.
    let replaced = query.match_indices("\", \"$1\"");
    let mut labels = BTreeSet::from_iter(replaced.filter_map(|(at, _)| query[..at].rsplit('"').next()));
    labels.extend(TARGET_LABELS);
    let query = without_strings(query);
    let mut errors = Vec::new();
    let mut used: Vec<String> = shown.iter().map(ToString::to_string).collect();
    let words = query.match_indices(|c: char| c.is_ascii_alphabetic());
    let word_starts =
        words.filter(|(at, _)| !query[..*at].ends_with(|c: char| c.is_ascii_alphanumeric() || c == '_'));
    for (at, _) in word_starts {
        let (name, own) = selector(&query[at..]);
        if name.starts_with("skep_") || name.starts_with("process_") {
            match known.get(name) {
                Some(has) => {
                    let unknown = own
                        .iter()
                        .filter(|label| !has.contains(*label) && !TARGET_LABELS.contains(&label.as_str()));
                    errors.extend(unknown.map(|label| format!("{name} has no label {label}")));
                    labels.extend(has.iter().map(String::as_str));
                }
                None => errors.push(format!("there is no {name}")),
            }
        } else if GROUPING_KEYWORDS.contains(&name) {
            let rest = query[at + name.len()..].trim_start();
            let inside = rest.strip_prefix('(').and_then(|rest| rest.split(')').next());
            used.extend(
                inside
                    .unwrap_or("")
                    .split(',')
                    .map(|label| label.trim().to_string())
                    .filter(|label| !label.is_empty()),
            );
        }
    }
    let unknown = used.iter().filter(|label| !labels.contains(label.as_str()));
    errors.extend(unknown.map(|label| format!("none of its metrics has a label {label}")));
    errors
}

/// Labels between `prefix` and ` }}` or `}}`.
fn template_labels<'a>(text: &'a str, prefix: &str) -> Vec<&'a str> {
    let parts = text.split(prefix).skip(1);
    let words = parts.filter_map(|part| {
        part.split(|c: char| !c.is_ascii_alphanumeric() && c != '_')
            .next()
    });
    words.collect()
}

fn packaging(path: &str) -> String {
    let root = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../../packaging");
    std::fs::read_to_string(root.join(path)).unwrap()
}

#[test]
fn invalid_query_is_detected() {
    let known = MetricLabels::from([("skep_a".to_string(), BTreeSet::from(["x".to_string()]))]);
    let none: [String; 0] = [];
    assert_eq!(
        query_errors(&known, "sum by (x, instance) (skep_a{x=~\"a|skep_b\"})", &["x"]),
        none
    );
    assert_eq!(
        query_errors(&known, "rate(skep_b[5m])", &[]),
        ["there is no skep_b"]
    );
    assert_eq!(
        query_errors(&known, "skep_a{y=\"1\"}", &[]),
        ["skep_a has no label y"]
    );
    assert_eq!(query_errors(&known, "max by (y) (skep_a)", &[]).len(), 1);
}

#[test]
fn dashboards_query_existing_metrics() {
    let known = metric_labels();
    for board in ["grafana/skep-services.json", "grafana/skep-nodes.json"] {
        let board: Value = serde_json::from_str(&packaging(board)).unwrap();
        let panels = board["panels"].as_array().unwrap();
        assert!(panels.len() > 10);
        for target in panels
            .iter()
            .flat_map(|panel| panel["targets"].as_array().unwrap())
        {
            let query = target["expr"].as_str().unwrap();
            let legend = target["legendFormat"].as_str().unwrap();
            let wrong = query_errors(&known, query, &template_labels(legend, "{{"));
            assert!(wrong.is_empty(), "{query}: {wrong:?}");
        }
    }
}

#[test]
fn alerts_query_existing_metrics() {
    let known = metric_labels();
    let rules = packaging("prometheus/skep.rules.yml");
    let alerts: Vec<&str> = rules.split("- alert: ").skip(1).collect();
    assert!(alerts.len() > 10);
    for alert in alerts {
        let query = alert.split_once("expr: ").unwrap().1;
        let end = ["        for: ", "        labels: "]
            .iter()
            .filter_map(|next| query.find(next))
            .min();
        let wrong = query_errors(
            &known,
            &query[..end.unwrap()],
            &template_labels(alert, "$labels."),
        );
        assert!(wrong.is_empty(), "{alert}: {wrong:?}");
    }
}

/// These two alerts compute their condition in Prometheus, because their text shows the value.
#[test]
fn alerts_have_the_thresholds_of_the_rules() {
    let rules = packaging("prometheus/skep.rules.yml");
    for threshold in [
        format!(
            "_size_bytes / {DISK_FREE_DIVISOR}, {} * 1024 ^ 3)",
            DISK_MIN_FREE_BYTES >> 30
        ),
        format!(
            "_seconds) / {CERT_LIFETIME_DIVISOR}, {} * 86400)",
            CERT_WARN_SECS / 86400
        ),
    ] {
        assert!(rules.contains(&threshold), "no alert has {threshold}");
    }
}
