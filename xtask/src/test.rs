//! `cargo xtask test`: assigns the tests to layers (unit, pages, ebpf, node, cluster, swarm, web, oracle, ingress, machines), runs
//! them in order, and summarizes the failures.

use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use clap::ValueEnum;
use skep_tests::suite;

use crate::setup::{self, Purpose, need_root};
use crate::{build_agent, build_ebpf, package, step};

/// What a test needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Layer {
    /// Nothing.
    Unit,
    /// A browser: the live page with fixed data, and real applications behind the gateway.
    Pages,
    /// CAP_BPF: the programs through BPF_PROG_TEST_RUN.
    Ebpf,
    /// Network namespaces: the agent's netlink, nftables and Docker parts. Also its orders at an ACME server.
    Node,
    /// Three nodes with dockerd, driven by the docker CLI.
    Cluster,
    /// Three such nodes: everything that Swarm mode does.
    Swarm,
    /// Three such nodes with the HTTP gateway on.
    Web,
    /// A node with dockerd's own Swarm mode and one with Skep: the same scripts on both.
    Oracle,
    /// Five such nodes and two, with ingress addresses; nodes are killed.
    Ingress,
    /// Three Debian machines with systemd, on which the package is installed.
    Machines,
}

/// The order of the layers. Each stage has two lanes that run side by side, because their tests mostly wait. Layers that measure how
/// long connections are interrupted run alone and last: in CI, lint runs beside the first stages.
const STAGES: [[&[Layer]; 2]; 4] = [
    [&[Layer::Unit], &[]],
    [&[Layer::Ebpf, Layer::Node], &[Layer::Pages, Layer::Oracle]],
    [&[Layer::Swarm], &[Layer::Web, Layer::Cluster]],
    [&[Layer::Ingress, Layer::Machines], &[]],
];

impl Layer {
    /// Which tests cargo builds and runs for it.
    fn targets(self) -> &'static [&'static str] {
        match self {
            Layer::Unit => &["--lib", "--bins", "--test", "loopback", "--test", "gateway"],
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
            ],
            Layer::Cluster => &["--test", "harness", "--test", "cluster"],
            Layer::Swarm => &["--test", "swarm"],
            Layer::Web => &["--test", "web"],
            Layer::Oracle => &["--test", "oracle"],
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

const LINES_OF_A_FAILURE: usize = 12;

/// How a layer ended, and after which time.
type Outcome = (Layer, Duration, Result<()>);

/// Runs `layers`, or all of them; prints what each took and fails if one did.
pub fn run(layers: &[Layer], release: bool) -> Result<()> {
    let all = Layer::value_variants();
    let layers = if layers.is_empty() { all } else { layers };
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
    let mut results = Vec::new();
    for stage in STAGES {
        let [shown, aside] = lanes(stage, layers);
        results.extend(test_stage(&shown, &aside, release)?);
    }
    summary(&results)
}

/// The wanted layers of a stage. The second lane moves to the first place if the first lane is empty.
fn lanes(stage: [&[Layer]; 2], wanted: &[Layer]) -> [Vec<Layer>; 2] {
    let mut lanes =
        stage.map(|lane| Vec::from_iter(lane.iter().copied().filter(|layer| wanted.contains(layer))));
    lanes.sort_by_key(Vec::is_empty);
    lanes
}

/// Runs two lanes side by side. The output of `shown` appears at once, and the output of `aside` when both lanes have ended.
fn test_stage(shown: &[Layer], aside: &[Layer], release: bool) -> Result<Vec<Outcome>> {
    let log = |layer: &Layer| skep_tests::target_dir().join(format!("test-{}.log", layer.name()));
    let others = || -> Vec<Outcome> {
        let run = |layer: &Layer| {
            test(*layer, release, |command| {
                step::aside(&layer.name(), command, &log(layer))
            })
        };
        aside.iter().map(run).collect()
    };
    let outcomes = std::thread::scope(|scope| {
        let others = scope.spawn(others);
        let run = |layer: &Layer| test(*layer, release, |command| step::loud("tests", command));
        let mut outcomes: Vec<Outcome> = shown.iter().map(run).collect();
        let others = others.join();
        outcomes.extend(others.unwrap_or_else(|panic| std::panic::resume_unwind(panic)));
        outcomes
    });
    for layer in aside {
        let log = log(layer);
        let output = fs::read_to_string(&log).with_context(|| log.display().to_string())?;
        println!("\n==> what {} printed meanwhile\n{output}", layer.name());
    }
    Ok(outcomes)
}

/// All at once: one by one, the tests of most layers would keep only one core busy.
fn build(layers: &[Layer], release: bool) -> Result<()> {
    let targets: Vec<&str> = layers.iter().flat_map(|layer| layer.targets()).copied().collect();
    step::timed("build the tests", || {
        build_agent::with_testbox(|| step::loud("build the tests", test_command(&targets).arg("--no-run")))
    })?;
    if layers.iter().any(|layer| layer.has_nodes()) {
        let program = build_agent::run(release)?;
        if layers.contains(&Layer::Machines) {
            step::timed("make two packages", || package::make_two_versions(&program))?;
        }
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

fn test(layer: Layer, release: bool, run: impl FnOnce(&mut Command) -> Result<()>) -> Outcome {
    let mut command = test_command(layer.targets());
    if layer == Layer::Unit {
        command.env("RUST_TEST_THREADS", UNIT_THREADS);
    }
    if layer.has_nodes() {
        command
            .env("SKEP_BINARY", build_agent::binary(release))
            .env("SKEP_PACKAGE", package::now())
            .env("SKEP_PACKAGE_BEFORE", package::before())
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
    use clap::ValueEnum;

    use super::{Layer, STAGES, lanes};

    #[test]
    fn each_layer_runs_once_and_is_shown_if_it_runs_alone() {
        for layer in Layer::value_variants() {
            let stages = STAGES.map(|stage| lanes(stage, &[*layer]));
            let shown: Vec<&Layer> = stages.iter().flat_map(|[shown, _]| shown).collect();
            assert_eq!(shown, [layer]);
            assert!(stages.iter().all(|[_, aside]| aside.is_empty()));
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
