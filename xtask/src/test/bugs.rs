//! Checks that a search finds known bugs. Each bug is a patch in `tests/bugs/<topic>/`, which is applied to a
//! temporary copy of the tree. `docs/contributing/testing.md` describes the format.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use skep_tests::{command, target_dir, workspace};

use super::properties;
use crate::{files, step};

/// A search that needs more seeds to find a bug is too weak.
const MAX_SEEDS: u64 = 500;
const COMMAND_TIMEOUT: Duration = Duration::from_secs(1800);
/// Git ignores the compiled eBPF programs, but the copy needs them.
const EBPF_OBJECT: &str = "target/ebpf/skep-datapath.o";

/// A part of a search that must fail, with an output that contains one of the symptoms.
struct Expectation {
    part: String,
    symptoms: Vec<String>,
}

/// Plants the bug `name`, or each bug for `all`. `unit_tests` returns the cargo command that runs the search.
pub fn run(topic: &str, name: &str, first_seed: u64, unit_tests: impl Fn() -> Command) -> Result<()> {
    let mut patches = patches(topic)?;
    patches.retain(|patch| name == "all" || patch.ends_with(format!("{name}.patch")));
    ensure!(!patches.is_empty(), "tests/bugs/{topic} has no {name}.patch");
    let tree = tempfile::tempdir().context("create a temporary directory")?;
    copy_workspace(tree.path())?;
    let tests = || {
        let mut command = unit_tests();
        command.current_dir(tree.path());
        // In the shared target directory, a later build could reuse an artifact with the bug.
        command.env("CARGO_TARGET_DIR", target_dir().join("bugs"));
        command
    };
    for patch in patches {
        step::timed(&patch.display().to_string(), || {
            git_apply(tree.path(), &patch, &[])?;
            step::compile("build the tests", tests().arg("--no-run"))?;
            for expectation in expectations(&patch)? {
                search(topic, &expectation, first_seed, tests)?;
            }
            git_apply(tree.path(), &patch, &["--reverse"])
        })?;
    }
    Ok(())
}

/// Runs one seed after the other, until one fails as expected.
fn search(topic: &str, expected: &Expectation, first_seed: u64, tests: impl Fn() -> Command) -> Result<()> {
    let Expectation { part, symptoms } = expected;
    let (test, variable) = match topic {
        properties::TOPIC => (part.clone(), properties::SEED_VAR),
        _ => (format!("search_{topic}_{part}"), "SKEP_SEARCH_SEED"),
    };
    for seed in (first_seed..).take(MAX_SEEDS as usize) {
        let mut command = tests();
        command.args(["--quiet", "--", &test]);
        command.env(variable, seed.to_string());
        // Another failure of the same seed must not hide the expected one.
        command.env("SKEP_FUZZ_KEEP_GOING", "1");
        let output = command::run(&mut command, COMMAND_TIMEOUT)?;
        if !output.success() && symptoms.iter().any(|symptom| output.stdout.contains(symptom)) {
            step::print_line(&format!("    `{part}` finds the bug at seed {seed}"));
            return Ok(());
        }
    }
    bail!("`{part}` does not fail with one of {symptoms:?} in {MAX_SEEDS} seeds")
}

fn patches(topic: &str) -> Result<Vec<PathBuf>> {
    let dir = workspace().join("tests/bugs").join(topic);
    let entries = fs::read_dir(&dir).with_context(|| format!("list {}", dir.display()))?;
    let mut patches = entries
        .map(|entry| Ok(entry?.path()))
        .collect::<Result<Vec<_>>>()?;
    patches.sort();
    Ok(patches)
}

/// Parses the lines `Expect PART: SYMPTOM | SYMPTOM` of a patch. An empty symptom matches any failure.
fn expectations(patch: &Path) -> Result<Vec<Expectation>> {
    let text = fs::read_to_string(patch).with_context(|| format!("read {}", patch.display()))?;
    let parse = |line: &str| {
        let (part, symptoms) = line.strip_prefix("Expect ")?.split_once(':')?;
        Some(Expectation {
            part: part.to_string(),
            symptoms: symptoms.split('|').map(|text| text.trim().to_string()).collect(),
        })
    };
    let expectations: Vec<_> = text.lines().filter_map(parse).collect();
    ensure!(
        !expectations.is_empty(),
        "{} has no line `Expect`",
        patch.display()
    );
    Ok(expectations)
}

fn git_apply(tree: &Path, patch: &Path, options: &[&str]) -> Result<()> {
    let mut git = Command::new("git");
    git.current_dir(tree)
        .args(["apply", "--unidiff-zero"])
        .args(options)
        .arg(patch);
    command::run(&mut git, COMMAND_TIMEOUT)?.ok().map(drop)
}

fn copy_workspace(tree: &Path) -> Result<()> {
    // The object comes last, because the loader's build script refuses one that is older than its sources.
    for file in files::tracked()?.into_iter().chain([EBPF_OBJECT.to_string()]) {
        let source = workspace().join(&file);
        let target = tree.join(&file);
        if source.is_file() {
            fs::create_dir_all(target.parent().unwrap_or(tree))
                .and_then(|()| fs::copy(&source, &target))
                .with_context(|| format!("copy {file}"))?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use clap::ValueEnum;

    use super::*;
    use crate::test::layer::Layer;

    #[test]
    fn every_patch_applies() {
        let topics = Layer::value_variants().iter().filter_map(|layer| layer.topic());
        let mut errors = Vec::new();
        for patch in topics.flat_map(|topic| patches(topic).unwrap()) {
            expectations(&patch).unwrap();
            errors.extend(git_apply(workspace(), &patch, &["--check"]).err());
        }
        assert!(errors.is_empty(), "{errors:#?}");
    }
}
