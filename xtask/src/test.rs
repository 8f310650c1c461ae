//! `cargo xtask test`: checks this machine, installs and builds what the chosen layers need, and
//! runs them. `test/layer.rs` defines the layers. The searches with seeds are in `test/search.rs`, and their
//! planted bugs in `test/bugs.rs`.

mod bugs;
mod cargo_install;
mod layer;
mod properties;
mod runner;
mod search;
mod slow;
mod smoke;
mod summary;

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use clap::Args;
use skep_tests::machines::rootfs;
use skep_tests::suite::Selection;
use skep_tests::suite::report;
use skep_tests::testbox;

use self::layer::{Layer, MEASURING, STAGES};
use self::runner::{Runner, cargo_test};
use self::summary::Summary;
use crate::release::{baseline, test_key};
use crate::setup::{self, Purpose};
use crate::{bench, build_agent, build_ebpf, host, package, prebuild, root, step};

/// Cargo settings that make a seed four times as fast, and take ten minutes to compile.
const OPTIMIZED_SIMULATION: &str = "tests/tests/simulation/optimized.toml";

#[derive(Args)]
pub struct Options {
    /// Runs these layers instead of unit, ebpf and basics.
    #[arg(value_enum)]
    layers: Vec<Layer>,
    /// Runs every kind of test in its essential form, as `.ci/run` does. With layers, only in those.
    #[arg(long, group = "tier")]
    gate: bool,
    /// Runs the tests that --gate leaves out. With layers, only in those.
    #[arg(long, group = "tier")]
    slow: bool,
    /// Runs all tests, and fails if one cannot run on this machine.
    #[arg(long, group = "tier", conflicts_with = "layers")]
    all: bool,
    /// Gives each cluster test a new cluster, to find tests that depend on others.
    #[arg(long)]
    alone: bool,
    /// Tests a release build of the agent.
    #[arg(long)]
    release: bool,
    /// Tests the programs in this Debian package instead of a new build. Runs only the layers that start them.
    #[arg(long, value_name = "PACKAGE", conflicts_with = "release")]
    deb: Option<PathBuf>,
    /// Only builds the tests.
    #[arg(long)]
    no_run: bool,
    /// The layers that measure interruptions wait until no other program has locked this file (flock(1)).
    #[arg(long, value_name = "FILE")]
    measure_after: Option<PathBuf>,
    /// Runs only the tests whose names contain one of these words.
    #[arg(last = true, value_name = "WORD", conflicts_with_all = ["search", "tier"], requires = "layers")]
    filters: Vec<String>,
    #[command(flatten)]
    search: search::Options,
}

impl Options {
    fn has_tier(&self) -> bool {
        self.gate || self.slow || self.all
    }

    fn selection(&self) -> Selection {
        match self {
            Options { gate: true, .. } => Selection::Gate,
            Options { slow: true, .. } => Selection::Slow,
            _ if self.is_default_size() => Selection::Basic,
            _ => Selection::All,
        }
    }

    fn is_default_size(&self) -> bool {
        !self.has_tier() && self.layers.is_empty()
    }

    /// # Errors
    /// When `--deb` is given with a layer that would not test the package.
    fn layers(&self) -> Result<Vec<Layer>> {
        let is_useful = |layer: &Layer| self.deb.is_none() || layer.has_nodes();
        if let Some(layer) = self.layers.iter().find(|layer| !is_useful(layer)) {
            bail!("the layer {} does not run the programs of --deb", layer.name());
        }
        let layers = match self.layers[..] {
            [] if self.has_tier() => Layer::all(),
            [] => Layer::DEFAULT.into(),
            _ => self.layers.clone(),
        };
        Ok(layers.into_iter().filter(is_useful).collect())
    }

    /// Builds or extracts the programs that nodes run, and returns the path of the agent.
    fn agent(&self) -> Result<PathBuf> {
        match &self.deb {
            Some(deb) => package::extract::programs(deb, &skep_tests::target_dir().join("tested")),
            None => build_agent::run(self.release),
        }
    }
}

/// Runs the chosen layers, prints a summary, and fails if a layer failed.
pub fn run(options: &Options) -> Result<()> {
    let layers = options.layers()?;
    let topic = match layers[..] {
        [Layer::Faults] if options.search.are_given() => Some("faults"),
        _ => layers.iter().find_map(|layer| layer.topic()),
    };
    match topic {
        Some(topic) => ensure!(layers.len() == 1, "`{topic}` is a search and runs alone"),
        None => ensure!(
            !options.search.are_given(),
            "--part, --seed, --count, --minutes and --bug are only for a search, such as `disks`"
        ),
    }
    ensure!(
        options.filters.is_empty() || topic.is_none() && !layers.contains(&Layer::Smoke),
        "searches and smoke runs cannot be chosen by words after `--`"
    );
    if let Some(deb) = &options.deb {
        ensure!(deb.is_file(), "--deb {}: no such file", deb.display());
    }
    prepare(&layers)?;
    if let Some(topic) = topic {
        return run_search(topic, layers[0], options);
    }
    let agent = build(&layers, options)?;
    if options.no_run {
        return Ok(());
    }
    let runner = runner(agent, &layers, options)?;
    let mut outcomes = Vec::new();
    for stage in STAGES {
        if let Some(lock) = options.measure_after.as_ref().filter(|_| stage == MEASURING) {
            wait_for_lock(lock)?;
        }
        outcomes.extend(runner.run_stage(&layer::lanes(stage, &layers))?);
    }
    let events = report::read(&runner.report)?;
    let summary = Summary { outcomes, events };
    print!("{summary}");
    if options.is_default_size() {
        println!("\n`cargo xtask test --all` also runs the other layers, and the slow tests.");
    }
    summary.check(!options.has_tier())
}

