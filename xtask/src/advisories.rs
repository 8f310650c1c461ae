//! Checks `Cargo.lock` against a snapshot of the RustSec advisory database, without the network.
//! `cargo xtask lint` runs the check, and `cargo xtask advisories` refreshes the snapshot.
//!
//! The snapshot has the advisories of all crates, so a dependency that is added later is checked too.
//! `cargo deny` is not used, because it needs the whole database as a git repository.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};
use jiff::ZonedDateTime;
use jiff::civil::Date;
use semver::{Version, VersionReq};
use skep_tests::{target_dir, workspace};
use toml::de::{DeTable, DeValue};

use crate::step;

const DATABASE_URL: &str = "https://github.com/RustSec/advisory-db";
const SNAPSHOT_FILE: &str = "advisories/snapshot.tsv";
const ACCEPTED_FILE: &str = "advisories/accepted.txt";

/// Replaces the snapshot, and then checks the dependencies. `from` is a local copy of the database. If it is
/// `None`, the database is cloned with git.
pub fn refresh(from: Option<&Path>) -> Result<()> {
    let clone = target_dir().join("advisory-db");
    if from.is_none() {
        if clone.exists() {
            fs::remove_dir_all(&clone).with_context(|| format!("remove {}", clone.display()))?;
        }
        let mut git = Command::new("git");
        step::run_verbose(
            "git clone",
            git.args(["clone", "--depth=1", DATABASE_URL]).arg(&clone),
        )?;
    }
    let crates = from.unwrap_or(&clone).join("crates");
    let mut advisories = Vec::new();
    for dir in fs::read_dir(&crates).with_context(|| format!("list {}", crates.display()))? {
        for file in fs::read_dir(dir?.path())? {
            let path = file?.path();
            let text = fs::read_to_string(&path).with_context(|| format!("read {}", path.display()))?;
            advisories.extend(summarize(&text).with_context(|| path.display().to_string())?);
        }
    }
    advisories.sort();
    let newest =
        newest_date(advisories.iter().map(String::as_str)).with_context(|| crates.display().to_string())?;
    let text = format!(
        "# Made by `cargo xtask advisories` from {DATABASE_URL}. The newest advisory is of {newest}.\n\
         # The database is in the public domain (CC0-1.0). A line with a link comes from there, under CC-BY-4.0, and is shortened.\n\
         # Columns: id, date, crate, kind, versions that are not affected, link.\n{}\n",
        advisories.join("\n")
    );
    fs::write(workspace().join(SNAPSHOT_FILE), text).with_context(|| format!("write {SNAPSHOT_FILE}"))?;
    step::print_line(&format!(
        "{SNAPSHOT_FILE} has {} advisories, the newest of {newest}.",
        advisories.len()
    ));
    check()
}

/// Fails if an advisory affects a dependency and is not accepted.
pub fn check() -> Result<()> {
    let read =
        |name: &str| fs::read_to_string(workspace().join(name)).with_context(|| format!("read {name}"));
    let problems = find_problems(&read(SNAPSHOT_FILE)?, &read("Cargo.lock")?, &read(ACCEPTED_FILE)?)?;
    if !problems.is_empty() {
        bail!("advisories:\n  {}", problems.join("\n  "));
    }
    Ok(())
}

/// Prints how old the snapshot's newest advisory is.
pub fn print_age() -> Result<()> {
    let snapshot = fs::read_to_string(workspace().join(SNAPSHOT_FILE));
    let newest = newest_date(content_lines(
        &snapshot.with_context(|| format!("read {SNAPSHOT_FILE}"))?,
    ))?;
    let days = (ZonedDateTime::now().date() - newest).get_days();
    step::print_line(&format!(
        "The newest advisory in {SNAPSHOT_FILE} is {days} days old. `cargo xtask advisories` refreshes it."
    ));
    Ok(())
}

fn newest_date<'a>(lines: impl Iterator<Item = &'a str>) -> Result<Date> {
    let newest = lines.filter_map(|line| line.split('\t').nth(1)).max();
    Ok(newest.context("there are no advisories")?.parse()?)
}

/// Converts one file of the database to a line of the snapshot. Returns `None` if the advisory was withdrawn.
fn summarize(file: &str) -> Result<Option<String>> {
    let head = file
        .strip_prefix("```toml")
        .and_then(|rest| rest.split_once("\n```"));
    let document = parse(head.context("the file does not begin with TOML")?.0)?;
    let advisory = field(&document, "advisory").context("[advisory] is missing")?;
    let text = |key: &str| field(advisory, key).and_then(|value| value.as_str());
    let required = |key: &str| text(key).with_context(|| format!("`{key}` is missing"));
    if field(advisory, "withdrawn").is_some() {
        return Ok(None);
    }
    let versions = field(&document, "versions").context("[versions] is missing")?;
    let safe = ["patched", "unaffected"]
        .into_iter()
        .flat_map(|key| items(versions, key));
    let safe: Vec<&str> = safe.filter_map(|range| range.as_str()).collect();
    let is_free = text("license").is_none_or(|license| license == "CC0-1.0");
    let columns = [
        required("id")?,
        required("date")?,
        required("package")?,
        text("informational").unwrap_or("vulnerable"),
        &safe.join(" | "),
        if is_free { "" } else { required("url")? },
    ];
    Ok(Some(columns.join("\t").trim_end().to_string()))
}

