//! `cargo xtask test`: assigns the tests to layers (unit, pages, ebpf, node, cluster, swarm, web, oracle, faults, ingress, machines),
//! runs them in order, and summarizes the failures. The searches with seeds are in `test/search.rs`.

mod search;

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use clap::{Args, ValueEnum};
use skep_tests::machines::tree;
use skep_tests::suite;

use crate::release::{previous, trial};
use crate::setup::{self, Purpose, need_root};
use crate::{build_agent, build_ebpf, package, step};

#[derive(Args)]
pub struct Options {
    #[arg(value_enum)]
    layers: Vec<Layer>,
    /// Tests a release build of the agent.
    #[arg(long)]
    release: bool,
    /// Only builds the tests.
    #[arg(long)]
    no_run: bool,
    /// The layers that measure interruptions wait until no other program has locked this file (flock(1)).
    #[arg(long, value_name = "FILE")]
    measure_after: Option<PathBuf>,
    #[command(flatten)]
    search: search::Options,
}

/// What a test needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Layer {
    /// Nothing.
    Unit,
    /// A browser: the live page with fixed data, and real applications behind the gateway.
    Pages,
    /// CAP_BPF: the programs through BPF_PROG_TEST_RUN.
    Ebpf,
    /// Network namespaces: the agent's netlink, nftables and Docker parts. Also its orders at an ACME server, and a few simulated swarms.
    Node,
    /// Three nodes with dockerd, driven by the docker CLI.
    Cluster,
    /// Three such nodes: everything that Swarm mode does.
    Swarm,
    /// Three such nodes with the HTTP gateway on.
    Web,
    /// A node with dockerd's own Swarm mode and one with Skep: the same scripts on both.
    Oracle,
    /// Such nodes under overlapping faults, with clients. Runs one short seed. With --seed or --minutes, it is a search.
    Faults,
    /// Five such nodes and two, with ingress addresses; nodes are killed.
    Ingress,
    /// Three Debian machines with systemd, on which the package is installed.
    Machines,
    /// A search: whole swarms with faults, on a simulated clock and network. The layer `node` runs a few seeds.
    Simulation,
    /// A search: crashes and write errors on simulated disks. The layer `unit` runs its first seeds.
    Disks,
    /// A search: random input for everything that reads what others send. The layers `unit` and `ebpf` run its first seeds.
    Fuzz,
}

/// Layers that run one after the other.
type Lane = &'static [Layer];

/// The order of the layers. The lanes of a stage run side by side, because their tests mostly wait. `Unit` runs alone, because it fills
/// all cores and its tests have short time limits. `Ebpf` comes late in its lane, because lint needs the CPU first in CI.
const STAGES: [&[Lane]; 3] = [
    &[&[Layer::Unit]],
    &[
        &[Layer::Swarm],
        &[Layer::Cluster, Layer::Web],
        &[Layer::Pages, Layer::Oracle, Layer::Node, Layer::Ebpf],
    ],
    MEASURING,
];

/// These layers check whether and how long connections are interrupted. They run alone and last: in CI, lint runs beside the first stage.
const MEASURING: &[Lane] = &[&[Layer::Faults, Layer::Ingress, Layer::Machines]];

impl Layer {
    /// The topic of a search. A search runs only if it is named.
    fn topic(self) -> Option<&'static str> {
        match self {
            Layer::Simulation => Some("simulation"),
            Layer::Disks => Some("disks"),
            Layer::Fuzz => Some("fuzz"),
            _ => None,
        }
    }

    /// The layers that run if none is named.
    fn usual() -> Vec<Layer> {
        let all = Layer::value_variants().iter().copied();
        all.filter(|layer| layer.topic().is_none()).collect()
    }

    /// Which tests cargo builds and runs for it.
    fn targets(self) -> &'static [&'static str] {
        match self {
            Layer::Unit | Layer::Disks => &["--lib", "--bins", "--test", "loopback", "--test", "gateway"],
            Layer::Simulation => &["--test", "simulation"],
            Layer::Fuzz => &["--lib", "--test", "ebpf"],
            Layer::Pages => &["--test", "pages", "--test", "browser"],
            Layer::Ebpf => &["--test", "ebpf"],
            Layer::Node => &[
                "--test",
                "wireguard",
                "--test",
                "network",
                "--test",
                "acme",
                "--test",
                "absent",
                "--test",
                "folders",
                "--test",
                "simulation",
            ],
            Layer::Cluster => &["--test", "harness", "--test", "cluster"],
            Layer::Swarm => &["--test", "swarm"],
            Layer::Web => &["--test", "web"],
            Layer::Oracle => &["--test", "oracle"],
            Layer::Faults => &["--test", "faults"],
            Layer::Ingress => &["--test", "ingress"],
            Layer::Machines => &["--test", "machines"],
        }
    }

    /// Its tests start nodes with this agent.
    fn has_nodes(self) -> bool {
        !matches!(self, Layer::Unit | Layer::Pages | Layer::Ebpf | Layer::Node)
    }

    fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }
}

