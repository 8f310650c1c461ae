//! Builds the agent and the programs that it starts, for tests, demos, benchmarks and the package.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use skep_tests::testbox;

use crate::architecture::Architecture;
use crate::{prebuild, root, step};

/// The programs that `skep` starts. `common/process/src/installed.rs` says where it looks for them.
pub const COMPANIONS: [&str; 3] = ["skep-gateway", "skep-migrate", "skep-volume-worker"];

/// A cargo command that builds `skep` and its [`COMPANIONS`].
pub fn cargo_build() -> Command {
    let mut cargo = cargo_build_one("skep");
    cargo.args(COMPANIONS.into_iter().flat_map(|name| ["--bin", name]));
    cargo
}

/// A cargo command that builds one program. It selects the whole workspace, because another set of packages
/// has other features, and would compile the dependencies again.
fn cargo_build_one(name: &str) -> Command {
    step::cargo(&["build", "--locked", "--workspace", "--bin", name])
}

/// Returns the path of one of the [`COMPANIONS`] of `skep`, which is in a target directory or in an extracted
/// package.
///
/// # Errors
/// The program does not exist.
pub fn companion(skep: &Path, name: &str) -> Result<PathBuf> {
    let dir = skep.parent().unwrap_or(skep);
    let path = match dir.ends_with("bin") {
        true => dir.with_file_name("lib").join("skep").join(name),
        false => dir.join(name),
    };
    ensure!(
        path.is_file(),
        "{} is missing: it belongs to {}",
        path.display(),
        skep.display()
    );
    Ok(path)
}

/// Builds all programs for this machine, and returns the path of the agent.
pub fn run(release: bool) -> Result<PathBuf> {
    for_architecture(Architecture::NATIVE, release, None)
}

/// Builds all programs, and returns the path of the agent. `version` replaces the version in `Cargo.toml`
/// (`common/src/version.rs`).
pub fn for_architecture(architecture: Architecture, release: bool, version: Option<&str>) -> Result<PathBuf> {
    let mut cargo = cargo_build();
    if let Some(version) = version {
        cargo.env("SKEP_BUILD_VERSION", version);
    }
    if release {
        cargo.arg("--release");
    }
    architecture.configure_cargo(&mut cargo);
    compile("build the agent", &mut cargo)?;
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

/// Like [`for_nodes`], but leaves out the [`COMPANIONS`].
pub fn without_companions(release: bool) -> Result<PathBuf> {
    with_testbox(|| tool("skep", release).map(drop))?;
    Ok(binary(release))
}

/// Builds `skep-testbox` in parallel with `build`, because the end of a large build uses only one core.
pub fn with_testbox(build: impl FnOnce() -> Result<()> + Send) -> Result<()> {
    step::run_parallel(vec![Box::new(build), Box::new(|| testbox::build().map(drop))])
}

/// Builds one program of the workspace, and returns its path.
pub fn tool(name: &str, release: bool) -> Result<PathBuf> {
    let mut cargo = cargo_build_one(name);
    if release {
        cargo.arg("--release");
    }
    compile(&format!("build {name}"), &mut cargo)?;
    Ok(binary(release).with_file_name(name))
}

/// Builds a test target, and returns the path of its executable.
pub fn test_program(target: &str, architecture: Architecture) -> Result<String> {
    let arguments = ["test", "--locked", "--workspace", "--no-run", "--test", target];
    let mut command = step::cargo(&arguments);
    architecture.configure_cargo(&mut command);
    command.arg("--message-format=json-render-diagnostics");
    let output = command.stderr(Stdio::inherit()).output().context("cargo")?;
    ensure!(output.status.success(), "cargo: {}", output.status);
    let lines = String::from_utf8(output.stdout)?;
    let mut programs = lines.lines().filter_map(|line| {
        let message: Value = serde_json::from_str(line).ok()?;
        let is_target = message["target"]["name"] == target;
        message["executable"]
            .as_str()
            .filter(|_| is_target)
            .map(ToString::to_string)
    });
    programs
        .next_back()
        .with_context(|| format!("cargo built no tests of {target}"))
}

fn compile(what: &str, cargo: &mut Command) -> Result<()> {
    if root::is_elevated() {
        return Ok(());
    }
    prebuild::stop()?;
    step::timed(what, || step::compile(what, cargo))
}

pub fn binary(release: bool) -> PathBuf {
    skep_tests::target_dir().join(relative_path(release))
}

fn relative_path(release: bool) -> &'static str {
    if release { "release/skep" } else { "debug/skep" }
}
