//! `skep migrate`: starts the program `skep-migrate` (`agent/migrate/`), once the command line is known to be
//! valid.

use std::os::unix::process::CommandExt;
use std::process::Command;

use anyhow::Context;
use skep_process::installed::Program;

/// Replaces this process with `skep-migrate`, which so inherits the process id, the terminal and the signals.
///
/// # Errors
/// Returns only if the program is missing, has another version, or cannot be started.
pub fn run() -> anyhow::Result<()> {
    let path = Program::Migrate.open()?.path();
    let error = Command::new(path).args(std::env::args_os().skip(1)).exec();
    Err(error).with_context(|| format!("start {}", path.display()))
}
