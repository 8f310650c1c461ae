//! Builds the agent for tests, demos, benchmarks and the package.

use std::path::PathBuf;

use anyhow::Result;
use skep_tests::testbox;

use crate::architecture::Architecture;
use crate::{prebuild, step};

/// Builds the agent for this machine, and returns its path.
pub fn run(release: bool) -> Result<PathBuf> {
    for_architecture(Architecture::NATIVE, release)
}

/// Builds the agent, and returns its path.
pub fn for_architecture(architecture: Architecture, release: bool) -> Result<PathBuf> {
    prebuild::stop()?;
    let mut cargo = step::cargo(&["build", "--locked", "--workspace", "--bin", "skep"]);
    if release {
        cargo.arg("--release");
    }
    architecture.configure_cargo(&mut cargo);
    step::timed("build the agent", || step::compile("build the agent", &mut cargo))?;
    Ok(match architecture.is_native() {
        true => binary(release),
        false => skep_tests::target_dir()
            .join(architecture.rust_target())
            .join(relative_path(release)),
    })
}

/// Builds the agent and everything else that runs in test nodes. Returns the path of the agent.
pub fn for_nodes(release: bool) -> Result<PathBuf> {
    with_testbox(|| run(release).map(drop))?;
    Ok(binary(release))
}

/// Builds `skep-testbox` in parallel with `build`, because the end of a large build uses only one core.
pub fn with_testbox(build: impl FnOnce() -> Result<()> + Send) -> Result<()> {
    step::run_parallel(vec![Box::new(build), Box::new(|| testbox::build().map(drop))])
}

/// Builds another program of the workspace for a benchmark, and returns its path.
pub fn tool(name: &str, release: bool) -> Result<PathBuf> {
    let mut cargo = step::cargo(&["build", "--locked", "--workspace", "--bin", name]);
    if release {
        cargo.arg("--release");
    }
    let what = format!("build {name}");
    step::timed(&what, || step::compile(&what, &mut cargo))?;
    Ok(binary(release).with_file_name(name))
}

pub fn binary(release: bool) -> PathBuf {
    skep_tests::target_dir().join(relative_path(release))
}

fn relative_path(release: bool) -> &'static str {
    if release { "release/skep" } else { "debug/skep" }
}