/// Checks that this machine can run the layers, and installs what they need.
fn prepare(layers: &[Layer]) -> Result<()> {
    let needs_programs = layers.iter().any(|layer| layer.needs_ebpf_programs());
    // A longer list of requirements includes all shorter ones.
    let requirements = layers
        .iter()
        .map(|layer| layer.requirements())
        .max_by_key(Vec::len);
    let should_prebuild = needs_programs && !build_ebpf::is_up_to_date()?;
    host::check(&requirements.context("no layer is chosen")?, should_prebuild)?;
    let mut purposes = vec![Purpose::Agent, Purpose::Gateway, Purpose::TestRunner];
    purposes.extend(needs_programs.then_some(Purpose::Ebpf));
    purposes.extend(layers.iter().flat_map(|layer| layer.purposes()));
    setup::run_only(&purposes, false)?;
    if needs_programs {
        build_ebpf::run()?;
    }
    Ok(())
}

fn run_search(topic: &str, layer: Layer, options: &Options) -> Result<()> {
    prebuild::stop()?;
    let mut arguments = layer::targets(&[layer]);
    if layer == Layer::Simulation && options.search.is_long() {
        arguments.extend(["--config", OPTIMIZED_SIMULATION]);
    }
    let agent = layer.has_nodes().then(|| match options.deb {
        Some(_) => testbox::build().and_then(|_| options.agent()),
        None => build_agent::for_nodes(options.release),
    });
    let agent = agent.transpose()?;
    let test_runner = layer.needs_root().then(root::test_runner).transpose()?;
    search::run(topic, &options.search, || {
        let mut command = cargo_test(&arguments);
        test_runner.iter().for_each(|set| set(&mut command));
        command.envs(agent.iter().map(|agent| ("SKEP_BINARY", agent)));
        command
    })
}

/// Builds all layers at once, because most layers alone would keep only one core busy. Returns the path of
/// the agent, which exists if a layer has nodes.
fn build(layers: &[Layer], options: &Options) -> Result<PathBuf> {
    prebuild::stop()?;
    let targets = layer::targets(layers);
    let compile = || step::run_verbose("build the tests", cargo_test(&targets).arg("--no-run"));
    // mmdebstrap waits for the network, and uses one core at most. It needs root: otherwise the tests run it.
    let make_tree = || match layers.contains(&Layer::Machines) && root::is_root() {
        true => rootfs::make().map(drop).context("make the files of the machines"),
        false => Ok(()),
    };
    step::timed("build the tests", || match layers {
        [Layer::Unit] => compile(),
        _ => build_agent::with_testbox(|| step::run_parallel(vec![Box::new(compile), Box::new(make_tree)])),
    })?;
    let agent = match layers.iter().any(|layer| layer.has_nodes()) {
        true => options.agent()?,
        false => build_agent::binary(options.release),
    };
    if layers.contains(&Layer::Smoke) && !options.gate {
        // A compiler beside the tests would make them time out.
        for program in [bench::scale::PROGRAM, bench::gateway::PINGORA_PEER] {
            build_agent::tool(program, false)?;
        }
    }
    Ok(agent)
}

/// Starts an empty report, and makes the packages if a layer installs them.
fn runner(agent: PathBuf, layers: &[Layer], options: &Options) -> Result<Runner> {
    let mut runner = Runner {
        agent,
        selection: options.selection(),
        is_alone: options.alone,
        filters: options.filters.clone(),
        baseline: None,
        cargo_installed: None,
        report: skep_tests::target_dir().join("test-report.jsonl"),
    };
    fs::write(&runner.report, "").with_context(|| format!("write {}", runner.report.display()))?;
    if layers.contains(&Layer::Machines) {
        step::timed("make two packages", || {
            package::build_upgrade_packages(&runner.agent)
        })?;
    }
    if layers.contains(&Layer::Machines) && !options.gate {
        step::timed("make a repository", || {
            test_key::make_repository(&package::current_package())
        })?;
        runner.baseline = baseline::package()?;
        let selects = |filter: &String| cargo_install::TEST.contains(filter);
        if options.filters.is_empty() || options.filters.iter().any(selects) {
            runner.cargo_installed = cargo_install::programs()?;
        }
    }
    Ok(runner)
}

fn wait_for_lock(path: &Path) -> Result<()> {
    step::timed(&format!("wait for the lock on {}", path.display()), || {
        let locked = File::open(path).and_then(|file| file.lock());
        locked.with_context(|| format!("lock {}", path.display()))
    })
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Command {
        #[command(flatten)]
        options: Options,
    }

    fn layers(line: &str) -> Result<Vec<Layer>> {
        Command::try_parse_from(line.split(' '))?.options.layers()
    }

    #[test]
    fn package_is_tested_only_by_layers_that_run_its_programs() {
        let gate = layers("test --gate --deb skep.deb").unwrap();
        assert!(gate.contains(&Layer::Web) && gate.contains(&Layer::Machines));
        assert!(!gate.contains(&Layer::Unit));
        assert!(layers("test --gate").unwrap().contains(&Layer::Unit));
        assert_eq!(layers("test --deb skep.deb").unwrap(), [Layer::Basics]);
        assert!(layers("test swarm unit --deb skep.deb").is_err());
    }
}
