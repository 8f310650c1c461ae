//! Builds the manual with mdBook, into `target/book`.

use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use skep_tests::{command, workspace};

use crate::setup;

const TIMEOUT: Duration = Duration::from_secs(300);

/// Fails on warnings too. For example, mdBook only warns when it takes `<NAME>` for a tag and hides it.
pub fn run() -> Result<()> {
    let mut mdbook = Command::new(setup::MDBOOK.path());
    mdbook.arg("build").arg(workspace()).env("MDBOOK_LOG", "warn");
    let output = command::run(&mut mdbook, TIMEOUT)?;
    output.ok()?;
    ensure!(output.stderr.trim().is_empty(), "mdbook:\n{}", output.stderr);
    Ok(())
}
