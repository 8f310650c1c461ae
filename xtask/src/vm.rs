//! `cargo xtask vm`: runs the eBPF and node tests and a single-node swarm in a virtual machine, on the
//! distribution's cloud kernel. This file also lists the tests that are skipped there. On Debian 12, the
//! kernel is Linux 6.1, the oldest that Skep supports. It has WireGuard but no tcx.
//!
//! The guest reads this machine's root directory through virtiofs, and keeps its own writes in memory. A
//! guest of another architecture gets Debian's programs for that architecture (`vm/rootfs.rs`). Without KVM,
//! the guest is slow. The tests then show whether things work, but not how fast they are.

mod cluster;
pub mod kernel;
mod machine;
mod mesh;
mod rootfs;

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use skep_tests::command::quote;
use skep_tests::{newest_nft, target_dir, testbox};

use self::kernel::Kernel;
use self::machine::{CpuMode, Machine};
use crate::architecture::{Architecture, Program};
use crate::setup::{self, Purpose};
use crate::{build_agent, build_ebpf, package, root, step};

/// The test targets that depend on the kernel, each with the tests to skip. No skipped test hides a bug.
/// Without KVM, the CPU is too slow for the leases of floating IPs, for a flood, and for the packet rate of
/// the restart test.
const TARGETS: [(&str, &str); 4] = [
    ("ebpf", "--skip syn_flood --skip loses_no_packet"),
    ("wireguard", ""),
    ("network", "--skip floating_ip_is_only"),
    ("folders", ""),
];
/// The tests that need a newer kernel than 6.1, each with the first version that has the feature: tcx, and
/// the memory usage of a map's entries.
const MIN_VERSIONS: [(&str, (u32, u32)); 2] = [("with_tcx", (6, 6)), ("memory_per_flow", (6, 4))];
/// The tests of `folders` that depend on the kernel: on its tracer, its reflinks and its time stamps.
const KERNEL_DEPENDENT_TESTS: &str = "traced freeze_reads mmap";
/// The target that runs `vm/swarm.sh` with a release build.
const SWARM: &str = "swarm";
/// The target that migrates two machines from Docker Swarm to Skep (`vm/mesh.rs`).
const MACHINES: &str = "machines";
/// The target that makes a smoke run of `bench net` (`vm/cluster.rs`).
const BENCH: &str = "bench";
/// The target that checks the oracle's expectations for Docker's routing mesh (`vm/cluster.rs`).
const ORACLE: &str = "oracle";
/// These targets run only if they are named, and only on this machine's architecture.
const ON_REQUEST: [&str; 3] = [MACHINES, BENCH, ORACLE];
/// The targets that run the agent.
const WITH_PROGRAM: [&str; 3] = [SWARM, MACHINES, BENCH];
const TARGET_NAMES: [&str; TARGETS.len() + 4] = [
    TARGETS[0].0,
    TARGETS[1].0,
    TARGETS[2].0,
    TARGETS[3].0,
    SWARM,
    MACHINES,
    BENCH,
    ORACLE,
];
const TEST_MEMORY: &str = "6G";
/// The smallest host that `docs/guides/install.md` allows.
const SWARM_MEMORY: &str = "512M";

/// What to run.
#[derive(Clone, Debug, clap::Args)]
pub struct Options {
    /// Runs only the tests whose names contain one of these words.
    filters: Vec<String>,
    /// Runs only these targets.
    #[arg(long = "target", value_parser = TARGET_NAMES)]
    targets: Vec<String>,
    /// The architecture of the virtual machine.
    #[arg(long, value_enum, default_value_t = Architecture::NATIVE)]
    arch: Architecture,
    /// The targets `swarm`, `machines` and `bench` run this program instead of a new release build.
    #[arg(long, value_name = "PATH")]
    program: Option<PathBuf>,
    /// Like --program, but with the programs in this Debian package.
    #[arg(long, value_name = "PACKAGE", conflicts_with = "program")]
    deb: Option<PathBuf>,
    /// Boots the kernel in this Debian package instead of the cloud kernel. The package is a file, or a name
    /// that apt knows, such as linux-image-6.12-cloud-amd64.
    #[arg(long, value_name = "PACKAGE")]
    kernel: Option<String>,
    /// Uses KVM, which is many times faster where it is available.
    #[arg(long)]
    kvm: bool,
}

impl Options {
    fn is_selected(&self, target: &str) -> bool {
        match self.targets.is_empty() {
            true if ON_REQUEST.contains(&target) => false,
            // The swarm has no tests with names that a filter could match.
            true => target != SWARM || self.filters.is_empty(),
            false => self.targets.iter().any(|name| name == target),
        }
    }
}

