//! The entry point of `skep-gateway`, which runs in the gateway's container. The agent mounts it there
//! (`agent/docker/src/gateway_files.rs`).

use std::process::ExitCode;

use clap::Parser;
use skep_gateway::io::{supervisor, worker};
use skep_model::gateway::{HTTP_PORT, HTTPS_PORT, PROGRAM};
use skep_process::lifecycle::{DEFAULT_WORKERS, abort_on_panic, exit_code, install_tls_provider, runtime};
use skep_process::logging::{self, LogOptions};

/// The allocator is mimalloc, because the C library's allocator took a tenth of the gateway's CPU time.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The HTTP gateway of Skep; started by `skep gateway on`.
#[derive(Debug, Parser)]
#[command(version = skep_common::version::get())]
enum Command {
    /// Run the gateway's supervisor, the first process in its container
    Run(LogOptions),
    /// Serve requests; started by the supervisor
    Work(LogOptions),
}

fn main() -> ExitCode {
    skep_common::init_version!();
    exit_code(run(&Command::parse()))
}

fn run(command: &Command) -> anyhow::Result<()> {
    let (Command::Run(log) | Command::Work(log)) = command;
    logging::init(log)?;
    install_tls_provider()?;
    abort_on_panic();
    let runtime = runtime(DEFAULT_WORKERS)?;
    match command {
        Command::Run(_) => Ok(runtime.block_on(supervisor::supervise(supervisor::Options {
            http: HTTP_PORT,
            https: HTTPS_PORT,
            program: PROGRAM.into(),
            arguments: ["work", "--log", &log.filter].map(Into::into).to_vec(),
            max_silence: supervisor::MAX_SILENCE,
        }))?),
        Command::Work(_) => Ok(runtime.block_on(worker::run(worker::Options::default()))?),
    }
}
