//! Collects the results of suites from several processes in one file of JSON lines. `cargo xtask test`
//! summarizes the file.

use std::fs::{self, OpenOptions};
use std::io::Write;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};

/// The environment variable with the path of the report. Without it, suites write no report.
pub const PATH: &str = "SKEP_TEST_REPORT";

/// The result of a test, or the build of a fixture.
#[derive(Debug, Serialize, Deserialize)]
pub enum Event {
    /// A fixture was built for `test`, and for the tests that follow it.
    Built {
        test: String,
        duration: Duration,
    },
    /// `duration` includes the prerequisites that had to run first, but not the build of a fixture.
    Passed {
        name: String,
        duration: Duration,
    },
    Failed {
        name: String,
        error: String,
    },
    Skipped {
        name: String,
        reason: String,
    },
}

pub(super) fn append(event: &Event) -> Result<()> {
    let Some(path) = std::env::var_os(PATH) else {
        return Ok(());
    };
    // A single write keeps the lines of concurrent suites apart.
    let line = serde_json::to_string(event)? + "\n";
    let file = OpenOptions::new().create(true).append(true).open(&path);
    file.and_then(|mut file| file.write_all(line.as_bytes()))
        .with_context(|| format!("write {}", path.display()))
}

/// Reads a report.
///
/// # Errors
/// When the file is missing, or a line is not an event.
pub fn read(path: &Path) -> Result<Vec<Event>> {
    let context = || format!("read {}", path.display());
    let text = fs::read_to_string(path).with_context(context)?;
    text.lines()
        .map(|line| serde_json::from_str(line).with_context(context))
        .collect()
}