fn find_problems(snapshot: &str, lock: &str, accepted: &str) -> Result<Vec<String>> {
    let locked = locked_packages(lock)?;
    let mut reasons = BTreeMap::new();
    for line in content_lines(accepted) {
        let (id, _) = line
            .split_once(": ")
            .with_context(|| format!("{ACCEPTED_FILE}: `{line}` gives no reason"))?;
        reasons.insert(id, false);
    }
    ensure!(
        content_lines(snapshot).next().is_some(),
        "{SNAPSHOT_FILE} is empty"
    );
    let mut problems = Vec::new();
    for line in content_lines(snapshot) {
        let columns: Vec<&str> = line.split('\t').collect();
        let [id, _, name, kind, rest @ ..] = columns.as_slice() else {
            bail!("{SNAPSHOT_FILE}: `{line}` has too few columns");
        };
        let safe = rest.first().copied().unwrap_or_default();
        for (_, version) in locked.iter().filter(|(locked, _)| locked == name) {
            if matches_any(version, safe).with_context(|| format!("{SNAPSHOT_FILE}: {id}"))? {
                continue;
            }
            let Some(is_used) = reasons.get_mut(id) else {
                let safe = if safe.is_empty() { "none" } else { safe };
                problems.push(format!(
                    "{name} {version}: {kind}, see https://rustsec.org/advisories/{id} (versions without it: {safe}). \
                     Update the crate, or say in {ACCEPTED_FILE} why it does no harm"
                ));
                continue;
            };
            *is_used = true;
        }
    }
    let unused = reasons.iter().filter(|(_, is_used)| !**is_used);
    problems
        .extend(unused.map(|(id, _)| format!("{id} affects no dependency: remove it from {ACCEPTED_FILE}")));
    Ok(problems)
}

/// As in Cargo, a pre-release matches a range only if the range names a pre-release of that version. So in
/// doubt, it counts as affected.
fn matches_any(version: &Version, ranges: &str) -> Result<bool> {
    let ranges = ranges.split_terminator(" | ").map(VersionReq::parse);
    let ranges: Vec<VersionReq> = ranges.collect::<Result<_, _>>()?;
    Ok(ranges.iter().any(|range| range.matches(version)))
}

/// The names and versions of all crates that come from outside the workspace.
fn locked_packages(lock: &str) -> Result<Vec<(String, Version)>> {
    let document = parse(lock).context("Cargo.lock")?;
    let external = items(&document, "package").filter(|package| field(package, "source").is_some());
    let parse_package = |package| -> Result<(String, Version)> {
        let text = |key| {
            field(package, key)
                .and_then(|value| value.as_str())
                .context("Cargo.lock is damaged")
        };
        Ok((text("name")?.to_string(), text("version")?.parse()?))
    };
    external.map(parse_package).collect()
}

fn content_lines(text: &str) -> impl Iterator<Item = &str> {
    text.lines()
        .filter(|line| !line.is_empty() && !line.starts_with('#'))
}

fn parse(text: &str) -> Result<DeValue<'_>> {
    Ok(DeValue::Table(DeTable::parse(text)?.into_inner()))
}

fn field<'a, 't>(table: &'a DeValue<'t>, key: &str) -> Option<&'a DeValue<'t>> {
    table.get(key).map(|value| value.get_ref())
}

fn items<'a, 't>(table: &'a DeValue<'t>, key: &str) -> std::vec::IntoIter<&'a DeValue<'t>> {
    let array = field(table, key).and_then(|value| value.as_array());
    let items = array.into_iter().flat_map(|array| array.iter());
    Vec::from_iter(items.map(|item| item.get_ref())).into_iter()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lock(name: &str, version: &str) -> String {
        format!("[[package]]\nname = \"{name}\"\nversion = \"{version}\"\nsource = \"registry\"\n")
    }

    #[test]
    fn affected_version_is_reported_unless_accepted() {
        let file = "```toml\n[advisory]\nid = \"R-1\"\npackage = \"a\"\ndate = \"2026-01-02\"\n\
                    [versions]\npatched = [\">= 1.2.1, < 2\", \"^2.1\"]\nunaffected = [\"< 1\"]\n```\n\n# Title\n";
        let snapshot = summarize(file).unwrap().unwrap();
        let found = |version, accepted| find_problems(&snapshot, &lock("a", version), accepted).unwrap();
        for (version, count) in [
            ("0.9.0", 0),
            ("1.2.0", 1),
            ("1.2.1", 0),
            ("2.0.0", 1),
            ("2.1.0-rc.1", 1),
            ("2.3.0", 0),
        ] {
            assert_eq!(found(version, "").len(), count, "{version}");
        }
        assert!(found("1.2.0", "R-1: never called").is_empty());
        assert!(found("1.2.1", "R-1: never called")[0].contains("remove it"));
        assert!(find_problems(&snapshot, &lock("a", "1.2.0"), "R-1").is_err());
        let withdrawn = file.replace("[versions]", "withdrawn = \"2026-01-03\"\n[versions]");
        assert_eq!(summarize(&withdrawn).unwrap(), None);
    }

    #[test]
    fn snapshot_covers_crates_outside_the_lock_file() {
        let snapshot = fs::read_to_string(workspace().join(SNAPSHOT_FILE)).unwrap();
        let found = find_problems(&snapshot, &lock("hickory-recursor", "0.25.2"), "").unwrap();
        assert!(
            found.iter().any(|line| line.contains("RUSTSEC-2026-0106")),
            "{found:?}"
        );
        for ranges in content_lines(&snapshot).filter_map(|line| line.split('\t').nth(4)) {
            matches_any(&Version::new(1, 0, 0), ranges).unwrap();
        }
    }
}
