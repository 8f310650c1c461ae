//! Runs the tests that search for faults with seeds, for one seed or for a given time. The tests of a topic
//! are the unit tests named `search_<topic>_<part>`. They read the variables that are set here in
//! `tests/sim/src/search.rs`. The property tests have other names and variables: see `properties.rs`.

use std::fs;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::Args;
use skep_tests::command;

use super::{bugs, properties};
use crate::step;

/// More threads than any topic has parts, so that all parts run side by side.
const THREADS: &str = "64";

#[derive(Args)]
#[group(id = "search")]
pub struct Options {
    /// For a search: runs only this part.
    #[arg(long, value_name = "NAME")]
    part: Option<String>,
    /// For a search: runs only this seed. With --minutes or --count: starts at this seed, and leaves the
    /// totals alone.
    #[arg(long, value_name = "N")]
    seed: Option<u64>,
    /// For a search: runs this many seeds, from the seed where the last run stopped.
    #[arg(long, value_name = "N")]
    count: Option<u64>,
    /// For a search: runs for this long, from the seed where the last run stopped. The totals are in
    /// target/searches.
    #[arg(long, value_name = "M")]
    minutes: Option<u64>,
    /// For a search: plants this bug of tests/bugs (or `all`) in a copy of the tree, and fails unless the
    /// search finds it.
    #[arg(long, value_name = "NAME", conflicts_with_all = ["part", "count", "minutes"])]
    bug: Option<String>,
}

impl Options {
    pub fn are_given(&self) -> bool {
        self.part.is_some() || self.seed.is_some() || self.is_long()
    }

    pub fn is_long(&self) -> bool {
        self.count.is_some() || self.minutes.is_some() || self.bug.is_some()
    }
}

/// `unit_tests` returns the cargo command that runs the unit tests.
pub fn run(topic: &str, options: &Options, unit_tests: impl Fn() -> Command) -> Result<()> {
    if let Some(name) = &options.bug {
        return bugs::run(topic, name, options.seed.unwrap_or(1), unit_tests);
    }
    step::run_verbose("build the tests", unit_tests().arg("--no-run"))?;
    let listed = command::run(unit_tests().args(["--", "--list"]), Duration::from_secs(300))?.ok()?;
    let totals = skep_tests::target_dir().join("searches");
    fs::create_dir_all(&totals).with_context(|| format!("make {}", totals.display()))?;
    if topic == properties::TOPIC {
        let tests = properties::choose(&listed, options.part.as_deref())?;
        let seeds = properties::Seeds {
            first: options.seed,
            count: options.count,
            time: options.minutes.map(|minutes| Duration::from_secs(minutes * 60)),
        };
        return properties::run(&tests, options.part.as_deref(), &seeds, &totals, unit_tests);
    }
    let tests = choose(&listed, &format!("search_{topic}_"), options.part.as_deref())?;
    let seconds = options.minutes.map(|minutes| minutes * 60);
    let mut command = unit_tests();
    command
        .args([
            "--quiet",
            "--",
            "--nocapture",
            "--exact",
            "--test-threads",
            THREADS,
        ])
        .args(&tests)
        .env("SKEP_SEARCH_TOTALS", totals)
        .envs(options.seed.map(|seed| ("SKEP_SEARCH_SEED", seed.to_string())))
        .envs(
            options
                .count
                .map(|count| ("SKEP_SEARCH_COUNT", count.to_string())),
        )
        .envs(seconds.map(|seconds| ("SKEP_SEARCH_SECONDS", seconds.to_string())));
    if let Some(minutes) = options.minutes {
        step::print_line(&format!(
            "The parts of one crate run side by side for {minutes} min, and the crates one after the other."
        ));
    }
    step::timed(&format!("search {topic}"), || {
        step::run_verbose("search", &mut command)
    })
}

/// The full names of the wanted tests in the output of `--list`.
fn choose<'a>(listed: &'a str, prefix: &str, wanted: Option<&str>) -> Result<Vec<&'a str>> {
    let names = listed.lines().filter_map(|line| line.strip_suffix(": test"));
    let parts: Vec<(&str, &str)> = names
        .filter_map(|name| Some((name, name.split_once(prefix)?.1)))
        .collect();
    let chosen = parts
        .iter()
        .filter(|(_, part)| wanted.is_none_or(|wanted| wanted == *part));
    let chosen: Vec<&str> = chosen.map(|(name, _)| *name).collect();
    let known: Vec<&str> = parts.iter().map(|(_, part)| *part).collect();
    ensure!(
        !chosen.is_empty(),
        "there is no such part. The parts are: {}",
        known.join(", ")
    );
    Ok(chosen)
}

#[cfg(test)]
mod tests {
    use super::choose;

    #[test]
    fn part_is_selected_by_full_name() {
        let listed = "a::search_disks_log: test\nb::search_disks_logs: test\n\n2 tests, 0 benchmarks\n";
        let chosen = |part| choose(listed, "search_disks_", part);
        assert_eq!(chosen(None).unwrap().len(), 2);
        assert_eq!(chosen(Some("log")).unwrap(), ["a::search_disks_log"]);
        assert!(chosen(Some("lo")).unwrap_err().to_string().ends_with("log, logs"));
    }
}
