//! A test runner that runs tests in order on a shared cluster, prints failures, and always removes the cluster at the end.
//!
//! libtest cannot do this, because it never drops statics, so the cluster would outlive the tests. The output imitates libtest.
//! Command-line arguments select tests by substrings of their names.

use std::fs::OpenOptions;
use std::io::Write;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::process::ExitCode;
use std::time::Instant;

use anyhow::{Result, anyhow};

/// The environment variable with the path of a file to which failures are added, for a summary of many suites.
pub const FAILURES: &str = "SKEP_TEST_FAILURES";

/// A named test on the shared fixture.
pub type Test<F> = (&'static str, fn(&F) -> Result<()>);

/// Makes the fixture once, runs every test that the command line does not filter out, and prints a
/// summary. A failed test does not stop the others.
pub fn run<F>(make: impl FnOnce() -> Result<F>, tests: &[Test<F>]) -> ExitCode {
    run_mended(make, |_| Ok(()), tests)
}

/// As [`run`], with `mend` after a test that failed, so that the next one finds the fixture as it should be.
pub fn run_mended<F>(
    make: impl FnOnce() -> Result<F>,
    mend: impl Fn(&F) -> Result<()>,
    tests: &[Test<F>],
) -> ExitCode {
    let words: Vec<String> = std::env::args().skip(1).collect();
    if words.iter().any(|word| word == "--list") {
        tests.iter().for_each(|(name, _)| println!("{name}: test"));
        return ExitCode::SUCCESS;
    }
    let (filters, skipped) = filters(&words);
    let has = |name: &str, words: &[&String]| words.iter().any(|word| name.contains(*word));
    let wanted = |name: &str| (filters.is_empty() || has(name, &filters)) && !has(name, &skipped);
    let chosen: Vec<&Test<F>> = tests.iter().filter(|(name, _)| wanted(name)).collect();
    println!("\nrunning {} tests", chosen.len());
    let begin = Instant::now();
    let mut failures = Vec::new();
    if !chosen.is_empty() {
        match guarded(make) {
            Ok(fixture) => {
                for test in &chosen {
                    let failure = run_one(test, &fixture);
                    if failure.is_some()
                        && let Err(error) = guarded(|| mend(&fixture))
                    {
                        println!("    and what it left could not be mended: {error:#}");
                    }
                    failures.extend(failure);
                }
            }
            Err(error) => {
                say_failure("the fixture could not be made", &error);
                failures.extend(chosen.iter().map(|(name, _)| *name));
            }
        }
    }
    let passed = chosen.len() - failures.len();
    if !failures.is_empty() {
        println!("\nfailures:\n    {}", failures.join("\n    "));
    }
    println!(
        "\ntest result: {}. {passed} passed; {} failed; 0 ignored; 0 measured; {} filtered out; finished in {:.2}s\n",
        if failures.is_empty() { "ok" } else { "FAILED" },
        failures.len(),
        tests.len() - chosen.len(),
        begin.elapsed().as_secs_f64(),
    );
    if failures.is_empty() {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}

/// Words of the names to run, and of those to leave out, which stand behind `--skip`.
fn filters(words: &[String]) -> (Vec<&String>, Vec<&String>) {
    let (mut filters, mut skipped) = (Vec::new(), Vec::new());
    let mut words = words.iter();
    while let Some(word) = words.next() {
        match word.as_str() {
            "--skip" => skipped.extend(words.next()),
            word if word.starts_with('-') => {}
            _ => filters.push(word),
        }
    }
    (filters, skipped)
}

fn run_one<F>((name, test): &Test<F>, fixture: &F) -> Option<&'static str> {
    let begin = Instant::now();
    let result = guarded(|| test(fixture));
    let seconds = begin.elapsed().as_secs_f64();
    match result {
        Ok(()) => {
            println!("test {name} ... ok ({seconds:.1} s)");
            None
        }
        Err(error) => {
            say_failure(&format!("test {name} ... FAILED ({seconds:.1} s)"), &error);
            Some(name)
        }
    }
}

/// Here, and in the summary of all suites if there will be one.
fn say_failure(what: &str, error: &anyhow::Error) {
    let failure = format!("{what}\n    {}", format!("{error:#}").replace('\n', "\n    "));
    println!("{failure}");
    if let Err(error) = record(&failure) {
        println!("    and it is not in the summary: {error}");
    }
}

fn record(failure: &str) -> std::io::Result<()> {
    let Some(path) = std::env::var_os(FAILURES) else {
        return Ok(());
    };
    let mut file = OpenOptions::new().create(true).append(true).open(path)?;
    writeln!(file, "{failure}")
}

/// A panic is an error like any other, so that the fixture is dropped.
fn guarded<T>(work: impl FnOnce() -> Result<T>) -> Result<T> {
    catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<String>().cloned();
        let text = text.or_else(|| panic.downcast_ref::<&str>().map(ToString::to_string));
        Err(anyhow!("panicked: {}", text.unwrap_or_default()))
    })
}
