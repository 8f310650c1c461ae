//! The targets `bench` and `oracle` of `cargo xtask vm`. Both run test clusters of Docker Swarm with the
//! features that need IPVS or ESP in the kernel.

use std::path::Path;

use anyhow::{Context, Result};
use skep_tests::command::quote;
use skep_tests::{images, target_dir, testbox, wait};

use crate::build_ebpf;
use crate::setup::{self, Purpose};

/// The factor by which the harness extends its timeouts, and its pauses between two polls. Most polls start
/// the docker CLI, which takes seconds of the guest's CPU time.
const SLOWNESS: u32 = 10;
/// Selects the comparisons that depend on the kernel. The benchmark fails if the kernel cannot run one.
const BENCH_ARGUMENTS: &str = "bench net --smoke --only IPVS --only IPsec --only 'WireGuard in the kernel'";

/// Returns the guest's command for a smoke run of `bench net` with the agent `program`.
pub fn bench_command(program: &Path) -> Result<String> {
    // The benchmark repeats these steps, but the guest has no network, and compiles slowly.
    setup::run(Purpose::BENCH, false)?;
    build_ebpf::run()?;
    let xtask = std::env::current_exe().context("find xtask")?;
    let [xtask, program] = [&xtask, program].map(|path| quote(&path.to_string_lossy()));
    with_harness(&format!("{xtask} {BENCH_ARGUMENTS} --agent {program}"))
}

/// Returns the guest's command that checks the oracle's expectations for Docker's routing mesh. `tests` is
/// the oracle's executable.
pub fn oracle_command(tests: &str) -> Result<String> {
    with_harness(&format!("SKEP_DOCKERS_MESH=1 {tests}"))
}

/// Builds on the host what test nodes need, and returns `command` with the harness's environment.
fn with_harness(command: &str) -> Result<String> {
    let testbox = testbox::build()?;
    images::archive(&testbox)?;
    // The guest's files are lost when it stops, so a failure prints the end of each new log.
    let logs = quote(&target_dir().join("clusters").to_string_lossy());
    let show_logs = format!("find {logs} -name '*.log' -newer /run/started -exec tail -v -n 15 {{}} +");
    Ok(format!(
        "touch /run/started && {{ {}={SLOWNESS} {}={} {command} || {{ {show_logs}; false; }}; }}",
        wait::SLOWNESS_VAR,
        testbox::PREBUILT_VAR,
        quote(&testbox.to_string_lossy()),
    ))
}
