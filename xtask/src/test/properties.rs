//! The search `properties`: runs the tests in `proptest!` blocks with one seed after the other. For each seed,
//! a test runs its usual number of cases, so N seeds give every test N times its cases.

use std::collections::BTreeSet;
use std::fs;
use std::io::ErrorKind;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use proc_macro2::TokenTree;
use skep_tests::workspace;
use syn::visit::Visit;

use crate::{files, step};

pub const TOPIC: &str = "properties";
/// proptest reads its seed from this variable. `.cargo/config.toml` sets it for ordinary runs.
pub const SEED_VAR: &str = "PROPTEST_RNG_SEED";

/// The seeds of a run. Without `count` and `time`, a run has one seed.
pub struct Seeds {
    pub first: Option<u64>,
    pub count: Option<u64>,
    /// No seed begins after this time.
    pub time: Option<Duration>,
}

/// Runs `tests` for each seed, and stops at the first seed that fails. A long run without a first seed
/// continues where the last such run of `part` stopped. It keeps the next seed in the directory `totals`.
pub fn run(
    tests: &[&str],
    part: Option<&str>,
    seeds: &Seeds,
    totals: &Path,
    unit_tests: impl Fn() -> Command,
) -> Result<()> {
    let count = seeds.count.or(seeds.time.map(|_| u64::MAX));
    let file = totals.join(format!("{TOPIC}-{}", part.unwrap_or("all")));
    let continues = seeds.first.is_none() && count.is_some();
    let first = match continues {
        true => read_next_seed(&file)?,
        false => seeds.first.unwrap_or(0),
    };
    let part = part.map_or(String::new(), |part| format!(" --part {part}"));
    let start = Instant::now();
    let mut passed = 0;
    for seed in first..first.saturating_add(count.unwrap_or(1)) {
        let mut command = unit_tests();
        command.args(["--quiet", "--", "--exact"]).args(tests);
        command.env(SEED_VAR, seed.to_string());
        step::print_line(&format!("    seed {seed}, after {} s", start.elapsed().as_secs()));
        let output = command.output().context("start the tests")?;
        ensure!(
            output.status.success(),
            "{}{}\nSeed {seed} failed. To repeat it: cargo xtask test {TOPIC}{part} --seed {seed}",
            String::from_utf8_lossy(&output.stdout),
            String::from_utf8_lossy(&output.stderr)
        );
        passed += 1;
        if continues {
            fs::write(&file, format!("{}\n", seed + 1))
                .with_context(|| format!("write {}", file.display()))?;
        }
        if seeds.time.is_some_and(|time| start.elapsed() >= time) {
            break;
        }
    }
    println!(
        "{TOPIC}: {} tests, {passed} seeds, from seed {first} on",
        tests.len()
    );
    Ok(())
}

fn read_next_seed(file: &Path) -> Result<u64> {
    let text = match fs::read_to_string(file) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(0),
        text => text.with_context(|| format!("read {}", file.display()))?,
    };
    let seed = text.trim().parse();
    seed.with_context(|| format!("{} is damaged: remove it", file.display()))
}

/// The full names of the property tests in the output of `--list`. With `part`, only the names that contain
/// this text.
pub fn choose<'a>(listed: &'a str, part: Option<&str>) -> Result<Vec<&'a str>> {
    let functions = test_functions()?;
    let names = listed.lines().filter_map(|line| line.strip_suffix(": test"));
    let is_property = |name: &&str| {
        name.rsplit("::")
            .next()
            .is_some_and(|last| functions.contains(last))
    };
    let part = part.unwrap_or_default();
    let chosen: Vec<&str> = names
        .filter(is_property)
        .filter(|name| name.contains(part))
        .collect();
    ensure!(!chosen.is_empty(), "no property test has `{part}` in its name");
    Ok(chosen)
}

/// The names of the functions in all `proptest!` blocks of the repository.
fn test_functions() -> Result<BTreeSet<String>> {
    let mut functions = TestFunctions::default();
    for file in files::tracked()? {
        let path = workspace().join(&file);
        // Git also lists a file whose deletion is not yet committed.
        if !file.ends_with(".rs") || !path.exists() {
            continue;
        }
        let text = fs::read_to_string(path).with_context(|| format!("read {file}"))?;
        if text.contains("proptest!") {
            functions.visit_file(&syn::parse_file(&text).with_context(|| format!("parse {file}"))?);
        }
    }
    Ok(functions.0)
}

#[derive(Default)]
struct TestFunctions(BTreeSet<String>);

impl Visit<'_> for TestFunctions {
    fn visit_macro(&mut self, call: &syn::Macro) {
        if call
            .path
            .segments
            .last()
            .is_none_or(|name| name.ident != "proptest")
        {
            return;
        }
        let tokens = Vec::from_iter(call.tokens.clone());
        for pair in tokens.windows(2) {
            if let [TokenTree::Ident(keyword), TokenTree::Ident(name)] = pair
                && keyword == "fn"
            {
                self.0.insert(name.to_string());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ordinary_runs_have_a_fixed_seed() {
        let seed = std::env::var(SEED_VAR).expect("cargo and nextest set it from .cargo/config.toml");
        seed.parse::<u64>().unwrap();
    }

    #[test]
    fn only_property_tests_are_chosen() {
        let listed = "tests::updates::update_invariants_hold: test\n\
                      tests::updates::a_single_replica_can_fail_an_update: test\n\
                      tests::volume_model::tasks_start_only_on_the_newest_data: test\n\n3 tests, 0 benchmarks\n";
        assert_eq!(choose(listed, None).unwrap().len(), 2);
        assert_eq!(
            choose(listed, Some("updates")).unwrap(),
            ["tests::updates::update_invariants_hold"]
        );
        assert!(choose(listed, Some("single_replica")).is_err());
    }

    /// Runs the search with a stand-in for cargo that fails at seed 3.
    fn search(totals: &Path, first: Option<u64>, count: u64) -> Result<()> {
        let seeds = Seeds {
            first,
            count: Some(count),
            time: None,
        };
        run(&["a"], Some("a"), &seeds, totals, || {
            let mut command = Command::new("sh");
            command.args(["-c", "[ $PROPTEST_RNG_SEED != 3 ]"]);
            command
        })
    }

    #[test]
    fn search_continues_after_last_passed_seed_and_says_how_to_repeat_a_failure() {
        let totals = tempfile::tempdir().unwrap();
        search(totals.path(), None, 2).unwrap();
        search(totals.path(), Some(4), 5).unwrap();
        for count in [2, 1] {
            let error = search(totals.path(), None, count).unwrap_err().to_string();
            assert!(
                error.ends_with("cargo xtask test properties --part a --seed 3"),
                "{error}"
            );
        }
    }
}
