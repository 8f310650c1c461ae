//! The errors of the programs that change the host's firewall.

use std::io;
use std::time::Duration;

use skep_docker::core::autostart::TIMED_OUT;

/// An error of a firewall tool. The first field of each variant is the name of the program or service. The
/// second field is usually the operation.
#[derive(Debug, thiserror::Error)]
pub enum ToolError {
    #[error("run {0} to {1}: {2}")]
    Run(&'static str, &'static str, #[source] io::Error),
    #[error("{0} {TIMED_OUT}: it did not {1} within {seconds} s", seconds = .2.as_secs())]
    TimedOut(&'static str, &'static str, Duration),
    #[error("{0} refused to {1}: {2}")]
    Refused(&'static str, &'static str, String),
    #[error("read what {0} prints: {1}")]
    Read(&'static str, #[source] serde_json::Error),
}
