//! Runs the manual's `cargo install` from a git URL, for `tests/tests/machines/cargo_install.rs`.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use std::{env, fs};

use anyhow::{Context, Result};
use skep_tests::{command, target_dir, workspace};

use crate::{build_agent, step};

/// The test that needs the programs.
pub const TEST: &str = "cargo_install_gives_programs_that_run_a_swarm";
/// Cargo names its copies of a repository after the URL's last part.
const NAME: &str = "skep-cargo-install-test";

/// Installs the checked-out commit as a debug build, deletes all clones, and returns the programs' directory.
/// `None`: the sources are no clone.
pub fn programs() -> Result<Option<PathBuf>> {
    if !workspace().join(".git").exists() {
        return Ok(None);
    }
    let scratch = tempfile::tempdir()?;
    let clone = scratch.path().join(NAME);
    let mut git = Command::new("git");
    git.args(["clone", "--quiet", "--bare"])
        .arg(workspace())
        .arg(&clone);
    command::run(&mut git, Duration::from_secs(60))?.ok()?;
    let root = std::path::absolute(target_dir().join("cargo-install"))?;
    // Cargo takes the crates of a git checkout as fresh, even if it has built them from another commit.
    remove_entries(&root.join("target/debug/build"), "skep")?;
    let url = format!("file://{}", clone.display());
    let mut cargo = step::cargo(&["install", "--locked", "--debug", "--force", "--git", &url, "skep"]);
    cargo.args(build_agent::COMPANIONS).current_dir(&scratch);
    cargo
        .arg("--root")
        .arg(&root)
        .arg("--target-dir")
        .arg(root.join("target"));
    let installed = step::timed("cargo install", || step::compile("cargo install", &mut cargo));
    remove_cargos_clones()?;
    installed.map(|()| Some(root.join("bin")))
}

fn remove_cargos_clones() -> Result<()> {
    let home = PathBuf::from(env::var_os("CARGO_HOME").context("cargo sets CARGO_HOME")?);
    remove_entries(&home.join("git/db"), NAME)?;
    remove_entries(&home.join("git/checkouts"), NAME)
}

fn remove_entries(directory: &Path, prefix: &str) -> Result<()> {
    if !directory.exists() {
        return Ok(());
    }
    for entry in fs::read_dir(directory).with_context(|| format!("list {}", directory.display()))? {
        let entry = entry?;
        if entry.file_name().to_string_lossy().starts_with(prefix) {
            fs::remove_dir_all(entry.path())?;
        }
    }
    Ok(())
}