/// Unit tests at a time. Those of Raft mostly wait.
const UNIT_THREADS: &str = "8";

/// Cargo settings that make a seed four times as fast, and take ten minutes to compile.
const OPTIMIZED_SIMULATION: &str = "tests/tests/simulation/optimized.toml";

const LINES_OF_A_FAILURE: usize = 12;

/// The agent and the packages that are tested on nodes and machines.
struct Subject {
    /// The agent is a release build.
    release: bool,
    /// The package of the previous release, if there is one.
    released: Option<PathBuf>,
}

/// How a layer ended, and after which time.
type Outcome = (Layer, Duration, Result<()>);

/// Runs the chosen layers, or all layers. Prints the time of each layer, and fails if a layer failed.
pub fn run(options: &Options) -> Result<()> {
    let (layers, release) = (&options.layers[..], options.release);
    if let Some(topic) = layers.iter().find_map(|layer| layer.topic()) {
        ensure!(layers.len() == 1, "`{topic}` is a search and runs alone");
        let mut arguments = layers[0].targets().to_vec();
        if layers == [Layer::Simulation] {
            need_root("the simulation")?;
            if options.search.is_long() {
                arguments.extend(["--config", OPTIMIZED_SIMULATION]);
            }
        }
        setup::run(Purpose::TEST, false)?;
        build_ebpf::run()?;
        return search::run(topic, &options.search, || test_command(&arguments));
    }
    if layers == [Layer::Faults] && options.search.are_given() {
        return search_faults(options);
    }
    ensure!(
        !options.search.are_given(),
        "--part, --seed and --minutes are only for a search, such as `disks`"
    );
    let usual = Layer::usual();
    let layers = if layers.is_empty() { &usual[..] } else { layers };
    if layers.iter().any(|layer| *layer != Layer::Unit) {
        need_root("testing")?;
    }
    if layers.iter().any(|layer| *layer != Layer::Machines) {
        setup::run(Purpose::TEST, false)?;
    }
    if layers.contains(&Layer::Machines) {
        setup::run(Purpose::TEST_MACHINES, false)?;
    }
    build_ebpf::run()?;
    let failures = failures();
    fs::write(&failures, "").with_context(|| failures.display().to_string())?;
    build(layers, release)?;
    if options.no_run {
        return Ok(());
    }
    let mut released = None;
    if layers.contains(&Layer::Machines) {
        let program = build_agent::binary(release);
        step::timed("make two packages", || package::make_two_versions(&program))?;
        step::timed("make a repository", || trial::make_repository(&package::now()))?;
        released = previous::package()?;
    }
    let subject = Subject { release, released };
    let mut results = Vec::new();
    for stage in STAGES {
        if let Some(lock) = options.measure_after.as_ref().filter(|_| stage == MEASURING) {
            wait_for_lock(lock)?;
        }
        if let Some((shown, aside)) = lanes(stage, layers).split_first() {
            results.extend(test_stage(shown, aside, &subject)?);
        }
    }
    summary(&results)
}

/// Runs the layer `faults` as a search. Unlike the other searches, this one needs root and the agent.
fn search_faults(options: &Options) -> Result<()> {
    need_root("testing")?;
    setup::run(Purpose::TEST, false)?;
    build_ebpf::run()?;
    let agent = build_agent::for_nodes(options.release)?;
    search::run("faults", &options.search, || {
        let mut command = test_command(Layer::Faults.targets());
        command.env("SKEP_BINARY", &agent);
        command
    })
}

fn wait_for_lock(path: &Path) -> Result<()> {
    step::timed(&format!("wait for the lock on {}", path.display()), || {
        let locked = File::open(path).and_then(|file| file.lock());
        locked.with_context(|| format!("lock {}", path.display()))
    })
}

/// The wanted layers of a stage, without the lanes that have none.
fn lanes(stage: &[Lane], wanted: &[Layer]) -> Vec<Vec<Layer>> {
    let chosen = |lane: &Lane| Vec::from_iter(lane.iter().copied().filter(|layer| wanted.contains(layer)));
    stage.iter().map(chosen).filter(|lane| !lane.is_empty()).collect()
}

/// Runs lanes side by side. The output of `shown` appears at once, and the output of `aside` when all lanes have ended.
fn test_stage(shown: &[Layer], aside: &[Vec<Layer>], subject: &Subject) -> Result<Vec<Outcome>> {
    let log = |layer: &Layer| skep_tests::target_dir().join(format!("test-{}.log", layer.name()));
    let run_aside = |layer: &Layer| {
        test(*layer, subject, |command| {
            step::aside(&layer.name(), command, &log(layer))
        })
    };
    let outcomes = std::thread::scope(|scope| {
        let others: Vec<_> = aside
            .iter()
            .map(|lane| scope.spawn(|| Vec::from_iter(lane.iter().map(&run_aside))))
            .collect();
        let run = |layer: &Layer| test(*layer, subject, |command| step::loud("tests", command));
        let mut outcomes: Vec<Outcome> = shown.iter().map(run).collect();
        for lane in others {
            outcomes.extend(
                lane.join()
                    .unwrap_or_else(|panic| std::panic::resume_unwind(panic)),
            );
        }
        outcomes
    });
    for layer in aside.iter().flatten() {
        let log = log(layer);
        let output = fs::read_to_string(&log).with_context(|| log.display().to_string())?;
        println!("\n==> what {} printed meanwhile\n{output}", layer.name());
    }
    Ok(outcomes)
}

