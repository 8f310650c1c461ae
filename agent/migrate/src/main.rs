//! `skep-migrate` migrates a Docker swarm to Skep, and back. `skep migrate` replaces itself with this program,
//! and passes its whole command line (`agent/cli/src/commands/migrate.rs`).
//!
//! - [`io`] reads the files of a Docker Swarm manager.
//! - [`core`] decrypts them, translates swarmkit's objects into Skep's state, and plans the steps.
//! - [`engine`] carries out the steps, on one host or on several.
//!
//! [`skep_migrate_common`] has the command line, and the forwarding of ports between the two swarms.

mod core;
mod engine;
mod io;
#[cfg(test)]
mod tests;

use std::process::ExitCode;

use clap::{Parser, Subcommand};
use skep_client::endpoint::HostOptions;
use skep_host::terminal;
use skep_migrate_common::command::MigrateCommand;
use skep_process::lifecycle::{DEFAULT_WORKERS, abort_on_panic, exit_code, runtime};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The migration from Docker Swarm to Skep; started by `skep migrate`.
#[derive(Debug, Parser)]
#[command(version = skep_common::version::get())]
struct Cli {
    #[command(flatten)]
    host: HostOptions,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// See `skep migrate --help`
    #[command(subcommand)]
    Migrate(MigrateCommand),
}

fn main() -> ExitCode {
    skep_common::init_version!();
    abort_on_panic();
    exit_code(run(Cli::parse()).and_then(|()| terminal::check_output()))
}

fn run(cli: Cli) -> anyhow::Result<()> {
    let Command::Migrate(command) = cli.command;
    // `serve` ignores Docker's contexts, because another `skep migrate` starts it, not a user.
    if !matches!(command, MigrateCommand::Serve) {
        cli.host.select();
    }
    let runtime = runtime(DEFAULT_WORKERS)?;
    runtime.block_on(engine::run(command))
}
