//! Defines the commands of `cargo xtask` and their options. All building and testing goes through these
//! commands. Each command is implemented in the file of the same name.

mod advisories;
mod architecture;
mod baseline;
mod bench;
mod bpf_toolchain;
mod build_agent;
mod build_ebpf;
mod demo;
mod environment;
mod files;
mod host;
mod javascript;
mod lint;
mod new_host;
mod package;
mod prebuild;
mod release;
mod root;
mod setup;
mod step;
mod stored_ebpf;
mod test;
mod vagrant;
mod vm;

use std::process::ExitCode;

use clap::{Parser, Subcommand};
use setup::Purpose;

/// Builds, checks, tests and demonstrates Skep.
#[derive(Parser)]
#[command(name = "cargo xtask")]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Installs the missing tools for building and testing.
    Setup {
        /// Only prints what would be done.
        #[arg(long)]
        dry_run: bool,
    },
    /// Compiles the eBPF programs that the agent embeds.
    BuildEbpf {
        /// Also updates the copy in the repository, which builds without the eBPF toolchain embed.
        #[arg(long)]
        store: bool,
    },
    /// Lists the files with their purposes.
    Files {
        /// Lists only files whose path or header contains one of these words.
        words: Vec<String>,
    },
    /// Checks formatting, clippy, the project's own rules, and the dependency policy.
    Lint {
        /// Only the checks that compile nothing. They take seconds.
        #[arg(long)]
        quick: bool,
        /// Also builds the documentation of the code, which finds dead links. It takes minutes.
        #[arg(long, conflicts_with = "quick")]
        rustdoc: bool,
    },
    /// Refreshes the snapshot of security advisories, and checks the dependencies against it.
    Advisories {
        /// A copy of the RustSec advisory database. Without it, git fetches one.
        #[arg(long, value_name = "FOLDER")]
        from: Option<std::path::PathBuf>,
    },
    /// Makes this commit the baseline: later builds must read its formats and state, and upgrade its swarms.
    Baseline,
    /// Builds the Debian package, and an archive for other distributions.
    Package(package::Options),
    /// Makes a release: commit, tag, packages, and signed repositories for apt and dnf.
    Release(release::Options),
    /// Runs the unit tests, the eBPF tests and the main paths on a cluster; with --gate, the tests of
    /// CI; with --all, every test.
    Test(test::Options),
    /// Runs the eBPF and node tests and a single-node swarm on Debian's cloud kernel in a virtual machine.
    Vm(vm::Options),
    /// Brings up the Vagrant testbed with two kernels, checks the swarm, and destroys it.
    Vagrant(vagrant::Options),
    /// Runs `demo` and `test` in a minimal Debian, and checks that they harm nothing there.
    NewHost(new_host::Options),
    /// Starts programs as root for another xtask, which starts this command with sudo.
    #[command(hide = true)]
    RootHelper(root::helper::Options),
    /// Forwards a local port to the dashboard of a demo node. The demo starts this command.
    #[command(hide = true)]
    Page { pid: i32 },
    /// Benchmarks a release build on this machine.
    #[command(args_conflicts_with_subcommands = true)]
    Bench {
        #[command(flatten)]
        agent: bench::Agent,
        #[command(subcommand)]
        what: Option<bench::command::Benchmark>,
    },
    /// Runs a demo of three nodes on this machine, driven by the stock docker CLI.
    Demo(demo::Options),
}

fn main() -> ExitCode {
    let result = environment::enter().and_then(|()| run());
    match result.and(prebuild::stop()).and(root::finish()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn run() -> anyhow::Result<()> {
    // clap must not interpret the arguments of another program.
    if std::env::args_os().nth(1).is_some_and(|word| word == "as-root") {
        return root::run_client(&Vec::from_iter(std::env::args_os().skip(2)));
    }
    match Arguments::parse().command {
        Command::Setup { dry_run } => {
            if !dry_run && !build_ebpf::is_up_to_date()? {
                prebuild::start()?;
            }
            setup::run(Purpose::DEVELOPMENT, dry_run)
        }
        Command::NewHost(options) => new_host::run(&options),
        Command::RootHelper(options) => root::helper::run(&options),
        Command::BuildEbpf { store } => {
            let build = if store {
                stored_ebpf::store
            } else {
                build_ebpf::run
            };
            setup::run_only(&[Purpose::Ebpf], false).and_then(|()| build())
        }
        Command::Files { words } => files::run(&words),
        Command::Lint { quick, rustdoc } => lint::run(quick, rustdoc),
        Command::Advisories { from } => advisories::refresh(from.as_deref()),
        Command::Baseline => baseline::run(),
        Command::Package(options) => package::run(&options),
        Command::Release(options) => release::run(&options),
        Command::Test(options) => test::run(&options),
        Command::Vm(options) => vm::run(&options),
        Command::Vagrant(options) => vagrant::run(&options),
        Command::Page { pid } => demo::dashboard_proxy::relay(pid),
        Command::Bench { what, agent } => match what {
            None => bench::run(&agent),
            Some(benchmark) => benchmark.run(),
        },
        Command::Demo(options) if options.down => demo::down(),
        Command::Demo(options) if options.trace => demo::trace(),
        Command::Demo(options) => demo::run(&options),
    }
}
