//! Builds `skep-testbox`, the static program that runs inside test nodes and images. See
//! `tests/testbox/src/main.rs` for its commands.

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};

use crate::{command, target_dir, workspace};

/// Only ends a build that hangs. The build has the lowest priority, so it can take as long as all other
/// builds on the machine.
const BUILD_TIMEOUT: Duration = Duration::from_secs(3600);

/// The environment variable that names a finished program, for machines without a compiler.
pub const PREBUILT_VAR: &str = "SKEP_TESTBOX";

/// Returns the path of the program, and builds it first if its sources are newer. Larger builds that run
/// meanwhile get the CPU first.
pub fn build() -> Result<PathBuf> {
    match std::env::var_os(PREBUILT_VAR) {
        Some(path) => Ok(path.into()),
        None => build_for(&host_triple()?, None),
    }
}

/// Builds the test program for a target of rustc, and returns its path. A foreign target needs its own
/// `linker`.
pub fn build_for(triple: &str, linker: Option<&str>) -> Result<PathBuf> {
    let linker = linker
        .map(|linker| format!(" -Clinker={linker}"))
        .unwrap_or_default();
    let directory = target_dir().join("testbox");
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let output = command::run(
        Command::new("nice")
            .current_dir(workspace())
            .args(["-n", "19"])
            .arg(cargo)
            .args([
                "build",
                "--quiet",
                "--release",
                "--package",
                "skep-testbox",
                "--target",
                triple,
            ])
            .arg("--target-dir")
            .arg(&directory)
            .env_remove("CARGO_ENCODED_RUSTFLAGS")
            .env("RUSTFLAGS", format!("-Ctarget-feature=+crt-static{linker}")),
        BUILD_TIMEOUT,
    )?;
    output.ok()?;
    Ok(directory.join(triple).join("release/skep-testbox"))
}

fn host_triple() -> Result<String> {
    let rustc = std::env::var_os("RUSTC").unwrap_or_else(|| "rustc".into());
    let output = command::run(Command::new(rustc).arg("-vV"), Duration::from_secs(30))?.ok()?;
    let line = output.lines().find_map(|line| line.strip_prefix("host: "));
    Ok(line.context("rustc -vV names no host")?.to_string())
}
