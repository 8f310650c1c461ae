//! Starts the agent's child processes for volumes.

use std::process::Stdio;

use skep_process::logging;
use skep_storage::worker::Launcher;
use tokio::process::Command;

/// Starts the `skep volume transfer` processes. They do all bulk work on the contents of volumes, except the
/// work on the backup repository.
pub const TRANSFER: Launcher = Launcher(|| volume_command("transfer"));

/// Builds a `skep volume` command. `/proc/self/exe` is the running program, even if an upgrade has replaced
/// its file.
pub fn volume_command(subcommand: &str) -> Command {
    let mut command = Command::new("/proc/self/exe");
    command.arg0("skep").args(["volume", subcommand]).process_group(0);
    command.envs(logging::env_var());
    command.stdin(Stdio::piped()).stdout(Stdio::piped());
    command
}