/// Builds the tests on the host and runs them in the guest.
pub fn run(options: &Options) -> Result<()> {
    root::authorize("install missing packages and to share this machine's files with a guest")?;
    ensure!(
        options.arch.is_native() || !options.kvm,
        "KVM cannot run another architecture: leave --kvm out"
    );
    ensure!(
        (options.program.is_none() && options.deb.is_none())
            || WITH_PROGRAM.iter().any(|target| options.is_selected(target)),
        "only the targets {} use --program or --deb",
        WITH_PROGRAM.join(", ")
    );
    ensure!(
        root::is_root() || !options.is_selected(MACHINES),
        "the target {MACHINES} runs only in a clone that belongs to root"
    );
    for target in ON_REQUEST {
        ensure!(
            options.arch.is_native() || !options.is_selected(target),
            "the target {target} cannot run on another architecture"
        );
    }
    setup::install_cross_compiler(options.arch)?;
    let purposes: &[Purpose] = match options.arch.is_native() {
        true => Purpose::TEST,
        false => &[Purpose::Nodes, Purpose::Rootfs],
    };
    setup::run(purposes, false)?;
    setup::run(&[Purpose::VirtualMachine], false)?;
    if options.arch == Architecture::Arm64 {
        setup::run(&[Purpose::Arm64Machine], false)?;
    }
    let dir = dir(options.arch)?;
    let mut machine = Machine {
        kernel: step::timed("the kernel", || {
            Kernel::get(&dir, options.arch, options.kernel.as_deref())
        })?,
        dir,
        cpu_mode: if options.kvm {
            CpuMode::Kvm
        } else {
            CpuMode::Emulated
        },
    };
    if options.is_selected(SWARM) {
        run_swarm(&machine, options)?;
    }
    if !options.arch.is_native() {
        machine.cpu_mode = CpuMode::InstructionCounted;
    } else if !options.kvm {
        machine.cpu_mode = CpuMode::Reduced;
    }
    run_tests(&machine, options)
}

/// Creates the directory for the kernels of an architecture and for the files of a run, and returns its path.
pub fn dir(architecture: Architecture) -> Result<PathBuf> {
    let dir = std::path::absolute(target_dir().join("vm").join(architecture.debian_name()))?;
    fs::create_dir_all(&dir).with_context(|| format!("make {}", dir.display()))?;
    Ok(dir)
}

/// Returns the `skep` program that the guest runs.
fn program(options: &Options) -> Result<Program> {
    let program = match (&options.program, &options.deb) {
        (Some(path), _) => Program::from_path(path)?,
        (None, Some(deb)) => {
            let dir = target_dir().join("vm/tested");
            Program::from_path(&package::extract::programs(deb, &dir)?)?
        }
        (None, None) => {
            build_ebpf::run()?;
            Program::from_path(&build_agent::for_architecture(options.arch, true, None)?)?
        }
    };
    ensure!(
        program.architecture == options.arch,
        "{} needs --arch {}",
        program.path.display(),
        program.architecture.debian_name()
    );
    Ok(program)
}

/// Copies all programs to the machine's directory, because the guest does not see all directories of this
/// machine. Returns the path of `skep`.
fn copy_programs(machine: &Machine, options: &Options) -> Result<PathBuf> {
    let program = program(options)?;
    let copy = machine.dir.join("skep");
    fs::copy(&program.path, &copy).with_context(|| format!("copy {}", program.path.display()))?;
    for name in build_agent::COMPANIONS {
        let path = build_agent::companion(&program.path, name)?;
        fs::copy(&path, machine.dir.join(name)).with_context(|| format!("copy {}", path.display()))?;
    }
    Ok(copy)
}

fn run_swarm(machine: &Machine, options: &Options) -> Result<()> {
    let copy = copy_programs(machine, options)?;
    let command = format!("sh xtask/src/vm/swarm.sh {}", quote(&copy.to_string_lossy()));
    let what = format!("a swarm on Linux {}", machine.kernel.release);
    step::timed(&what, || machine::run(machine, SWARM_MEMORY, &[command]))
}

fn run_tests(machine: &Machine, options: &Options) -> Result<()> {
    let mut commands = Vec::new();
    let mut too_new = String::new();
    for (test, version) in MIN_VERSIONS {
        if !machine.kernel.is_at_least(version)? {
            too_new += &format!(" --skip {test}");
        }
    }
    for (name, skipped) in TARGETS.into_iter().filter(|(name, _)| options.is_selected(name)) {
        build_ebpf::run()?;
        let program = step::timed(&format!("build the tests of {name}"), || {
            build_agent::test_program(name, options.arch)
        })?;
        let helpers = match name == "network" && !options.arch.is_native() {
            true => step::timed("the helpers of the nodes", || {
                foreign_helpers(&machine.dir, options.arch)
            })?,
            false => String::new(),
        };
        let filters = match name == "folders" && options.filters.is_empty() {
            true => KERNEL_DEPENDENT_TESTS.to_string(),
            false => options.filters.join(" "),
        };
        commands.push(format!("{helpers} {program} {skipped}{too_new} {filters}"));
    }
    if options.is_selected(MACHINES) {
        build_ebpf::run()?;
        let tests = step::timed("build the tests of machines", || {
            build_agent::test_program(MACHINES, options.arch)
        })?;
        commands.push(mesh::command(&program(options)?.path, &tests)?);
    }
    if options.is_selected(ORACLE) {
        let tests = step::timed("build the tests of oracle", || {
            build_agent::test_program(ORACLE, options.arch)
        })?;
        commands.push(cluster::oracle_command(&tests)?);
    }
    if options.is_selected(BENCH) {
        commands.push(cluster::bench_command(&copy_programs(machine, options)?)?);
    }
    if commands.is_empty() {
        return Ok(());
    }
    let what = format!("tests on Linux {}", machine.kernel.release);
    step::timed(&what, || machine::run(machine, TEST_MEMORY, &commands))
}

/// Builds the helpers that test nodes need, because a foreign guest has no compiler and no network. Returns
/// the environment variable that points the tests to them.
fn foreign_helpers(dir: &Path, architecture: Architecture) -> Result<String> {
    newest_nft::install_in(dir, architecture.debian_name())?;
    let testbox = testbox::build_for(&architecture.rust_target(), Some(&architecture.tool("gcc")))?;
    Ok(format!(
        "{}={}",
        testbox::PREBUILT_VAR,
        quote(&testbox.to_string_lossy())
    ))
}
