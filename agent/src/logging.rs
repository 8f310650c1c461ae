//! Sets up logging for this process, and passes the same log filter on to the Skep processes that it starts.

use std::sync::OnceLock;

use tracing_subscriber::EnvFilter;

use crate::cli::Log;
use crate::say::Journal;

pub const VARIABLE: &str = "SKEP_LOG";

static FILTER: OnceLock<String> = OnceLock::new();

/// Logs to standard error from now on.
///
/// # Errors
/// When the filter is wrong.
pub fn begin(log: &Log) -> anyhow::Result<()> {
    tracing_subscriber::fmt()
        .with_env_filter(EnvFilter::try_new(&log.filter)?)
        .with_writer(|| Journal)
        .with_ansi(false)
        .init();
    FILTER.get_or_init(|| log.filter.clone());
    Ok(())
}

/// Name and value of the environment variable that stands for the option `--log`; nothing if this process does not log.
pub fn variable() -> Option<(&'static str, &'static str)> {
    FILTER.get().map(|filter| (VARIABLE, filter.as_str()))
}
