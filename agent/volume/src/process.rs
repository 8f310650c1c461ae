//! Starts the agent's child processes for volumes.

use std::process::Stdio;

use skep_common::chain;
use skep_process::installed::Program;
use skep_process::logging;
use skep_storage::Error;
use skep_storage::worker::Launcher;
use tokio::process::Command;

/// Starts the `skep-volume-worker transfer` processes. They do all bulk work on the contents of volumes,
/// except the work on the backup repository.
pub const TRANSFER: Launcher = Launcher(|| worker_command("transfer"));

/// Builds a `skep-volume-worker` command. Fails if this agent does not have that program.
pub fn worker_command(subcommand: &str) -> Result<Command, Error> {
    let program = Program::VolumeWorker.open();
    let mut command = Command::from(program.map_err(|error| Error::Worker(chain(&error)))?.command());
    command.arg(subcommand);
    Ok(as_child(command))
}

/// Builds a `skep volume` command. `/proc/self/exe` is the running program, even if an upgrade has replaced
/// its file.
pub fn volume_command(subcommand: &str) -> Command {
    let mut command = Command::new("/proc/self/exe");
    command.arg0("skep").args(["volume", subcommand]);
    as_child(command)
}

fn as_child(mut command: Command) -> Command {
    command.process_group(0).envs(logging::env_var());
    command.stdin(Stdio::piped()).stdout(Stdio::piped());
    command
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A test program has no `skep-volume-worker` beside it.
    #[test]
    fn a_missing_worker_is_a_permanent_error_that_names_the_program() {
        let error = worker_command("transfer").unwrap_err();
        assert!(!error.is_transient());
        assert!(
            error
                .to_string()
                .ends_with("/skep-volume-worker is not installed"),
            "{error}"
        );
    }
}
