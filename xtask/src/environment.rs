//! Sets up the environment that all of xtask's child processes inherit.

use std::env;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

use anyhow::{Context, Result};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use nix::sys::stat::{Mode, umask};
use skep_tests::programs;

/// The PID of the xtask that the user has started. Some commands start other xtasks.
const LEADER_VAR: &str = "SKEP_XTASK_PID";
/// The tests hold thousands of connections, and a login shell allows 1,024 open files.
const MIN_OPEN_FILES: u64 = 65_536;

static XTASK: OnceLock<PathBuf> = OnceLock::new();

/// Restarts this process with [`programs::search_path`] as its PATH, unless it has that PATH already.
pub fn enter() -> Result<()> {
    // The path is read now, because cargo may replace the file later.
    let program = env::current_exe().context("find xtask")?;
    XTASK.get_or_init(|| program);
    // Built files go into packages and images, where other users must be able to read them.
    umask(Mode::from_bits_truncate(0o022));
    let (soft, hard) = getrlimit(Resource::RLIMIT_NOFILE)?;
    if soft < MIN_OPEN_FILES {
        setrlimit(Resource::RLIMIT_NOFILE, hard.min(MIN_OPEN_FILES), hard)?;
    }
    let path = env::join_paths(programs::search_path()).context("PATH")?;
    // The root helper keeps the PATH that sudo has chosen.
    let is_helper = env::args_os().nth(1).is_some_and(|word| word == "root-helper");
    if is_helper || env::var_os("PATH").as_ref() == Some(&path) && env::var_os(LEADER_VAR).is_some() {
        return Ok(());
    }
    let mut command = same_command();
    command.env("PATH", path).env(LEADER_VAR, leader().to_string());
    Err(command.exec()).context("restart xtask")
}

/// The path of this program.
pub fn xtask() -> &'static Path {
    XTASK.get_or_init(|| "xtask".into())
}

/// This program with its arguments.
pub fn same_command() -> Command {
    let mut command = Command::new(xtask());
    command.args(env::args_os().skip(1));
    command
}

/// The PID of the xtask that the user has started.
pub fn leader() -> u32 {
    let inherited = env::var(LEADER_VAR).ok().and_then(|pid| pid.parse().ok());
    inherited.unwrap_or_else(std::process::id)
}
