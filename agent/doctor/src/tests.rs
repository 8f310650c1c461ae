//! Tests that `docs/reference/troubleshooting.md` explains exactly the findings that the agent, `skep doctor`
//! and the fault rules can report, and that no advice begins with a command that gives something up.

use std::collections::BTreeSet;
use std::path::Path;

/// In a table of the page, the first column holds the name.
fn explained(page: &str) -> BTreeSet<String> {
    let rows = page
        .lines()
        .filter_map(|line| line.strip_prefix("| `")?.split_once('`'));
    rows.map(|(name, _)| name.to_string()).collect()
}

/// Returns the finding names in `source`: the first argument of `Finding::error(...)` or
/// `Finding::warning(...)`, the first column of a row of `Part::advice`, or the value after `id:`.
fn names(source: &str) -> BTreeSet<String> {
    let source = source.split("#[cfg(test)]").next().unwrap_or_default();
    let is_name = |text: &&str| {
        !text.is_empty()
            && text
                .chars()
                .all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-')
    };
    let starts = ["error(", "warning(", "id:", "=> Some(("].into_iter();
    let found = starts.flat_map(|start| source.split(start).skip(1));
    let quoted = found.filter_map(|rest| rest.trim_start().strip_prefix('"')?.split('"').next());
    // The findings in `agent/network/src/connectivity/core/messages.rs`.
    let between_hosts = source
        .split('"')
        .filter(|word| word.starts_with("peer-") && word.len() > "peer-".len());
    quoted
        .filter(is_name)
        .chain(between_hosts)
        .map(String::from)
        .collect()
}

fn all_names(dir: &Path, found: &mut BTreeSet<String>) {
    for entry in std::fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            all_names(&path, found);
        } else if !path.ends_with("tests.rs") {
            let source = std::fs::read_to_string(&path).unwrap();
            if source.contains("Finding::") || source.contains("Problem::warning") {
                found.extend(names(&source));
            }
        }
    }
}

#[test]
fn docs_explain_every_finding() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let mut found = BTreeSet::new();
    for member in std::fs::read_dir(root.join("agent")).unwrap() {
        all_names(&member.unwrap().path().join("src"), &mut found);
    }
    all_names(&root.join("control/orchestrator/src/conditions"), &mut found);
    assert!(found.contains("bpffs") && found.contains("network"), "{found:?}");
    let page = std::fs::read_to_string(root.join("docs/reference/troubleshooting.md")).unwrap();
    assert_eq!(explained(&page), found);
}

/// Parts of the commands that give something up.
const LOSSES: [&str; 12] = [
    " rm ",
    "\"rm ",
    "system prune",
    "leave --force",
    "force-new-cluster",
    "node demote",
    "service rollback",
    "failover --from",
    "run --replace",
    "upgrade finish",
    "} empty",
    "-P FORWARD",
];

/// Returns the text between the parentheses of each call that begins with `start`.
fn arguments<'a>(source: &'a str, start: &str) -> Vec<&'a str> {
    let end = |rest: &str| {
        let mut depth = 1;
        rest.find(|c| {
            depth += i32::from(c == '(') - i32::from(c == ')');
            depth == 0
        })
    };
    let calls = source
        .match_indices(start)
        .map(|(at, _)| &source[at + start.len()..]);
    calls.map(|rest| &rest[..end(rest).unwrap()]).collect()
}

fn product_sources(dir: &Path, found: &mut Vec<String>) {
    for path in std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()) {
        if path.is_dir() && !path.ends_with("tests") && !path.ends_with("node_modules") {
            product_sources(&path, found);
        } else if path.extension().is_some_and(|extension| extension == "rs") && !path.ends_with("tests.rs") {
            let source = std::fs::read_to_string(&path).unwrap();
            found.push(
                source
                    .split("#[cfg(test)]\nmod tests {")
                    .next()
                    .unwrap()
                    .to_string(),
            );
        }
    }
}

#[test]
fn only_a_last_resort_gives_something_up_and_it_says_when() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let mut sources = Vec::new();
    for dir in ["agent", "control"] {
        product_sources(&root.join(dir), &mut sources);
    }
    let calls = |start| Vec::from_iter(sources.iter().flat_map(|source| arguments(source, start)));
    let first = [calls("Advice::new("), calls("Advice::run(")].concat();
    let last = calls(".or_last_resort(");
    assert!(first.len() > 50 && last.len() > 10, "the search finds too little");
    for advice in first {
        assert!(!LOSSES.iter().any(|loss| advice.contains(loss)), "{advice}");
    }
    for advice in last {
        let when = advice.trim_start().trim_start_matches("format!(");
        assert!(when.starts_with("\"if "), "{advice}");
    }
}
