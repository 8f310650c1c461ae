//! Turns layers into commands for nextest, cargo and xtask, and runs the lanes of a stage in parallel.

use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use skep_tests::suite::{self, Selection, report};

use super::layer::{Job, Layer};
use super::summary::Outcome;
use super::{slow, smoke};
use crate::release::test_key;
use crate::{package, root, step};

/// Unit tests at a time for each core. Many of them wait for sockets or child processes.
const UNIT_TESTS_PER_CORE: usize = 2;

/// Runs tests that are already built.
pub struct Runner {
    /// The program that nodes run.
    pub agent: PathBuf,
    pub selection: Selection,
    /// Whether each test of a suite gets a new fixture.
    pub is_alone: bool,
    /// Parts of the names of the tests to run. Empty for all tests.
    pub filters: Vec<String>,
    /// The package of the baseline, if an upgrade from it is tested.
    pub baseline: Option<PathBuf>,
    /// The directory of the programs that `cargo install` has built, if they are tested.
    pub cargo_installed: Option<PathBuf>,
    /// The file to which suites append their results.
    pub report: PathBuf,
}

impl Runner {
    /// Runs lanes in parallel. The output of the first lane appears at once, and the output of the others
    /// when all have ended.
    pub fn run_stage(&self, lanes: &[Vec<Layer>]) -> Result<Vec<Outcome>> {
        let Some((shown, logged)) = lanes.split_first() else {
            return Ok(Vec::new());
        };
        let log = |layer: &Layer| skep_tests::target_dir().join(format!("test-{}.log", layer.name()));
        for log in logged.iter().flatten().map(log) {
            fs::write(&log, "").with_context(|| format!("write {}", log.display()))?;
        }
        let run_logged = |layer: &Layer| {
            self.run_layer(*layer, |name, command| {
                step::run_logged(name, command, &log(layer))
            })
        };
        let outcomes = std::thread::scope(|scope| {
            let threads: Vec<_> = logged
                .iter()
                .map(|lane| scope.spawn(|| Vec::from_iter(lane.iter().map(&run_logged))))
                .collect();
            let mut outcomes = Vec::from_iter(
                shown
                    .iter()
                    .map(|layer| self.run_layer(*layer, step::run_verbose)),
            );
            for thread in threads {
                outcomes.extend(
                    thread
                        .join()
                        .unwrap_or_else(|panic| std::panic::resume_unwind(panic)),
                );
            }
            outcomes
        });
        for layer in logged.iter().flatten() {
            let log = log(layer);
            let output = fs::read(&log).with_context(|| format!("read {}", log.display()))?;
            println!(
                "\n==> output of {}\n{}",
                layer.name(),
                String::from_utf8_lossy(&output)
            );
        }
        Ok(outcomes)
    }

    /// Runs all commands of a layer, also after one has failed.
    fn run_layer(&self, layer: Layer, run: impl Fn(&str, &mut Command) -> Result<()>) -> Outcome {
        let start = Instant::now();
        let result = step::timed(&format!("test {}", layer.name()), || {
            let mut errors = Vec::new();
            for job in layer.jobs() {
                for (name, mut command) in self.commands(*job)? {
                    self.set_environment(layer, &mut command);
                    // A smoke run is an xtask, which becomes root by itself.
                    if layer.needs_root() && *job != Job::Smoke {
                        root::test_runner()?(&mut command);
                    }
                    if !self.filters.is_empty() {
                        // Another target of the layer may have the tests.
                        command
                            .arg("--")
                            .args(&self.filters)
                            .env("NEXTEST_NO_TESTS", "warn");
                    }
                    errors.extend(run(&name, &mut command).err().map(|error| format!("{error:#}")));
                }
            }
            ensure!(errors.is_empty(), "{}", errors.join("; "));
            Ok(())
        });
        Outcome {
            layer,
            duration: start.elapsed(),
            result,
        }
    }

    /// Returns the commands of a job, with their names.
    fn commands(&self, job: Job) -> Result<Vec<(String, Command)>> {
        let nextest = |options: &[&str]| {
            let mut command = step::cargo(&["nextest", "run", "--locked", "--workspace"]);
            command.args(job.targets()).args(options);
            command.args(slow::nextest_arguments(self.selection));
            command
        };
        Ok(match job {
            Job::Unit => {
                let threads = std::thread::available_parallelism()?.get() * UNIT_TESTS_PER_CORE;
                vec![("unit".into(), nextest(&["--test-threads", &threads.to_string()]))]
            }
            Job::IgnoredUnit => {
                let options = ["--run-ignored", "only", "--profile", "ignored"];
                vec![("ignored unit tests".into(), nextest(&options))]
            }
            Job::Isolated(names) => vec![(names.join(", "), nextest(&[]))],
            Job::Suite(name) => vec![(name.into(), cargo_test(&job.targets()))],
            Job::Smoke => smoke::commands(&self.agent, self.selection)?,
        })
    }

    fn set_environment(&self, layer: Layer, command: &mut Command) {
        let selection = match layer {
            Layer::Basics => Selection::Basic,
            _ => self.selection,
        };
        let defaults = layer.environment().iter().copied();
        command
            .envs(defaults.filter(|(name, _)| std::env::var_os(name).is_none()))
            .env(suite::SELECTION_VAR, format!("{selection:?}").to_lowercase())
            .env(suite::ALONE_VAR, self.is_alone.to_string())
            .env(report::PATH, &self.report);
        if layer.has_nodes() {
            command
                .env("SKEP_BINARY", &self.agent)
                .env("SKEP_PACKAGE", package::current_package())
                .env("SKEP_PACKAGE_NEXT", package::next_package())
                .env("SKEP_REPOSITORY", test_key::repository_dir())
                .envs(
                    self.cargo_installed
                        .iter()
                        .map(|dir| ("SKEP_CARGO_INSTALLED", dir)),
                )
                .envs(
                    self.baseline
                        .iter()
                        .map(|package| ("SKEP_PACKAGE_BASELINE", package)),
                );
        }
    }
}

/// Always selects the whole workspace: another set of packages has other features, and would compile the
/// dependencies again.
pub fn cargo_test(arguments: &[&str]) -> Command {
    step::cargo(&[&["test", "--locked", "--no-fail-fast", "--workspace"], arguments].concat())
}
