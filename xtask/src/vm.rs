//! `cargo xtask vm`: runs the eBPF and node tests in a virtual machine, on the distribution's cloud kernel. This file also lists the
//! tests that are skipped there. On Debian 12, the kernel is Linux 6.1, the oldest that Skep supports. It has WireGuard but no tcx.
//!
//! The guest reads this machine's root folder through virtiofs, and keeps its own writes in memory. Without KVM, the guest is slow.
//! The tests then show whether things work, but not how fast they are.

mod kernel;
mod machine;

use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use self::kernel::Kernel;
use crate::setup::{self, Purpose, need_root};
use crate::{build_ebpf, step};

/// Targets whose tests say how the kernel behaves, and which of them. Without KVM a CPU is too slow for the leases of ingress addresses,
/// for a flood, and for as many packets as a restart is measured by; Linux 6.1 has no tcx, and does not count what is in a map:
/// none of this is a fault.
const TARGETS: [(&str, &str); 3] = [
    (
        "ebpf",
        "--skip with_tcx --skip a_flow_costs --skip syn_flood --skip loses_no_packet",
    ),
    ("wireguard", ""),
    ("network", "--skip an_ingress_address"),
];
const NAMES: [&str; TARGETS.len()] = [TARGETS[0].0, TARGETS[1].0, TARGETS[2].0];

/// What to run.
#[derive(Clone, Debug, clap::Args)]
pub struct Options {
    /// Tests with one of these words in their names, instead of all.
    filters: Vec<String>,
    /// These targets instead of all.
    #[arg(long = "target", value_parser = NAMES)]
    targets: Vec<String>,
    /// Uses KVM, where it works: many times as fast.
    #[arg(long)]
    kvm: bool,
}

/// Builds the tests here and runs them there.
pub fn run(options: &Options) -> Result<()> {
    need_root("a virtual machine with this machine's files")?;
    setup::run(Purpose::TEST, false)?;
    setup::run(&[Purpose::VirtualMachine], false)?;
    build_ebpf::run()?;
    let kernel = step::timed("the cloud kernel", Kernel::get)?;
    let is_chosen =
        |name: &str| options.targets.is_empty() || options.targets.iter().any(|word| word == name);
    let mut commands = Vec::new();
    for (name, chosen) in TARGETS.into_iter().filter(|(name, _)| is_chosen(name)) {
        let program = step::timed(&format!("build the tests of {name}"), || build(name))?;
        let words = options.filters.join(" ");
        commands.push(format!("{program} {chosen} {words}"));
    }
    let what = format!("tests on Linux {}", kernel.release);
    step::timed(&what, || machine::run(&kernel, &commands, options.kvm))
}

/// The program with a target's tests.
fn build(target: &str) -> Result<String> {
    let arguments = ["test", "--locked", "--workspace", "--no-run", "--test", target];
    let mut command = step::cargo(&arguments);
    command.arg("--message-format=json-render-diagnostics");
    let output = command.stderr(Stdio::inherit()).output().context("cargo")?;
    ensure!(output.status.success(), "cargo: {}", output.status);
    let lines = String::from_utf8(output.stdout)?;
    let mut programs = lines.lines().filter_map(|line| {
        let message: Value = serde_json::from_str(line).ok()?;
        let is_it = message["target"]["name"] == target;
        message["executable"]
            .as_str()
            .filter(|_| is_it)
            .map(ToString::to_string)
    });
    programs
        .next_back()
        .with_context(|| format!("cargo built no tests of {target}"))
}
