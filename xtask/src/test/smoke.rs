//! The layer `smoke`: lists every demo and benchmark from xtask's own command line, so that a new one cannot
//! be forgotten.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};
use clap::{Subcommand, ValueEnum};
use skep_tests::suite::Selection;

use crate::bench::command::Benchmark;
use crate::demo;

/// The smoke runs of the gate.
const GATE: [&str; 2] = ["demo", "bench net"];

/// Returns the name and the command of each selected smoke run.
pub fn commands(agent: &Path, selection: Selection) -> Result<Vec<(String, Command)>> {
    let demos = demo::Scenario::value_variants()
        .iter()
        .filter_map(ValueEnum::to_possible_value);
    let benchmarks = Benchmark::augment_subcommands(clap::Command::new("bench"));
    let mut names = vec!["demo".to_string()];
    names.extend(demos.map(|demo| format!("demo {}", demo.get_name())));
    names.push("bench".into());
    names.extend(
        benchmarks
            .get_subcommands()
            .map(|bench| format!("bench {}", bench.get_name())),
    );
    names.push("bench scale --real-node".into());
    names.retain(|name| match selection {
        Selection::All => true,
        Selection::Slow => !GATE.contains(&name.as_str()),
        Selection::Basic | Selection::Gate => GATE.contains(&name.as_str()),
    });
    let xtask = std::env::args_os().next().context("xtask has no name")?;
    let command = |name: String| {
        let mut command = Command::new(&xtask);
        command.args(name.split(' ')).arg("--smoke");
        // The nodes of this benchmark are not agents.
        if name != "bench scale" {
            command.arg("--agent").arg(agent);
        }
        (name, command)
    };
    Ok(names.into_iter().map(command).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_run_is_either_in_the_gate_or_slow() {
        let names = |selection| {
            let commands = commands(Path::new("skep"), selection).unwrap();
            Vec::from_iter(commands.into_iter().map(|(name, _)| name))
        };
        assert_eq!(names(Selection::Gate), GATE);
        assert_eq!(
            names(Selection::Slow).len() + GATE.len(),
            names(Selection::All).len()
        );
    }
}