/// All at once: one by one, the tests of most layers would keep only one core busy.
fn build(layers: &[Layer], release: bool) -> Result<()> {
    let targets: Vec<&str> = layers.iter().flat_map(|layer| layer.targets()).copied().collect();
    let compile = || step::loud("build the tests", test_command(&targets).arg("--no-run"));
    // mmdebstrap waits for the network, and uses one core at most.
    let make_tree = || match layers.contains(&Layer::Machines) {
        true => tree::make().map(drop).context("make the files of the machines"),
        false => Ok(()),
    };
    step::timed("build the tests", || {
        build_agent::with_testbox(|| step::side_by_side(vec![Box::new(compile), Box::new(make_tree)]))
    })?;
    if layers.iter().any(|layer| layer.has_nodes()) {
        build_agent::run(release)?;
    }
    Ok(())
}

fn summary(results: &[Outcome]) -> Result<()> {
    println!("\nlayer     result   time");
    for (layer, took, result) in results {
        let word = if result.is_ok() { "ok" } else { "FAILED" };
        println!("{:<9} {word:<8} {:.1} s", layer.name(), took.as_secs_f64());
    }
    let errors: Vec<String> = results
        .iter()
        .filter_map(|(_, _, result)| result.as_ref().err().map(|error| format!("{error:#}")))
        .collect();
    if !errors.is_empty() {
        // Of the layers with clusters; cargo names the others' just before their end.
        println!("{}", shortened(&fs::read_to_string(failures())?));
        bail!("{}", errors.join("; "));
    }
    Ok(())
}

/// Where the suites write what failed, so that it can be said again at the end.
fn failures() -> PathBuf {
    skep_tests::target_dir().join("test-failures.txt")
}

/// The beginning of each failure, whose other lines are indented: logs of a whole cluster may follow it.
fn shortened(failures: &str) -> String {
    let mut left = 0;
    let mut lines = Vec::new();
    for line in failures.lines() {
        if !line.starts_with(' ') {
            left = LINES_OF_A_FAILURE;
        }
        if left > 0 {
            lines.push(line.chars().take(500).collect::<String>());
            left -= 1;
        }
    }
    lines.join("\n")
}

fn test(layer: Layer, subject: &Subject, run: impl FnOnce(&mut Command) -> Result<()>) -> Outcome {
    let mut command = test_command(layer.targets());
    if layer == Layer::Unit {
        command.env("RUST_TEST_THREADS", UNIT_THREADS);
    }
    if layer.has_nodes() {
        command
            .env("SKEP_BINARY", build_agent::binary(subject.release))
            .env("SKEP_PACKAGE", package::now())
            .env("SKEP_PACKAGE_NEXT", package::next())
            .env("SKEP_REPOSITORY", trial::repository())
            .envs(
                subject
                    .released
                    .iter()
                    .map(|package| ("SKEP_PACKAGE_RELEASED", package)),
            )
            .env(suite::FAILURES, failures());
    }
    let begin = Instant::now();
    let result = step::timed(&format!("test {}", layer.name()), || run(&mut command));
    (layer, begin.elapsed(), result)
}

/// Always the whole workspace, though few targets of it: a choice of packages is a choice of features,
/// and each would build the dependencies anew.
fn test_command(arguments: &[&str]) -> Command {
    step::cargo(&[&["test", "--locked", "--no-fail-fast", "--workspace"], arguments].concat())
}

#[cfg(test)]
mod tests {
    use super::{Layer, STAGES, lanes};

    #[test]
    fn each_layer_runs_once_and_is_shown_if_it_runs_alone() {
        for layer in Layer::usual() {
            let lanes: Vec<Vec<Layer>> = STAGES.iter().flat_map(|stage| lanes(stage, &[layer])).collect();
            assert_eq!(lanes, [[layer]]);
        }
    }

    #[test]
    fn each_failure_is_named_with_its_beginning() {
        let long = format!(
            "test a ... FAILED (1.0 s)\n{}test b ... FAILED (2.0 s)\n    why\n",
            "    line\n".repeat(50)
        );
        let short = super::shortened(&long);
        assert_eq!(short.lines().count(), super::LINES_OF_A_FAILURE + 2);
        assert!(short.ends_with("test b ... FAILED (2.0 s)\n    why"));
    }
}
