//! Runs a list of tests in order on a shared fixture, such as a cluster, and drops the fixture at the end.
//!
//! libtest never drops statics, so a shared cluster would outlive the tests. Suites therefore use
//! libtest-mimic. `suite/list.rs` defines the entries of a list, and `suite/runner.rs` manages the fixture.

mod list;
pub mod report;
mod runner;

use std::process::ExitCode;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Result;
use clap::Parser;
use clap::builder::BoolishValueParser;
use libtest_mimic::{Arguments, Failed, Trial};
use parking_lot::Mutex;

pub use self::list::{Selection, Test, basic, gate, slow};
use self::report::Event;
use self::runner::{Build, Runner};

/// The environment variable with the [`Selection`]. The default is `all`.
pub const SELECTION_VAR: &str = "SKEP_TESTS";
/// If this environment variable is 1, each test gets a new fixture.
pub const ALONE_VAR: &str = "SKEP_TESTS_ALONE";

#[derive(Parser)]
struct CommandLine {
    #[command(flatten)]
    arguments: Arguments,
    /// More filters. A test runs if it matches any filter.
    more_filters: Vec<String>,
    /// The tiers that run.
    #[arg(long, env = SELECTION_VAR, value_enum, default_value_t = Selection::All)]
    select: Selection,
    /// Gives each test a new fixture.
    #[arg(long, env = ALONE_VAR, value_parser = BoolishValueParser::new())]
    alone: bool,
}

impl CommandLine {
    fn selects<F>(&self, test: &Test<F>) -> bool {
        test.is_in(self.select) && self.matches(test.name)
    }

    fn matches(&self, name: &str) -> bool {
        let trial = Trial::test(name, || Ok(()));
        let more = self.more_filters.iter().cloned().map(Some);
        more.chain([self.arguments.filter.clone()]).any(|filter| {
            let arguments = Arguments {
                filter,
                ..self.arguments.clone()
            };
            !arguments.is_filtered_out(&trial)
        })
    }
}

/// Runs the tests that the command line and [`SELECTION_VAR`] select. A failed test does not stop the others.
///
/// `build` is called before the first selected test, and again after a test that failed or is
/// [destructive](Test::destructive).
pub fn run<F: Send + 'static>(build: impl Fn() -> Result<F> + Send + 'static, tests: &[Test<F>]) -> ExitCode {
    let build = move |test: &str| {
        let start = Instant::now();
        let fixture = build()?;
        report::append(&Event::Built {
            test: test.into(),
            duration: start.elapsed(),
        })?;
        Ok(fixture)
    };
    run_selected(Box::new(build), tests)
}

/// Like [`run`], for tests that share nothing.
pub fn run_without_fixture(tests: &[Test<()>]) -> ExitCode {
    run_selected(Box::new(|_| Ok(())), tests)
}

fn run_selected<F: Send + 'static>(build: Build<F>, tests: &[Test<F>]) -> ExitCode {
    let command_line = CommandLine::parse();
    let runner = Arc::new(Mutex::new(Runner::new(tests, build, command_line.alone)));
    let selected = tests
        .iter()
        .enumerate()
        .filter(|(_, test)| command_line.selects(test));
    let trials = Vec::from_iter(selected.map(|(index, &Test { name, .. })| {
        let runner = Arc::clone(&runner);
        Trial::test(name, move || report_result(name, runner.lock().run(index)))
    }));
    let arguments = Arguments {
        filter: None,
        test_threads: Some(1),
        ..command_line.arguments
    };
    libtest_mimic::run(&arguments, trials).exit_code()
}

/// Combines the exit codes of several suites.
pub fn all(codes: impl IntoIterator<Item = ExitCode>) -> ExitCode {
    let failure = codes.into_iter().find(|code| *code != ExitCode::SUCCESS);
    failure.unwrap_or(ExitCode::SUCCESS)
}

/// Reports a check that cannot run on this machine. `cargo xtask test --all` then fails.
///
/// # Errors
/// When the report cannot be written.
pub fn skip(name: &str, reason: &str) -> Result<()> {
    println!("    skipped {name}: {reason}");
    report::append(&Event::Skipped {
        name: name.into(),
        reason: reason.into(),
    })
}

fn report_result(name: &str, result: Result<Duration>) -> Result<(), Failed> {
    match result {
        Ok(duration) => Ok(report::append(&Event::Passed {
            name: name.into(),
            duration,
        })?),
        Err(error) => {
            report_failure(name, &error);
            Err(Failed::without_message())
        }
    }
}

/// Prints the error at once, because the rest of a suite can take many minutes.
fn report_failure(name: &str, error: &anyhow::Error) {
    let error = format!("{error:#}");
    println!("\n{name} failed:\n    {}", error.replace('\n', "\n    "));
    let name = name.into();
    if let Err(error) = report::append(&Event::Failed { name, error }) {
        println!("    the summary will not have this failure: {error:#}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TESTS: &[Test<()>] = &[
        basic("form", |()| Ok(())),
        gate("scale", |()| Ok(())),
        slow("scale_down", |()| Ok(())),
    ];

    /// `line` begins with the selection, which overrides the environment.
    fn selected(line: &str) -> Vec<&'static str> {
        let command_line = CommandLine::parse_from(["suite", "--select"].into_iter().chain(line.split(' ')));
        let selected = TESTS.iter().filter(|test| command_line.selects(test));
        selected.map(|test| test.name).collect()
    }

    #[test]
    fn filters_select_tests_as_in_libtest() {
        assert_eq!(selected("all").len(), 3);
        assert_eq!(selected("all form down"), ["form", "scale_down"]);
        assert_eq!(selected("all --skip down form scale"), ["form", "scale"]);
        assert_eq!(selected("all --exact scale"), ["scale"]);
    }

    #[test]
    fn the_gate_and_the_slow_tests_partition_a_list() {
        assert_eq!(selected("basic"), ["form"]);
        assert_eq!(selected("gate"), ["form", "scale"]);
        assert_eq!(selected("slow"), ["scale_down"]);
        assert_eq!(selected("gate scale"), ["scale"]);
    }
}
