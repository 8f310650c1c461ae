//! Builds the agent for tests, demos, benchmarks and the package.

use std::path::PathBuf;

use anyhow::Result;
use skep_tests::testbox;

use crate::step;

/// Builds the agent, and returns its path.
pub fn run(release: bool) -> Result<PathBuf> {
    let mut arguments = vec!["build", "--locked", "--workspace", "--bin", "skep"];
    if release {
        arguments.push("--release");
    }
    step::timed("build the agent", || {
        step::quiet("build the agent", &mut step::cargo(&arguments))
    })?;
    Ok(binary(release))
}

/// Builds the agent and all else that runs in nodes on this machine. Returns the path of the agent.
pub fn for_nodes(release: bool) -> Result<PathBuf> {
    with_testbox(|| run(release).map(drop))?;
    Ok(binary(release))
}

/// Builds `skep-testbox` while `build` runs: the end of a large build keeps one core busy at most.
pub fn with_testbox(build: impl FnOnce() -> Result<()> + Send) -> Result<()> {
    step::side_by_side(vec![Box::new(build), Box::new(|| testbox::build().map(drop))])
}

pub fn binary(release: bool) -> PathBuf {
    skep_tests::target_dir().join(if release { "release/skep" } else { "debug/skep" })
}
