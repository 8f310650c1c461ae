//! Compiles the agent's dependencies early, while other steps install packages and build the eBPF programs.
//! Those two steps use at most one core, so compiling early saves a minute or two on a new machine.

use std::os::unix::process::CommandExt;
use std::process::{Child, Stdio};

use anyhow::{Context, Result};
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use parking_lot::Mutex;

use crate::step;

static BUILD: Mutex<Option<Child>> = Mutex::new(None);

/// Starts the build in the background, unless it runs already. It is killed when the calling thread exits.
/// Its errors are not shown, because the next build repeats what has failed.
pub fn start() -> Result<()> {
    let mut build = BUILD.lock();
    if build.is_some() {
        return Ok(());
    }
    let mut cargo = step::cargo(&[
        "build",
        "--locked",
        "--workspace",
        "--bin",
        "skep",
        "--keep-going",
    ]);
    // An agent without its eBPF programs would have to be compiled twice.
    cargo.env("SKEP_REQUIRE_EBPF", "1");
    let child = step::with_pdeathsig(&cargo)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .process_group(0)
        .spawn();
    *build = Some(child.context("start cargo")?);
    step::print_line("    the agent's dependencies are compiled in the background");
    Ok(())
}

/// Kills the background build and its compilers. Call this before another build, which reuses the finished
/// crates. That build would otherwise wait for cargo's lock without showing progress, and would then compile
/// the crates that need the eBPF programs on one core.
pub fn stop() -> Result<()> {
    let Some(mut child) = BUILD.lock().take() else {
        return Ok(());
    };
    // The process group exists until its leader is reaped, even if the build has ended.
    killpg(Pid::from_raw(i32::try_from(child.id())?), Signal::SIGKILL).context("kill cargo")?;
    child.wait().context("wait for cargo")?;
    Ok(())
}
