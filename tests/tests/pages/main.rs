//! Tests the dashboard in a headless Chromium, with fixed data (`swarm.mjs`) instead of a swarm. The test
//! cases are in `cases.mjs`, `details.mjs` and `truth.mjs`.
//!
//! The test saves a screenshot of every page in `target/pages/`. When the page's look changes, copy
//! `readme.png` from there to `docs/images/dashboard.png`. To view the pages in a browser, run
//! `node tests/tests/pages/server.mjs`.

use std::process::Command;
use std::time::Duration;

use anyhow::Result;
use skep_tests::{command, target_dir, tools, workspace};

/// Only ends a run that hangs. On a slow machine, the cases take more than five minutes beside the other
/// layers.
const RUN_TIMEOUT: Duration = Duration::from_secs(1200);

#[test]
fn the_dashboard_in_a_browser() -> Result<()> {
    run(&[])
}

/// The part of the test above that the gate has time for.
#[test]
fn the_dashboards_main_paths_in_a_browser() -> Result<()> {
    run(&[
        "a_link_opens_a_session",
        "what_users_write_is_text",
        "a_node_dies",
    ])
}

/// Runs the cases with one of these words in their names, or all cases.
fn run(words: &[&str]) -> Result<()> {
    tools::require()?;
    let mut node = Command::new("node");
    node.arg(workspace().join("tests/tests/pages/run.mjs"))
        .arg(target_dir().join("pages"))
        .args(words)
        .env("NODE_PATH", tools::node_modules());
    println!("{}", command::run(&mut node, RUN_TIMEOUT)?.ok()?);
    Ok(())
}
