//! The entry point of `skep-volume-worker`. `agent/volume/src/process.rs` starts it.

use std::process::ExitCode;

use clap::Parser;
use skep_process::lifecycle::{DEFAULT_WORKERS, abort_on_panic, exit_code, runtime};
use skep_process::logging::{self, LogOptions};
use skep_volume_worker::backup_worker;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Works on the contents of volumes; started by Skep's agent.
#[derive(Debug, Parser)]
#[command(version = skep_common::version::get())]
enum Command {
    /// Work on the repository of backups
    Backup,
    /// Send, receive or measure the contents of volumes
    Transfer(LogOptions),
}

fn main() -> ExitCode {
    skep_common::init_version!();
    abort_on_panic();
    exit_code(run(Command::parse()))
}

fn run(command: Command) -> anyhow::Result<()> {
    let runtime = runtime(DEFAULT_WORKERS)?;
    match command {
        Command::Backup => runtime.block_on(backup_worker::run()),
        Command::Transfer(log) => {
            logging::init(&log)?;
            Ok(runtime.block_on(skep_storage::worker::serve_transfer())?)
        }
    }
}
