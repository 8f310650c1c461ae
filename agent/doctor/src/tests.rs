//! Tests that no advice begins with a command that gives something up, and that the advice for a recovery
//! names a file that hosts have.

use std::path::Path;

/// Parts of the commands that give something up.
const LOSSES: [&str; 14] = [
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
    "systemctl stop",
    "--restart-condition",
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

#[test]
fn the_guide_for_a_recovery_is_named_by_its_installed_path() {
    let mut sources = Vec::new();
    product_sources(&Path::new(env!("CARGO_MANIFEST_DIR")).join(".."), &mut sources);
    let lines = sources.iter().flat_map(|source| source.lines());
    let code = lines.filter(|line| !line.trim_start().starts_with("//"));
    let mentions = Vec::from_iter(code.filter(|line| line.contains("disaster-recovery.md")));
    assert!(!mentions.is_empty());
    for line in mentions {
        assert!(line.contains("/usr/share/doc/skep/"), "{line}");
    }
}
