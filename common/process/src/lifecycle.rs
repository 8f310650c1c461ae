//! What the `main` function of a program does at its start and at its end.

use std::backtrace::Backtrace;
use std::io::{self, Write, stderr};
use std::num::NonZero;
use std::process::ExitCode;

use tokio::runtime::{Builder, Runtime};

use crate::sanitize::sanitize;

/// The limit for the worker threads of the agent's runtime.
pub const AGENT_WORKERS: usize = 8;
/// The limit for the worker threads of every other runtime.
pub const DEFAULT_WORKERS: usize = 2;

/// Builds a runtime with one worker thread for each core, up to `max_workers`. Each thread costs memory, and
/// no program has work for all cores of a large host.
///
/// # Errors
/// Fails if the process cannot get threads or file descriptors.
pub fn runtime(max_workers: usize) -> io::Result<Runtime> {
    let cores = std::thread::available_parallelism().map_or(1, NonZero::get);
    let workers = cores.min(max_workers);
    Builder::new_multi_thread()
        .worker_threads(workers)
        .enable_all()
        .build()
}

/// Installs the process's TLS provider. Call this before anything that could pick another provider, because
/// two providers in one process cause a panic.
///
/// # Errors
/// Fails if a provider is installed already.
pub fn install_tls_provider() -> anyhow::Result<()> {
    let chosen = skep_common::crypto_provider().install_default();
    chosen.map_err(|_| anyhow::anyhow!("a TLS provider is installed already"))
}

/// Makes a panic print a backtrace and abort the process, so that it is restarted instead of running half
/// broken. The kernel keeps forwarding packets during the restart.
pub fn abort_on_panic() {
    std::panic::set_hook(Box::new(|info| {
        let thread = std::thread::current();
        let name = thread.name().unwrap_or("<unnamed>");
        // The message comes first, because resolving the symbols needs memory and may fail.
        print_error(&format!("thread '{name}' {info}"));
        print_error(&format!("stack backtrace:\n{}", Backtrace::force_capture()));
        std::process::abort();
    }));
}

/// Prints the error, if there is one, and returns the exit code.
pub fn exit_code(result: anyhow::Result<()>) -> ExitCode {
    let Err(error) = result else {
        return ExitCode::SUCCESS;
    };
    print_error(&format!("skep: {error:#}"));
    ExitCode::FAILURE
}

fn print_error(text: &str) {
    // Ignore a failed write to standard error, because there is nowhere else to report it.
    drop(writeln!(stderr(), "{}", sanitize(text)));
}
