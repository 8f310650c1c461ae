//! Runs tests in order on a shared fixture, such as a cluster, and drops the fixture at the end.
//!
//! libtest never drops statics, so a shared cluster would outlive the tests. Suites therefore use
//! libtest-mimic.

pub mod report;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Instant;

use anyhow::{Result, anyhow};
use clap::Parser;
use libtest_mimic::{Arguments, Failed, Trial};
use parking_lot::Mutex;

use self::report::Event;

/// A named test on the shared fixture.
pub type Test<F> = (&'static str, fn(&F) -> Result<()>);

#[derive(Parser)]
struct CommandLine {
    #[command(flatten)]
    arguments: Arguments,
    /// More filters. A test often needs an earlier test of its suite.
    more_filters: Vec<String>,
}

impl CommandLine {
    fn selects(&self, name: &str) -> bool {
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

/// Runs the tests that the command line selects. Builds the fixture only if a test runs. A failed test does
/// not stop the others.
pub fn run<F: Send + 'static>(build: impl FnOnce() -> Result<F>, tests: &[Test<F>]) -> ExitCode {
    run_with_reset(build, |_| Ok(()), tests)
}

/// Like [`run`], but calls `reset` after a failed test, so that the failure does not spread to the next
/// tests.
pub fn run_with_reset<F: Send + 'static>(
    build: impl FnOnce() -> Result<F>,
    reset: fn(&F) -> Result<()>,
    tests: &[Test<F>],
) -> ExitCode {
    let command_line = CommandLine::parse();
    let selected = tests.iter().filter(|(name, _)| command_line.selects(name));
    let selected: Vec<Test<F>> = selected.copied().collect();
    let arguments = Arguments {
        filter: None,
        test_threads: Some(1),
        ..command_line.arguments
    };
    let fixture = match selected.first() {
        Some((first, _)) if !arguments.list => catch_panic(build)
            .inspect_err(|error| report_failure(&format!("the fixture of {first}"), error))
            .ok(),
        _ => None,
    };
    let fixture = Arc::new(Mutex::new(fixture));
    let trials = selected.into_iter().map(|test| {
        let fixture = Arc::clone(&fixture);
        Trial::test(test.0, move || match &*fixture.lock() {
            Some(fixture) => run_test(test, fixture, reset),
            None => Err("the fixture could not be built".into()),
        })
    });
    libtest_mimic::run(&arguments, trials.collect()).exit_code()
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

fn run_test<F>((name, test): Test<F>, fixture: &F, reset: fn(&F) -> Result<()>) -> Result<(), Failed> {
    let start = Instant::now();
    if let Err(error) = catch_panic(|| test(fixture)) {
        report_failure(name, &error);
        if let Err(error) = catch_panic(|| reset(fixture)) {
            println!("    the fixture could not be reset: {error:#}");
        }
        return Err(Failed::without_message());
    }
    Ok(report::append(&Event::Passed {
        name: name.into(),
        duration: start.elapsed(),
    })?)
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

fn catch_panic<T>(work: impl FnOnce() -> Result<T>) -> Result<T> {
    catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|panic| {
        let message = panic.downcast_ref::<String>().map(String::as_str);
        let message = message.or_else(|| panic.downcast_ref::<&str>().copied());
        Err(anyhow!("panicked: {}", message.unwrap_or("no message")))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn filters_select_tests_as_in_libtest() {
        let selected = |line: &str| {
            let command_line = CommandLine::parse_from(line.split(' '));
            Vec::from_iter(
                ["form", "scale", "scale_down"]
                    .into_iter()
                    .filter(|name| command_line.selects(name)),
            )
        };
        assert_eq!(selected("suite").len(), 3);
        assert_eq!(selected("suite form down"), ["form", "scale_down"]);
        assert_eq!(selected("suite --skip down form scale"), ["form", "scale"]);
        assert_eq!(selected("suite --exact scale"), ["scale"]);
    }
}
