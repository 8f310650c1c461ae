//! Sets up logging for this process from the option `--log`. Passes the log filter on to Skep's child
//! processes.

use std::sync::OnceLock;

use crate::sanitize::SanitizedStderr;
use anyhow::bail;
use tracing_subscriber::EnvFilter;
use tracing_subscriber::filter::LevelFilter;

pub const ENV_VAR: &str = "SKEP_LOG";

static FILTER: OnceLock<String> = OnceLock::new();

#[derive(Clone, Debug, clap::Args)]
pub struct LogOptions {
    /// Log level: error, warn, info, debug or trace. Parts of the program can have their own level
    #[arg(
        long = "log",
        value_name = "LEVEL[,PART=LEVEL...]",
        env = ENV_VAR,
        default_value = "info,openraft=error,netlink_proto=error,h2=error",
        value_parser = log_filter
    )]
    pub filter: String,
}

/// Rejects a misspelled level. `EnvFilter` would take it for a target name, and log nothing.
fn log_filter(text: &str) -> anyhow::Result<String> {
    let is_misspelled = |part: &&str| !part.contains(['=', '[']) && part.parse::<LevelFilter>().is_err();
    if let Some(part) = text.split(',').find(is_misspelled) {
        bail!("{part} is not a log level: use error, warn, info, debug or trace");
    }
    EnvFilter::try_new(text)?;
    Ok(text.to_string())
}

/// Logs to standard error from now on.
///
/// # Errors
/// Fails if the filter is invalid.
pub fn init(log: &LogOptions) -> anyhow::Result<()> {
    tracing_subscriber::fmt()
        .with_env_filter(EnvFilter::try_new(&log.filter)?)
        .with_writer(|| SanitizedStderr)
        .with_ansi(false)
        .init();
    FILTER.get_or_init(|| log.filter.clone());
    Ok(())
}

/// Returns the name and value of the environment variable that passes this process's `--log` filter to a
/// child process. Returns `None` if logging is not initialized.
pub fn env_var() -> Option<(&'static str, &'static str)> {
    FILTER.get().map(|filter| (ENV_VAR, filter.as_str()))
}
