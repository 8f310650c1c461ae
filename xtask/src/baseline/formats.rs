//! Compares the formats in the sources with `tests/baseline/formats.txt`. Each line of that file has a name and
//! its definition. The sources may add names, but must keep those in the file.

use std::collections::BTreeSet;
use std::fs;

use anyhow::{Context, Result, ensure};
use skep_tests::workspace;

use super::tokens::Definitions;
use super::{protobuf_files, rust_types};
use crate::files;

const FILE: &str = "tests/baseline/formats.txt";
/// Marks a removed tag. It must not be reused, because older builds still read it as the old field.
const RESERVED: &str = "reserved";
/// The crate whose C layouts are in maps and packets.
const LAYOUTS_CRATE: &str = "ebpf/common";

/// Pairs of a name, such as `control/model/Task.1`, and its definition. Private types in different files of a
/// crate may have the same name.
type Formats = BTreeSet<(String, String)>;

/// Checks that the sources are compatible with the baseline.
///
/// # Errors
/// A definition has changed or is missing, or a reserved name is used.
pub fn check() -> Result<()> {
    let violations = violations(&read_baseline()?, &read_sources()?);
    ensure!(
        violations.is_empty(),
        "formats differ from {FILE}; see docs/contributing/formats.md:\n  {}",
        violations.join("\n  ")
    );
    Ok(())
}

/// Replaces the baseline with the formats in the sources. Reserved names stay reserved.
pub fn save() -> Result<()> {
    let mut formats = read_sources()?;
    formats.extend(read_baseline()?.into_iter().filter(|(_, old)| old == RESERVED));
    let lines = formats
        .iter()
        .map(|(name, definition)| format!("{name} {definition}\n"));
    fs::write(workspace().join(FILE), String::from_iter(lines)).with_context(|| format!("write {FILE}"))
}

fn violations(baseline: &Formats, sources: &Formats) -> Vec<String> {
    let violation = |(name, old): &(String, String)| {
        let new = sources.difference(baseline).find(|(other, _)| other == name);
        match (old.as_str(), new) {
            (RESERVED, None) => None,
            (_, None) => Some(format!("{name} was `{old}`, and is missing")),
            (_, Some((_, new))) => Some(format!("{name} was `{old}`, and is `{new}`")),
        }
    };
    baseline.difference(sources).filter_map(violation).collect()
}

fn read_baseline() -> Result<Formats> {
    parse(&fs::read_to_string(workspace().join(FILE)).with_context(|| format!("read {FILE}"))?)
}

fn parse(text: &str) -> Result<Formats> {
    let parse_line = |line: &str| {
        let parts = line.split_once(' ');
        let (name, definition) = parts.with_context(|| format!("{FILE}: {line:?} has no definition"))?;
        Ok((name.to_string(), definition.to_string()))
    };
    text.lines().map(parse_line).collect()
}

fn read_sources() -> Result<Formats> {
    let mut formats = Formats::new();
    for file in files::tracked()? {
        let path = workspace().join(&file);
        // A file may be deleted, but not yet committed.
        let Some((dir, reader)) = reader_for(&file).filter(|_| path.exists()) else {
            continue;
        };
        let source = fs::read_to_string(path).with_context(|| format!("read {file}"))?;
        let found = reader(&source).with_context(|| file.clone())?.into_iter();
        formats.extend(found.map(|(name, definition)| (format!("{dir}/{name}"), definition)));
    }
    Ok(formats)
}

type Reader = fn(&str) -> Result<Definitions>;

/// Returns the prefix of a file's names, and the function that reads them. The prefix omits the file, so that a
/// type can move within its crate. Returns `None` for a file that is no part of the programs.
fn reader_for(file: &str) -> Option<(&str, Reader)> {
    let is_tool = |part: &str| ["tests", "fuzz", "xtask"].contains(&part);
    if file.split(['/', '.']).any(is_tool) {
        return None;
    }
    if file.ends_with(".proto") {
        return Some((file.rsplit_once('/')?.0, protobuf_files::definitions));
    }
    match file.strip_suffix(".rs")?.split_once("/src/")?.0 {
        LAYOUTS_CRATE => Some((LAYOUTS_CRATE, rust_types::layouts)),
        dir => Some((dir, rust_types::messages)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_additions_are_compatible() {
        let baseline = parse("A.1 bool on\nA.2 bool up\nA.3 reserved").unwrap();
        let check = |sources| violations(&baseline, &parse(sources).unwrap());
        assert!(check("A.1 bool on\nA.2 bool up\nA.4 string new").is_empty());
        assert_eq!(check("A.1 bool on"), ["A.2 was `bool up`, and is missing"]);
        assert_eq!(
            check("A.1 bool on\nA.2 string up"),
            ["A.2 was `bool up`, and is `string up`"]
        );
        assert_eq!(check("A.1 bool up\nA.2 bool on").len(), 2);
        assert_eq!(
            check("A.1 bool on\nA.2 bool up\nA.3 string new"),
            ["A.3 was `reserved`, and is `string new`"]
        );
    }

    #[test]
    fn tests_and_tools_define_no_format() {
        let dir = |file| reader_for(file).map(|(dir, _)| dir);
        assert_eq!(dir("control/model/src/object/task.rs"), Some("control/model"));
        assert_eq!(
            dir("control/manager/proto/raft.proto"),
            Some("control/manager/proto")
        );
        for file in [
            "a/src/tests.rs",
            "a/src/fuzz/b.rs",
            "xtask/src/a.rs",
            "a/src/b.json",
        ] {
            assert_eq!(dir(file), None);
        }
    }
}
